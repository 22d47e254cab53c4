"""The file of a ``for_each`` template goes with its key."""

import json
from dataclasses import replace

import pytest

from etcd_agent.model.definitions import definition_of, template_name, with_definition
from tests.unit.agent.support import Service, load_config, make_applier, snapshot

RESOURCE = """
[resource]
prefix = "/access"
keys = ["/users"]
[[template]]
for_each = "/users/*"
contents = "{{ item.value }}"
dest = "FOLDER/{{ item.name }}.SUFFIX"
"""


class Host:
    def __init__(self, folder, settings=""):
        self.folder, self.service, self.revision = folder, Service(), 1
        self.configure(settings)
        self.run(ann="a", bob="b")

    def configure(self, settings="", suffix="keys"):
        text = RESOURCE.replace("FOLDER", str(self.folder)).replace("SUFFIX", suffix) + settings
        config = load_config(self.folder, {"access": text}, {})
        self.applier, self.resource = make_applier(config, self.service)[0], config.resources[0]

    def run(self, **users):
        self.revision += 1
        keys = {f"/access/users/{name}": value for name, value in users.items()}
        self.keys = snapshot(keys, self.revision)
        return self.applier.run(self.resource, self.keys).kind

    @property
    def files(self):
        return sorted(path.name for path in self.folder.iterdir() if path.suffix in (".keys", ".pub"))


def test_the_file_of_a_deleted_key_goes_and_a_rollback_brings_it_back(tmp_path):
    host = Host(tmp_path)
    (tmp_path / "own.keys").write_text("not the agent's")
    assert host.run(ann="BAD") == "rolled_back" and host.files == ["ann.keys", "bob.keys", "own.keys"]
    assert host.run(ann="new") == "held"  # The deletion may have been the cause.
    assert host.applier.run(host.resource, host.keys, force=True).kind == "applied"
    assert host.files == ["ann.keys", "own.keys"]
    host.applier.roll_back(host.resource, None)
    assert (tmp_path / "bob.keys").read_text() == "b"


def test_prune_false_keeps_the_file(tmp_path):
    host = Host(tmp_path, "prune = false")
    host.run(ann="a")
    assert host.files == ["ann.keys", "bob.keys"]


@pytest.mark.parametrize(("settings", "left"), [("", ["ann.keys", "bob.keys"]), ("prune = true", [])])
def test_only_prune_true_removes_the_files_of_an_earlier_dest(tmp_path, settings, left):
    host = Host(tmp_path, settings)
    host.configure(settings, suffix="pub")
    host.run(ann="a", bob="b")
    assert host.files == sorted([*left, "ann.pub", "bob.pub"])


def test_the_default_leaves_the_name_of_a_definition_as_it_was(tmp_path):
    resource = Host(tmp_path).resource
    earlier = replace(resource, templates=(replace(resource.templates[0], prune=False),))
    assert template_name(resource) == template_name(earlier)
    assert with_definition(resource, json.loads(json.dumps(definition_of(earlier)))) == resource
