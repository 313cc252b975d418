"""Image sets: found or downloaded, checked, and unpacked once per machine."""
