"""``adopt folder``, ``export --files`` and ``apply --files`` with a real store, nginx and HAProxy."""

import http.client
import json
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from etcd_agent.rehearsal import launch
from etcd_client import Client
from etcd_client.sealing import PrivateKey
from tests.ctl import run_ctl
from tests.plugin_load import NGINX, TEMPORARY
from tests.plugin_support import AgentProcess, ended
from tests.rehearsals import obstacle, require_rehearsals
from tests.servers import free_ports, start_server
from tests.unit.agent.command import run
from tests.unit.agent.support import write_tree
from tests.waiting import WAIT_S, wait_until

HAPROXY = "/usr/sbin/haproxy"
PREFIX = "/demo/edge/"
SECRET = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0c2VjcmV0c2VjcmV0\n-----END PRIVATE KEY-----\n"


def status_of_loss():
    """A rehearsal refuses a loss. Without one, the host rolls it back."""
    return 5 if obstacle() else 3


class Host:
    """A host whose folder ``files`` follows the repository ``git``."""

    def __init__(self, folder, url):
        self.folder, self.url, self.files, self.git = folder, url, folder / "files", folder / "git"
        self.port, self.backend, self.dead = free_ports(3)
        self.files.mkdir(parents=True)
        self.agent = AgentProcess(folder)
        self.agent.write(url, {})
        self.processes = []

    def command(self, *arguments):
        status, *output = run("--config", f"{self.folder}/etc/agent.toml", *arguments)
        return status, "".join(output)

    def adopt(self, *options):
        return self.command("adopt", "folder", str(self.files), "--prefix", "/edge/", "--yes", *options)

    def begin(self, *options):
        """Adopt and export. The first failure of a health check then counts."""
        status, said = self.adopt(*options)
        assert status == 0, said
        with (self.folder / "etc/conf.d/edge.toml").open("a") as file:
            file.write("[health]\nretries = 0\n")
        assert self.command("once")[0] == 0
        if os.listdir(self.files):
            assert run_ctl(self.url, "export", "--files", PREFIX, str(self.git)).returncode == 0
        return said

    def apply(self, *options):
        return run_ctl(self.url, "apply", str(self.git), "--files", "--prefix", PREFIX, "--prune", *options)

    def merge(self, files, *options):
        """Commit these contents, of which None deletes, and apply them. Returns the agent's result."""
        for name, content in files.items():
            (self.git / name).parent.mkdir(parents=True, exist_ok=True)
            if content is None:
                (self.git / name).unlink()
            else:
                (self.git / name).write_bytes(os.fsencode(content))
        done = self.apply("--yes", *options)
        assert done.returncode == 0, done
        return self.command("once")

    def status_of(self, site="shop.test"):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=WAIT_S)
        try:
            connection.request("GET", "/", headers={"Host": site})
            return connection.getresponse().status
        except OSError:
            return None
        finally:
            connection.close()

    def site(self, body, name="shop.test"):
        return f"server {{ listen 127.0.0.1:{self.port}; server_name {name}; {body} }}\n"

    def workers(self):
        pid = self.processes[0].pid
        return Path(f"/proc/{pid}/task/{pid}/children").read_text()


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with start_server("etcd-py", tmp_path_factory.mktemp("store")) as store:
        yield store.url


@pytest.fixture
def client(url):
    with Client(url) as connected:
        connected.delete_prefix("/")
        yield connected


@pytest.fixture
def host(tmp_path, url, client):
    made = Host(tmp_path / "a", url)
    yield made
    ended(made.processes)


@pytest.fixture(params=["rehearsed", "reloaded"])
def lost(request, monkeypatch):
    """The exit status of a loss, on a host that rehearses if it can, and on one that cannot."""
    if request.param == "rehearsed":
        return status_of_loss()

    def refuse(*arguments, **options):
        raise launch.NoRehearsalError("the test says so")

    obstacle()  # It must not remember this.
    monkeypatch.setattr(launch, "answers", refuse)
    return 5


@pytest.fixture
def nginx(host):
    """Debian's layout, with a static site and a proxy."""
    if not os.path.exists(NGINX):
        pytest.skip("nginx is not installed")
    temporary = " ".join(f"{name}_temp_path {host.folder}/temp;" for name in TEMPORARY)
    write_tree(host.folder, {"www/index.html": "shop"})
    write_tree(
        host.files,
        {
            "nginx.conf": f"daemon off; user root; pid {host.folder}/pid; error_log {host.folder}/log;\n"
            f"events {{}} http {{ access_log off; {temporary}\n"
            f"server {{ listen 127.0.0.1:{host.port}; return 204; }}\n"
            "include sites-enabled/*; include conf.d/*.conf;\n"
            f"server {{ listen 127.0.0.1:{host.backend}; return 200; }} }}\n",
            "sites-available/shop": host.site(f"root {host.folder}/www;"),
            "sites-available/unused": "nonsense",
            "sites-enabled/.keep": "",
            "conf.d/api.conf": host.site(
                f"location / {{ proxy_pass http://127.0.0.1:{host.backend}; }}", "api.test"
            ),
        },
    )
    (host.files / "sites-enabled/shop").symlink_to(host.files / "sites-available/shop")
    host.processes.append(subprocess.Popen([NGINX, "-p", host.folder, "-c", f"{host.files}/nginx.conf"]))
    wait_until(lambda: host.status_of() == 200, "nginx serves")
    workers = host.workers()
    said = host.begin("--conf", f"{host.files}/nginx.conf")
    assert "nginx checks the files" in said and "run code as its user" in said and host.workers() == workers
    return host


def test_mistakes_in_the_files_of_nginx_are_stopped(nginx, lost):
    good = {
        name: (nginx.git / name).read_text()
        for name in ("sites-available/shop", "conf.d/api.conf", "nginx.conf")
    }
    shop, api, _ = good
    for name, text, status, cause in (
        (shop, nginx.site("retrun 200;"), 3, 'unknown directive "retrun"'),
        (shop, nginx.site("", "shop.test API.test"), 3, "the server name api.test"),
        (api, good[api].replace(str(nginx.backend), str(nginx.dead)), 3, "connection refused"),
        ("nginx.conf", good["nginx.conf"].replace("sites-enabled/", "sites-enable/"), lost, "shop.test"),
        (shop, "\n", lost, "by the default server"),
        (shop, good[shop].replace("shop.test", "shpo.test"), lost, "by the default server"),
        ("nginx.conf", None, 3, "would be deleted"),
        (shop, nginx.site("return 500;"), lost, "500"),
        (shop, nginx.site("root /nowhere;"), lost, "/ 404` to .expected"),
        (shop, nginx.site("return 301 /;"), lost, "301 in a loop"),
    ):
        found, said = nginx.merge({name: text})
        assert (found, nginx.status_of(), nginx.status_of("api.test")) == (status, 200, 200), said
        assert cause in said
        assert nginx.merge(good)[0] == 0


def start_backend(host, status):
    """Start a server on the dead port. It is another nginx, so that a rehearsal has a stub in its place."""
    temporary = " ".join(f"{name}_temp_path {host.folder}/temp;" for name in TEMPORARY)
    text = f"daemon off; user root; pid {host.folder}/backend.pid; error_log stderr; events {{}}\n"
    text += (
        f"http {{ access_log off; {temporary} server {{ listen 127.0.0.1:{host.dead}; return {status}; }} }}"
    )
    write_tree(host.folder, {"backend.conf": text})
    host.processes.append(subprocess.Popen([NGINX, "-c", f"{host.folder}/backend.conf"]))
    wait_until((host.folder / "backend.pid").exists, "the backend listens")


def test_the_real_server_is_asked_for_a_new_location(nginx):
    """No probe knows an address that has a variable."""
    start_backend(nginx, 500)
    good = (nginx.git / "conf.d/api.conf").read_text()
    users = f"location /users {{ set $to 127.0.0.1:{nginx.dead}; proxy_pass http://$to; }} location"
    found, said = nginx.merge({"conf.d/api.conf": good.replace("location", users)})
    assert found == 5 and "site api.test: answers 500, and answered 200 before" in said, said
    assert ".expected" not in said and (nginx.files / "conf.d/api.conf").read_text() == good


def test_the_change_of_one_site_asks_few_other_sites_if_it_is_rehearsed(nginx, lost):
    log, names = nginx.folder / "asked", [f"s{number}.test" for number in range(30)]
    files = {f"conf.d/{name}.conf": nginx.site(f"access_log {log}; return 200;", name) for name in names}
    assert nginx.merge(files)[0] == 0

    def requests_for(addition):
        log.write_text("")
        assert nginx.merge({"conf.d/s29.test.conf": files["conf.d/s29.test.conf"] + addition})[0] == 0
        return log.read_text().count("\n")

    assert (0 < requests_for("# a comment\n") < len(names)) == (lost != 5)
    assert requests_for("gzip on;\n") >= len(names), "this line is for all sites"


def test_a_new_location_need_not_refuse_what_the_backend_of_another_does(nginx):
    start_backend(nginx, 401)
    text = nginx.site(f"location / {{ proxy_pass http://127.0.0.1:{nginx.dead}; }}", "login.test")
    for each in (text, text.replace("location", "location /up { return 200; } location")):
        found, said = nginx.merge({"conf.d/login.conf": each})
        assert found == 0, said


def test_sites_come_and_go_on_purpose(nginx, lost):
    for body, status in (
        ("return 301 https://shop.test/;", 301),
        ("return 410;", 410),
        (f"root {nginx.folder}/www;", 200),
        ("auth_basic a; auth_basic_user_file /dev/null;", 401),
        ("add_header Retry-After 60 always; return 503;", 503),
        ("return 200;", 200),
    ):
        declared = f"http://shop.test:{nginx.port}/ {status}\n" * (status in (410, 401))
        found, said = nginx.merge({"sites-available/shop": nginx.site(body), ".expected": declared})
        assert (found, nginx.status_of()) == (0, status), said
    for denied in ("deny 10.0.0.1;", ""):
        assert nginx.merge({"conf.d/deny.conf": denied})[0] == 0
    (nginx.git / "sites-enabled/blog").symlink_to("../sites-available/blog")
    renamed = {"sites-available/blog": nginx.site("return 204;", "blog.test"), "sites-enabled/shop": None}
    assert (nginx.merge(renamed)[0], nginx.status_of("blog.test")) == (0, 204)
    assert sorted(os.listdir(nginx.files / "sites-enabled")) == [".keep", "blog"]
    assert nginx.merge({"sites-available/blog": nginx.site("return 500;", "blog.test")})[0] == lost
    nginx.merge({"conf.d/new.conf": nginx.site("return 201;", "new.test")})
    assert (nginx.status_of("new.test"), nginx.status_of("blog.test")) == (201, 204)


def test_a_loss_arrives_with_its_declaration_or_by_force_and_a_revert_needs_neither(nginx, lost):
    shop, url = "sites-available/shop", f"http://shop.test:{nginx.port}/"
    good, closed = (nginx.git / shop).read_text(), nginx.site("auth_basic a; auth_basic_user_file /dev/null;")
    assert (nginx.merge({shop: closed})[0], nginx.status_of()) == (lost, 200)
    found, said = nginx.merge({shop: f"{closed}\n", ".expected": f"{url} 401\n"})
    assert (found, nginx.status_of()) == (0, 401) and not (nginx.files / ".expected").exists(), said
    if lost == 3:  # A rehearsal tests the declaration, which still holds.
        assert (nginx.merge({shop: good})[0], nginx.status_of()) == (lost, 401)
    found, said = nginx.merge({shop: good, ".expected": None})
    assert (found, nginx.status_of()) == (0, 200), said
    assert nginx.merge({shop: nginx.site("return 500;")})[0] == lost
    found, said = nginx.command("apply", "--force", "edge")
    assert (found, nginx.status_of()) == (0, 500), said


def test_a_site_whose_file_is_only_renamed_is_lost(nginx, lost):
    renamed = {"conf.d/api.conf": None, "conf.d/api.cnf": (nginx.git / "conf.d/api.conf").read_text()}
    found, said = nginx.merge(renamed)
    assert (found, nginx.status_of("api.test")) == (lost, 200), said
    if lost == 3:  # A commit that was rolled back needs a retry as well.
        found, said = nginx.merge({".expected": f"http://api.test:{nginx.port}/ 204 other-site"})
        assert (found, nginx.status_of("api.test")) == (0, 204), said


def test_a_refused_commit_arrives_when_a_later_one_declares_its_loss(nginx):
    require_rehearsals()
    assert nginx.merge({"sites-available/shop": nginx.site("return 410;")})[0] == 3
    write_tree(nginx.git, {".expected": "shop.test gone"})
    assert ".expected:1: expected a URL" in nginx.apply("--yes").stderr
    found, said = nginx.merge({".expected": f"http://shop.test:{nginx.port}/ 410"})
    assert (found, nginx.status_of()) == (0, 410), said


def test_good_commits_pass_beside_faults_that_are_there_already(nginx, client):
    faults = (
        nginx.site("return 200;", "shop.test")
        + nginx.site("return 500;", "ill.test")
        + nginx.site(f"auth_basic a; auth_basic_user_file {nginx.folder}/lost;", "login.test")
        + nginx.site(f"location / {{ proxy_pass http://127.0.0.1:{nginx.dead}; }}", "dead.test")
        + "include nothing/*;\n"
    )
    for folder in (nginx.files, nginx.git):
        write_tree(folder, {"conf.d/old.conf": faults})
    nginx.processes[0].send_signal(signal.SIGHUP)
    wait_until(lambda: nginx.status_of("ill.test") == 500, "nginx has the faults")
    client.put(f"{PREFIX}conf.d/old.conf", faults)
    assert nginx.command("once")[0] == 0
    found, said = nginx.merge({"conf.d/old.conf": faults + nginx.site("return 201;", "new.test")})
    assert (found, nginx.status_of("new.test")) == (0, 201), said
    assert nginx.merge({"conf.d/api.conf": nginx.site("return 500;", "api.test")})[0] == status_of_loss()
    nginx.merge({"conf.d/old.conf": faults + nginx.site("return 202;", "new.test")})
    assert (nginx.status_of("new.test"), nginx.status_of("api.test")) == (202, 200)


def test_a_program_registers_sites_with_a_lease(nginx, client):
    with client.lease(60) as lease:
        for status in (201, 202, 204):
            text = nginx.site(f"return {status};", "preview.test")
            client.put(f"{PREFIX}conf.d/preview.conf", text, lease=lease)
            found, said = nginx.command("once")
            assert (found, nginx.status_of("preview.test")) == (0, status), said
    found, said = nginx.command("once")
    assert found == 0 and not (nginx.files / "conf.d/preview.conf").exists(), said


@pytest.mark.skipif(os.geteuid() != 0, reason="nginx's workers must be another user")
def test_a_password_file_stays_readable_for_the_workers(nginx):
    private, users = PrivateKey(), nginx.files / "users"
    write_tree(nginx.folder, {"etc/agent.keys/edge.key": private.file_text()})
    login = nginx.site(f"auth_basic a; auth_basic_user_file {users};", "login.test")
    main = (nginx.git / "nginx.conf").read_text().replace("user root;", "user daemon;")
    plain = {
        "conf.d/login.conf": login,
        "users": "a:{PLAIN}b",
        "sites-available/shop": nginx.site("return 200;"),
    }
    assert nginx.merge({**plain, "nginx.conf": main})[0] == 0
    for mistake in (
        {"users": None},
        {"users": ""},
        {"conf.d/login.conf": login.replace("/users;", "/usres;")},
    ):
        found, said = nginx.merge(mistake, "--allow-deletions")
        assert found == 3 and "the password file" in said
        assert nginx.merge(plain)[0] == 0
    for password, status, group in (("first", 0, "daemon"), ("second", 6, "root")):
        (nginx.git / "users").write_bytes(private.public.seal(f"{PREFIX}users", f"a:{{PLAIN}}{password}"))
        assert nginx.apply("--yes", "--force").returncode == 0
        found, said = nginx.command("once")
        assert (found, users.stat().st_mode & 0o777, users.group()) == (status, 0o640, group), said
        assert ("workers may not read it" in said) == bool(status)
        shutil.chown(users, group="root")


def test_a_password_file_gains_no_line_that_nginx_cannot_match(nginx):
    login = nginx.site(f"auth_basic a; auth_basic_user_file {nginx.files}/users;", "login.test")
    hashes = (
        "$apr1$a$b",
        "!$2y$05$a",
        "{SHA}a",
        "{SSHA}a",
        "{PLAIN}a b",
        "abJnggxhB/yWI:a comment",
        "!",
        "*",
    )
    good = "# Staff\r\n\r\n" + "".join(f"user{at}:{each}\r\n" for at, each in enumerate(hashes))
    assert nginx.merge({"conf.d/login.conf": login, "users": good})[0] == 0
    like_hashes = ("ann:$hunter2", "ann:!hunter2", "ann:hunter2hunter", "ann:hunter2_hunts")
    for line in (
        *like_hashes,
        "ann:hunter2",
        "ann:",
        "ann hunter2",
        "ann: {PLAIN}hunter2",
        "ann:{SHA256}hunter2",
    ):
        found, said = nginx.merge({"users": good + line})
        assert found == 3 and "users:11: the line has no hash" in said and "hunter2" not in said, said
    write_tree(nginx.files, {"users": good + line})
    assert nginx.merge({"users": f"bob:{{PLAIN}}b\n{line}"}, "--allow-deletions")[0] == 0


def test_the_status_names_a_stray_file_and_an_overwritten_edit(nginx):
    write_tree(nginx.files, {"conf.d/stray.conf": "", "conf.d/unread": "", "conf.d/api.conf": "# by hand"})
    nginx.agent.start()
    try:
        nginx.agent.wait_status("edge", state="APPLIED")
        wait_until(lambda: "api.conf was edited" in nginx.command("status")[1], "the status names the edit")
        assert f"the service loads {nginx.files}/conf.d/stray.conf, which" in nginx.command("status")[1]
        (nginx.files / "conf.d/stray.conf").unlink()
        wait_until(lambda: "stray.conf" not in nginx.command("status")[1], "the warning ends")
        assert "api.conf was edited" in nginx.command("status")[1]
    finally:
        nginx.agent.close()


def test_whole_files_of_nginx_count_as_tested_without_any_server(nginx):
    assert nginx.merge({"conf.d/api.conf": None})[0] == 0
    nginx.agent.start()
    try:
        nginx.agent.wait_status("edge", state="APPLIED")
        wait_until(lambda: "health check" in nginx.command("status")[1], "the status names the guards")
        assert "neither" not in nginx.command("status")[1]
    finally:
        nginx.agent.close()


def test_undo_releases_the_files_and_restores_the_links(nginx):
    assert not (nginx.files / "sites-enabled/shop").is_symlink()
    resource = nginx.folder / "etc/conf.d/edge.toml"
    resource.write_text(resource.read_text().removesuffix("[health]\nretries = 0\n"))
    status, said = nginx.command("adopt", "folder", str(nginx.files), "--undo", "--yes")
    assert status == 0 and not resource.exists(), said
    assert (nginx.files / "sites-enabled/shop").is_symlink() and nginx.status_of() == 200


@pytest.mark.skipif(not os.path.exists(HAPROXY), reason="HAProxy is not installed")
@pytest.mark.parametrize("has_socket", [True, False])
def test_a_haproxy_cfg_that_answers_500_is_rolled_back(host, has_socket):
    head = (
        f"global\n{f' stats socket {host.folder}/s level admin' * has_socket}\n"
        "defaults\n mode http\n timeout client 5s\n timeout server 5s\n timeout connect 5s\n"
        f"frontend app\n bind 127.0.0.1:{host.backend}\n http-request return status 200\n"
        f"backend app\n server a 127.0.0.1:{host.backend}\nfrontend web\n bind 127.0.0.1:{host.port}\n"
    )
    good = f"{head} default_backend app\n"
    (host.files / "haproxy.cfg").write_text(good)
    words = ["-W", "-db", "-f", f"{host.files}/haproxy.cfg", "-p", f"{host.folder}/pid"]
    host.processes.append(subprocess.Popen([HAPROXY, *words]))
    wait_until(lambda: host.status_of() == 200, "HAProxy serves")
    assert "HAProxy checks the files" in host.begin()
    for files, status, answer in (
        ({"haproxy.cfg": f"{good} http-request return status 500\n"}, status_of_loss(), 200),
        ({"haproxy.cfg": f"{good} nonsense\n"}, 3, 200),
        ({"haproxy.cfg": good.replace(f"a 127.0.0.1:{host.backend}", f"a 127.0.0.1:{host.dead}")}, 3, 200),
        ({"haproxy.cfg": f"{head} redirect location https://new.test/\n"}, 0, 302),
        (
            {
                "haproxy.cfg": f"{good} http-request deny if {{ src -f {host.files}/new/list }}\n",
                "new/list": "0.0.0.0/0\n",
                ".expected": f"http://127.0.0.1:{host.port}/ 403",
            },
            0,
            403,
        ),
    ):
        found, said = host.merge(files)
        assert found == status, said
        wait_until(lambda answer=answer: host.status_of() == answer, said)


@pytest.mark.skipif(not os.path.exists(HAPROXY), reason="HAProxy is not installed")
def test_haproxy_is_checked_and_rehearsed_with_its_variables_and_conditions(host):
    require_rehearsals()
    good = (
        "defaults\n mode http\n timeout client 5s\n timeout server 5s\n timeout connect 5s\n"
        f"frontend app\n bind 127.0.0.1:{host.backend}\n http-request return status 200\n"
        'listen web\n bind "127.0.0.1:${PORT}"\n.if !defined(PORT)\n server a 127.0.0.1:1\n.else\n'
        f" server a 127.0.0.1:{host.backend}\n.endif\n"
    )
    (host.files / "haproxy.cfg").write_text(good)
    words = ["-W", "-db", "-f", f"{host.files}/haproxy.cfg", "-p", f"{host.folder}/pid"]
    host.processes.append(subprocess.Popen([HAPROXY, *words], env={"PORT": str(host.port)}))
    wait_until(lambda: host.status_of() == 200, "HAProxy serves")
    host.begin()
    for text, status in ((good.replace(":1\n", f":{host.dead}\n"), 0), (f"{good} http-request deny\n", 3)):
        found, said = host.merge({"haproxy.cfg": text})
        assert (found, host.status_of()) == (status, 200), said


def test_a_further_host_changes_nothing_unless_it_is_told_to(host, tmp_path, url, client):
    write_tree(host.files, {"a.conf": "one\n", "b/c.conf": "two\n", "README.md": "", "a.conf~": ""})
    said = host.begin()
    assert "name its unit with --reload" in said and "a.conf~: it is a backup" in said
    other = Host(tmp_path / "b", url)
    write_tree(other.files, {"a.conf": "mine\n", "own.conf": ""})
    (other.files / "a.conf").chmod(0o640)
    status, said = other.adopt()
    assert status == 3 and "-mine\n+one" in said and "own.conf: it has no key" in said
    assert sorted(os.listdir(other.files)) == ["a.conf", "own.conf"]
    client.put("/demo/hosts/a.conf", "mine\n")
    assert other.adopt("--use-keys", "--layer", "/hosts")[0] == other.command("once")[0] == 0
    assert "adopted already" in other.adopt("--layer", "/hosts")[1]
    assert [(other.files / name).read_text() for name in ("a.conf", "b/c.conf")] == ["mine\n", "two\n"]
    client.delete("/demo/hosts/a.conf")
    assert host.merge({"b/c.conf": None})[0] == other.command("once")[0] == 0
    assert {path.name: path.stat().st_mode & 0o777 for path in other.files.rglob("*.conf")} == {
        "a.conf": 0o640,
        "own.conf": 0o644,
    }


def test_any_file_arrives_from_an_empty_folder_and_is_checked(host):
    assert "would test the old files" in host.adopt("--check-cmd", "true")[1]
    host.begin("--check-cmd", f"! grep -r wrong {host.files}/")
    files = {"a/b/{{ 1 }} *\n\udcff": "{{ x }}\r\n", "empty": "", "binary": "\0\udcfe", "quoted": "!!str 1"}
    assert host.merge(files)[0] == 0
    assert {name: os.fsdecode((host.files / name).read_bytes()) for name in files} == files
    assert host.merge({"quoted": ""})[0] == 0
    assert host.merge({"new/file": "wrong", "empty": "half"})[0] == 3
    assert (host.files / "empty").read_text() == (host.files / "quoted").read_text() == ""


@pytest.mark.parametrize("name", ["../outside", "link/outside", "file", ".git/config", "a//b", "a/"])
def test_no_key_chooses_a_path_outside_of_the_folder(host, client, name):
    (host.folder / "outside").write_text("root's")
    (host.files / "link").symlink_to(host.folder)
    (host.files / "file").symlink_to(host.folder / "outside")
    assert host.adopt()[0] == 0
    client.put(PREFIX + name, "theirs")
    for command in ("plan", "once"):
        status, said = host.command(command)
        assert status and name in said and "root's" not in said
    assert (host.folder / "outside").read_text() == "root's"


def modes_in(folder):
    return {
        str(it.relative_to(folder)): it.stat().st_mode & 0o777 for it in folder.rglob("*") if it.is_file()
    }


def test_hidden_files_arrive_except_those_of_tools(host):
    write_tree(host.files, {".htpasswd": "ann\nbob\n"})
    host.begin()
    tools = (".gitignore", ".gitlab-ci.yml", ".github/workflows/a.yml", "a/.b.swp", ".editorconfig")
    assert host.merge({".htpasswd": "ann\n", ".well-known/a.txt": "a", **dict.fromkeys(tools, "")})[0] == 0
    assert modes_in(host.files).keys() == {".htpasswd", ".well-known/a.txt"}
    assert (host.files / ".htpasswd").read_text() == "ann\n"


def test_a_file_is_executable_if_git_says_so(host):
    write_tree(host.files, {"old.sh": "", "a": ""})
    (host.files / "old.sh").chmod(0o755)
    host.begin()
    assert modes_in(host.git) == {"old.sh": 0o755, "a": 0o644}
    write_tree(host.git, {"new one.sh": ""})
    for old, new in ((0o755, 0o755), (0o644, 0o755), (0o644, 0o644)):
        (host.git / "old.sh").chmod(old)
        (host.git / "new one.sh").chmod(new)
        assert host.merge({})[0] == 0
        assert modes_in(host.files) == {"old.sh": old, "new one.sh": new, "a": 0o644}


@pytest.mark.parametrize("has_key_pair", [False, True])
def test_a_private_file_is_private_on_each_host(host, tmp_path, url, client, has_key_pair):
    other = Host(tmp_path / "b", url)
    write_tree(host.files, {"database.env": "hunter2", "a": "a"})
    (host.files / "database.env").chmod(0o600)
    if has_key_pair:
        pair = run_ctl(url, "secret", "keygen", PREFIX).stdout
        for each in (host, other):
            write_tree(each.folder, {"etc/agent.keys/edge.key": pair})
    assert ("plain in the store" in host.begin()) is not has_key_pair
    assert (b"hunter2" in client.get(f"{PREFIX}database.env").value) is not has_key_pair
    assert host.merge({"a": "b"})[0] == other.adopt("--use-keys")[0] == other.command("once")[0] == 0
    assert modes_in(host.files) == modes_in(other.files) == {"database.env": 0o600, "a": 0o644}
    assert (other.files / "database.env").read_text() == "hunter2"


def test_an_overwritten_edit_is_named_with_its_saved_copy(host, caplog):
    write_tree(host.files, {"a": "one"})
    host.begin()
    write_tree(host.files, {"a": "by hand"})
    said = host.command("once")[1] + caplog.text
    assert (host.files / "a").read_text() == "one"
    command = re.search(r"/a was edited outside the agent.*`etcd-py-agent (.*)`", said)[1]
    assert host.command(*command.split())[0] == 0 and (host.files / "a").read_text() == "by hand"


def name_the_owner(host):
    """Say who reads the files with secrets, because the folder has no service that could tell."""
    path = host.folder / "etc/conf.d/edge.toml"
    path.write_text(path.read_text().replace("[[template]]", f"[[template]]\nowner = {os.geteuid()}"))


def test_a_private_key_is_not_readable_by_all_and_in_no_diff(host):
    write_tree(host.files, {"old.pem": SECRET, "group.pem": SECRET, "a": ""})
    (host.files / "group.pem").chmod(0o640)
    status, said = host.adopt()
    assert status and "old.pem would have a secret" in said and "close the file to others yourself" in said
    (host.files / "old.pem").chmod(0o600)
    said = host.begin()
    name_the_owner(host)
    assert "would be stored unsealed" in said
    private = PrivateKey()
    write_tree(host.folder, {"etc/agent.keys/edge.key": private.file_text()})
    sealed = os.fsdecode(private.public.seal(f"{PREFIX}sealed", "password"))
    write_tree(host.git, {"new.pem": SECRET, "sealed": f"{sealed}\n"})
    (host.git / "old.pem").rename(host.git / "moved.pem")
    assert f"{PREFIX}new.pem has a private key" in host.apply("--dry-run").stderr
    write_tree(host.git, {"edge.key": private.file_text()})
    assert "edge.key would have the private half of a key pair" in host.apply("--yes", "--force").stderr
    (host.git / "edge.key").unlink()
    said += host.apply("--dry-run", "-w", "json").stdout + host.apply("--yes", "--force").stdout
    said += host.command("plan")[1] + host.command("once")[1]
    assert SECRET.split()[3] not in said and (host.files / "sealed").read_text() == "password"
    modes = {path.name: path.stat().st_mode & 0o777 for path in host.files.iterdir()}
    assert modes == {"a": 0o644, "group.pem": 0o640, "moved.pem": 0o600, "new.pem": 0o600, "sealed": 0o600}


def test_no_plain_private_key_reaches_a_prefix_with_a_key_pair(host, client):
    write_tree(host.files, {"tls.pem": SECRET, "a": ""})
    (host.files / "tls.pem").chmod(0o600)
    pair = run_ctl(host.url, "secret", "keygen", PREFIX).stdout
    status, said = host.adopt()
    assert status and "secret add" in said and not client.get_prefix(PREFIX).kvs
    write_tree(host.folder, {"etc/agent.keys/edge.key": pair})
    assert "unsealed" not in host.begin()
    assert (host.git / "tls.pem").read_text().startswith("etcd-py-sealed-")
    assert (host.files / "tls.pem").read_text() == SECRET
    revision, sealed = client.get_prefix("/").revision, (host.git / "tls.pem").read_text()
    write_tree(host.git, {"tls.pem": ""})
    assert "would become empty" in host.apply("--yes").stderr
    write_tree(host.git, {"tls.pem": sealed})
    write_tree(host.git, {"new.pem": SECRET})
    refused = host.apply("--check", "--dry-run")
    assert refused.returncode and f"secret seal {PREFIX}new.pem" in refused.stderr
    assert client.get_prefix("/").revision == revision
    assert host.apply("--yes", "--allow-plain").returncode == 0


def test_only_a_certain_private_key_is_refused(host):
    write_tree(host.files, {"a": ""})
    write_tree(host.folder, {"etc/agent.keys/edge.key": run_ctl(host.url, "secret", "keygen", PREFIX).stdout})
    host.begin()
    name_the_owner(host)
    write_tree(host.git, {"jwt.key": SECRET.replace("PRIVATE", "PUBLIC"), "trust.jks": "certificates"})
    applied = host.apply("--yes")
    assert applied.returncode == 0 and "trust.jks may have a private key" in applied.stderr
    assert "jwt.key" not in applied.stderr and host.command("once")[0] == 0
    assert [(host.files / name).stat().st_mode & 0o777 for name in ("jwt.key", "trust.jks")] == [0o644, 0o600]


def test_a_refused_check_beside_a_private_key_names_its_place(nginx):
    write_tree(nginx.folder, {"etc/agent.keys/edge.key": (private := PrivateKey()).file_text()})
    (nginx.git / "tls.pem").write_bytes(private.public.seal(f"{PREFIX}tls.pem", SECRET))
    assert nginx.apply("--yes", "--force").returncode == 0
    with (nginx.folder / "etc/agent.toml").open("a") as file:
        file.write("[plan]\nenabled = true\n[report]\nenabled = true\n")
    nginx.agent.start()
    try:
        nginx.agent.wait_status("edge", state="APPLIED")
        for text, error in (
            ("retrun 200;", "conf.d/new.conf:1: unknown directive"),
            (f"include {nginx.files}/tls.pem;", "tls.pem:4: unexpected end of file"),
        ):
            write_tree(nginx.git, {"conf.d/new.conf": text})
            refused = nginx.apply("--check", "--dry-run")
            said = refused.stdout + refused.stderr
            assert error in said and SECRET.split()[3] not in said
        write_tree(nginx.git, {"conf.d/new.conf": "", "sites-available/shop": nginx.site("return 500;")})
        checked = nginx.apply("--check", "--dry-run")
        said = "rehearsal: none, because" if obstacle() else f"! http://shop.test:{nginx.port}/: 200 -> 500"
        assert said in checked.stderr and bool(checked.returncode) != bool(obstacle())
        assert "conf.d/new.conf:1" in nginx.agent.log and SECRET.split()[3] not in nginx.agent.log
    finally:
        nginx.agent.close()


def test_the_plan_is_a_diff_and_a_commit_is_one_transaction(host, client):
    write_tree(host.git, {"a": "\tone\n", "b": "", "local/c": "", ".gitignore": "", "README": ""})
    done = host.apply("--dry-run", "--exit-code")
    assert done.returncode == 11 and "+\tone\n" in done.stdout and "README is not read" in done.stderr
    assert host.apply("--yes").returncode == host.apply("--dry-run", "--exit-code").returncode == 0
    shutil.rmtree(host.git / "local")
    write_tree(host.git, {"a": "\ttwo\x1b\n"})
    (change,) = json.loads(host.apply("--dry-run", "-w", "json", "--exclude", "local").stdout)["changes"]
    assert change["diff"].endswith("-\tone\n+\ttwo\\x1b")
    before = client.get_prefix(PREFIX).kvs
    write_tree(host.git, dict.fromkeys("xyz", "a" * 700_000))
    done = host.apply("--yes")
    assert done.returncode and "one transaction" in done.stderr and client.get_prefix(PREFIX).kvs == before


def test_an_include_can_be_added_before_its_files_and_removed_on_purpose(nginx):
    text = (nginx.git / "nginx.conf").read_text()
    for new, declared in (
        ("include later/*; include sites-enabled/*;", ""),
        ("include later/*;", f"http://shop.test:{nginx.port}/* 204 other-site"),
    ):
        files = {"nginx.conf": text.replace("include sites-enabled/*;", new), ".expected": declared}
        status, said = nginx.merge(files)
        assert status == 0, said
