"""A plugin of pytest that fails a skipped test, unless its reason is listed here.

It acts in `.ci/run`, `make test-release` and `make test-night`. They install all that the tests need, so any
other skip means that a test has stopped running without anyone having decided that.
"""

import os
import re

import pytest

ALLOWED = (
    # Programs that no distribution has. Their recorded output is compared in each run.
    "ETCDCTL37 names no etcdctl 3.7",
    "ETCD_PROGRAMS names no folder with etcd .*",
    "neither confd nor consul-template is in PATH",
    "there is no Go with crypto/hpke",
    # Combinations of parameters that have no meaning.
    "etcd before 3.6 does not tell its quota",
    "etcd records no (times|users)",
    "a member that was stopped has no such file",
    "the journal may have the page, too",
)
ALLOWED_WITHOUT_PRIVILEGES = (
    ".*root.*",
    ".*namespace.*",
    "this place forbids ptrace",
    "run scripts/setup.sh packages",
    "there is no rpmspec",
)
"""On a host that cannot boot machines. The last line of `.ci/run` says so then."""


def is_allowed(reason):
    patterns = ALLOWED + (ALLOWED_WITHOUT_PRIVILEGES if os.environ.get("TEST_UNPRIVILEGED") else ())
    return any(re.fullmatch(pattern, reason) for pattern in patterns)


def refuse_unlisted_skip(report):
    if os.environ.get("TEST_LEVEL") and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not is_allowed(reason):
            report.outcome = "failed"
            report.longrepr = f'skipped, but tests/levels/skips.py does not list the reason "{reason}"'
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return refuse_unlisted_skip((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return refuse_unlisted_skip((yield))
