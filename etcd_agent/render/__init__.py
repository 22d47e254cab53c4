"""Turns keys and templates into the contents of files. It changes nothing on the host."""
