"""A leased write that changes no file stays in memory, and what is on disk stays enough for a restart."""

from dataclasses import replace

import pytest

from etcd_agent.masking.declared_secrets import DeclaredSecrets
from etcd_agent.model.results import UNCHANGED, Entry, PassOutcome, Snapshot
from etcd_agent.model.version import HostVersion
from etcd_agent.rollout.host.version_file import VersionFile
from etcd_client._tools.secrets import Secrets
from tests.unit.agent.support import KEY, Service, configure, make_applier

BEAT = f"{KEY}/beat"


def keys(revision, *, has_lease=True, setting=Entry(b"one", 2)):  # noqa: B008 (frozen)
    return Snapshot(7, revision, {KEY: setting, BEAT: Entry(b"%d" % revision, revision, has_lease)})


def stored_keys(config):
    return make_applier(config, Service())[0].manifest(config.resources[0]).current.keys


def test_the_manifest_gets_a_heartbeat_with_the_next_write(tmp_path):
    config = configure(tmp_path)
    (applier, context), (resource,) = make_applier(config, Service()), config.resources
    applier.run(resource, keys(3))
    applier.run(resource, keys(4))
    assert (applier.manifest(resource).current.keys[BEAT], stored_keys(config)[BEAT]) == (4, 3)
    context.state(resource).save_record(applier.record(resource).after_check("other checks"))
    assert stored_keys(config)[BEAT] == 4


@pytest.mark.parametrize("case", ["no lease", "a setting too", "another process"])
def test_other_writes_without_effect_are_stored_at_once(tmp_path, case):
    config = configure(tmp_path)
    (applier, _), (resource,) = make_applier(config, Service()), config.resources
    applier.run(resource, keys(3))
    later = keys(4, has_lease=case != "no lease", setting=Entry(b"one", 4 if case == "a setting too" else 2))
    (make_applier(config, Service())[0] if case == "another process" else applier).run(resource, later)
    assert stored_keys(config) == later.revisions()


def test_a_warning_that_stays_costs_a_heartbeat_no_request():
    reads = []
    declared = DeclaredSecrets(lambda: reads.append(1) or Secrets())

    def reads_after(revision, warning):
        outcome = PassOutcome(UNCHANGED, revision).with_findings(warnings=(warning,))
        assert declared.cleaned("app", keys(revision), outcome).findings.warnings == (warning,)
        return len(reads)

    assert (reads_after(3, "first"), reads_after(4, "first")) == (1, 1)
    assert reads_after(5, "second") == 2
    assert reads_after(5, "second") == 3  # A pass without a write notices a new declaration.


class Counting:
    writes = 0

    def read(self):
        return b""

    def write(self, content):
        self.writes += 1


@pytest.mark.parametrize("news", ["", "files", "target", "setting in the store", "older store"])
def test_a_group_stores_its_version_only_with_news(tmp_path, news):
    (resource,), file = configure(tmp_path).resources, Counting()
    saved = VersionFile(file, resource, keeps_values=True)
    saved.current = HostVersion.of(resource, keys(4))
    saved.save()
    saved.current = later = HostVersion.of(resource, keys(3 if news == "older store" else 5))
    saved.files_hash = "other" if news == "files" else ""
    saved.target = later if news == "target" else None
    if news == "setting in the store":
        saved.current = replace(later, seen={**later.seen, KEY: 5})
    saved.save()
    assert file.writes == 1 + bool(news)
