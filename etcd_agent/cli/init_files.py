"""What ``init`` tells about the files that the agent will write, and who could no longer read them."""

from __future__ import annotations

import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from etcd_agent.adopt import readers
from etcd_agent.adopt.container import reader_of
from etcd_agent.adopt.readers import Reader
from etcd_agent.apply.applier import ResourceApplier
from etcd_agent.cli.samples import Sample
from etcd_agent.cli.terminal import echo
from etcd_agent.containers.container import Container
from etcd_agent.disk.files import FileSystem
from etcd_agent.errors import FilesError
from etcd_agent.model.results import FileState
from etcd_agent.model.settings import Resource
from etcd_common.display.streams import styled


@dataclass(frozen=True, slots=True)
class Destinations:
    """The destinations of a sample that exist, and the users of the units that read them, by path."""

    present: Mapping[str, FileState]
    readers: Mapping[str, Sequence[Reader]]
    has_units: bool

    @classmethod
    def of(cls, sample: Sample, units: Sequence[str], container: Container | None = None) -> Destinations:
        """Look at the host. Warns of a file that cannot be read."""
        dests = [template["dest"] for template in sample.templates if "for_each" not in template]
        present = {}
        for dest in dests:
            try:
                if (state := FileSystem().read(dest)) is not None:
                    present[dest] = state
            except FilesError as error:
                warn(f"no copy is kept: {error}")
        asked = () if sample.plugin_has_unit else units  # systemd or root reads the files of those plugins
        found = {
            dest: list(filter(None, (readers.reader_of(unit, dest) for unit in asked))) for dest in dests
        }
        if container:
            found = {dest: list(filter(None, [reader_of(container, dest)])) for dest in dests}
        return cls(present, found, has_units=bool(units or container) or sample.plugin_has_unit)

    def fitted(self, sample: Sample) -> Sample:
        """Return the sample with the settings that keep the readers and the other lines of these files."""
        for number, template in enumerate(sample.templates):
            if (dest := template["dest"]) in self.readers:
                settings = readers.access_settings(template, self.present.get(dest), self.readers[dest])
                sample = sample.with_template_settings(number, settings)
            if (present := self.present.get(dest)) and present.content.strip():
                sample = sample.keeping_other_lines(template, present.content)
        return sample

    def foreign(self, applier: ResourceApplier, resource: Resource) -> dict[str, FileState]:
        """Return the files with content that the resource has not written."""
        written: Mapping[str, object] = {}
        with suppress(FilesError):  # the plan reports it
            written = applier.manifest(resource).owned
        return {
            dest: state
            for dest, state in self.present.items()
            if state.content.strip() and dest not in written
        }

    def lost_access(self, resource: Resource, foreign: Mapping[str, FileState]) -> Iterator[str]:
        """Yield a line for each of the files ``foreign`` that unknown readers could no longer open."""
        for template in resource.templates:
            if (state := foreign.get(dest := template.dest)) is None:
                continue
            if template.sensitive and state.mode & stat.S_IROTH and not self.has_units:
                yield (
                    f"{dest} will no longer be readable by all; if another user than its owner opens it, "
                    f"name that unit with --reload, or set group in {resource.source}"
                )

    def unreadable(self, resource: Resource) -> Iterator[str]:
        """Yield a line for each file that the user of a unit could not read."""
        for template in resource.templates:
            for reader in self.readers.get(template.dest, ()):
                future = readers.future_state(template, self.present.get(template.dest))
                if reason := readers.obstacle(reader, template.dest, future):
                    yield (
                        f"{reader.unit} runs as {reader.user}, who could not read {template.dest}: {reason}; "
                        f"owner, group and mode are set in {resource.source}"
                    )


def warn(text: str) -> None:
    """Print a warning."""
    echo(styled(f"warning: {text}", fg="yellow"), err=True)
