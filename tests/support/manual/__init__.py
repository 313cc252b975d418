"""Follows the pages of the manual as a reader does. `python -m tests.support.manual` counts their commands.

The tables here name a command by its page and by a part of its line that no other line of the page has.
"""
