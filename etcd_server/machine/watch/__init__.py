"""Watches: which streams get which changes, and when."""
