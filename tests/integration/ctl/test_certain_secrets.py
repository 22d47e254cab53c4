"""Private keys and passwords are masked with nothing declared, in every output format."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from etcd_agent.cli.main import cli
from etcd_agent.daemon import logs
from etcd_client._tools.certain_secrets import certain_places
from etcd_client._tools.secret_places import whole
from etcd_client.types import base64_text
from etcd_common.whole_files import has_private_key
from tests.integration.ctl.test_changes import Store, shared, store
from tests.unit.agent.support import load_config

__all__ = ["shared", "store"]
FORMS = {
    "pem": "-----BEGIN EC PRIVATE KEY-----\n{}\n-----END EC PRIVATE KEY-----",
    "url": "postgres://app:{}@db/app",
    "field": '{{"host": "db", "password": "{}"}}',
}
OLD, NEW, NEXT = "hunterOne", "s3cretTwo", "opensesame"


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
def test_commands_mask_them(store: Store, form: str, tmp_path: Path) -> None:
    first = store.write(**{"a/k": form.format(OLD), "b/k": form.format(NEXT)})
    store.write(**{"a/k": form.format(NEW)})
    (file := tmp_path / "keys.json").write_text(json.dumps({f"{store.top}a/k": form.format(NEXT)}))
    diffs = [
        ["log", "~/", "-p"],
        ["diff", "~/", "--rev", first],
        ["diff", "~/a/", "~/b/"],
        ["revert", "~/", "--to", first, "-p", "--dry-run"],
        ["apply", file, "-p", "--dry-run"],
        ["copy", "~/b/", "~/a/", "-p", "--dry-run"],
    ]
    for command in (*diffs, ["history", "~/a/k"], ["history", "~/a/k", "-w", "table"], ["grep", "s3c", "~/"]):
        shown = "".join(store.ctl(*command)[1:])
        assert not any(secret in shown for secret in (OLD, NEW, NEXT)), command
        assert ("a secret has changed" if command in diffs else "***") in shown, command
        assert NEW in store.ctl(*command, "--show-secrets").stdout, command
    for command in (diffs[0], diffs[2], diffs[4], ["grep", "s3c", "~/"]):
        assert NEW not in store.ctl(*command, "-w", "json").stdout, command
        assert NEW in store.ctl(*command, "-w", "json", "--show-secrets").stdout, command
    assert base64_text(form.format(NEW)) not in store.ctl("history", "~/a/k", "-w", "json").stdout
    assert NEW in store.ctl("get", "~/a/k").stdout and NEW in store.ctl("export", "~/").stdout


@pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)
def test_the_plan_of_a_host_masks_them(store: Store, form: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(logs, "set_up", lambda *_: None)  # it would outlast the command
    (dest := tmp_path / "app.conf").write_text(f"port 80\n{form.format(OLD)}\n")
    dest.chmod(0o600)
    resource = f'[resource]\nkeys = ["{store.top}k"]\n[[template]]\nsrc = "a.j2"\ndest = "{dest}"\n'
    template = f"port 81\n{{{{ getv('{store.top}k') }}}}\n"
    config = load_config(tmp_path, {"app": resource}, {"a.j2": template}, f'nodes = ["{store.url}"]\n')
    store.write(k=form.format(NEW))

    def plan(*options: str) -> str:
        return CliRunner().invoke(cli, ["--config", config.source, "plan", *options]).output

    shown = plan()
    assert OLD not in shown and NEW not in shown
    assert "-port 80" in shown and "+port 81" in shown and shown.count("***") == 2
    assert NEW in plan("--show-secrets") and NEW not in plan("--json")


@pytest.mark.parametrize("form", [PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL])
def test_a_private_key_in_der_is_masked_whatever_its_name(form) -> None:
    for key in (rsa.generate_private_key(65537, 2048), ec.generate_private_key(ec.SECP256R1())):
        private = key.private_bytes(Encoding.DER, form, NoEncryption())
        public = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        assert (certain_places(private), certain_places(public)) == (whole(private), [])
        assert has_private_key("site.der", private) and not has_private_key("site.der", public)
