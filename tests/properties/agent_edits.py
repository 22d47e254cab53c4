"""The world of ``agent_world.py`` with a person who edits a resource, instead of faults.

In each step the person makes up to two edits, and may change a key meanwhile, also to a value that makes
the service sick. Or the person rolls back. The oracle looks at the files, the service, the status, and the
output of ``plan``.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from etcd_agent.apply.files.plan import diff
from etcd_agent.daemon import passes
from etcd_agent.daemon.control import Order
from etcd_agent.hooks.specs import hookimpl
from etcd_agent.model.results import Applied, FileState, Problem, State
from etcd_agent.model.settings import AgentConfig, Health, Reload, Resource, Safety, Template
from etcd_agent.render.renderer import Renderer
from tests.properties.agent_world import World, configuration, texts

EDITS = ("add", "remove", "reorder", "rename", "dest", "mode", "no_mode", "unit", "reload", "upgrade")

VALUE_KEYS = ("/p/main", "/p/port", "/p/users")
ITEM_KEYS = ("/p/sites/a", "/p/sites/b", "/p/certs/x", "/p/certs/y")
STEP_S = 45.0


def _template(kind: str, dest: str, **more: Any) -> Template:
    """``host`` stands for what another release renders differently."""
    value = "item.value" if "for_each" in more else f'getv("/{kind}")'
    return Template(kind, dest, contents=f"{kind} {{{{ host }}}} {{{{ {value} }}}}", **more)


# The pattern of `sites` also fits the files of `main` and `users`. Only a restart reads those of `port`.
TEMPLATES = (
    _template("main", "/out/main.conf"),
    _template("port", "/out/port", action="restart"),
    _template("users", "/out/users.conf"),
    _template("sites", "/out/{{ item.name }}.conf", for_each="/sites/*", prune=True),
    _template("certs", "/out/cert-{{ item.name }}.pem", for_each="/certs/*", prune=True, sensitive=True),
)


class Units:
    """The services: what each has loaded, and how often one has loaded a value that makes it sick."""

    def __init__(self, world: EditedWorld) -> None:
        self.world = world
        self.loaded: dict[str, dict[str, bytes]] = {}
        self.harms = 0

    @hookimpl
    def agent_reload(self, resource: Resource, applied: Applied) -> str:
        action = applied.action or resource.reload.action
        if resource.reload.unit is None:
            return "nothing to reload"
        now = {dest: state.content for dest, state in self.world.outputs().items()}
        before = self.loaded.get(resource.reload.unit)
        if before is not None and action != "restart":
            now = {dest: text for dest, text in now.items() if "port" not in dest}
            now |= {dest: text for dest, text in before.items() if "port" in dest}
        self.loaded[resource.reload.unit] = now
        self.harms += self.is_sick(resource) and not applied.rollback
        return "reloaded"

    @hookimpl
    def agent_health(self, resource: Resource) -> Problem | None:
        return Problem("sick") if self.is_sick(resource) else None

    def is_sick(self, resource: Resource) -> bool:
        return any(b"SICK" in text for text in self.loaded.get(resource.reload.unit or "", {}).values())


class EditedWorld(World):
    """``theirs``: the files that are the person's, with the kind of template that has written each before.

    ``first``: those that were there before their template. ``may_stay``: files of a template that was removed
    and added again. ``is_withdrawn``: the keys were rolled back, and have not changed; nor has a template,
    unless an operator has rolled them back (``is_by_hand``): no edit here changes a text.
    """

    def __init__(self, seed: int) -> None:
        self.units = Units(self)
        self.release = "r1"
        self.theirs: dict[str, tuple[str, FileState]] = {}
        self.first: set[str] = set()
        self.may_stay: set[str] = set()
        self.is_withdrawn = False
        self.withdrawn: object = None
        self.has_rolled_back = self.is_by_hand = self.has_gone_on = False
        self.removed: dict[str, Template] = {}
        self.story: list[str] = []
        self.stopped_values: set[tuple[str, str | None]] = set()
        super().__init__(seed, Renderer("/none", host_id=self.release))
        for key in (*VALUE_KEYS, *self.random.sample(ITEM_KEYS, self.random.randrange(5))):
            self.write(key, self.value())
        self.run(STEP_S)

    def plugins(self) -> list[tuple[str, Any]]:
        return [("units", self.units)]

    def first_configuration(self) -> AgentConfig:
        resource = Resource(
            name="app",
            source="app.toml",
            prefix="/p",
            keys=("/main", "/port", "/users", "/sites", "/certs"),
            templates=tuple(self.random.sample(TEMPLATES, 3)),
            reload=Reload(unit="app.service"),
            health=Health(retries=0),
        )
        return replace(configuration(), resources=(resource,), safety=Safety(max_removed_ratio=1.0))

    @property
    def resource(self) -> Resource:
        return self.config.resources[0]

    def outputs(self) -> dict[str, FileState]:
        return {path: state for path, state in self.files.files.items() if path.startswith("/out/")}

    def rendering(self) -> dict[str, tuple[Template, bytes]]:
        """The template and the text of each file, for the present keys."""
        keys, files = texts(self.store.keys), {}
        for each in self.resource.templates:
            for key, value in keys.items():
                if key.split("/")[2] == each.src:
                    dest = each.dest.replace("{{ item.name }}", key.split("/")[-1])
                    files[dest] = (each, f"{each.src} {self.release} {value}".encode())
        return files

    # What the person does.

    def step(self) -> None:
        before, harms, was_withdrawn = self.outputs(), self.units.harms, self.is_withdrawn
        was_by_hand = self.is_by_hand
        self.has_rolled_back = self.random.random() < 0.25
        if self.has_rolled_back:
            self.roll_back()
            was_withdrawn = False
        else:
            for edit in self.random.sample(EDITS, self.random.randrange(3)):
                self.story.append(edit)
                getattr(self, f"edit_{edit}")()
            if self.random.random() < 0.5:
                self.change_key()
            self.restart()
            self.check_plan()
        is_still_withdrawn = was_withdrawn and self.is_withdrawn
        after_edits = self.outputs()
        self.run(STEP_S)
        if is_still_withdrawn:
            self.check_still_withdrawn(after_edits, harms)
        self.check_files(before)
        self.is_withdrawn = self.status is State.ROLLED_BACK
        # After the deletion of a key that no file shows, it is still the operator's hold, and must stay one.
        is_same_hold = was_by_hand and self.withdrawn == self.request()
        self.is_by_hand = self.is_withdrawn and (self.is_by_hand or self.has_rolled_back or is_same_hold)
        self.withdrawn = self.request() if self.is_withdrawn else None

    def request(self) -> object:
        """The newest key's revision, and the files with their modes. An edit need not change any of them."""
        modes, files = {}, self.outputs()
        for dest, (template, _) in self.rendering().items():
            default = 0o600 if template.sensitive else files[dest].mode if dest in files else 0o644
            modes[dest] = template.mode or default
        return self.store.snapshot().data_revision, modes

    @property
    def status(self) -> State:
        return self.agent.scheduler.statuses[self.resource.name].state

    def change_key(self) -> None:
        sick = [key for key, value in texts(self.store.keys).items() if "SICK" in value]
        key = sick[0] if sick else self.random.choice((*VALUE_KEYS, *ITEM_KEYS))
        value: str | None = self.value("SICK" if not sick and self.random.random() < 0.4 else "")
        if key in ITEM_KEYS and key in self.store.keys and self.random.random() < 0.6:
            value = None
        self.story.append(f"{key}={value}")
        self.write(key, value)
        self.has_gone_on = self.is_withdrawn
        self.is_withdrawn = self.is_by_hand = False

    def roll_back(self) -> None:
        name = self.resource.name
        numbers = [each.number for each in self.agent.applier.history(self.resource)]
        if numbers:
            number = self.random.choice(numbers)
            self.story.append(f"rollback --to {number}")
            before = self.outputs()
            self.agent.orders[name] = Order("rollback", name, number=number)
            self.agent.scheduler.wake(name, goes_back=True)
            self.run(0.0)
            restored, keys = self.outputs(), texts(self.store.keys)
            self.has_gone_on &= restored == before
            shown = {word.decode() for state in restored.values() for word in state.content.split()}
            self.stopped_values |= {
                (key, keys.get(key)) for key in (*VALUE_KEYS, *ITEM_KEYS) if keys.get(key) not in shown
            }
            self.run(STEP_S)
            assert self.outputs() == restored, "a rollback by hand has not lasted"

    def edit_add(self) -> None:
        templates = list(self.resource.templates)
        if unused := [each for each in TEMPLATES if each.src not in {used.src for used in templates}]:
            new = self.random.choice(unused)
            new = replace(new, mode=self.removed.get(new.src, new).mode)
            templates.insert(self.random.randrange(len(templates) + 1), new)
            self.may_stay |= {dest for dest, (kind, _) in self.theirs.items() if kind == new.src}
            self.theirs = {dest: each for dest, each in self.theirs.items() if dest not in self.may_stay}
            if new.for_each is None and new.dest not in self.outputs() and self.random.random() < 0.5:
                self.files.files[new.dest] = FileState(b"there first", 0o644, 0, 0)
                self.first.add(new.dest)
            self._set_templates(templates)

    def edit_remove(self) -> None:
        templates = list(self.resource.templates)
        if len(templates) > 1:
            old = templates.pop(self.random.randrange(len(templates)))
            self.removed[old.src] = old
            self._release(old)
            self._set_templates(templates)

    def edit_reorder(self) -> None:
        templates = self.resource.templates
        self._set(templates=tuple(self.random.sample(templates, len(templates))))

    def edit_rename(self) -> None:
        self._set(name=f"app{next(self.numbers)}")

    def edit_dest(self) -> None:
        old = self.random.choice(self.resource.templates)
        if old.for_each is None:
            self._release(old)
        self._replace(old, dest=old.dest.replace("/out/", f"/out/{next(self.numbers)}-"))

    def edit_mode(self) -> None:
        self._replace(self.random.choice(self.resource.templates), mode=self.random.choice([0o600, 0o640]))

    def edit_no_mode(self) -> None:
        self._replace(self.random.choice(self.resource.templates), mode=None)

    def edit_unit(self) -> None:
        self._set(reload=Reload(unit=f"app{next(self.numbers)}.service"))

    def edit_reload(self) -> None:
        """Remove ``[reload]``, or add it again."""
        self._set(reload=Reload(unit=None if self.resource.reload.unit else "app.service"))

    def edit_upgrade(self) -> None:
        self.release = f"r{next(self.numbers)}"
        self.renderer = Renderer("/none", host_id=self.release)

    def _release(self, template: Template) -> None:
        """The template's files are now the person's, who edits some of them."""
        for dest, state in self.outputs().items():
            if dest == template.dest or state.content.startswith(template.src.encode()):
                if self.random.random() < 0.5:
                    self.files.files[dest] = replace(state, content=b"by hand")
                    self._reload_if_mended(dest)
                self.theirs[dest] = (template.src, self.files.files[dest])
                self.may_stay.discard(dest)

    def _reload_if_mended(self, dest: str) -> None:
        """A person who removes a bad value from a file of their own also has the service load that."""
        for loaded in self.units.loaded.values():
            if b"SICK" in loaded.get(dest, b""):
                loaded[dest] = self.files.files[dest].content

    def _replace(self, old: Template, **changes: Any) -> None:
        self._set_templates([replace(old, **changes) if t is old else t for t in self.resource.templates])

    def _set_templates(self, templates: list[Template]) -> None:
        self._set(templates=tuple(templates))
        self.is_withdrawn = self.is_by_hand

    def _set(self, **changes: Any) -> None:
        self.files.edited_at[self.resource.source] = self.now
        self.config = replace(self.config, resources=(replace(self.resource, **changes),))

    # What the person sees.

    def check(self, resource: Resource, done: passes.Finished) -> None:
        """The oracle looks at the end of a step, not of a pass."""

    def check_applied(self) -> None:
        """As ``check``."""

    def check_still_withdrawn(self, before: dict[str, FileState], harms: int) -> None:
        """No file changes. Once other writes have gone on, edits do too, but no file gets another value."""
        files = self.outputs()
        has_other_values = any(
            files[dest].content.split()[-1] != before[dest].content.split()[-1]
            for dest in files.keys() & before.keys() - self.first
        )
        is_same = not has_other_values if self.has_gone_on else files == before
        assert is_same and self.units.harms == harms, "withdrawn keys were applied again"

    def check_plan(self) -> None:
        before = dict(self.files.files)
        shown = diff(self.agent.applier.plan(self.resource, self.store.snapshot()))
        assert "certs r" not in shown, f"plan shows a secret: {shown}"
        assert self.files.files == before, "plan has changed something"

    def check_files(self, before: dict[str, FileState]) -> None:
        files, wanted = self.outputs(), self.rendering()
        for dest, (_, state) in self.theirs.items():
            assert files.get(dest) == state, f"{dest} was released, and is now {files.get(dest)}"
        assert self.first <= files.keys(), f"{self.first - files.keys()} was there first, and is deleted"
        for dest in wanted.keys() & before.keys() & files.keys():
            allowed = before[dest].mode | (wanted[dest][0].mode or 0)
            is_rendered = files[dest].content.startswith(wanted[dest][0].src.encode())
            assert not (is_rendered and files[dest].mode & ~allowed), f"{dest} has got a wider mode"
        on_disk = any(b"SICK" in state.content for state in files.values())
        assert on_disk or not self.units.is_sick(self.resource), "the service still runs with the bad file"
        keys = texts(self.store.keys)
        is_stopped = any(keys.get(key) == value for key, value in self.stopped_values)
        if self.has_rolled_back or self.is_by_hand or is_stopped or self.withdrawn == self.request():
            return
        if not on_disk and not any(b"SICK" in text for _, text in wanted.values()):
            assert self.status is State.APPLIED, f"valid keys are not applied: {self.status}"
        if self.status is State.APPLIED:
            self._check_applied_files(files, wanted)

    def _check_applied_files(
        self, files: dict[str, FileState], wanted: dict[str, tuple[Template, bytes]]
    ) -> None:
        unit = self.resource.reload.unit
        for dest, (template, text) in wanted.items():
            assert files[dest].content == text and template.mode in (None, files[dest].mode), dest
            assert not unit or self.units.loaded.get(unit, {}).get(dest) == text, (
                f"APPLIED, but {unit} has not loaded {dest}"
            )
        left = files.keys() - wanted.keys() - self.theirs.keys() - self.may_stay
        assert not left, f"{left} were not pruned"
