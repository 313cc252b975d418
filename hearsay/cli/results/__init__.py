"""Commands that read a run folder: tables, figures, pages, and uses of the trained model."""
