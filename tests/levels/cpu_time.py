"""A plugin of pytest that prints the CPU time of each test file, with the processes that it starts."""

import os
import time
from collections import defaultdict
from contextlib import suppress

import psutil
import pytest


def cpu_time_s():
    """The CPU time of this process and of all its descendants, running or ended."""
    total_s = sum(os.times()[:4])
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):  # it has just ended
            total_s += sum(process.cpu_times()[:4])
    return total_s


class Meter:
    """Measures in the process that runs the tests, and adds the result to the last report of each file."""

    def __init__(self):
        self._path = None
        self._began_s = self._cpu_before_s = self._cpu_after_s = 0.0
        self._is_last_of_file = False

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item, nextitem):
        if item.path != self._path:
            self._path, self._began_s, self._cpu_before_s = item.path, time.monotonic(), cpu_time_s()
        self._is_last_of_file = nextitem is None or nextitem.path != item.path

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self):
        # The kernel forgets the time of the processes in a machine that a fixture switches off.
        if self._is_last_of_file:
            self._cpu_after_s = cpu_time_s()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        report = yield
        if call.when == "teardown" and self._is_last_of_file:
            used_s = max(self._cpu_after_s, cpu_time_s()) - self._cpu_before_s
            report.times_of_file = (used_s, time.monotonic() - self._began_s)
            self._path = None
        return report


class Table:
    """Collects the results of all processes, and prints them with the most expensive file first."""

    def __init__(self):
        self._cpu_s = defaultdict(float)
        self._elapsed_s = defaultdict(float)

    def pytest_runtest_logreport(self, report):
        if times := getattr(report, "times_of_file", None):
            self._cpu_s[report.fspath] += times[0]
            self._elapsed_s[report.fspath] += times[1]

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.section("seconds for each test file")
        terminalreporter.line("    CPU elapsed")
        for file in sorted(self._cpu_s, key=self._cpu_s.get, reverse=True):
            terminalreporter.line(f"{self._cpu_s[file]:7.1f} {self._elapsed_s[file]:7.1f}  {file}")
        terminalreporter.line(f"{sum(self._cpu_s.values()):7.1f} {sum(self._elapsed_s.values()):7.1f}  all")


def pytest_configure(config):
    if os.environ.get("TEST_LEVEL"):
        config.pluginmanager.register(Meter())
        config.pluginmanager.register(Table())
