"""Where a member keeps the files that `etcd-pyctl` reads too."""

from pathlib import Path

CONFIGURATION = Path("/etc/etcd-py")
MEMBER_PROFILE = CONFIGURATION / "profiles/member.json"
CA_FOLDER = CONFIGURATION / "ca"
CA_FILES = ("ca.key", "ca.crt", "peer-ca.key", "peer-ca.crt")
