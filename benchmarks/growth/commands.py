"""The rows of the benchmark for the commands of etcd-pyctl and of the agent that handle keys or values."""

import json
import os
import shlex
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

import etcd_ctl as ctl
from benchmarks.growth.job import Job, Row
from benchmarks.growth.templates import run_agent, write_agent
from benchmarks.servers import BenchError
from etcd_agent.cli import main as agent
from etcd_client import Client, ops
from etcd_client._tools.keyfiles import WRITERS
from etcd_client.v2.keys import KeysV2

WITHOUT_KEYS = {
    "ctl": """alarm audit auth cert check cluster-health compaction completion defrag discovery doctor
        downgrade elect endpoint fleet grant group invite join lock member move-leader options profile revoke
        role rollout secret snapshot status top upgrade user version""",
    "agent": """accept-cluster adopt check-config completion convert downgrade fleet init join plugin plugins
        reload roles rollout schema secret upgrade""",
}
"""The commands that set something up or only handle the programs' own records. `fleet.py` times those of
a large fleet."""
_VALUES = ("bytes", "lines")
_LOOP = """{% for name in lsdir("/s") %}{% for pair in gets("/s/" ~ name ~ "/*") %}{{ pair.key }}
{{ pair.value }}
{% endfor %}{% endfor %}"""


def _top(job: Job) -> str:
    """The prefix of the keys that only this run uses."""
    return f"/{job.folder.name}"


def _put(job: Job, values: Mapping[str, str], top: str, lease: int = 0) -> int:
    """Returns the last revision."""
    writes, revision = (ops.put(top + key, value, lease=lease) for key, value in values.items()), 0
    with Client(job.url) as client:
        while portion := list(islice(writes, 100)):
            revision = client.txn(success=portion).revision
    return revision


def _note(**words: object) -> None:
    """Values for the placeholders of the command line."""
    Path("words.json").write_text(json.dumps(words))


def _stored(job: Job) -> None:
    _put(job, job.values(), _top(job))


def _changed(job: Job) -> None:
    """Two versions of all keys, and then a key that tells the end."""
    _note(revision=_put(job, job.values(), _top(job)))
    _put(job, job.values(1) | {"/~end": "~end"}, _top(job))


def _versions(job: Job) -> None:
    """As many versions of one key as other rows have keys."""
    with Client(job.url) as client:
        for version in range(job.keys):
            client.put(_top(job), job.text(version))


def _leased(job: Job) -> None:
    with Client(job.url) as client:
        lease = client.lease(3600).lease_id
    _put(job, job.values(), _top(job), lease)
    _note(lease=f"{lease:x}")


def _proposed(job: Job) -> None:
    """A proposal to change all keys. Its number is the revision that has stored it."""
    _put(job, job.values(), f"{_top(job)}/target")
    _put(job, job.values(1) | {"/new": ""}, f"{_top(job)}/source")
    try:
        _ctl("copy {top}/source/ {top}/target/ --propose --yes", job)
    except SystemExit as ended:
        if ended.code:
            raise
    with Client(job.url) as client:
        _note(number=client.range("/").revision)


def _registered(job: Job) -> None:
    instances = {f"/i{at}": json.dumps({"address": "10.0.0.1", "port": at + 1}) for at in range(job.keys)}
    _put(job, instances, f"/services{_top(job)}")
    _note(service=job.folder.name)


def _value_as_input(job: Job) -> None:
    Path("stdin").write_text(job.text())


def _txn_as_input(job: Job) -> None:
    _stored(job)
    Path("stdin").write_text(f"\nget --prefix {_top(job)}/\nput {_top(job)} {json.dumps(job.text())}\n\n\n")


def _exported(form: str, job: Job) -> None:
    """A file in which all values differ from the store's."""
    values = {f"/K{at}": job.text() for at in range(job.keys)}
    _put(job, values, _top(job))
    cut = 1 if form == "env" else 0
    wanted = {(key[cut:] if cut else _top(job) + key).encode(): job.text(1).encode() for key in values}
    content = WRITERS[form](wanted)
    Path(f"keys.{form}").write_bytes(content.encode() if isinstance(content, str) else content)


def _stored_v2(job: Job) -> None:
    with Client(job.url) as client:
        tree = KeysV2(client.pages())
        for key, value in job.values().items():
            tree.request("PUT", _top(job) + key, value=value)


def _words(line: str, job: Job) -> list[str]:
    noted = json.loads(Path("words.json").read_text()) if Path("words.json").exists() else {}
    return [word.format(top=_top(job), url=job.url, **noted) for word in shlex.split(line)]


def _ctl(line: str, job: Job, api: str = "3") -> None:
    os.environ.update(ETCDCTL_API=api, ETCDCTL_ENDPOINTS=job.url, VISUAL="sed -i s/a/b/")
    ctl.main(_words(line, job))


def _has_printed_end(job: Job) -> bool:
    with (job.folder / "stdout").open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - 1000))
        return b"~end" in file.read()


def _has_copied_end(job: Job) -> bool:
    with Client(job.url) as client:
        return client.get(f"/copy{_top(job)}/~end") is not None


def _ctl_rows() -> Iterator[Row]:
    def row(name: str, line: str, prepare: Callable[[Job], object], **more: Any) -> Row:
        run = partial(_ctl, line, api="2" if name.startswith("v2") else "3")
        return Row(f"ctl {name}", run, prepare, uses_server=True, **more)

    for form in ("simple", "fields", "json", "table", "protobuf", "yaml"):
        yield row(f"get {form}", f"get --prefix {{top}}/ -w {form}", _stored)
    yield row("get hex", "get --prefix {top}/ --hex", _stored)
    yield row("put", "put {top}", _value_as_input, dimensions=_VALUES)
    yield row("set", "set {top} {value}", lambda job: _note(value=job.text()), dimensions=_VALUES)
    yield row("edit", "edit {top}", _versions, dimensions=_VALUES)
    yield row("del", "del --prefix --prev-kv {top}/", _stored)
    yield row("txn", "txn", _txn_as_input)
    yield row("watch", "watch --prefix {top}/ --rev {revision}", _changed, until=_has_printed_end)
    yield row("lease", "lease timetolive {lease} --keys", _leased, dimensions=["keys"])
    yield row("history", "history {top}", _versions)
    yield row("history table", "history {top} -w table", _versions)
    yield row("diff", "diff --rev {revision} {top}/", _changed)
    yield row("log", "log -p {top}/", _changed)
    yield row("revert", "revert {top}/ --to {revision} --in-parts --yes", _changed)
    # A copy has at most the keys of one transaction, and a proposal also at most 500,000 bytes.
    yield row("copy", "copy {top}/s/ {top}/copy/ --yes", _stored, dimensions=_VALUES)
    yield row("proposal", "proposal show {number}", _proposed, dimensions=["lines"])
    yield row("service", "service list {service}", _registered, dimensions=["keys"])
    yield row("grep", "grep {top} {top}/", _stored)
    yield row("tree", "tree {top}/", _stored)
    for form in WRITERS:
        yield row(f"export {form}", f"export --as {form} {{top}}/", partial(_exported, form))
        yield row(
            f"apply {form}",
            f"apply keys.{form} --prefix {{top}}/ --prune --in-parts --yes",
            partial(_exported, form),
        )
    mirror = "make-mirror --prefix {top}/ --dest-prefix /copy{top}/ {url}"
    yield row("make-mirror", mirror, _changed, until=_has_copied_end)
    yield row("migrate", "migrate --prefix {top} --once", _stored_v2)
    yield row("v2 ls", "ls -r {top}", _stored_v2, dimensions=["keys"])
    yield row("v2 get", "get {top}/s/n0/h0", _stored_v2, dimensions=_VALUES)
    yield row("v2 set", "set {top}", _value_as_input, dimensions=_VALUES)


def _configured(job: Job, *, applies: int = 0) -> None:
    """An agent that has applied so many versions of the keys, and a store with the next one."""
    write_agent(
        job,
        f'[resource]\nprefix = "{_top(job)}"\nkeys = ["/s"]\n'
        f"[[template]]\ndest = '{job.folder}/out'\ncontents = '''{_LOOP}'''\n",
    )
    for version in range(applies):
        _put(job, job.values(version), _top(job))
        run_agent(job, "once")
    _put(job, job.values(applies), _top(job))


def _agent(line: str, job: Job) -> None:
    run_agent(job, *_words(line, job))


def _agent_rows() -> Iterator[Row]:
    def row(line: str, applies: int, **more: Any) -> Row:
        prepare = partial(_configured, applies=applies)
        return Row(f"agent {line.split()[0]}", partial(_agent, line), prepare, uses_server=True, **more)

    yield row("run", 0, until=lambda job: (job.folder / "out").exists())
    yield row("once", 1)
    yield row("render growth", 0)
    yield row("plan", 1)
    yield row("put --plan --yes {top}/s/new/h=1", 1)
    yield row("explain {top}/s", 1)
    yield row("apply growth", 1)
    yield row("status", 1, status=1)
    yield row("history growth", 2)
    yield row("rollback growth", 2)
    # The kernel refuses a variable of more than 128 KiB.
    yield row("exec --prefix {top} -- true", 0, dimensions=["keys"])


def rows() -> list[Row]:
    """Raises BenchError if a command has no row, and is not known to handle no keys."""
    found = [*_ctl_rows(), *_agent_rows()]
    for program, families in (("ctl", ctl.FAMILIES), ("agent", agent.FAMILIES)):
        covered = {row.name.split()[1] for row in found if row.name.startswith(program)}
        commands = {name for family in families.values() for name in family}
        if missing := commands - covered - set(WITHOUT_KEYS[program].split()):
            raise BenchError(f"{__name__}: no row for the commands {', '.join(sorted(missing))} of {program}")
    return found
