"""The fleet as lines for a terminal and as documents for ``--json``. They print nothing themselves."""
