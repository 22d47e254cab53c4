"""The rules of rollouts. They do no I/O and read no clock. ``decide.py`` calls them in order."""
