"""Progress bars and live views."""
