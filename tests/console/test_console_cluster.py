"""The view of the cluster in Chromium, and what the page does when members fail."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests
from playwright.sync_api import Browser, expect

from etcd_server.api.proto import rpc_pb2
from etcd_server.version import VERSION
from tests.console.site import (
    Site,
    assert_accessible,
    button,
    confirm,
    downloaded,
    editor,
    row,
    save,
    type_value,
)
from tests.live import LiveServer
from tests.live_cluster import LiveCluster
from tests.servers import free_ports
from tests.waiting import WAIT_S, wait_until


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    """An election takes a few seconds, and a busy machine causes none."""
    flags = ("--heartbeat-interval", "200", "--election-timeout", "3000", "--bcrypt-cost", "4")
    # With the check, no member can be added in the first five seconds.
    with LiveCluster(tmp_path, flags=(*flags, "--strict-reconfig-check=false")) as cluster:
        cluster.start()
        yield cluster


def test_the_members_are_changed_after_an_explanation(browser: Browser, cluster: LiveCluster) -> None:
    with Site(browser, [member.url for member in cluster.members]) as site:
        page = site.open("cluster")
        expect(page.get_by_text("reachable: 3, quorum: 2. Further members that may fail: 1.")).to_be_visible()
        expect(page.get_by_text(f"etcd-py {VERSION}", exact=True)).to_have_count(3)
        chosen = cluster.followers()[0]
        button(row(page, chosen.url), "Make leader").click()
        confirm(page, "Make leader")
        assert cluster.leader() is chosen
        expect(row(page, chosen.url).get_by_text("leader", exact=True)).to_be_visible()

        def is_charted() -> bool:
            site.put("/load", "x")
            legends = page.get_by_role("figure").filter(has_not_text="Ranges").all_inner_texts()
            return len(legends) == 3 and all(
                re.search(r"infra\d\s*(?!0\.0)\d+\.\d", each) for each in legends
            )

        wait_until(is_charted, "the charts show the puts")

        peer_url = f"http://127.0.0.1:{free_ports(1)[0]}"
        button(page, "Add member").click()
        page.get_by_label("As a learner").uncheck()
        expect(
            page.get_by_text("Voting members: 4, reachable: 3, quorum: 3. One more failure")
        ).to_be_visible()
        page.get_by_label("As a learner").check()
        confirm(page, "Add", {"Name": "infra3", "Peer URL": peer_url})
        expect(page.get_by_role("dialog")).to_contain_text(f"infra3={peer_url}")
        button(page, "Close").click()
        assert re.search(rf"unstarted, , {peer_url}, , true", site.ctl("member", "list"))
        button(row(page, "not started"), "Promote").click()
        button(page.get_by_role("dialog"), "Promote").click()
        expect(page.get_by_role("alert")).to_contain_text("in sync with leader")
        button(page, "Cancel").click()
        button(row(page, "not started"), "Remove").click()
        confirm(page, "Remove")
        assert peer_url not in site.ctl("member", "list")

        killed, other = cluster.followers()
        if killed is cluster.members[0]:
            killed, other = other, killed
        killed.kill()
        expect(row(page, killed.url)).to_contain_text("unreachable")
        button(row(page, other.url), "Remove").click()
        expect(page.get_by_text("reachable: 1, quorum: 2. Without a quorum")).to_be_visible()
        assert_accessible(page)


def test_the_page_continues_at_another_member(browser: Browser, cluster: LiveCluster) -> None:
    first = cluster.members[0]
    urls = [member.url for member in cluster.members]
    for command in (
        ("user", "add", "root:secret"),
        ("user", "grant-role", "root", "root"),
        ("auth", "enable"),
    ):
        Site(browser, urls).ctl(*command)
    with Site(browser, urls, ("--user", "root:secret"), ("root", "secret")) as site:
        site.put("/app/key", "old")
        watching, editing = site.open("watch", prefix="/app/"), site.open(key="/app/key")
        expect(watching.get_by_text("Waiting for changes.")).to_be_visible()
        button(editing, "Edit").click()
        type_value(editing, "typed before the failure")
        first.kill()
        site.urls = urls[1:]
        for url in site.urls:
            wait_until(lambda url=url: requests.get(f"{url}/health", timeout=WAIT_S).ok, "a new leader")
        site.put("/app/meanwhile", "x")
        expect(editing.get_by_role("banner")).not_to_contain_text(first.address)
        expect(editing.get_by_role("alert")).to_have_count(0)
        save(editing)
        assert site.values("/app/key") == {b"/app/key": b"typed before the failure"}
        expect(watching.get_by_role("row")).to_contain_text(["Key", "/app/key", "/app/meanwhile"])
        expect(watching.get_by_text("Changes: 2;")).to_be_visible()


def test_a_lost_server_is_reported_and_nothing_typed_is_lost(browser: Browser, tmp_path: Path) -> None:
    with LiveServer(tmp_path, flags=("--bcrypt-cost", "4")) as server:
        for command in (
            ("user", "add", "root:a"),
            ("user", "grant-role", "root", "root"),
            ("auth", "enable"),
        ):
            Site(browser, [server.url]).ctl(*command)
        with Site(browser, [server.url], ("--user", "root:a"), ("root", "a")) as site:
            site.put("/key", "old")
            page = site.open(key="/key")
            button(page, "Edit").click()
            type_value(page, "typed")
            button(page, "Save").click()
            expect(editor(page, "Afterwards")).to_have_text("typed")
            server.kill()
            expect(page.get_by_text("The connection is lost.")).to_be_visible()
            button(page.get_by_role("dialog"), "Save").click()
            expect(page.get_by_text("does not answer. It is unknown whether")).to_be_visible()
            button(page, "Cancel").click()
            for view in ("Leases", "Keys"):
                page.get_by_role("link", name=view).click()
            page.get_by_role("link", name="/key").click()
            expect(editor(page, "New value")).to_have_text("typed")
            server.start()
            expect(page.get_by_role("alert")).to_have_count(0)
            save(page)
            assert site.values("/key") == {b"/key": b"typed"}


def test_alarms_compaction_defragment_and_backup(site: Site, server: LiveServer) -> None:
    old, revision = site.put("/kept", "old"), site.put("/kept", "in the backup")
    with server.calls() as calls:
        member_id = calls.range(key=b"any").header.member_id
        alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=member_id, alarm="NOSPACE")
        calls.call("/etcdserverpb.Maintenance/Alarm", alarm)
    page = site.open("cluster")
    button(page, "Compact").click()
    confirm(page, "Compact", {"Revision": str(revision)})
    with pytest.raises(AssertionError, match="compacted"):
        site.ctl("get", "/kept", f"--rev={old}")
    button(page, "Defragment").click()
    expect(page.get_by_role("status")).to_contain_text("returns its free space")
    button(page.get_by_role("alert").filter(has_text="NOSPACE"), "Disarm").click()
    confirm(page, "Disarm")
    assert site.ctl("alarm", "list") == ""
    expect(page.get_by_role("alert")).to_have_count(0)

    button(page, "Back up now").click()
    snapshot = downloaded(page, button(page, "Download"))
    assert hashlib.sha256(snapshot[:-32]).digest() == snapshot[-32:]
    (server.folder / "snapshot.db").write_bytes(snapshot)
    assert site.ctl("snapshot", "status", str(server.folder / "snapshot.db")).split(", ")[1] == str(revision)
