"""Lets the tests of a release import private names that have moved since, or are gone.

It is `tests/__init__.py` among those tests, and acts only on their own `from ... import` statements. A name
is looked for in today's code, so no code of the release's product runs. One that is not found fails when
it is used, and only the tests that use it fail. A public name gets no help.
"""

import builtins
import re
from functools import cache
from pathlib import Path
from pkgutil import resolve_name
from types import SimpleNamespace

RENAMED: dict[str, str] = {}
"""The release's dotted name -> today's, for those that the search below does not find."""
_TODAY = Path(__file__).resolve().parents[2]
_DEFINITION = re.compile(r"^(?:class |def |async def |(?=\w+(?:: .*)? = ))(\w+)", re.MULTILINE)
_plain_import = builtins.__import__


class Gone(type):
    """The type of a missing name. Such a name is a class, so that a helper can still derive from it."""

    def __call__(cls, *arguments, **keywords):
        raise ImportError(f"{cls.__name__} is gone; see RENAMED in tests/compatibility/moved_names.py")


@cache
def _public():
    return set(
        re.findall(r"^\w+ ([\w.]+)", (_TODAY / "tools/surface/released.txt").read_text(), re.MULTILINE)
    )


def _as_installed(module):
    return re.sub("^plugins", "etcd_agent_plugins", module)


@cache
def _todays_names():
    """The dotted names of the product's modules and of their top-level definitions."""
    names = set()
    for path in (*_TODAY.glob("etcd_*/**/*.py"), *_TODAY.glob("plugins/*/*.py")):
        module = ".".join(path.relative_to(_TODAY).with_suffix("").parts).removesuffix(".__init__")
        module = _as_installed(module)
        names |= {module, *(f"{module}.{name}" for name in _DEFINITION.findall(path.read_text()))}
    return names


def find(module, name):
    """Today's object for the release's `from module import name`."""
    dotted = f"{module}.{name}"
    try:
        return getattr(_plain_import(module, fromlist=[name]), name)
    except (ModuleNotFoundError, AttributeError):
        if dotted in _public():
            raise
    if dotted in RENAMED:
        return resolve_name(RENAMED[dotted])
    namesakes = [other for other in _todays_names() if other.endswith(f".{name}")]
    in_package = [other for other in namesakes if other.partition(".")[0] == module.partition(".")[0]]
    candidates = in_package or namesakes
    return resolve_name(candidates[0]) if len(candidates) == 1 else Gone(dotted, (), {})


def _import(name, globals=None, locals=None, fromlist=(), level=0):
    importer = (globals or {}).get("__package__") or ""
    is_of_the_product = name.startswith(("etcd_", "plugins")) and "tests" not in name.split(".")
    if fromlist and is_of_the_product and "tests" in importer.split("."):
        return SimpleNamespace(**{wanted: find(_as_installed(name), wanted) for wanted in fromlist})
    return _plain_import(name, globals, locals, fromlist, level)


if __name__ == "tests":
    builtins.__import__ = _import
