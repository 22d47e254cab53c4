"""The tests that need two releases are collected only by `__main__.py`, which also loads their fixtures."""

import os

collect_ignore = [] if "ORDINARY_OLD" in os.environ else ["test_changes.py", "test_mixed_releases.py"]
