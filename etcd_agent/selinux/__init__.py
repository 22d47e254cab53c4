"""SELinux: the labels of new files, and what the policy would deny to a service. It changes no policy."""
