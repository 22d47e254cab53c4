"""The packaged unit of this host's member: its settings, its data, its start.

etcd-py.conf stays the administrator's. A drop-in gives defaults that it can override, and names member.conf,
which overrides it.
"""

from __future__ import annotations

import glob
import ipaddress
import re
import shlex
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from etcd_client.certificates import cluster
from etcd_common import unit_files
from etcd_fleet.setup import SetupError, files, host
from etcd_fleet.setup.places import CONFIGURATION
from etcd_server.setup import archive, certificates, ports
from etcd_server.setup.archive import ARCHIVE
from etcd_server.startup.bootstrap import is_new

NAME = USER = "etcd-py"
SETTINGS = CONFIGURATION / "member.conf"
METRICS_PORT = 2381
TIMERS = (f"{NAME}-renew.timer", f"{NAME}-backup.timer")
_UNITS = Path("/etc/systemd/system")
_HEAD = "# Written by `etcd-py setup` or `etcd-py join`."
_CONFLICTING = (
    "CONFIG_FILE",
    "CERT_FILE",
    "PEER_CERT_FILE",
    "TRUSTED_CA_FILE",
    "CLIENT_CERT_AUTH",
    "AUTO_TLS",
    "PEER_AUTO_TLS",
    "LISTEN_CLIENT_HTTP_URLS",
    "DISCOVERY",
    "DISCOVERY_SRV",
    "DISCOVERY_TOKEN",
    "FORCE_NEW_CLUSTER",
)
Flags = Mapping[str, cluster.Setting]


@dataclass(frozen=True, slots=True)
class Unit:
    """The unit as it is found.

    variables: those that the administrator has set. zones: of firewalld, in which ports are to be opened.
    """

    member: cluster.Member
    variables: Mapping[str, str]
    zones: Sequence[str]
    metrics_sources: Sequence[host.Network]

    @property
    def data_dir(self) -> Path:
        return Path("/var/lib/etcd-py", self.variables["ETCD_DATA_DIR"])

    @property
    def has_data(self) -> bool:
        return not is_new(self.data_dir)

    @property
    def is_running(self) -> bool:
        return host.unit_property(NAME, "MainPID") != "0"

    @property
    def client_url(self) -> str:
        return self.member.url(cluster.CLIENT_PORT)

    @property
    def peer_url(self) -> str:
        return self.member.url(cluster.PEER_PORT)

    def flags(self) -> dict[str, cluster.Setting]:
        """Return the flags of a member whose clients have passwords, and whose peers have certificates."""
        # A further address may be only for the certificates, such as that of a load balancer.
        first, *further = self.member.hosts
        member = cluster.Member(self.member.name, (first, *filter(_is_own_address, further)))
        flags = cluster.settings(member, [member], str(certificates.FOLDER))
        for name in ("client-cert-auth", "trusted-ca-file", "client-crl-file", "peer-crl-file"):
            del flags[name]
        # With "new", an emptied data directory would become a cluster without users.
        return flags | {"initial-cluster-state": "existing"}

    def configure(self, flags: Flags) -> None:
        """Write the settings for the next start."""
        files.write(SETTINGS, self.settings_text(flags), mode=0o644)
        self.write_drop_ins()

    def settings_text(self, flags: Flags) -> str:
        """Return the text of member.conf."""
        note = f"{_HEAD} These settings override those of etcd-py.conf."
        return "\n".join([note, *cluster.lines(flags, "env"), ""])

    def write_drop_ins(self) -> bool:
        """Write the defaults for backups, audit log, logins and metrics. Returns whether they differ."""
        _write_drop_in(f"{NAME}-backup", _written_archive_setting())
        has_changed = _write_drop_in(NAME, self.drop_in_text(SETTINGS))
        host.run("systemctl", "daemon-reload")
        return has_changed

    def drop_in_text(self, settings: Path) -> str:
        """Return the member's drop-in, which names this file as member.conf."""
        metrics = host.metrics_address(self.metrics_sources, METRICS_PORT)
        if not self.metrics_sources:
            metrics = _written(NAME, "ETCD_LISTEN_METRICS_URLS=http://") or metrics
        return (
            f"{_written_archive_setting()}Environment=ETCD_AUDIT_LOG=/var/log/etcd-py/audit.log\n"
            f"Environment=ETCD_LISTEN_METRICS_URLS=http://{metrics}\nEnvironmentFile={settings}\n"
            # Removing the package disables the timers; a member that is started again still needs them.
            f"[Unit]\nWants={' '.join(TIMERS)}\n"
        )

    def unconfigure(self) -> None:
        for unit in (NAME, f"{NAME}-backup"):
            drop_in(unit).unlink(missing_ok=True)
        SETTINGS.unlink(missing_ok=True)
        host.run("systemctl", "daemon-reload")

    def check_archive(self) -> Path:
        """Return the folder that the member's archive will have. Changes nothing. Raises SetupError."""
        if self._has_other_archive:
            return Path(self.variables["ETCD_ARCHIVE_DIR"])
        return archive.choose(self.member.name, self.data_dir, is_fixed="ETCD_ARCHIVE_DIR" in self.variables)

    def prepare_archive(self) -> None:
        """Create the folder of the archive, and record it for `write_drop_ins`. The member is stopped."""
        if not self._has_other_archive:
            folder = self.check_archive()
            archive.prepare(folder, self.data_dir, USER)
            _write_drop_in(f"{NAME}-backup", _archive_setting(folder))

    @property
    def _has_other_archive(self) -> bool:
        """Whether the administrator has chosen another folder, or none, and so takes care of it."""
        return self.variables.get("ETCD_ARCHIVE_DIR", str(ARCHIVE)) != str(ARCHIVE)

    def open_ports(self) -> None:
        host.open_services(self.zones, ["etcd-client", "etcd-server"])
        host.open_port(self.zones, METRICS_PORT, self.metrics_sources)

    def control(self, *verb: str) -> None:
        """Run systemctl for the unit. Raises SetupError with the member's last words."""
        try:
            host.run("systemctl", *verb, NAME)
        except SetupError as error:
            raise SetupError(f"{error} Its log ends with: {last_log_line()}") from None

    def enable(self) -> None:
        host.run("systemctl", "enable", "--now", NAME, *TIMERS)


def inspect(member: cluster.Member, metrics_sources: Sequence[str], *, firewall: bool) -> Unit:
    """Read and check the unit's settings and the member's address. Changes nothing. Raises SetupError."""
    variables = _administrators_variables()
    for name in _CONFLICTING:
        if variables.get(f"ETCD_{name}", "") not in ("", "false"):
            raise SetupError(
                f"this member is configured by hand, with ETCD_{name}: remove that from {CONFIGURATION}/"
                "etcd-py.conf or the unit's drop-in, or go on by hand as in docs/how-to/by-hand.md"
            )
    if not variables.get("ETCD_DATA_DIR"):
        raise SetupError(f"{CONFIGURATION}/etcd-py.conf: expected ETCD_DATA_DIR")
    address = _own_address(member.hosts[0])
    zones = host.firewall_zones(_reached_at(member.hosts[0], address)) if firewall else []
    return Unit(member, variables, zones, host.networks(metrics_sources))


def service_settings(own_drop_in: str) -> list[unit_files.Setting]:
    """Return the lines of the unit's [Service], as they would be with this text in our drop-in."""
    fragment, loaded = (host.unit_property(NAME, name) for name in ("FragmentPath", "DropInPaths"))
    return unit_files.settings_at_next_start(
        NAME, fragment, loaded.split(), {str(drop_in(NAME)): own_drop_in}
    )


def _administrators_variables() -> dict[str, str]:
    """Return the variables that the unit has without our drop-in. Its files override Environment=."""
    settings = service_settings("")
    variables: dict[str, str] = {}
    for line in unit_files.values_of(settings, "Environment"):
        with suppress(ValueError):  # systemd ignores a line with an open quote too.
            variables |= dict(word.split("=", 1) for word in shlex.split(line) if "=" in word)
    for pattern in unit_files.values_of(settings, "EnvironmentFile"):
        for path in sorted(glob.glob(pattern.removeprefix("-"))):
            variables |= read_variables(Path(path))
    return variables


def last_log_line() -> str:
    """Return the member's last words, for an error."""
    return host.run("journalctl", f"_SYSTEMD_UNIT={NAME}.service", "--lines=1", "--output=cat")


def read_variables(path: Path) -> dict[str, str]:
    """Return the one-line settings of an environment file; none if it is missing."""
    text = path.read_text(encoding="utf-8-sig", errors="replace") if path.is_file() else ""
    found = re.findall(r"^[ \t]*(ETCD_\w+)[ \t]*=(.*)", text, re.MULTILINE)
    return {name: value.strip().strip("\"'") for name, value in found}


def _own_address(name: str) -> str:
    try:
        found = [str(answer[4][0]) for answer in socket.getaddrinfo(name.strip("[]"), None)]
    except OSError as error:
        raise SetupError(f"{name}: {error.strerror}") from None
    # nss-myhostname answers for the host's own name with a link-local address first.
    address = min(found, key=lambda each: ipaddress.ip_address(each).is_link_local)
    if address in ("0.0.0.0", "::"):
        raise SetupError(f"{name}: expected the address at which other hosts reach this one")
    ports.can_listen(address, 0)
    return address


def _reached_at(name: str, address: str) -> list[str]:
    """Return the address at which other hosts arrive; none if it may be any of this host.

    Debian's /etc/hosts gives the host's own name a loopback address, while others find it in DNS.
    """
    is_only_here = (
        name.strip("[]") not in (address, "localhost") and ipaddress.ip_address(address).is_loopback
    )
    return [] if is_only_here else [address]


def _is_own_address(name: str) -> bool:
    try:
        ports.can_listen(str(ipaddress.ip_address(name.strip("[]"))), 0)
    except (ValueError, SetupError):
        return False
    return True


def drop_in(unit: str) -> Path:
    """Return the path of our drop-in for a service."""
    return _UNITS / f"{unit}.service.d/setup.conf"


def _written_archive_setting() -> str:
    return _archive_setting(Path(_written(f"{NAME}-backup", "ETCD_ARCHIVE_DIR=") or ARCHIVE))


def _archive_setting(folder: Path) -> str:
    """Return the beginning of both drop-ins."""
    return f"{_HEAD} etcd-py.conf overrides Environment=.\n[Service]\nEnvironment=ETCD_ARCHIVE_DIR={folder}\n"


def _written(unit: str, beginning: str) -> str | None:
    """Return the rest of the variable that begins so in the drop-in of an earlier run."""
    text = drop_in(unit).read_text() if drop_in(unit).exists() else ""
    found = re.search(rf"^Environment={beginning}(.+)$", text, re.MULTILINE)
    return found[1] if found else None


def _write_drop_in(unit: str, text: str) -> bool:
    drop_in(unit).parent.mkdir(exist_ok=True)
    return files.write(drop_in(unit), text, mode=0o644)
