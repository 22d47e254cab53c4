"""The commands ``fleet`` and ``rollout``, once for both programs. Each program supplies a ``Caller``."""
