"""What `setup`, `invite` and `join` share: profiles, invitations, and changes of the host (decision 44)."""

from etcd_client.errors import InputError


class SetupError(InputError):
    """A step cannot be done. One line: what is wrong, and the way out. It never quotes a secret."""
