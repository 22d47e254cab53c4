"""Renders keys to files: Jinja2 in a sandbox, with confd's function names. Reads templates and nothing else.

Undefined names, missing keys and keys that are not watched are errors. There is no autoescaping; blocks are
trimmed and the last newline is kept. The same snapshot always renders to the same bytes (see ``sandbox.py``).
The exception is a resource with an interval, whose templates may read DNS, files and the clock.
"""

from __future__ import annotations

import grp
import os
import posixpath
import pwd
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, lru_cache, partial
from itertools import zip_longest
from types import CodeType
from typing import Any

import jinja2
from jinja2 import meta
from jinja2.exceptions import SecurityError

from etcd_agent.errors import SEE_THE_LOG, Message, RenderError, described, fit_for_all
from etcd_agent.model import omissions
from etcd_agent.model.results import RenderedFile, Snapshot
from etcd_agent.model.settings import Resource, Template
from etcd_agent.model.syntax import PluginTemplates, Syntax
from etcd_agent.render import copies
from etcd_agent.render.render_cache import Basis, ItemName, Offer, Output, Rendered, files_of
from etcd_agent.render.sandbox import ADDRESS, Item, TemplateSandbox, printed
from etcd_agent.render.template_check import mistakes
from etcd_agent.store.keyspace import View, in_subtree
from etcd_agent.templates import binary, reads
from etcd_agent.templates.functions import FILTERS, FUNCTIONS, Function, functions_of
from etcd_agent.templates.go_hint import explained
from etcd_common import textfiles
from etcd_fleet.protocol.subtrees import overlap

_DELIMITERS = ("variable_start_string", "variable_end_string", "block_start_string", "block_end_string")
MAX_FILE_BYTES = 64 * 1024 * 1024
_MOST_PARSED = 4096
_CONSTANT = re.compile(r'\{% set (?P<name>\w+) = "(?P<value>[^"\\\r\n]*)" %\}')
_KEY = re.compile(r"""(?<![^\s'"])/[^\s:,;'"]+""")

FindTemplates = Callable[[str], PluginTemplates | None]
"""Gives the templates of the plugin with a name."""


class _PluginLoader(jinja2.PrefixLoader):
    """Compiles a plugin's template under its full name ``PLUGIN:FILE``, which identifies its syntax."""

    load = jinja2.BaseLoader.load

    def __init__(self, templates_of: FindTemplates) -> None:
        super().__init__({}, delimiter=":")
        self._templates_of = templates_of

    def get_loader(self, template: str) -> tuple[jinja2.BaseLoader, str]:
        plugin, colon, name = template.partition(":")
        if not colon or (templates := self._templates_of(plugin)) is None:
            raise jinja2.TemplateNotFound(template)
        return _Loader(templates.directory), name


class _Loader(jinja2.FileSystemLoader):
    """Names the line of a template that is not UTF-8. A byte order mark stays: it is text there."""

    def __init__(self, directory: str) -> None:
        super().__init__(directory, encoding="latin-1")  # which keeps each byte

    def get_source(
        self, environment: jinja2.Environment, template: str
    ) -> tuple[str, str, Callable[[], bool]]:
        source, path, _ = super().get_source(environment, template)

        def is_current() -> bool:
            """Whether the template's file still has this text.

            Jinja2 compares only the mtime, which `cp -p`, `rsync` and `tar` can keep.
            """
            try:
                with open(path, encoding=self.encoding) as file:
                    return file.read() == source
            except OSError:
                return False

        try:
            return textfiles.decode(source.encode("latin-1")), path, is_current
        except textfiles.TextError as error:
            raise jinja2.TemplateSyntaxError(error.reason, error.line or 1, template, path) from None


def _pinned(sources: Mapping[str, str]) -> jinja2.BaseLoader:
    """Gives each text its name as its file name, so that errors have ``FILE:LINE``."""
    return jinja2.FunctionLoader(
        lambda name: (sources[name], name, lambda: True) if name in sources else None
    )


class Renderer:
    """The templates of one configuration. ``plugin_templates`` gives those of a plugin.

    ``sources``: the texts of templates by name, as ``sources()`` has returned them. No file is read then.
    ``sensitive_keys``: the subtrees that sensitive templates read. No error about their values is public.
    """

    def __init__(
        self,
        template_dir: str,
        *,
        plugin_templates: FindTemplates = lambda plugin: None,
        host_id: str = "",
        labels: Mapping[str, str] | None = None,
        error_on_missing_key: bool = True,
        sources: Mapping[str, str] | None = None,
        sensitive_keys: Sequence[str] = (),
    ) -> None:
        self._sensitive_keys = sensitive_keys
        self._host_id = host_id
        self._labels = dict(labels or {})
        self._error_on_missing_key = error_on_missing_key

        @cache
        def syntax_of(template: str | None) -> Syntax | None:
            plugin, colon, name = (template or "").partition(":")
            templates = plugin_templates(plugin) if colon else None
            return templates.syntaxes.get(name) if templates else None

        @jinja2.pass_context
        def checked(context: jinja2.runtime.Context, value: Any) -> Any:
            if (syntax := syntax_of(context.name)) is not None:
                return syntax.check(printed(value))
            return value if type(value) is str else printed(value)

        own = _Loader(template_dir) if sources is None else _pinned(sources)
        loaders = [_PluginLoader(plugin_templates)] if sources is None else []
        self._loader = jinja2.ChoiceLoader([*loaders, own])
        self._own_names = own.list_templates if sources is None else sources.keys
        self._environment = TemplateSandbox(
            loader=self._loader,
            undefined=jinja2.StrictUndefined,
            keep_trailing_newline=True,
            trim_blocks=True,
            lstrip_blocks=True,
            autoescape=False,  # the output is configuration, not HTML
            finalize=checked,
            extensions=["jinja2.ext.loopcontrols"],
        )
        self._compiled = cache(self._from_text)  # the texts are those of the configuration
        self._delimited: dict[tuple[str, ...], TemplateSandbox] = {(): self._environment}
        self._environment.globals.update(FUNCTIONS)
        self._environment.filters.update(FILTERS)

    def _environment_of(self, delimiters: tuple[str, ...]) -> TemplateSandbox:
        """The shared environment, or a copy with a template's own delimiters."""
        found = self._delimited.get(delimiters)
        if found is None:
            names = _DELIMITERS[: len(delimiters)]
            options: dict[str, Any] = dict(zip(names, delimiters, strict=True))
            found = self._delimited[delimiters] = self._environment.overlay(**options)
        return found

    def _from_text(self, delimiters: tuple[str, ...], text: str) -> jinja2.Template:
        environment = self._environment_of(delimiters)
        text, constants = _without_constants(delimiters, text)
        code = _code_of(delimiters, text)
        template_class: type[jinja2.Template] = environment.template_class
        return template_class.from_code(environment, code, environment.make_globals(constants))

    def check(self, resource: Resource) -> None:
        """Parse the resource's templates. RenderError names the file and line of the first error."""
        for template in _rendering(resource):
            self._load(template)

    def sources(self, resource: Resource) -> dict[str, str]:
        """The text of each template file that the resource can load, by name. Raises RenderError."""
        # With other delimiters, the same text can name other files.
        by_delimiters: dict[tuple[str, ...], dict[str, str]] = {}
        for template in _rendering(resource):
            self._load(template)
            found = by_delimiters.setdefault(template.delimiters, {})
            self._run(template.src, partial(self._add_sources, template, found))
        return {name: text for found in by_delimiters.values() for name, text in found.items()}

    def _add_sources(self, template: Template, found: dict[str, str]) -> None:
        """Add the source text of a template, and of all templates that it refers to, to ``found`` by name.

        If it computes the name of one, all files in the template directory are added, since it could be any
        of them.
        """
        environment = self._environment_of(template.delimiters)
        contents, references = template.contents, partial(_references, template.delimiters)
        wanted: list[str | None]
        if contents is None:
            wanted = [template.src]
        else:
            wanted = list(references(_without_constants(template.delimiters, contents)[0], None))
        while wanted:
            name = wanted.pop()
            if name is None:
                for each in self._own_names():
                    with suppress(OSError, jinja2.TemplateError):  # it need not be a template
                        found[each] = self._loader.get_source(environment, each)[0]
                        others = references(found[each], each)
                        wanted += (other for other in others if other is not None and other not in found)
            elif name not in found:
                with suppress(jinja2.TemplateNotFound):  # `ignore missing`, or one of a list
                    found[name] = self._loader.get_source(environment, name)[0]
                    wanted += references(found[name], name)

    def mistakes(self, resource: Resource, functions: Mapping[str, Function]) -> list[str]:
        """Errors in the templates that do not depend on the keys. The templates have passed ``check``."""
        view = View(resource, Snapshot(0, 0, {}))
        names = {*self._context(view, functions), "labels"}
        return [
            mistake
            for template in _rendering(resource)
            for mistake in mistakes(self._environment_of(template.delimiters), template, names, view)
        ]

    def render(
        self, resource: Resource, snapshot: Snapshot, functions: Mapping[str, Function] | None = None
    ) -> tuple[RenderedFile, ...]:
        """Every file of the resource, in the order of its templates.

        Raises RenderError, one line; nothing was written.
        """
        return files_of(resource, self.render_changes(resource, snapshot, functions or {}))

    def render_changes(
        self,
        resource: Resource,
        snapshot: Snapshot,
        functions: Mapping[str, Function],
        offers: Sequence[Offer] = (),
    ) -> list[Rendered]:
        """As ``render``, by template, without the files that can be taken from its offer."""
        view = reads.RecordingView(resource, snapshot, error_on_missing_key=self._error_on_missing_key)
        if resource.has_whole_files:
            pairs = enumerate(zip_longest(resource.templates, offers))
            return [_copied(index, template, offer, view) for index, (template, offer) in pairs]
        context = self._context(view, functions)
        rendered, may_keep_secret = [], False
        reload = cache(self._reload)  # Many templates can include the same files.
        for index, (template, offer) in enumerate(zip_longest(resource.templates, offers)):
            with reads.recorded() as loading:
                compiled = self._load(template)
            basis = Basis(frozenset(loading.templates), owner_ids(template), frozenset(functions))
            known: frozenset[ItemName] = frozenset()
            if offer is not None:
                included = reload(template.delimiters, offer.basis.templates)
                if offer.basis == basis._replace(templates=basis.templates | included):
                    basis, known = offer
            names, outputs, loaded = _item_names(template, view, known), {}, set(basis.templates)
            for name in (name for name in names if name not in known):
                with reads.recorded() as read:
                    try:
                        file = self._render_file(index, template, compiled, name, view, context, basis.owner)
                    except RenderError as error:
                        has_secret = read.has_secret or (may_keep_secret and read.is_volatile)
                        raise self._published(error, template, resource, snapshot, has_secret) from error
                if not read.needs_keys:
                    file = replace(file, needs_keys=False)
                # The function of a plugin may keep what it has read for one file, and use it for the next.
                may_keep_secret = may_keep_secret or (read.has_secret and read.is_volatile)
                if read.has_secret or (may_keep_secret and read.is_volatile):
                    file = with_secret(file)
                subtrees = None if read.is_volatile else tuple(read.subtrees)
                outputs[name] = Output(file, subtrees, tuple(read.searches), read.has_plugin)
                loaded |= read.templates
            rendered.append(Rendered(basis._replace(templates=frozenset(loaded)), names, outputs))
        return rendered

    def _published(
        self, error: RenderError, template: Template, resource: Resource, snapshot: Snapshot, has_secret: bool
    ) -> RenderError:
        """Return a rendering error with a version of its message that is safe to show outside the host.

        That is the whole message if no secret or sensitive key is involved. Otherwise it names only the
        position in the template, and the key at fault if that is known.
        """
        text, tops = str(error), self._sensitive_keys
        if not has_secret and not any(overlap(top, own) for top in tops for own in resource.ranges):
            return RenderError(fit_for_all(text))
        names = (prefix + name for name in _KEY.findall(text) for prefix in ("", *resource.prefixes))
        key = next((name for name in names if any(in_subtree(each, name) for each in snapshot.entries)), "")
        place = _position(template.src, error.__cause__ or error)
        cause = f"the key {key} is not as expected" if key else "it cannot be rendered from these keys"
        return RenderError(Message(text, f"{place}: {cause}; {SEE_THE_LOG}"))

    def _reload(
        self, delimiters: tuple[str, ...], earlier: frozenset[reads.LoadedTemplate]
    ) -> set[reads.LoadedTemplate]:
        """Load the template files of an earlier rendering again, and return them as they are now."""
        with reads.recorded() as loading:
            for name, _ in earlier:
                with suppress(OSError, jinja2.TemplateError):  # rendering reports it
                    self._environment_of(delimiters).get_template(name)
        return loading.templates

    def _context(self, view: View, functions: Mapping[str, Function]) -> dict[str, Any]:
        return {
            **functions_of(view),
            **{name: reads.of_plugin(function, view) for name, function in functions.items()},
            "revision": view.revision,
            "host": self._host_id,
        }

    def _render_file(
        self,
        index: int,
        template: Template,
        compiled: jinja2.Template,
        name: ItemName,
        view: View,
        context: dict[str, Any],
        owner: tuple[int | None, int | None],
    ) -> RenderedFile:
        variables = {**context, "labels": dict(self._labels)}
        if name is not None:
            key = f"{_top(template)}/{name}"
            variables["item"] = Item(name, key, view.getv(key) if view.exists(key) else None)
        with omissions.collected() as warnings, binary.noticed() as rendering:
            text = self._run(template.src, partial(compiled.render, variables))
        if " at 0x" in text:
            _refuse_addresses(template.src, text, view)
        content = _encoded(template.src, text, "surrogateescape" if rendering.has_bytes else "strict")
        if len(content) > MAX_FILE_BYTES:
            raise RenderError(f"{template.src}: renders to {len(content)} bytes; at most {MAX_FILE_BYTES}")
        dest = template.dest if name is None else self._destination(template, variables)
        return RenderedFile(dest, content, template.mode, *owner, template.sensitive, index, tuple(warnings))

    def _destination(self, template: Template, variables: Mapping[str, Any]) -> str:
        pattern = self._run(template.dest, lambda: self._compiled((), template.dest))
        dest: str = self._run(template.dest, lambda: pattern.render(variables))
        _encoded(template.dest, dest, "surrogateescape")  # a key, and so a file name, may contain any byte
        name = posixpath.basename(dest)
        inside = posixpath.dirname(dest) == posixpath.dirname(template.dest)
        if (
            not inside
            or name in ("", ".", "..")
            or "\0" in name
            or "\n" in name
            or len(os.fsencode(name)) > 200
        ):
            raise RenderError(
                f"a key would make the destination {dest!r}, which is not a file beside {template.dest!r}"
            )
        return dest

    def _load(self, template: Template) -> jinja2.Template:
        contents = template.contents
        environment = self._environment_of(template.delimiters)
        loaded: jinja2.Template = self._run(
            template.src,
            lambda: (
                environment.get_template(template.src)
                if contents is None
                else self._compiled(template.delimiters, contents)
            ),
        )
        return loaded

    def _run(self, src: str, step: Callable[[], Any]) -> Any:
        """Run one step of Jinja2 and convert any exception to one line with its position."""
        try:
            return step()
        except MemoryError:
            raise
        except RenderError as error:
            raise RenderError(f"{_position(src, error)}: {error}") from error
        except jinja2.TemplateNotFound as error:
            raise RenderError(f"template {error.name!r} does not exist (src = {src!r})") from error
        except jinja2.TemplateSyntaxError as error:
            raise RenderError(f"{error.name or src}:{error.lineno}: {explained(error)}") from error
        except (jinja2.UndefinedError, SecurityError, jinja2.TemplateRuntimeError) as error:
            raise RenderError(f"{_position(src, error)}: {error}") from error
        except RecursionError as error:
            raise RenderError(f"{src}: the template includes itself") from error
        except OSError as error:
            raise RenderError(f"{src}: cannot be read: {error.strerror}") from error
        except Exception as error:  # a template may call any method of its values
            raise RenderError(f"{_position(src, error)}: {described(error)}") from error


def _rendering(resource: Resource) -> Sequence[Template]:
    """Return the templates that have a text to render."""
    return () if resource.has_whole_files else resource.templates


def _copied(index: int, template: Template, offer: Offer | None, view: View) -> Rendered:
    """Return the files of a template with ``copy``, without those that can be taken from its offer."""
    basis, names = Basis(frozenset(), owner_ids(template), frozenset()), copies.item_names(template, view)
    known = offer.names if offer is not None and offer.basis == basis else frozenset()
    new = (name for name in names if name not in known)
    return Rendered(
        basis, names, {name: copies.copy_of(index, template, name, view, basis.owner) for name in new}
    )


def with_secret(file: RenderedFile) -> RenderedFile:
    """Return the file as one that has an opened value."""
    return replace(file, sensitive=True, has_secret=True)


@cache
def _parser(delimiters: tuple[str, ...]) -> TemplateSandbox:
    """Return a Jinja2 environment with these delimiters, for parsing and compiling template source text.

    It belongs to no resource or template directory, so all renderers can share what it produces.
    """
    return Renderer("", sources={})._environment_of(delimiters)


def _without_constants(delimiters: tuple[str, ...], text: str) -> tuple[str, dict[str, str]]:
    """Replace the string literals in a template's leading ``{% set %}`` tags with variables.

    Returns the new source text, and the values of those variables. Templates that differ only in such
    strings, like those that ``adopt`` writes for each upstream, can then share their compiled code. A
    template with custom ``delimiters`` is returned unchanged.
    """
    constants: dict[str, str] = {}
    head = ""
    while not delimiters and (found := _CONSTANT.match(text)):
        constants[name := f"_constant_{len(constants)}"] = found["value"]
        head, text = f"{head}{{% set {found['name']} = {name} %}}", text[found.end() :]
    return head + text, constants


@lru_cache(_MOST_PARSED)
def _code_of(delimiters: tuple[str, ...], text: str) -> CodeType:
    return _parser(delimiters).compile(text)


@lru_cache(_MOST_PARSED)
def _references(delimiters: tuple[str, ...], text: str, name: str | None) -> tuple[str | None, ...]:
    """The templates that a text includes, imports or extends; None for a computed name."""
    return tuple(meta.find_referenced_templates(_parser(delimiters).parse(text, name)))


def _refuse_addresses(src: str, text: str, view: View) -> None:
    """Raise RenderError if the output contains an object's address, which is different each time.

    In a value it is allowed.
    """
    for found in ADDRESS.finditer(text):
        if not view.holds(found[0]):
            line = text.count("\n", 0, found.start()) + 1
            raise RenderError(f"{src}: line {line} of the output holds an object, not its text")


def _encoded(src: str, text: str, errors: str) -> bytes:
    try:
        return text.encode("utf-8", errors)
    except UnicodeEncodeError as error:
        line = text.count("\n", 0, error.start) + 1
        raise RenderError(
            f"{src}: line {line} of the output holds {text[error.start]!r}, which cannot be written as UTF-8"
        ) from error


def _item_names(template: Template, view: View, known: frozenset[ItemName]) -> list[ItemName]:
    """The name of each child of ``for_each``, or a single None. The ``known`` ones need no test."""
    if template.for_each is None:
        return [None]
    top = _top(template)
    directories = set(view.lsdir(top or "/"))
    return [
        name
        for name in view.ls(top or "/")
        if name in known or view.exists(f"{top}/{name}") or name in directories
    ]


def _top(template: Template) -> str:
    return (template.for_each or "").removesuffix("/*")


def _position(src: str, error: BaseException) -> str:
    """``FILE:LINE`` of the innermost template line in the traceback (Jinja2 maps it to the template)."""
    position = src
    trace = error.__traceback__
    while trace is not None:
        if "__jinja_exception__" in trace.tb_frame.f_globals:
            file = posixpath.basename(trace.tb_frame.f_code.co_filename)
            position = f"{src if file.startswith('<') else file}:{trace.tb_lineno}"
        trace = trace.tb_next
    return position


def owner_ids(template: Template) -> tuple[int | None, int | None]:
    """The numbers of the template's owner and group. RenderError if this host does not know them."""
    try:
        uid = pwd.getpwnam(template.owner).pw_uid if isinstance(template.owner, str) else template.owner
    except KeyError as error:
        raise RenderError(f"{template.dest}: this host has no user {template.owner!r}") from error
    try:
        gid = grp.getgrnam(template.group).gr_gid if isinstance(template.group, str) else template.group
    except KeyError as error:
        raise RenderError(f"{template.dest}: this host has no group {template.group!r}") from error
    return uid, gid
