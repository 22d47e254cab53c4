"""What `etcd-pyctl`, the agent and the console share on top of `Client`. Not for applications."""
