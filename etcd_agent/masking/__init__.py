"""Keeps secrets out of every text that a person may read."""
