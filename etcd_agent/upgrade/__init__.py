"""Fits the agent's own settings to this or an earlier release, for ``upgrade`` and ``downgrade``."""
