"""The rows of the benchmark that need no store: template functions, masking, and the plugins' templates."""

import json
import re
import signal
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import patch

from benchmarks.growth.job import DIMENSIONS, Job, Row
from benchmarks.servers import BenchError
from etcd_agent.cli import main as agent
from etcd_agent.masking.redact import Secrets
from etcd_agent.model.results import Entry, Snapshot
from etcd_agent.model.settings import Resource, Template
from etcd_agent.render.renderer import Renderer
from etcd_agent.store.keyspace import View
from etcd_agent.templates.functions import FUNCTIONS, functions_of

NOT_MEASURED = {
    "fail": "ends the rendering",
    "untranslated": "ends the rendering",
    "lookupSRV": "waits for a name server",
}

# The arguments of functions that are called for each key. `value` is its value, `folder` is above it, `name`
# is the folder's, `at` counts the keys, and `ip` is an address.
_FOR_EACH_KEY = {
    "": "datetime hostname scratchpad",
    "value": """base base64Encode base64URLEncode camelcase dir empty env fileExists getenv html isIP isIPv4
        isIPv6 isNetwork js kebabcase len md5sum nospace print println quote regexQuoteMeta sha1sum sha256sum
        sha512sum snakecase squote text toLower toTitle toUpper urlquery""",
    "value, name": "coalesce contains default hmacSHA256 isIn joinHostPort list trimPrefix trimSuffix",
    "name, value": "dict map",
    "value, ' '": "split splitTrimmed",
    "value, ' ', '_'": "replace",
    "value, name, at": "ternary",
    "value, 1": "index slice",
    "2, value": "indent indentLines nindent repeat",
    "'%s %q', value, value": "printf",
    "'[0-9]+', value": "regexFind regexFindAll regexGroups regexMatch regexSplit",
    "'([0-9]+)', value, '<$1>'": "regexReplaceAll",
    "base64Encode(value)": "base64Decode",
    "base64URLEncode(value)": "base64URLDecode",
    "at, 7": "add div mod mul sub",
    "at|string": "atoi parseFloat",
    "'true'": "parseBool",
    "ip": "cidrNetmask cidrNetwork cidrPrefixLength ipAddress lookupIP lookupIPV4 lookupIPV6 reversePointer",
    "ip ~ '/8', 1": "cidrHost",
    "ip ~ '/8', 8, 1": "cidrSubnet",
    "ip, '127.0.0.0/8'": "inNetwork",
    "ip ~ ':80'": "splitHostPort",
    "'lo'": "lookupIfaceIPV4 lookupIfaceIPV6",
    "key": "exists get getBytes getv",
    "folder": "children ls lsdir tree",
    "folder ~ '/*'": "gets getvs",
    "name": "service",
    "table, key": "hasKey",
    "key, table": "pluck",
}
# The arguments of functions that are called once. `table` has all keys, and `texts` the lines of all values.
_FOR_ALL_KEYS = {
    "": "services",
    "table": "entries keys toJson toPrettyJson toTOML toToml toYAML toYaml values",
    "texts": "join require reverse sortByLength",
    "texts, 'a'": "append",
    "1, texts|length": "seq",
    "ips": "sortIPs",
    "gets('/s/*/*')": "sortKVByLength",
    "tree('/s')": "byKey explode",
    "services()": "byTag",
    "toJson(table)": "fromJson fromYaml json parseJSON parseYAML",
    "toJson(texts)": "jsonArray",
}
# Further searches for each key.
_SEARCHES = (
    "gets('/s/*/h' ~ at)",
    "gets('/*/' ~ name ~ '/*')",
    "gets('/s/*' ~ at ~ '/h' ~ at ~ '*')",
    "gets('/s/*/?' ~ at)",
    "gets('/s/*')",
    "lsdir('/flat')",
    "children('/s')",
)
_RESOURCE = Resource("growth", "growth.toml", "", ("/",), (), interval_s=60)
_LOOP = (
    "{% set table, texts, ips, rows = given() %}"
    "{% for at, name, folder, key, value, ip in ROWS %}{{ CALL }}\n{% endfor %}"
)


def _render(call: str, is_loop: bool, job: Job) -> None:
    table = job.values()
    rows = [
        (at, f"n{at}", f"/s/n{at}", key, text, f"127.{at >> 16}.{at >> 8 & 255}.{at & 255}")
        for at, (key, text) in enumerate(table.items())
    ]
    given = (table, "\n".join(table.values()).split("\n"), [row[-1] for row in rows], rows)
    keys = dict(table)
    if "service" in call:
        value = json.dumps({"Addr": "10.0.0.1:80", "Metadata": {"tags": job.text()}})
        keys = {f"/services/n{at}/h": value for at in range(job.keys)}
    elif "/flat" in call:
        keys = {f"/flat/n{at}": job.text() for at in range(job.keys)}
    contents = _LOOP.replace("ROWS", "rows" if is_loop else "rows[:1]").replace("CALL", f"{call} is none")
    resource = replace(_RESOURCE, templates=(Template("growth", "/growth", contents=contents),))
    snapshot = Snapshot(1, 1, {key: Entry(value.encode(), 1) for key, value in keys.items()})
    Renderer(str(job.folder)).render(resource, snapshot, {"given": lambda _: given})


def _mask(job: Job) -> None:
    """The output of a check that quotes all keys and values."""
    values = {key: f"{text}\npin={at:04}" for at, (key, text) in enumerate(job.values().items())}
    Secrets(lambda: map(str.encode, values.values()), values.keys).masked(str(values))


def _ip(at: int) -> str:
    return f"10.{at >> 16}.{at >> 8 & 255}.{at & 255}"


# The template, its `for_each`, and the keys of entry number `at`.
_PLUGINS: dict[str, tuple[str, str, Callable[[int], dict[str, str]]]] = {
    "nginx sites": ("nginx:http.conf.j2", "", lambda at: {
        f"/upstreams/u{at}/servers/a": f"{_ip(at)}:80",
        f"/servers/s{at}/listen": "80",
        f"/servers/s{at}/server_name": f"s{at}.example",
        f"/servers/s{at}/locations/a": json.dumps({"upstream": f"u{at}"}),
    }),
    "nginx servers": ("nginx:http.conf.j2", "", lambda at: {f"/upstreams/u/servers/s{at}": f"{_ip(at)}:80"}),
    "nginx extra": ("nginx:http.conf.j2", "", lambda at: {
        f"/upstreams/u{at}/servers/a": f"{_ip(at)}:80", f"/extra/upstreams/u{at}": "keepalive 2;",
    }),
    "haproxy routes": ("haproxy:haproxy.cfg.j2", "", lambda at: {
        f"/backends/b{at}/servers/a": f"{_ip(at)}:80",
        "/frontends/f/bind": "80",
        f"/frontends/f/routes/r{at}": json.dumps({"path": f"/{at}/", "backend": f"b{at}"}),
    }),
    "haproxy servers": ("haproxy:haproxy.cfg.j2", "", lambda at: {
        f"/backends/b/servers/s{at}": f"{_ip(at)}:80",
    }),
    "hosts": ("hosts:hosts.j2", "", lambda at: {f"/hosts/h{at}.example": _ip(at)}),
    "prometheus": ("prometheus:file_sd.json.j2", "/targets/*", lambda at: {
        f"/targets/j{at}/a": f"{_ip(at)}:80",
    }),
    "zones": ("zones:zone.j2", "/zones/*", lambda at: {f"/zones/z{at}.example/records/www/A": _ip(at)}),
    "zones records": ("zones:zone.j2", "/zones/*", lambda at: {f"/zones/example/records/h{at}/A": _ip(at)}),
    "systemd": ("systemd:environment.j2", "", lambda at: {f"/Environment/V{at}": "a"}),
    "keepalived": ("keepalived:keepalived.conf.j2", "", lambda at: {
        "/services/s": '{"address": "10.0.0.1:80"}',
        f"/services/s/servers/r{at}": json.dumps({"address": f"{_ip(at)}:80"}),
    }),
    "logrotate": ("logrotate:logrotate.conf.j2", "", lambda at: {f"/logs/l{at}/paths": f"l{at}.log"}),
    "rsyslog": ("rsyslog:rsyslog.conf.j2", "", lambda at: {
        f"/rules/r{at}": json.dumps({"selector": "*.info", "file": f"r{at}.log"}),
    }),
    "database": ("database:pgbouncer.ini.j2", "", lambda at: {
        f"/databases/d{at}": json.dumps({"host": _ip(at), "database": "d", "user": f"u{at}"}),
    }),
}  # fmt: skip


def write_agent(job: Job, resource: str) -> None:
    """The configuration of an agent with the one resource `growth`."""
    Path("conf.d").mkdir()
    Path("conf.d/growth.toml").write_text(resource)
    Path("agent.toml").write_text(
        f'nodes = ["{job.url}"]\nstate_dir = "{job.folder}/state"\nruntime_dir = "{job.folder}/run"\n'
        'log_level = "warning"\n[render]\ntimeout = "100s"\n'
    )


def run_agent(job: Job, *arguments: str) -> None:
    # The CPU time of a render worker is lost if its parent ignores SIGCHLD, so here it does not.
    handle = signal.signal
    with patch("signal.signal", lambda which, how: None if which == signal.SIGCHLD else handle(which, how)):
        agent.main(["--config", f"{job.folder}/agent.toml", *arguments])


def _write_plugin(
    source: str, for_each: str, entry: Callable[[int], dict[str, str]] | None, job: Job
) -> None:
    keys = (
        job.values() if entry is None else dict(pair for at in range(job.keys) for pair in entry(at).items())
    )
    Path("keys.json").write_text(json.dumps(keys))
    plugin = source.partition(":")[0]
    name = "db.{{ item.name }}" if for_each else "out"
    write_agent(
        job,
        f'[resource]\nkeys = ["/"]\n[[template]]\nsrc = "{source}"\ndest = "{job.folder}/{name}"\n'
        + f'for_each = "{for_each}"\n' * bool(for_each)
        + 'sensitive = true\nmode = "0600"\n' * (plugin == "database")
        + f"[plugins.{plugin}]\n"
        + 'unit = "app.service"\n' * (plugin == "systemd")
        + "extra_from_keys = true\n" * any(key.startswith("/extra/") for key in keys),
    )


def _render_plugin(job: Job) -> None:
    run_agent(job, "render", "growth", "--mock-data", "keys.json")


def _dimensions(arguments: str) -> list[str]:
    """Those in which the input of a call grows."""
    words = set(re.findall(r"\w+", arguments))
    if "value" in words:
        return ["bytes", "lines"]
    return ["keys"] if words & {"at", "ip", "ips", "lo", "true"} else list(DIMENSIONS)


def rows() -> Iterator[Row]:
    """Raises BenchError if a function of templates has no arguments here."""
    calls = {
        name: Row(
            f"function {name}",
            partial(_render, f"{name}({arguments})", table is _FOR_EACH_KEY),
            dimensions=_dimensions(arguments),
        )
        for table in (_FOR_EACH_KEY, _FOR_ALL_KEYS)
        for arguments, names in table.items()
        for name in names.split()
    }
    known = {*FUNCTIONS, *functions_of(View(_RESOURCE, Snapshot(1, 1, {})))}
    if wrong := known ^ {*calls, *NOT_MEASURED}:
        raise BenchError(f"{__name__}: the tables lack or misname the functions {', '.join(sorted(wrong))}")
    yield from (calls[name] for name in sorted(calls))
    yield from (
        Row(f"search {each}", partial(_render, each, True), dimensions=["keys"]) for each in _SEARCHES
    )
    yield Row("masking", _mask)
    for name, plugin in _PLUGINS.items():  # Their values are short fields.
        yield Row(f"plugin {name}", _render_plugin, partial(_write_plugin, *plugin), dimensions=["keys"])
    for form in ("env", "ini", "json", "toml", "yaml"):
        prepare = partial(_write_plugin, f"files:{form}.j2", "", None)
        dimensions = [each for each in DIMENSIONS if (form, each) != ("ini", "lines")]  # INI refuses them
        yield Row(f"plugin files {form}", _render_plugin, prepare, dimensions=dimensions)
