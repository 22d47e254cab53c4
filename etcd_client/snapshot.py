"""Receives a snapshot of a member: its whole data as a database file of etcd, with a SHA-256 at its end."""

from __future__ import annotations

import hashlib
from binascii import Error as Base64Error
from binascii import a2b_base64
from typing import BinaryIO

from etcd_client.connection.auth import is_about_the_token
from etcd_client.connection.session import BaseSession, decode, no_answer, result_of_frame
from etcd_client.connection.transport import TransportError, binary_snapshot
from etcd_client.errors import BadAnswer, EtcdError
from etcd_client.types import Json
from etcd_client.watch import Lines

WAIT_S = 600.0
"""How long a member may take to write its data to a file before it sends the first part."""


async def receive(session: BaseSession, endpoint: str, file: BinaryIO) -> str:
    """Write a snapshot of the member behind `endpoint` to `file`.

    Returns the version of its layout, "" for etcd before 3.6. Raises EtcdError, OSError.
    """
    token = await session.token(endpoint)
    try:
        return await _receive(session, endpoint, token, file)
    except EtcdError as error:
        # The server checks the token before it sends the first part, so the file is still empty.
        if not (session.has_user and is_about_the_token(error)):
            raise
    return await _receive(session, endpoint, await session.token(endpoint, instead_of=token), file)


async def _receive(session: BaseSession, endpoint: str, token: str, file: BinaryIO) -> str:
    response = await session.open_stream(
        endpoint,
        "/v3/maintenance/snapshot",
        {},
        token=token,
        headers={},
        idle_timeout_s=WAIT_S,
        head_timeout_s=WAIT_S,
    )
    digest, last, version = hashlib.sha256(), b"", ""
    lines, binary = Lines(response), binary_snapshot(response)
    frames = None if binary is None else binary.snapshot_frames()

    async def next_frame() -> Json | None:
        if frames is not None:
            return next(frames, None)
        return decode(line, endpoint) if (line := await lines.next()) else None

    try:
        while (frame := await next_frame()) is not None:
            part = result_of_frame(frame, endpoint, repeatable=True)
            digest.update(last)
            blob = part.get("blob", "")
            last = blob if isinstance(blob, bytes) else a2b_base64(str(blob))
            version = str(part.get("version", ""))
            file.write(last)
    except TransportError as error:
        raise no_answer(error, endpoint, repeatable=True) from error
    except Base64Error as error:
        raise BadAnswer(f"a part of the snapshot is not base64 ({error})", endpoint=endpoint) from error
    finally:
        response.close()
    if last != digest.digest():
        raise BadAnswer("the snapshot is incomplete: its sha256 is missing or differs", endpoint=endpoint)
    return version
