"""Gives a program its login: the part of `join` that etcd-pyctl and etcd-py-agent share.

A login is three files: NAME.json, the profile; NAME.crt, the CA; NAME.env, the same as variables of etcdctl.
"""

from __future__ import annotations

import os
import pwd
import shlex
from dataclasses import replace

from etcd_client.connection import profiles as saved
from etcd_fleet.setup import SetupError, files, profiles
from etcd_fleet.setup.invitation import Invitation
from etcd_fleet.setup.joining import redeemed, saved_password
from etcd_fleet.setup.profiles import Profile


def join(
    invitation: Invitation,
    name: str,
    owner: str | None,
    *,
    force: bool,
    cert_file: str | None = None,
    key_file: str | None = None,
) -> list[str]:
    """Save the login as the profile `name`, and return lines on how to use it. Raises InputError, EtcdError.

    owner: the user of the host who gets the files; None: the caller, who is not root.
    """
    if profiles.checked_name(name) == saved.MEMBER.stem:
        raise SetupError(f"the profile {name} belongs to the host's member: expected another name")
    ids = _ids_of(owner)
    path = (saved.PROGRAMS if ids else profiles.folder()) / f"{name}.json"
    ca_path, variables_path = path.with_suffix(".crt"), path.with_suffix(".env")
    with redeemed(invitation, saved_password(path, invitation, force=force), cert_file, key_file) as login:
        profile = replace(login.profile, ca_file=str(ca_path))
        if ids:
            path.parent.mkdir(exist_ok=True)
            path.parent.chmod(0o755)  # Whatever the umask is.
        files.write(ca_path, invitation.ca, mode=0o644)
        files.write(variables_path, _as_variables(profile), owner=ids)
        # With a relative path, the two files can be copied or mounted elsewhere.
        files.write(path, replace(profile, ca_file=ca_path.name).to_text(), owner=ids)
    return [
        f"Saved the credentials of the user {invitation.user} in {path}{f', for {owner}' if owner else ''}.",
        f'  Python      etcd_client.Client.from_profile("{name}")',
        "                after: pip install /usr/share/etcd-py-client/*.whl",
        f"  etcd-pyctl  etcd-pyctl --profile {name}",
        f"  etcdctl     set -a; . {shlex.quote(str(variables_path))}",
        f"  a unit      EnvironmentFile={variables_path}",
        "  Go          clientv3.Config, with these variables:",
        f"                Endpoints  $ETCDCTL_ENDPOINTS: {','.join(profile.endpoints)}",
        f"                TLS        transport.TLSInfo with the TrustedCAFile $ETCDCTL_CACERT: {ca_path}",
        f"                Username   $ETCDCTL_USER: {invitation.user}",
        "                Password   $ETCDCTL_PASSWORD",
    ]


def _ids_of(owner: str | None) -> tuple[int, int] | None:
    """Return the IDs of the owner's user and group. Raises SetupError unless the caller can give it files."""
    is_root = os.geteuid() == 0
    if owner is None:
        if is_root:  # The program would not find a login in root's home folder.
            raise SetupError("expected --owner USER, the user who runs the program; that may be root")
        return None
    if not is_root:
        raise SetupError("--owner needs root; without it, the credentials are saved for yourself")
    try:
        entry = pwd.getpwnam(owner)
    except KeyError:
        command = shlex.join(["useradd", "--system", owner])
        raise SetupError(f"--owner: this host has no user {owner!r}; create it with `{command}`") from None
    return entry.pw_uid, entry.pw_gid


def _as_variables(profile: Profile) -> str:
    """Return the login as etcdctl's variables, in the form that both a shell and systemd read."""
    variables = {
        "ENDPOINTS": ",".join(profile.endpoints),
        "CACERT": profile.ca_file,
        "CERT": profile.cert_file,
        "KEY": profile.key_file,
        "USER": profile.user,
        "PASSWORD": profile.password,
    }
    return "".join(f"ETCDCTL_{name}={shlex.quote(value)}\n" for name, value in variables.items() if value)
