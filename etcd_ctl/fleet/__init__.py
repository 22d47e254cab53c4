"""The hosts and their rollouts: the commands for them, and `--check` and `--wait` of those that write."""
