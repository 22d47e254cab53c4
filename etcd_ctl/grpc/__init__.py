"""gRPC for `etcd-pyctl`. Its modules are imported by the first call that needs them."""
