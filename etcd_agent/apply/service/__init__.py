"""Reloads, observes and checks the service of a resource. It replaces no file."""
