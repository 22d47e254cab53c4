"""Puts a service under the agent: the work of the commands ``adopt`` and ``init``. It prints nothing."""
