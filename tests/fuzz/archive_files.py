"""Damaged segments of an archive: the reader returns only records that were written, in limited memory."""

from __future__ import annotations

import random
from collections.abc import Mapping
from pathlib import Path

from etcd_server.storage.archive.segments import TIME_ONLY, Label, Record, Writer, read, scan
from tests.fuzz.frame import Fault


class ArchiveFiles:
    """Changes some bytes of a valid segment, or its length, and reads it."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / "segment"
        self._cut = 0

    def start(self) -> None:
        draw = random.Random(0)
        # The label is longer than any cut, as in a real segment, so the first entry cannot go unnoticed.
        label = Label("a" * 32, Label.new_segment_id("b" * 32, None))
        self._records = [Record(0, 1, 1, TIME_ONLY, label.to_bytes())] + [
            Record(index, 1, 1000 * index, 0, draw.randbytes(draw.randrange(200))) for index in range(1, 50)
        ]
        writer = Writer(str(self._path))
        writer.append(self._records)
        writer.close()
        self._whole = self._path.read_bytes()

    def feed(self, draw: random.Random) -> tuple[str, object]:
        data = bytearray(self._whole)
        kind = draw.choice(("bytes", "numbers", "end", "moved"))
        position = draw.randrange(len(data))
        if kind == "bytes":
            data[position] ^= draw.randrange(1, 256)
        elif kind == "numbers":
            data[position : position + 4] = draw.choice((0, 1, 0x7FFFFFFF, 0xFFFFFFFF)).to_bytes(4, "little")
        elif kind == "end":
            del data[position:]
        else:
            del data[position : position + draw.randrange(1, 100)]
        self._path.write_bytes(data)
        found, scanned = list(read(str(self._path))), scan(str(self._path))
        if found != [record for record in self._records if record in found]:
            raise Fault("a record was read that was not written")
        # The bytes that were cut out can be exactly one record.
        if found != self._records[: len(found)] and not scanned.damage:
            raise Fault("a missing record was not noticed")
        for run in scanned.runs:
            if run.first not in self._records or run.last not in self._records:
                raise Fault("a record was found behind damage that was not written")
        self._cut += len(found) < len(self._records)
        return kind, position

    def check(self) -> None:
        if not self._cut:
            raise Fault("no damage was found")

    def numbers(self) -> Mapping[str, float]:
        return {"damaged": self._cut}

    def stop(self) -> None:
        return None
