"""Damaged database files of etcd: each is read with the expected errors only, in limited time and memory."""

from __future__ import annotations

import random
import resource
import time
from collections.abc import Mapping
from pathlib import Path

from etcd_server.api.proto.v2_pb2 import V2Request
from etcd_server.interchange.load import Source, load
from etcd_server.interchange.status import status_of
from etcd_server.storage.bolt.layout import PAGE_SIZE_BYTES
from etcd_server.storage.bolt.reader import BoltFile
from etcd_server.storage.errors import StorageError
from tests.fuzz.frame import Fault
from tests.unit.machine.machines import Lab

LONGEST_S = 5.0
MAX_GROWTH_BYTES = 200 * 1024 * 1024


class DatabaseFiles:
    """Changes some bytes, numbers or pages of a valid file, and reads it."""

    def __init__(self, folder: Path) -> None:
        self._path = folder / "file"
        self._folder = folder
        self._longest_s = 0.0
        self._refused = 0

    def start(self) -> None:
        from etcd_server.interchange import export

        lab = Lab(self._folder)
        lab.grant(7, 60)
        for number in range(600):
            lab.put(b"%d" % (number % 200), bytes(number), lease=7)
        lab.delete(b"1", b"2")
        for number in range(100):
            lab.do(v2=V2Request(method=V2Request.PUT, path=f"/{number % 7}/{number}", value="x" * number))
        lab.machine.commit()
        with self._path.open("w+b") as file:
            export.write(lab.machine.database.path, file, "3.6.0")
        self._whole = self._path.read_bytes()
        self._memory_bytes = self._used_bytes()

    def feed(self, draw: random.Random) -> tuple[str, object]:
        data = bytearray(self._whole)
        kind = draw.choice(("bytes", "numbers", "pages", "end"))
        changes = []
        for _ in range(draw.randrange(1, 6)):
            # Most damage should be found behind the meta pages.
            position = draw.randrange(0 if draw.random() < 0.1 else 2 * PAGE_SIZE_BYTES, len(data))
            if kind == "bytes":
                data[position] = new = draw.randrange(256)
            elif kind == "numbers":
                position -= position % 4
                new = draw.choice((0, 1, 2, 0xFFFF, 0x7FFFFFFF, 0xFFFFFFFF, draw.randrange(1 << 16)))
                data[position : position + 4] = new.to_bytes(4, "little")
            elif kind == "pages":
                new = draw.randrange(len(data) // PAGE_SIZE_BYTES) * PAGE_SIZE_BYTES
                position -= position % PAGE_SIZE_BYTES
                data[position : position + PAGE_SIZE_BYTES] = data[new : new + PAGE_SIZE_BYTES]
            else:
                new = position
                del data[position:]
                if len(data) <= 2 * PAGE_SIZE_BYTES:
                    break
            changes.append((position, new))
        self._path.write_bytes(data)
        begun_s = time.process_time()  # Other load of the machine does not count.
        self._read()
        self._longest_s = max(self._longest_s, time.process_time() - begun_s)
        return kind, changes

    def _read(self) -> None:
        state = self._folder / "loaded.db"
        for path in self._folder.glob("loaded.db*"):
            path.unlink()
        try:
            with BoltFile(self._path) as file:
                status_of(file)
                load(Source(file), str(state), ())
        except StorageError as error:
            self._refused += 1
            if "\n" in str(error) or len(str(error)) > 500:
                raise Fault(f"not one short line: {error}") from error

    @staticmethod
    def _used_bytes() -> int:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024

    def check(self) -> None:
        if self._longest_s > LONGEST_S:
            raise Fault(f"a file took {self._longest_s:.1f} s")
        if self._used_bytes() - self._memory_bytes > MAX_GROWTH_BYTES:
            raise Fault("a file took too much memory")

    def numbers(self) -> Mapping[str, float]:
        return {"refused": self._refused, "longest, s": self._longest_s}

    def stop(self) -> None:
        return None
