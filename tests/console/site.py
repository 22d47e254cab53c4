"""A cluster as the console's tests see it: through Chromium, and through etcdctl.

Every page is watched for errors of its scripts and for violations of its Content-Security-Policy.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from base64 import b64decode
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from playwright.sync_api import Browser, BrowserContext, Locator, Page, expect, sync_playwright

from tests.limits import REQUEST_S, etcdctl_command
from tests.servers import etcdctl_path
from tests.waiting import WAIT_S

ROOT = Path(__file__).resolve().parents[2]
CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")
# The same engine without the user interface, which Chromium builds anew for each context.
HEADLESS_SHELL = shutil.which("chromium-headless-shell") or shutil.which(
    "/usr/lib64/chromium-browser/headless_shell"
)
AXE = ROOT / "console/node_modules/axe-core/axe.min.js"
LIMIT_MS = 1000 * REQUEST_S
REPORT_VIOLATIONS = """
addEventListener("securitypolicyviolation", (it) => violated(`${it.violatedDirective} ${it.blockedURI}`))
"""

expect.set_options(timeout=LIMIT_MS)


@contextmanager
def chromium(*arguments: str) -> Iterator[Browser]:
    """Not for a whole session: while it runs, its thread cannot start an event loop of asyncio."""
    assert CHROMIUM, "chromium is missing; scripts/setup.sh names its package"
    with sync_playwright() as driver:
        yield driver.chromium.launch(executable_path=HEADLESS_SHELL or CHROMIUM, args=list(arguments))


@contextmanager
def certified_chromium(home: Path, authority: str, certificate: str, key: str) -> Iterator[Browser]:
    """A browser whose user has imported these files, and has chosen the certificate for all servers."""
    database, bundle, profile = home / ".pki/nssdb", home / "client.p12", home / "profile"
    for folder in (database, profile / "Default"):
        folder.mkdir(parents=True)
    for command in (
        ["certutil", "-d", database, "-N", "--empty-password"],
        ["certutil", "-d", database, "-A", "-n", "authority", "-t", "C,,", "-i", authority],
        [
            "openssl",
            "pkcs12",
            "-export",
            "-in",
            certificate,
            "-inkey",
            key,
            "-out",
            bundle,
            "-passout",
            "pass:",
        ],
        ["pk12util", "-d", database, "-i", bundle, "-W", ""],
    ):
        subprocess.run(command, check=True, capture_output=True, timeout=WAIT_S)
    chosen = {"auto_select_certificate": {"https://*:*,*": {"setting": {"filters": [{}]}}}}
    (profile / "Default/Preferences").write_text(
        json.dumps({"profile": {"content_settings": {"exceptions": chosen}}})
    )
    with sync_playwright() as driver:
        environment = {"PATH": os.environ["PATH"], "HOME": str(home)}
        first = driver.chromium.launch_persistent_context(profile, executable_path=CHROMIUM, env=environment)
        assert first.browser is not None
        yield first.browser


@dataclass
class Site:
    """urls: of the members. ctl_flags: further flags of etcdctl. login: the user and password for the pages.
    context: options of each browser context. faults: what the pages have reported."""

    browser: Browser
    urls: Sequence[str]
    ctl_flags: Sequence[str] = ()
    login: tuple[str, str] | None = None
    context: Mapping[str, Any] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)
    _contexts: list[BrowserContext] = field(default_factory=list)

    def __enter__(self) -> Site:
        return self

    def __exit__(self, *_: object) -> None:
        while self._contexts:
            self._contexts.pop().close()
        assert not self.faults, "\n".join(self.faults)

    def new_page(self, **options: Any) -> Page:
        """An empty page in a browser of its own."""
        usual = {"viewport": {"width": 1280, "height": 800}, "locale": "en-GB"}
        context = self.browser.new_context(**{**usual, **self.context, **options})
        self._contexts.append(context)
        context.set_default_timeout(LIMIT_MS)
        context.expose_function("violated", lambda text: self.faults.append(f"CSP: {text}"))
        context.add_init_script(REPORT_VIOLATIONS)
        page = context.new_page()
        page.on("pageerror", lambda error: self.faults.append(f"{error}\n{error.stack}"))
        return page

    def open(self, view: str = "keys", *, page: Page | None = None, **parameters: str) -> Page:
        """A view of the first member's console, after signing in."""
        page = page or self.new_page()
        page.goto(f"{self.urls[0]}/console/#/{view}?{urlencode(parameters)}")
        if self.login:
            sign_in(page, *self.login)
        return page

    def ctl(self, *arguments: str | bytes, given: bytes = b"") -> str:
        """The output of etcd's own command line."""
        program = etcdctl_command(etcdctl_path() or "etcdctl")
        command = [*program, f"--endpoints={','.join(self.urls)}", *self.ctl_flags]
        done = subprocess.run(
            [*command, *arguments],
            input=given, capture_output=True, timeout=WAIT_S, check=False,
            env={**os.environ, "ETCDCTL_API": "3"},
        )  # fmt: skip
        assert done.returncode == 0, done.stderr
        return done.stdout.decode(errors="replace")

    def put(self, key: str | bytes, value: str | bytes) -> int:
        """Returns the revision."""
        given = value.encode() if isinstance(value, str) else value
        answer = self.ctl("put", "-w", "json", "--", key, *([] if given else [""]), given=given)
        return int(json.loads(answer)["header"]["revision"])

    def stored(self, prefix: str | bytes) -> dict[bytes, dict[str, Any]]:
        """The keys with a prefix, as etcdctl prints them."""
        found = json.loads(self.ctl("get", "--prefix", "-w", "json", prefix)).get("kvs", [])
        return {b64decode(kv["key"]): kv for kv in found}

    def values(self, prefix: str | bytes) -> dict[bytes, bytes]:
        return {key: b64decode(kv.get("value", "")) for key, kv in self.stored(prefix).items()}


def button(within: Page | Locator, name: str) -> Locator:
    return within.get_by_role("button", name=name, exact=True)


def row(page: Page, text: str) -> Locator:
    return page.get_by_role("row").filter(has_text=text)


def item(page: Page, name: str) -> Locator:
    return page.get_by_role("treeitem", name=name, exact=True)


def confirm(page: Page, action: str, fields: Mapping[str, str] | None = None) -> None:
    """Fill the open dialog, press its button, and wait until it has succeeded."""
    dialog = page.get_by_role("dialog")
    title = dialog.get_by_role("heading", level=2).inner_text()
    for label, text in (fields or {}).items():
        dialog.get_by_label(label, exact=True).fill(text)
    button(dialog, action).click()
    same = page.get_by_role("dialog", name=title, exact=True)
    failure = page.locator("[role=alert]:has(+ .bar.end)")  # Other alerts are there before the action.
    expect(same.filter(has_not=failure)).to_have_count(0)
    assert not same.all_inner_texts()


def sign_in(page: Page, user: str, password: str) -> None:
    confirm(page, "Sign in", {"User": user, "Password": password})


def editor(page: Page, label: str = "Value") -> Locator:
    return page.get_by_role("textbox", name=label, exact=True)


def type_value(page: Page, text: str) -> None:
    """Replace the text of the open draft."""
    editor(page, "New value").click()
    page.keyboard.press("Control+a")
    page.keyboard.insert_text(text)
    expect(editor(page, "New value")).to_contain_text(text.partition("\n")[0])


def try_to_save(page: Page) -> None:
    button(page, "Save").click()
    button(page.get_by_role("dialog"), "Save").click()


def save(page: Page) -> None:
    """Save the draft, and wait until the page shows the key at its new revision."""
    button(page, "Save").click()
    with page.expect_response(
        lambda response: response.url.endswith("/ask/write") and response.ok
    ) as answered:
        button(page.get_by_role("dialog"), "Save").click()
    revision = answered.value.json()["answer"]
    expect(page.get_by_role("definition").nth(3)).to_have_text(revision)


def downloaded(page: Page, trigger: Locator) -> bytes:
    with page.expect_download() as download:
        trigger.click()
    return download.value.path().read_bytes()


def assert_accessible(page: Page) -> None:
    """axe reports nothing, and the page does not scroll sideways."""
    if not page.evaluate("'axe' in window"):
        page.evaluate(AXE.read_text())
    # Without preload, axe does not fetch the style sheets, which the policy would report.
    run = "axe.run({ preload: false, resultTypes: ['violations'] }).then((run) => run.violations)"
    found = [(each["id"], node) for each in page.evaluate(run) for node in each["nodes"]]
    assert not found, "\n".join(f"{rule}: {node['html']}: {node['failureSummary']}" for rule, node in found)
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), page.url
