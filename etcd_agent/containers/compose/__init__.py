"""Services of Docker Compose and podman-compose: which variables a replica needs, and how it gets them."""
