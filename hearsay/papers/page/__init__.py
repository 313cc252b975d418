"""The page of results: Markdown, HTML and figures, and a table for the terminal."""
