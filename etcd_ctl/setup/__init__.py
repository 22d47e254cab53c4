"""The commands that admit hosts and people to a cluster, and keep their profiles."""
