"""A cluster of `etcd-py setup` through kills, refusals, years without power, and the loss of all members.

`make test-release PARTS=setup` runs it. The tests run in the order of this file.
"""

import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests import markdown
from tests.waiting import WAIT_S

# Kills its caller after the call of systemctl that has the number $KILL_AT among those that change something.
KILLING_SYSTEMCTL = """#!/bin/sh
/usr/bin/systemctl "$@" || exit
case "$*" in show* | *-check-*) exit ;; esac
echo >>/srv/calls
[ "$(wc -l </srv/calls)" != "$KILL_AT" ] || kill -9 $PPID
"""


def killed_at_each_step(computer, command, least_steps=4):
    """Run the command until it completes; yield after each kill, which comes one step later each time."""
    computer.write("/srv/bin/systemctl", KILLING_SYSTEMCTL, 0o755)
    for step in range(1, 20):
        done = computer.run(
            "sh", "-c", f": >/srv/calls; KILL_AT={step} PATH=/srv/bin:$PATH {command}; exit $?"
        )
        if done.returncode != 137:
            assert done.returncode == 0 and step >= least_steps, done
            return
        yield
    pytest.fail(f"{command} never completes")


def invite(site, name):
    text = site["m1"].shell(f"etcd-pyctl invite member {name}={site[name].host.address}")
    site[name].write("/srv/invitation", text, 0o600)


def test_setup_keeps_keys_and_admits_no_stranger_between_kills(site):
    with ThreadPoolExecutor() as at_once:
        list(at_once.map(lambda host: host.shell("yum -y install etcd-py etcd-py-agent"), site.values()))
    first = site["m1"]
    first.shell("systemctl start etcd-py && etcd-pyctl put /shop/motd tried")
    assert "not an address of this host" in first.refuses("etcd-py setup --address 10.0.0.2 --yes")
    for _ in killed_at_each_step(first, "etcd-py setup --address 10.0.0.1 --yes"):
        for url in ("https://10.0.0.1", "https://127.0.0.1", "http://127.0.0.1"):
            first.refuses(f"""curl -fsk {url}:2379/v3/kv/range -d '{{"key": "YQ=="}}'""")
    assert "tried" in first.shell("etcd-pyctl get /shop/motd")
    first.shell("etcd-pyctl invite agent app --group shop --read /shop/ | ssh 10.0.0.4 etcd-py-agent join")
    site["admin"].shell("etcd-py-agent init --plugin files --prefix /shop --target /etc/shop/a.json --start")


def test_a_failed_join_changes_nothing(site):
    second = site["m2"]
    invite(site, "m2")
    second.shell("systemctl start etcd-py")
    way_out = second.refuses("etcd-py join /srv/invitation").split("`")[3]
    second.shell(
        f"{way_out} && nft 'add table ip t; add chain ip t c {{ type filter hook input priority 0; }}'"
    )
    second.shell("echo ETCD_DATA_KEY_FILE=/etc/missing.key >>/etc/etcd-py/etcd-py.conf")
    assert "nothing was changed" in second.refuses("etcd-py join /srv/invitation")
    second.shell("sed -i /missing.key/d /etc/etcd-py/etcd-py.conf")
    second.shell("nft add rule ip t c tcp dport 2380 drop")
    assert "the cluster is as before" in second.refuses("etcd-py join --wait 5 /srv/invitation")
    assert (
        second.shell("nft delete table ip t; ls /etc/etcd-py; ls /var/lib/etcd-py")
        == "etcd-py.conf\netcd-py.toml\n"
    )
    assert site["m1"].shell("etcd-pyctl member list").count("\n") == 1


def test_joins_keep_the_quorum_between_kills(site):
    for _ in killed_at_each_step(site["m2"], "etcd-py join /srv/invitation"):
        site["m1"].shell("etcd-pyctl put /shop/motd joined")
    invite(site, "m3")
    site["m3"].shell("etcd-py join /srv/invitation && etcd-py join /srv/invitation")
    assert "in use" in site["m3"].refuses("etcd-pyctl invite member m2=10.0.0.4")
    site["admin"].wait_for("etcd-py-agent status | grep 10.0.0.3")


def test_a_repeated_setup_repairs_a_certificate_and_adds_a_name(site):
    second = site["m2"]
    second.shell(": >/etc/etcd-py/certificates/server.crt")
    assert "etcd-py setup --address" in second.refuses("etcd-py renew")
    second.shell("etcd-py setup --address 10.0.0.2,lb.example --yes")
    options = "--cacert /etc/etcd-py/certificates/ca.crt --resolve lb.example:2379:10.0.0.2"
    second.wait_for(f"curl -fs {options} https://lb.example:2379/version")


def test_twelve_years_later_without_the_first_member(site, tmp_path):
    """The machines share the kernel's clock, so libfaketime moves that of our programs."""
    site["admin"].write("/srv/backup/ann.invite", site["m2"].shell("etcd-pyctl invite operator ann"))
    site["m2"].shell("etcd-pyutl backup create /var/backups/etcd-py")
    site["m2"].shell("etcd-pyutl backup verify /var/backups/etcd-py")
    for folder in ("etc/etcd-py/ca", "var/backups/etcd-py"):
        shutil.copytree(site["m2"].root / folder, site["admin"].root / "srv/backup" / folder)
    site["m1"].cut_power()
    fetch = "apt-get download libfaketime && dpkg -x libfaketime*.deb ."
    subprocess.run(["sh", "-c", fetch], cwd=tmp_path, check=True, timeout=WAIT_S)
    later = "export LD_PRELOAD=/usr/lib/faketime.so FAKETIME=+12y FAKETIME_DONT_FAKE_MONOTONIC=1"
    later += " FAKETIME_FORCE_MONOTONIC_FIX=0 NO_FAKE_STAT=1"
    left = [site[name] for name in ("m2", "m3", "admin")]
    for computer in left:
        shutil.copy(next(tmp_path.rglob("libfaketimeMT.so.1")), computer.root / "usr/lib/faketime.so")
        computer.shell(f"sed -i '1a {later}' /usr/lib/etcd-py/launch")
        computer.shut_down()
    with ThreadPoolExecutor() as at_once:
        list(at_once.map(lambda computer: computer.start(), left))
    site["m3"].wait_for("etcd-pyctl put /shop/motd later")
    site["admin"].wait_for("grep later /etc/shop/a.json")
    site["m2"].shell(f"openssl x509 -checkend {12 * 365 * 86400} -in /etc/etcd-py/certificates/peer.crt")
    for command in ("doctor", "member replace m1 --yes"):
        site["m3"].wait_for(f"etcd-pyctl {command} 2>&1 | grep 'revoke member m1'")
    site["m3"].wait_for("etcd-pyctl revoke member m1 --yes")


def test_a_restore_on_new_machines(site, make):
    agent = site["admin"]
    agent.shell("systemctl stop etcd-py-agent && sed -i /FAKETIME/d /usr/lib/etcd-py/launch")
    for name in ("m2", "m3"):
        site[name].shut_down()
    for name in ("m1", "m2"):
        site[name].host.plug_in()
        site[name] = make(f"new-{name}", site[name].host)
        site[name].shell("yum -y install etcd-py")
    shutil.copytree(agent.root / "srv/backup", site["m1"].root / "srv/backup")
    (block,) = markdown.blocks(
        markdown.section(markdown.read("docs/how-to/backups.md"), "Restoring the cluster")
    )
    # The new machines have no keys for ssh, so the invitations follow below.
    copy_cas, restore, setup = (line.removeprefix("$ ") for line in block.text.splitlines()[:3])
    site["m1"].shell(restore)
    assert "the CAs are new" in site["m1"].shell(f"{setup} 2>&1")  # The first line was forgotten.
    site["m1"].shell(copy_cas)
    assert "remove /etc/etcd-py/profiles/member.json" in site["m1"].refuses(setup)
    site["m1"].shell(f"rm /etc/etcd-py/profiles/member.json && {setup}")
    assert "was used" in site["m1"].refuses("etcd-pyctl join /srv/backup/ann.invite --profile ann")
    invite(site, "m2")
    site["m2"].shell("etcd-py join /srv/invitation")
    assert "member-m3" not in site["m2"].shell("etcd-pyctl user list")
    agent.shell("systemctl start etcd-py-agent")
    agent.wait_for("etcd-py-agent accept-cluster; grep joined /etc/shop/a.json")
