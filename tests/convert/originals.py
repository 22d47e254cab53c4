"""Renders the templates of this folder with confd and consul-template themselves.

`python -m tests.convert.originals` records their output in the JSON files here. confd is built from its Go
module into build/, once. consul-template is too large for that: it is used only if it is in PATH.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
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

from tests.markdown import ROOT

HERE = Path(__file__).parent
CONFD_MODULE = "github.com/kelseyhightower/confd@v0.16.0"
CONFD_SUM = "h1:cZTibejsLOJ+FsyXQNmwbnq+arQJooKh1NH/+VqN40o="
# Where the files of confd_build/ go in confd's source.
_PLACES = {
    "go.mod": "go.mod",
    "go.sum": "go.sum",
    "backends.go": "backends/client.go",
    "secconf.go": "crypt/encoding/secconf/secconf.go",
}


class Unavailable(Exception):
    """The program cannot be had on this machine."""


class Cases(NamedTuple):
    environment: Mapping[str, str]
    keys: Mapping[str, str]
    templates: Mapping[str, str]


def cases(program: str) -> Cases:
    return Cases(**tomllib.loads((HERE / f"{program}.toml").read_text()))


def recorded(program: str) -> dict[str, str]:
    return json.loads((HERE / f"{program}.json").read_text())


def _go(folder: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "CGO_ENABLED": "0", "GOTOOLCHAIN": "local", "GOWORK": "off"}
    command = ["go", *arguments]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def confd_program() -> Path:
    """Raises Unavailable without Go 1.23 or newer, or without its modules."""
    parts = {place: (HERE / "confd_build" / name).read_bytes() for name, place in _PLACES.items()}
    program = ROOT / "build" / f"confd-{hashlib.sha256(b''.join(parts.values())).hexdigest()[:12]}"
    if program.exists():
        return program
    if shutil.which("go") is None:
        raise Unavailable("Go is not installed")
    program.parent.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=program.parent) as temporary:
        module = json.loads(_go(Path(temporary), "mod", "download", "-json", CONFD_MODULE).stdout or "{}")
        if "Dir" not in module:
            raise Unavailable(f"confd cannot be downloaded: {module.get('Error')}")
        assert module["Sum"] == CONFD_SUM
        source = Path(temporary)
        files = {
            str(path.relative_to(module["Dir"])): path.read_bytes()
            for path in Path(module["Dir"]).rglob("*.go")
        }
        for name, content in (
            files | parts | {"crypt/go.mod": b"module github.com/xordataexchange/crypt\n"}
        ).items():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            (source / name).write_bytes(content)
        if (listed := _go(source, "list", "-deps", ".")).returncode:
            raise Unavailable(f"confd's libraries cannot be had: {listed.stderr}")
        # Without optimisation the first build takes much less time.
        built = _go(
            source, "build", "-trimpath", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-o", "confd"
        )
        assert built.returncode == 0, built.stderr
        (source / "confd").replace(program)
    return program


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


def _outputs(folder: Path, command: list[str], environment: Mapping[str, str]) -> dict[str, str]:
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr + done.stdout
    return {path.name: path.read_bytes().decode() for path in sorted((folder / "out").iterdir())}


def by_confd(folder: Path, given: Cases) -> dict[str, str]:
    """The output of each template. Raises Unavailable."""
    command = [str(confd_program()), "-onetime", "-log-level=error", f"-confdir={folder}"]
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
    program = shutil.which("consul-template")
    if program is None:
        raise Unavailable("consul-template is not installed")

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


RENDERERS = {"confd": by_confd, "consul-template": by_consul_template}


def main() -> None:
    for program, render in RENDERERS.items():
        with tempfile.TemporaryDirectory() as folder:
            try:
                outputs = render(Path(folder), cases(program))
            except Unavailable as error:
                print(f"{program}.json is unchanged: {error}")
            else:
                (HERE / f"{program}.json").write_text(
                    json.dumps(outputs, indent=1, ensure_ascii=False) + "\n"
                )


if __name__ == "__main__":
    main()
