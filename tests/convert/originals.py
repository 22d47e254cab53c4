"""Renders the templates of this folder with confd and consul-template themselves.

`python -m tests.convert.originals` records their output in the JSON files here, if the programs are in PATH.
The random templates need a confd that was built with Go 1.23 or newer.
"""

from __future__ import annotations

import base64
import json
import shutil
import subprocess
import tempfile
import threading
import tomllib
from collections.abc import Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import parse_qs, urlsplit

from tests.convert.generator import Generator
from tests.waiting import SCENARIO_S

HERE = Path(__file__).parent
RANDOM_TEMPLATES = 150


class Unavailable(Exception):
    """The program cannot be had on this machine."""


class Cases(NamedTuple):
    environment: Mapping[str, str]
    keys: Mapping[str, str]
    templates: Mapping[str, str]


def cases(program: str) -> Cases:
    return Cases(**tomllib.loads((HERE / f"{program}.toml").read_text()))


def random_cases() -> Cases:
    return Cases({}, {}, {str(seed): Generator(seed).template() for seed in range(RANDOM_TEMPLATES)})


def recorded(name: str) -> dict[str, str]:
    return json.loads((HERE / f"{name}.json").read_text())


def write_confd(folder: Path, templates: Mapping[str, str]) -> None:
    """A folder of confd with one resource for each template; its file is out/NAME."""
    for name in ("conf.d", "templates", "out"):
        (folder / name).mkdir(parents=True)
    for name, text in templates.items():
        (folder / "templates" / f"{name}.tmpl").write_bytes(text.encode())
        resource = f'[template]\nsrc = "{name}.tmpl"\ndest = "{folder}/out/{name}"\nkeys = ["/"]\n'
        (folder / "conf.d" / f"{name}.toml").write_text(resource)


def write_consul_template(folder: Path, templates: Mapping[str, str]) -> None:
    """The same for consul-template, with the configuration in config/."""
    for name in ("config", "out"):
        (folder / name).mkdir(parents=True)
    for name, text in templates.items():
        (folder / f"{name}.ctmpl").write_bytes(text.encode())
        block = (
            f'template {{\n  source = "{folder}/{name}.ctmpl"\n  destination = "{folder}/out/{name}"\n}}\n'
        )
        (folder / "config" / f"{name}.hcl").write_text(block)


def _installed(program: str) -> str:
    path = shutil.which(program)
    if path is None:
        raise Unavailable(f"{program} is not in PATH")
    return path


def _outputs(folder: Path, command: list[str], environment: Mapping[str, str]) -> dict[str, str]:
    """A program that was built with an older Go refuses some templates, and renders the others."""
    done = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=SCENARIO_S, check=False
    )
    outputs = {path.name: path.read_bytes().decode() for path in sorted((folder / "out").iterdir())}
    assert outputs, done.stderr + done.stdout
    return outputs


def by_confd(folder: Path, given: Cases) -> dict[str, str]:
    """The output of each template. Raises Unavailable."""
    command = [_installed("confd"), "-onetime", "-log-level=error", f"-confdir={folder}"]
    write_confd(folder, given.templates)
    (folder / "keys.yaml").write_text(json.dumps(given.keys, ensure_ascii=False))
    command += ["-backend=file", f"-file={folder}/keys.yaml", f"-config-file={folder}/none"]
    return _outputs(folder, command, given.environment)


def _consul_answer(keys: Mapping[str, str], url: str) -> Any:
    """What Consul's HTTP API would answer with these keys."""
    path, query = urlsplit(url).path, parse_qs(urlsplit(url).query, keep_blank_values=True)
    if path.startswith("/v1/kv/"):
        wanted = path.removeprefix("/v1/kv")
        found = [
            key for key in sorted(keys) if key == wanted or ("recurse" in query and key.startswith(wanted))
        ]
        return [{"Key": key[1:], "Value": base64.b64encode(keys[key].encode()).decode()} for key in found]
    services: dict[str, list[Any]] = {}
    for key in (key for key in keys if key.startswith("/services/")):
        _, _, name, node = key.split("/")
        value = json.loads(keys[key])
        (address, port), metadata = value["Addr"].split(":"), value.get("Metadata", {})
        tags = metadata["tags"].split(",") if "tags" in metadata else []
        service = {"Service": name, "Address": address, "Port": int(port), "Tags": tags, "Meta": metadata}
        if set(query.get("tag", ())) <= set(tags):
            services.setdefault(name, []).append({"Node": {"Node": node}, "Service": service})
    if path == "/v1/catalog/services":
        return {
            name: sorted({tag for each in services[name] for tag in each["Service"]["Tags"]})
            for name in services
        }
    return services.get(path.rpartition("/")[2], [])


def by_consul_template(folder: Path, given: Cases) -> dict[str, str]:
    """The output of each template. Raises Unavailable."""
    program = _installed("consul-template")

    class Consul(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("X-Consul-Index", "1")
            self.send_header("X-Consul-LastContact", "0")
            self.end_headers()
            self.wfile.write(json.dumps(_consul_answer(given.keys, self.path)).encode())

        def log_message(self, *_: Any) -> None:
            """Log nothing."""

    write_consul_template(folder, given.templates)
    with ThreadingHTTPServer(("127.0.0.1", 0), Consul) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        command = [
            program,
            "-once",
            f"-config={folder}/config",
            f"-consul-addr=127.0.0.1:{server.server_port}",
        ]
        try:
            return _outputs(folder, command, given.environment)
        finally:
            server.shutdown()


PROGRAMS = ("confd", "consul-template")
RECORDS = {
    "confd": lambda folder: by_confd(folder, cases("confd")),
    "confd-random": lambda folder: by_confd(folder, random_cases()),
    "consul-template": lambda folder: by_consul_template(folder, cases("consul-template")),
}
"""The name of each JSON file, and what renders its content."""


def main() -> None:
    for name, render in RECORDS.items():
        with tempfile.TemporaryDirectory() as folder:
            try:
                outputs = render(Path(folder))
            except Unavailable as error:
                print(f"{name}.json is unchanged: {error}")
            else:
                (HERE / f"{name}.json").write_text(json.dumps(outputs, indent=1, ensure_ascii=False) + "\n")


if __name__ == "__main__":
    main()
