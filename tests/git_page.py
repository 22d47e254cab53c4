"""The blocks of docs/how-to/git.md by name, for the tests that run them."""

from __future__ import annotations

from tests.markdown import blocks, read, section


def _blocks_of(heading: str) -> list[str]:
    return [block.text for block in blocks(section(read("docs/how-to/git.md"), heading))]


EXPORT_SETTINGS, SETTINGS = _blocks_of("Settings")
GRANT, ADOPT, EXPORT, FILES, ADOPT_OTHERS = _blocks_of("Whole files")
(USER,) = _blocks_of("The pipeline's user")
(PULL_REQUEST,) = _blocks_of("For a pull request")
(MERGE,) = _blocks_of("At the merge")
(REVERT,) = _blocks_of("After a failure")
NIGHTLY, DRIFT = _blocks_of("Every night")


def job(script: str, options: str) -> str:
    """Return a job with `$KEYS` filled in from `options`, which is SETTINGS or FILES."""
    return script.replace("$KEYS", options.split('"')[1])
