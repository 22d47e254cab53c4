"""Plans, checks, replaces and restores the files of a resource. It knows nothing of the service."""
