"""SELinux, with the recorded rules of real policies. `make test-night PARTS=selinux` has a real kernel."""

import json
import os
import socket
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_agent import Access, ServiceAccess, Use, commands, labelling_new_files
from etcd_agent.apply.preview import Change, preview_of
from etcd_agent.cli import preview
from etcd_agent.daemon.passes import applier_of
from etcd_agent.disk.files import FileSystem
from etcd_agent.model.results import NO_KEYS, FileState
from etcd_agent.selinux import policy
from etcd_agent.selinux.denials import denials
from tests.plugin_load import NGINX, TEMPORARY
from tests.plugin_support import plugin_module, resource_of
from tests.selinux.recorded import RecordedPolicy
from tests.unit.agent.command import run
from tests.unit.agent.support import load_config, write_tree
from tests.waiting import WAIT_S

CONNECT = "setsebool -P httpd_can_network_connect 1"
needs_nginx = pytest.mark.skipif(not os.path.exists(NGINX), reason="nginx is not installed")


@pytest.fixture
def host(request, tmp_path, monkeypatch):
    """EL 9 unless a test says otherwise. The temporary folder is like /etc, and has the programs."""
    host = RecordedPolicy(getattr(request, "param", "el9"))
    monkeypatch.setattr(policy, "loaded", lambda: host)
    monkeypatch.setattr("shutil.which", lambda name, **_: f"/usr/sbin/{name}")
    host.chcon(tmp_path, "etc_t")
    host.chcon(os.path.realpath("/run"), "var_run_t")
    for name, label in (("nginx", "httpd_exec_t"), ("haproxy", "haproxy_exec_t"), ("other", "bin_t")):
        (tmp_path / name).write_text(f'#!/bin/sh\nexec {NGINX} "$@"\n')
        (tmp_path / name).chmod(0o755)
        host.chcon(tmp_path / name, label)
    return host


def advice(folder, use, target, program="nginx"):
    """The commands for one access. F stands for the folder."""
    target = target.replace("F", str(folder), 1) if isinstance(target, str) else target
    found = denials(lambda: [ServiceAccess(f"{folder}/{program}", (Access(use, target),))])
    assert all(each.commands for each in found), found
    return [command.replace(str(folder), "F") for each in found for command in each.commands]


def labelled(host, path, name):
    """A folder, or a file if its name has a dot."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch() if "." in path.name else path.mkdir()
    host.chcon(path, name)


# --- ports


@pytest.mark.parametrize("host", ["el9", "debian12"], indirect=True)
@pytest.mark.parametrize(
    ("use", "target", "wanted"),
    [
        (Use.CONNECT, 8081, [CONNECT]),
        (Use.CONNECT, 40000, [CONNECT]),
        (Use.BIND, 80, []),
        (Use.BIND, 8008, []),
        (Use.BIND, 8080, []),
        (Use.BIND, 40000, []),
        (Use.BIND, 8098, ["semanage port -a -t http_port_t -p tcp 8098"]),
        (Use.BIND, 8081, ["semanage port -m -t http_port_t -p tcp 8081  # it is transproxy_port_t now"]),
        (Use.SET_LIMITS, "open files", ["setsebool -P httpd_setrlimit 1"]),
    ],
)
def test_the_ports_of_nginx(host, tmp_path, use, target, wanted):
    assert advice(tmp_path, use, target) == wanted
    assert advice(tmp_path, use, target, "other") == advice(tmp_path, use, target, "not-installed") == []


@pytest.mark.parametrize(
    ("host", "wanted"),
    [("el9", "semanage port -a -t http_port_t -p udp 8098"), ("debian12", "# no boolean or label is known")],
    indirect=["host"],
)
def test_a_label_is_only_proposed_if_it_would_help(host, tmp_path, wanted):
    (command,) = advice(tmp_path, Use.BIND_UDP, 8098)
    assert command.startswith(wanted)


@pytest.mark.parametrize("use", [Use.CONNECT, Use.BIND])
def test_the_ports_of_haproxy(host, tmp_path, use):
    assert advice(tmp_path, use, 8080, "haproxy") == []
    assert advice(tmp_path, use, 5432, "haproxy") == ["setsebool -P haproxy_connect_any 1"]
    host.switched_on.add("haproxy_connect_any")
    assert advice(tmp_path, use, 5432, "haproxy") == []


def test_a_narrower_boolean_that_is_on_is_enough(host, tmp_path):
    host.switched_on.add("httpd_can_network_relay")
    assert (advice(tmp_path, Use.CONNECT, 8080), advice(tmp_path, Use.CONNECT, 8081)) == ([], [CONNECT])


def test_a_host_without_semanage(host, tmp_path, monkeypatch):
    monkeypatch.setattr("shutil.which", lambda *_, **__: None)
    assert advice(tmp_path, Use.BIND, 8098)[0] == "dnf install policycoreutils-python-utils"
    assert advice(tmp_path, Use.CONNECT, 8098) == [CONNECT]


def test_a_policy_that_cannot_be_read_is_not_taken_for_one_that_allows(host, tmp_path, monkeypatch):
    monkeypatch.setattr(host, "ports", lambda: open(tmp_path))  # noqa: SIM115
    (found,) = denials(lambda: [ServiceAccess(f"{tmp_path}/nginx", (Access(Use.BIND, 80),))])
    assert found.message.startswith("not everything could be checked: ")


def test_no_plugin_is_asked_unless_selinux_enforces(host, monkeypatch):
    host.enforcing = False
    assert denials(pytest.fail) == []
    monkeypatch.setattr(policy, "loaded", lambda: None)
    assert denials(pytest.fail) == []


@pytest.mark.skipif(os.path.exists(f"{policy.SELINUXFS}/enforce"), reason="this host has SELinux")
def test_without_selinux_no_library_is_loaded(tmp_path):
    program = (
        "import sys; from etcd_agent.disk.files import FileSystem\n"
        "FileSystem().write_private(sys.argv[1], b''); assert 'ctypes' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program, tmp_path / "new"], check=True, timeout=WAIT_S)


# --- files


def relabel(name, path):
    return [f"semanage fcontext -a -t {name} '{path}(/.*)?'", f"restorecon -Rv {path}"]


def test_a_file_that_was_moved_in_needs_only_restorecon(host, tmp_path):
    labelled(host, tmp_path / "site.conf", "user_home_t")
    host.file_contexts[".*"] = "httpd_config_t"
    assert advice(tmp_path, Use.READ, "F/site.conf") == ["restorecon -v F/site.conf"]


def test_a_folder_is_only_relabelled_if_it_holds_nothing_else(host, tmp_path):
    labelled(host, tmp_path / "logs", "var_t")
    write_tree(tmp_path, {"logs/a.log": "", "logs/a.log.1.gz": ""})
    assert advice(tmp_path, Use.LOG, "F/logs/a.log") == relabel("httpd_log_t", "F/logs")
    (tmp_path / "logs/data").touch()
    assert advice(tmp_path, Use.LOG, "F/logs/a.log") == [
        r"semanage fcontext -a -t httpd_log_t 'F/logs/a\.log'",
        "restorecon -v F/logs/a.log",
    ]


@pytest.mark.parametrize(
    ("host", "name"), [("el9", "httpd_var_run_t"), ("debian12", "httpd_runtime_t")], indirect=["host"]
)
@pytest.mark.parametrize("use", [Use.PID_FILE, Use.BIND_SOCKET])
def test_what_the_service_creates_at_each_start(host, tmp_path, name, use):
    assert advice(tmp_path, use, "/run/no-such-nginx.pid") == []
    assert advice(tmp_path, use, "F/a.pid") == ["# move it from F to a directory of its own, and label that"]
    labelled(host, tmp_path / "run", "usr_t")
    assert advice(tmp_path, use, "F/run/a.pid") == relabel(name, "F/run")


def test_a_socket_of_an_application(host, tmp_path, monkeypatch):
    assert advice(tmp_path, Use.CONNECT_SOCKET, "F/app/socket") == []
    labelled(host, tmp_path / "app", "var_t")
    monkeypatch.chdir(tmp_path / "app")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("socket")
    assert advice(tmp_path, Use.CONNECT_SOCKET, "F/app/socket") == relabel("httpd_var_run_t", "F/app")


def test_served_files_and_caches(host, tmp_path):
    labelled(host, tmp_path / "www", "httpd_sys_content_t")
    assert advice(tmp_path, Use.SERVE, "F/www") == []
    assert advice(tmp_path, Use.STORE, "F/www") == relabel("httpd_cache_t", "F/www")
    labelled(host, tmp_path / "www/shop/index.html", "admin_home_t")
    assert advice(tmp_path, Use.SERVE, "F/www") == relabel("httpd_sys_content_t", "F/www")
    labelled(host, tmp_path / "mounted", "nfs_t")
    assert advice(tmp_path, Use.SERVE, "F/mounted") == ["setsebool -P httpd_use_nfs 1"]


def test_the_rules_for_one_application_do_not_undo_each_other(host, tmp_path):
    labelled(host, tmp_path / "app", "default_t")
    write_tree(tmp_path, {"app/etc/a.log": "", "app/etc/a.pem": ""})
    used = {Use.LOG: "app/etc/a.log", Use.READ: "app/etc/a.pem", Use.SERVE: "app"}
    accesses = tuple(Access(use, f"{tmp_path}/{path}") for use, path in used.items())
    found = denials(lambda: [ServiceAccess(f"{tmp_path}/nginx", accesses)])
    patterns = [each.commands[0].partition(str(tmp_path))[2] for each in found]
    assert patterns == ["/app(/.*)?'", r"/app/etc/a\.log'", r"/app/etc/a\.pem'"]


def test_a_closed_folder_on_the_way(host, tmp_path):
    labelled(host, tmp_path / "closed", "user_home_t")
    labelled(host, tmp_path / "closed/a.pem", "cert_t")
    assert advice(tmp_path, Use.READ, "F/closed/a.pem", "haproxy") == [
        "semanage fcontext -a -t etc_t F/closed",
        "restorecon -v F/closed",
    ]


def test_a_rule_names_the_path_as_semanage_accepts_it(host, tmp_path):
    labelled(host, tmp_path / "run/it's (a)+$b", "var_t")
    host.aliases[f"{tmp_path}/run"] = "/var/run"
    rule, restore = advice(tmp_path, Use.SERVE, "F/run/it's (a)+$b")
    assert rule.endswith(r""" '/var/run/it'"'"'s\s\(a\)\+\$b(/.*)?'""")
    assert restore == """restorecon -Rv 'F/run/it'"'"'s (a)+$b'"""


# --- new files


def write(path):
    FileSystem().make_directory(str(path.parent), 0o755)
    FileSystem().write(str(path), FileState(b"", 0o644, os.geteuid(), os.getegid()))


def test_new_files_and_folders_get_the_label_of_their_final_path(host, tmp_path):
    host.file_contexts = {f"{tmp_path}/a(/.*)?": "httpd_config_t", rf"{tmp_path}/a/b/[a-z]+\.pem": "cert_t"}
    write(tmp_path / "a/b/key.pem")
    write(tmp_path / "without-a-rule")
    found = [host.type_at(tmp_path / each) for each in ("a", "a/b", "a/b/key.pem", "without-a-rule")]
    assert found == ["httpd_config_t", "httpd_config_t", "cert_t", "etc_t"]


def test_a_new_file_in_a_containers_volume_keeps_the_volumes_label(host, tmp_path):
    host.file_contexts[".*"] = "var_t"
    labelled(host, tmp_path / "volume", "container_file_t")
    write(tmp_path / "volume/a/new")
    assert host.type_at(tmp_path / "volume/a/new") == "container_file_t"


def test_a_label_that_cannot_be_set_does_not_stop_a_new_file(host, tmp_path, monkeypatch, caplog):
    host.file_contexts[".*"] = "var_t"
    monkeypatch.setattr(host, "set_label", lambda *_: os.rmdir("/"))
    write(tmp_path / "new")
    assert (tmp_path / "new").exists() and "cannot be given the label" in caplog.text


def nginx_conf(folder, site):
    temporary = " ".join(f"{kind}_temp_path {folder}/lib/{kind};" for kind in TEMPORARY)
    head = f"pid {folder}/run/nginx.pid; error_log {folder}/log/error.log; events {{}}"
    return f"{head}\nhttp {{ {temporary} access_log off; include conf.d/*;\n{site} }}\n"


def nginx_settings(host, folder, site=""):
    """An nginx whose own folders are labelled like /run, /var/log and /var/lib."""
    for name in ("run", "log", "lib"):
        labelled(host, folder / name, f"var_{name}_t")
    for name, label in (("/var/log", "httpd_log_t"), ("/var/lib", "httpd_var_lib_t")):
        host.chcon(name, label)  # for the defaults of the installed nginx
    write_tree(folder, {"nginx.conf": nginx_conf(folder, site), "conf.d/empty": ""})
    return {"binary": f"{folder}/nginx", "conf": f"{folder}/nginx.conf", "prefix": str(folder)}


@needs_nginx
@pytest.mark.parametrize("site", ["", "access_log /no/such/folder/a.log;"], ids=["passes", "fails"])
def test_what_nginx_t_creates_gets_labels_that_nginx_can_use(host, tmp_path, site):
    settings = nginx_settings(host, tmp_path, f"server {{ listen unix:{tmp_path}/s; {site} }}")
    host.file_contexts = {f"{tmp_path}/lib/proxy": "httpd_cache_t", f"{tmp_path}/log/.*": "var_log_t"}
    resource = resource_of("nginx", settings)
    with labelling_new_files(lambda: plugin_module("nginx").agent_access(resource, {}, ())):
        result = commands.run((settings["binary"], "-t", "-c", settings["conf"]), timeout_s=WAIT_S)
    assert result.ok != bool(site)
    wanted = {"log/error.log": "httpd_log_t", "lib/proxy": "httpd_cache_t", "lib/scgi": "httpd_var_lib_t"}
    wanted |= {} if site else {"run/nginx.pid": "httpd_var_run_t"}
    assert {name: host.type_at(tmp_path / name) for name in wanted} == wanted


# --- what the plugins say


def accesses_of(plugin, folder, text):
    """Those that come from the lines of this text, as a file that is not written yet."""
    conf = f"{folder}/main.cfg"
    resource = resource_of(plugin, {"conf": conf, "binary": "/bin/true"})
    found = plugin_module(plugin).agent_access(resource, {conf: os.fsencode(text)}, ()).accesses
    assert Access(Use.READ, conf) in found
    return [(each.use.name, each.target) for each in found if each.where.startswith(conf)]


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        (
            "listen 81; listen [::]:82 ssl; listen [::1]; listen 10.0.0.1;",
            [("BIND", n) for n in (81, 82, 80, 80)],
        ),
        ("listen 53-54 udp; listen 443 quic;", [("BIND_UDP", n) for n in (53, 54, 443)]),
        ("listen unix:/run/a;", [("BIND_SOCKET", "/run/a")]),
        (
            "upstream App { server a:81; server b; server c:1 down; } proxy_pass http://app/x;",
            [("CONNECT", 81), ("CONNECT", 80)],
        ),
        ("proxy_pass https://a/b:1; fastcgi_pass a:9000;", [("CONNECT", 443), ("CONNECT", 9000)]),
        ("proxy_pass http://$a:81; proxy_pass http://$a;", [("CONNECT", 81)]),
        (
            "proxy_pass http://unix:/run/a:/b; uwsgi_pass unix:/run/c;",
            [("CONNECT_SOCKET", "/run/a"), ("CONNECT_SOCKET", "/run/c")],
        ),
        ("root /srv/$host/www; alias /srv/a; root $a;", [("SERVE", "/srv"), ("SERVE", "/srv/a")]),
        ("ssl_certificate_key /a.key; ssl_certificate /$a; ssl_certificate data:a;", [("READ", "/a.key")]),
        (
            "access_log off; error_log syslog:server=a; error_log /dev/stderr; error_log /a warn;",
            [("LOG", "/a")],
        ),
        ("fastcgi_cache_path /a keys_zone=a:1m;", [("STORE", "/a")]),
        ("map $a $b { root /a; listen 1; } # listen 2;", []),
    ],
)
def test_what_a_configuration_of_nginx_uses(tmp_path, text, wanted):
    assert accesses_of("nginx", tmp_path, f"http {{ {text}\n}}") == wanted


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        (
            "bind :81,[::]:82-83 ssl crt /a.pem",
            [("BIND", 81), ("BIND", 82), ("BIND", 83), ("READ", "/a.pem")],
        ),
        ("bind quic4@:443\r\nbind fd@3\nbind abns@a:1\n# bind :1", [("BIND_UDP", 443)]),
        (
            "stats socket /run/a level admin\nstats socket ipv4@127.0.0.1:9999",
            [("BIND_SOCKET", "/run/a"), ("BIND", 9999)],
        ),
        (
            "server a b:5432 check port 8008\nserver c d\nserver e f:+1",
            [("CONNECT", 5432), ("CONNECT", 8008)],
        ),
        ("server-template a 3 b:81\npeer a b:1024", [("CONNECT", 81), ("CONNECT", 1024)]),
        ("chroot /jail\nserver a unix@/a", [("CONNECT_SOCKET", "/jail/a")]),
        ("crt-base /c\nbind /s crt a.pem", [("BIND_SOCKET", "/s"), ("READ", "/c/a.pem")]),
        (
            "errorfile 503 /a\nuse_backend %[path,map_beg(/b,c)]\nacl a src -f /c",
            [("READ", f"/{n}") for n in "abc"],
        ),
    ],
)
def test_what_a_configuration_of_haproxy_uses(tmp_path, text, wanted):
    assert accesses_of("haproxy", tmp_path, text) == wanted


_WORDS = "listen bind server stats socket proxy_pass root crt upstream unix: / : 80 0-9 99999 $ \0 ' { } ; \n"


@pytest.mark.parametrize("plugin", ["nginx", "haproxy"])
@given(words=st.lists(st.sampled_from([*_WORDS.split(" "), *[" "] * 12]), max_size=30))
def test_any_text_gives_only_ports_and_absolute_paths(plugin, words):
    for _, target in accesses_of(plugin, "/no/such/folder", "".join(words)):
        assert 0 < target < 65536 if isinstance(target, int) else target[0] == "/" and "\0" not in target


# --- the commands


def nginx_resource(folder, settings):
    table = "".join(f'{name} = "{value}"\n' for name, value in settings.items())
    template = f'[[template]]\nsrc = "nginx:http.conf.j2"\ndest = "{folder}/conf.d/keys.conf"\n'
    return f'[resource]\nkeys = ["/upstreams"]\n{template}[plugins.nginx]\n{table}'


@needs_nginx
def test_check_config_reads_own_sites_and_the_settings(host, tmp_path):
    settings = nginx_settings(host, tmp_path, "proxy_pass http://a:81;\nproxy_pass http://a:82;")
    (tmp_path / "agent").mkdir()
    resource = nginx_resource(tmp_path, settings | {"marker": "127.0.0.1:8098"})
    config = load_config(tmp_path / "agent", {"web": resource}, {})
    status, output, error = run("--config", config.source, "check-config")
    assert (status, output) == (
        0,
        f"{config.source}: 1 resource, no error, but see the warnings about SELinux\n",
    )
    assert error.splitlines() == [
        "SELinux: nginx may not listen on TCP port 8098 (plugins.nginx.marker)",
        "    semanage port -a -t http_port_t -p tcp 8098",
        f"SELinux: nginx may not connect to TCP port 81 ({tmp_path}/nginx.conf:3), and 1 more",
        f"    {CONNECT}",
    ]


@needs_nginx
def test_a_plan_judges_the_files_that_it_has_rendered(host, tmp_path, capsys):
    (tmp_path / "agent").mkdir()
    config = load_config(
        tmp_path / "agent", {"web": nginx_resource(tmp_path, nginx_settings(host, tmp_path))}, {}
    )
    change = Change({"/upstreams/app/servers/a": b"127.0.0.1:8081"})
    found = preview_of(applier_of(config), config.resources[0], lambda _: NO_KEYS, change)
    preview.show([found])
    assert preview.exit_status([found]) == 6
    assert capsys.readouterr().err.endswith(f"/conf.d/keys.conf:5)\n    {CONNECT}\n")
    assert json.dumps(CONNECT) in json.dumps(preview._document(found)["selinux"])


def test_init_labels_its_folders_and_names_what_they_lack(host, tmp_path, monkeypatch):
    monkeypatch.setattr(plugin_module("haproxy").fields, "BINARY", f"{tmp_path}/haproxy")
    host.file_contexts[f"{tmp_path}/out(/.*)?"] = "var_t"
    options = ("--no-plan", "--plugin", "haproxy", "--target", f"{tmp_path}/out/a.cfg")
    status, _, error = run("--config", f"{tmp_path}/agent.toml", "init", *options)
    assert status == 0 and host.type_at(tmp_path / "out") == "var_t"
    assert "\n    ".join([f"may not read {tmp_path}/out/a.cfg", *relabel("etc_t", tmp_path / "out")]) in error
