"""The terms on which a site takes part in a run."""
