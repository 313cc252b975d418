"""The comparisons of the papers: what is run, what is measured, and which claims it decides."""
