"""Decides what happens next to a resource and its service. No I/O, no clock. Begin with ``decide.py``."""
