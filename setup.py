"""Builds the console before a wheel collects the files of the packages. All else is in pyproject.toml."""

import subprocess
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py


class BuildWithConsole(build_py):
    def run(self) -> None:
        if not self.editable_mode:  # scripts/setup.sh builds it for an editable installation.
            subprocess.run([Path(__file__).with_name("console") / "build.sh"], check=True)
        super().run()


setup(cmdclass={"build_py": BuildWithConsole})
