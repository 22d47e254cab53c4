"""What ``init`` changes in a service's own files, so that the service reads the agent's files."""
