"""Where a member keeps the files that `etcd-pyctl` reads too."""

from pathlib import Path

from etcd_client.connection import profiles

CONFIGURATION = Path("/etc/etcd-py")
MEMBER_PROFILE = profiles.MEMBER
CA_FOLDER = CONFIGURATION / "ca"
CA_FILES = ("ca.key", "ca.crt", "peer-ca.key", "peer-ca.crt")
