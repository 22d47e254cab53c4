"""`make demo`: a server, an agent and a real nginx, demonstrated end to end in about half a minute.

The run uses free loopback ports and a temporary folder, and ends all its processes. Each printed line has
been checked. The first check that fails ends the demo with exit status 1 and prints the end of the logs.
"""

from __future__ import annotations

import contextlib
import http.server
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import requests

from etcd_client import Client, LiveConfig
from etcd_client.registry import Registration

BIN = Path(sys.executable).parent
LIMIT_S = float(os.environ.get("DEMO_LIMIT_S", "20"))  # for each wait; an emulated processor needs more
COLOURS = sys.stdout.isatty()

SITE = """\
upstream app {{
    server {address} fail_timeout=0;  # the application
    keepalive 8;
}}
upstream shop {{
    server {address};
}}
server {{
    listen 127.0.0.1:{port};
    location / {{ proxy_pass http://app; }}
    location /shop/ {{ proxy_pass http://shop; }}
}}
"""


class NotSo(Exception):
    """A check of the demo has failed."""


def title(text: str) -> None:
    print(f"\n\033[1m{text}\033[0m" if COLOURS else f"\n{text}", flush=True)


def show(text: str, value: str = "") -> None:
    mark = "\033[32mok\033[0m" if COLOURS else "ok"
    print(f"  {mark}  {text:<66} {value:>10}", flush=True)


def expect(condition: bool, what: str) -> None:
    if not condition:
        raise NotSo(what)


def wait_for(condition: Callable[[], bool], what: str) -> float:
    """Wait for a condition; returns the seconds that it took."""
    begun_s = time.monotonic()
    while not condition():
        expect(time.monotonic() - begun_s < LIMIT_S, f"{what} (waited {LIMIT_S:.0f} s)")
        time.sleep(0.002)
    return time.monotonic() - begun_s


def free_ports(count: int) -> list[int]:
    sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


class Backend:
    """A web server that returns its own name."""

    def __init__(self, name: str, port: int = 0) -> None:
        body = name.encode()

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                self.send_response(200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, format: str, *arguments: object) -> None:
                """Print nothing, to keep the demo's output readable."""

        self._server = http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler)
        self.address = f"127.0.0.1:{self._server.server_address[1]}"
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


class Stage:
    """The folder, the ports and the processes of a run."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.client_port, self.peer_port, self.http_port, self.site_port = free_ports(4)
        self.url = f"http://127.0.0.1:{self.client_port}"
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, name: str, *command: str) -> subprocess.Popen[bytes]:
        with (self.folder / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.processes.append(process)
        return process

    def run(self, *command: str, api: str = "3") -> subprocess.CompletedProcess[str]:
        environment = {**os.environ, "ETCDCTL_API": api}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)

    def start_server(self) -> subprocess.Popen[bytes]:
        peer = f"http://127.0.0.1:{self.peer_port}"
        return self.start(
            "server", str(BIN / "etcd-py"), "--name", "demo", "--data-dir", str(self.folder / "data"),
            "--listen-client-urls", self.url, "--advertise-client-urls", self.url,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            "--initial-cluster", f"demo={peer}",
        )  # fmt: skip

    def healthy(self) -> bool:
        try:
            return bool(requests.get(f"{self.url}/health", timeout=1).json().get("health") == "true")
        except (requests.RequestException, ValueError):
            return False

    def agent(self, *arguments: str) -> list[str]:
        return [str(BIN / "etcd-py-agent"), "--config", str(self.folder / "agent.toml"), *arguments]

    def put(self, key: str, value: str) -> None:
        """Put a key with etcdctl if it is installed, otherwise with etcd-pyctl."""
        etcdctl = shutil.which("etcdctl") or str(BIN / "etcd-pyctl")
        done = self.run(etcdctl, "--endpoints", self.url, "put", key, value)
        expect(done.returncode == 0 and "OK" in done.stdout, f"put {key}: {done.stderr or done.stdout}")

    def answer(self) -> str:
        """The name of the backend that answers through nginx."""
        return self._page(self.http_port)

    def shop(self) -> set[str]:
        """The backends that answer ten requests for the shop, and the statuses of those that fail."""
        return {self._page(self.http_port, "/shop/") for _ in range(10)}

    def site(self) -> str:
        """The site that nginx was given."""
        return self._page(self.site_port)

    @staticmethod
    def _page(port: int, path: str = "/") -> str:
        try:
            answer = requests.get(f"http://127.0.0.1:{port}{path}", timeout=2)
            return answer.text if answer.ok else str(answer.status_code)
        except requests.RequestException as error:
            return type(error).__name__

    def wait_moved(self, name: str) -> float:
        """The seconds until the first response of the backend. Returns when all responses come from it,
        because old workers of nginx may still accept connections for a while."""
        took_s = wait_for(lambda: self.answer() == name, f"traffic moves to backend {name}")
        wait_for(lambda: all(self.answer() == name for _ in range(10)), f"backend {name} answers always")
        return took_s

    def status(self) -> dict[str, str]:
        shown = json.loads(self.run(*self.agent("status", "--json")).stdout)
        return dict(shown["resources"][0])

    def logs(self) -> str:
        tails = []
        for path in sorted(self.folder.glob("*.log")):
            tails.append(f"--- {path.name}\n" + "\n".join(path.read_text().splitlines()[-8:]))
        return "\n".join(tails)

    def close(self) -> None:
        for process in reversed(self.processes):
            if process.poll() is None:
                process.terminate()
        for process in reversed(self.processes):
            try:
                process.wait(15)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait(5)


def nginx_command(prefix: Path) -> list[str]:
    """A private nginx. Without -e, which came with 1.19.5, it first opens the system's error log."""
    program = shutil.which("nginx") or "/usr/sbin/nginx"
    usage = subprocess.run([program, "-h"], capture_output=True, text=True, timeout=60).stderr
    log = ["-e", f"{prefix}/logs/error.log"] if "-e filename" in usage else []
    return [program, "-p", str(prefix), "-c", f"{prefix}/nginx.conf", *log]


def write_configuration(stage: Stage, backend: Backend) -> Path:
    """Write agent.toml, and a private nginx with an ordinary site; returns nginx's prefix."""
    prefix = stage.folder / "nginx"
    for name in ("nginx/conf.d", "nginx/logs", "nginx/temp", "conf.d", "templates"):
        (stage.folder / name).mkdir(parents=True)
    temporary = " ".join(
        f"{kind}_temp_path {prefix}/temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    (prefix / "nginx.conf").write_text(
        f"daemon off; worker_processes 1; pid {prefix}/nginx.pid; error_log {prefix}/logs/error.log;\n"
        f"events {{ worker_connections 64; }}\n"
        f"http {{ {temporary} access_log off; include conf.d/*.conf; }}\n"
    )
    (stage.folder / "agent.toml").write_text(
        f'confdir = "{stage.folder}"\nstate_dir = "{stage.folder}/agent"\n'
        f'nodes = ["{stage.url}"]\nprefix = "/demo"\nstart_grace = "500ms"\n'
        f'[wait]\nmin = "50ms"\nmax = "1s"\n[backend.retry]\nbackoff = "50ms"\nmax_backoff = "500ms"\n'
    )
    (prefix / "conf.d/web.conf").write_text(SITE.format(address=backend.address, port=stage.http_port))
    return prefix


@contextlib.contextmanager
def stage() -> Iterator[Stage]:
    folder = Path(tempfile.mkdtemp(prefix="etcd-py-demo-"))
    made = Stage(folder)
    try:
        yield made
    except NotSo:
        print(made.logs(), file=sys.stderr)
        raise
    finally:
        made.close()
        shutil.rmtree(folder, ignore_errors=True)


def write_site(stage: Stage) -> Path:
    """Write the files of an agent that gives nginx the key /site of the v2 API; returns its agent.toml."""
    folder = stage.folder / "site"
    for name in ("conf.d", "templates"):
        (folder / name).mkdir(parents=True)
    nginx = stage.folder / "nginx"
    (folder / "agent.toml").write_text(
        f'backend = "etcd"\nstate_dir = "{folder}/state"\nnodes = ["{stage.url}"]\nstart_grace = "500ms"\n'
    )
    (folder / "conf.d/site.toml").write_text(
        f'[resource]\nkeys = ["/site"]\n[[template]]\nsrc = "site.j2"\ndest = "{nginx}/conf.d/site.conf"\n'
        f"[reload]\ncmd = {json.dumps([*nginx_command(nginx), '-s', 'reload'])}\n"
    )
    (folder / "templates/site.j2").write_text(
        f"server {{ listen 127.0.0.1:{stage.site_port}; return 200 '{{{{ getv(\"/site\") }}}}'; }}\n"
    )
    return folder / "agent.toml"


ADDRESS = "/demo/nginx/upstreams/app/servers/1"


SHOP = "/demo/nginx/upstreams/shop/servers"


def write_service(stage: Stage, port: int) -> Path:
    """Write the files of an agent that registers a backend of the shop; returns its agent.toml."""
    folder = stage.folder / "shop"
    (folder / "services.d").mkdir(parents=True)
    (folder / "agent.toml").write_text(f'state_dir = "{folder}/state"\nnodes = ["{stage.url}"]\n')
    (folder / "services.d/shop.toml").write_text(
        f'[service]\naddress = "127.0.0.1:{port}"\nkey = "{SHOP}/127.0.0.1:{port}"\n'
        f'[check]\ntcp = "127.0.0.1:{port}"\ninterval = "100ms"\n'
    )
    return folder / "agent.toml"


def registration(on: Stage, one: Backend, two: Backend) -> None:
    """It begins and ends with backend one behind the upstream app."""
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    rendered = on.folder / "nginx/etcd-py-agent/upstreams/shop.conf"
    on.start("shop", str(BIN / "etcd-py-agent"), "--config", str(write_service(on, port)), "run")
    with Client(on.url) as client:
        client.delete(f"{SHOP}/1")
    wait_for(lambda: on.status()["state"] == "WAITING_PROBE", "the deletion waits")
    expect("502" not in on.shop(), "the shop keeps its server")
    show("the only key of the shop is deleted: the change waits, and the shop goes on")
    expect(on.run(*on.agent("apply", "--force", "nginx")).returncode == 0, "apply --force applies it")
    wait_for(lambda: on.shop() == {"502"}, "a site without backends answers 502")
    show("etcd-py-agent apply --force: 502")
    with contextlib.closing(Backend("three", port)):
        took_s = wait_for(lambda: on.shop() == {"three"}, "the registered backend gets traffic")
        show("a backend starts; its agent registers it, and it gets traffic", f"{took_s * 1000:.0f} ms")
        with Client(on.url) as client, Registration(client, f"{SHOP}/program", two.address):
            wait_for(lambda: on.shop() == {"three", "two"}, "both backends get traffic")
            show("a program registers itself with etcd_client: both get traffic")
        wait_for(lambda: on.shop() == {"three"}, "the program that has left gets no traffic")
        show("the program leaves, and gets none")
    # nginx answers 502 for a dead server too, so the file shows that it is no longer tried.
    took_s = wait_for(lambda: address not in rendered.read_text(), "the dead backend leaves nginx")
    wait_for(lambda: on.shop() == {"502"}, "the site answers 502")
    show("the last backend dies, and nginx no longer has it: 502", f"{took_s * 1000:.0f} ms")
    for backend, name in ((two, "two"), (one, "one")):
        on.put(ADDRESS, backend.address)
        on.wait_moved(name)
    show("the other upstream still follows its keys")


def adoption(on: Stage, one: Backend) -> None:
    prefix = write_configuration(on, one)
    site = prefix / "conf.d/web.conf"
    before = site.read_text().splitlines()
    on.start("nginx", *nginx_command(prefix))
    on.wait_moved("one")
    show("nginx serves an ordinary site, with traffic to backend one")
    command = on.agent("adopt", "nginx", "--yes", "--conf", f"{prefix}/nginx.conf")
    adopting = on.start("adopt", *command, "--health-url", f"http://127.0.0.1:{on.http_port}/")
    answers = [on.answer()]
    while adopting.poll() is None:
        time.sleep(0.01)
        answers.append(on.answer())
    expect(adopting.returncode == 0, f"etcd-py-agent adopt nginx ends with status {adopting.returncode}")
    expect(set(answers) == {"one"}, f"each request is answered during adopt: {set(answers)}")
    show("etcd-py-agent adopt nginx: checked, reloaded, no request lost", f"{len(answers)} sent")
    changed = [pair for pair in zip(before, site.read_text().splitlines(), strict=True) if pair[0] != pair[1]]
    expect([old.split()[0] for old, _ in changed] == ["server", "server"], "only the servers have changed")
    show("only the server lines of the site have changed:")
    print(f"      - {changed[0][0].strip()}\n      + {changed[0][1].strip().replace(str(prefix), '...')}")
    with Client(on.url) as client:
        (key,) = client.get_prefix(ADDRESS).kvs
    expect(json.loads(key.value) == {"address": one.address, "fail_timeout": "0"}, "the server is a key")
    show("they are keys now, with their parameters:")
    print(f"      {ADDRESS} = {key.value.decode()}")


def demo(on: Stage, one: Backend, two: Backend) -> None:
    title("1. A server")
    server = on.start_server()
    show("etcd-py serves etcd's protocols", f"{wait_for(on.healthy, 'the server is healthy') * 1000:.0f} ms")
    version = requests.get(f"{on.url}/version", timeout=2).json()
    show(f"has the API of etcd {version['etcdserver']}; etcdctl puts, curl reads /health")

    title("2. A running nginx with its own site is adopted")
    adoption(on, one)
    agent = on.start("agent", *on.agent("run"))
    wait_for(lambda: on.run(*on.agent("status")).returncode == 0, "the agent runs")
    show("etcd-py-agent run: follows the keys")

    title("3. A key changes, traffic moves")
    for backend, name in ((two, "two"), (one, "one"), (two, "two")):
        on.put(ADDRESS, backend.address)
        show(f"put {ADDRESS}: backend {name} answers after", f"{on.wait_moved(name) * 1000:.0f} ms")

    title("4. A bad value changes nothing")
    on.put(ADDRESS, "127.0.0.1:80; } server { listen 1;")
    wait_for(lambda: on.status()["state"] == "FAILED", "the agent refuses the value")
    show("refused before nginx saw it:")
    print(f"      {on.status()['error'][:100]}")
    expect(on.answer() == "two", "traffic stays where it was")
    show("traffic stays with backend two")
    on.put(ADDRESS, f"127.0.0.1:{free_ports(1)[0]}")
    wait_for(lambda: on.status()["state"] == "WAITING_PROBE", "the agent finds the wrong port")
    expect(on.answer() == "two", "traffic stays where it was")
    show("a wrong port is tried first, and never reaches nginx:")
    print(f"      {on.status()['error'][:100]}")
    plan = on.run(*on.agent("plan", "--set", f"{ADDRESS}={one.address}"))
    expect(plan.returncode == 6 and one.address in plan.stdout, f"plan shows the change: {plan.stderr}")
    show("plan --set shows what a change would do, and does not do it")
    on.put(ADDRESS, one.address)
    on.wait_moved("one")
    show("the next good value is applied")

    title("5. Backends register themselves")
    registration(on, one, two)

    title("6. Programs for the v2 API")
    on.start("site", str(BIN / "etcd-py-agent"), "--config", str(write_site(on)), "run")
    for site in ("www.example.com", "new.example.com"):
        done = on.run(str(BIN / "etcd-pyctl"), "--endpoints", on.url, "set", "site", site, api="2")
        expect(done.stdout == f"{site}\n", f"set site: {done.stderr or done.stdout}")
        took_s = wait_for(lambda site=site: on.site() == site, f"nginx has {site}")  # type: ignore[misc]
        # The first time has the start of the agent in it.
        show(f"etcdctl set site {site}: arrives in nginx", f"{took_s * 1000:.0f} ms")

    title("7. The server is killed, and comes back")
    with Client(on.url) as client, LiveConfig(client, "/demo/nginx/upstreams/") as live:
        expect(live["app/servers/1"] == one.address, "a program reads its settings from the store")
        server.send_signal(signal.SIGKILL)
        server.wait(10)
        answer = on.answer()
        expect(answer == "one", f"traffic goes on without the server (nginx answered: {answer})")
        expect(live["app/servers/1"] == one.address, "a program keeps the last values")
        show("SIGKILL: traffic goes on, programs keep their last values")
        on.start_server()
        show("started again on the same data", f"{wait_for(on.healthy, 'the server is back') * 1000:.0f} ms")
        on.put(ADDRESS, two.address)
        on.wait_moved("two")
        show("the agent follows again: backend two answers")
        wait_for(lambda: live["app/servers/1"] == two.address, "the program follows again")
        show("a program with LiveConfig follows again, without a restart")
    expect(agent.poll() is None, "the agent is the one that was started")


def main() -> int:
    if shutil.which("nginx") is None and not os.path.exists("/usr/sbin/nginx"):
        print("demo: nginx is not installed (apt-get install nginx, or dnf install nginx)", file=sys.stderr)
        return 1
    one, two = Backend("one"), Backend("two")
    begun_s = time.monotonic()
    try:
        with stage() as on:
            demo(on, one, two)
            running = [process for process in on.processes if process.poll() is None]
            on.close()
            for process in running:
                expect(process.returncode == 0, f"{process.args!r} ends cleanly ({process.returncode})")
            show("server, agent and nginx stopped cleanly")
    except NotSo as problem:
        print(f"demo: not so: {problem}", file=sys.stderr)
        return 1
    finally:
        one.close()
        two.close()
    title(f"All of it checked, in {time.monotonic() - begun_s:.0f} s; nothing is left running.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
