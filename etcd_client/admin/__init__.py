"""Calls for administrators: users and roles, tokens of discovery, and any other call by its name."""
