"""Everything that a member shows through its API, as a value of JSON. It works with each release."""

from __future__ import annotations

import base64
from collections.abc import Collection
from typing import Any

import requests

from tests.waiting import WAIT_S

PASSWORDS = {"root": "root's password", "reader": "pässword"}
"""Of the users in the fixtures, in both APIs."""


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


def decoded(text: str) -> bytes:
    return base64.b64decode(text)


class Api:
    """The JSON gateway and the v2 API of one member."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._session = requests.Session()

    def send(self, path: str, **fields: Any) -> requests.Response:
        """Bytes among the fields are sent in base64."""
        body = {name: encoded(value) if isinstance(value, bytes) else value for name, value in fields.items()}
        return self._session.post(f"{self._url}/v3/{path}", json=body, timeout=WAIT_S)

    def call(self, path: str, **fields: Any) -> Any:
        answer = self.send(path, **fields)
        assert answer.ok, (path, answer.text)
        return answer.json()

    def log_in(self, user: str) -> None:
        self._session.headers.pop("Authorization", None)
        token = self.call("auth/authenticate", name=user, password=PASSWORDS[user])["token"]
        self._session.headers["Authorization"] = token

    def v2(self, method: str, path: str, **options: Any) -> Any:
        url = f"{self._url}/v2/{path}"
        answer = requests.request(method, url, auth=("root", PASSWORDS["root"]), timeout=WAIT_S, **options)
        assert answer.ok, (path, answer.text)
        return answer.json(object_hook=_without_ttl) if answer.content else None


def _without_ttl(fields: dict[str, Any]) -> dict[str, Any]:
    """The time that is left changes; `expiration` does not."""
    return {name: value for name, value in fields.items() if name != "ttl"}


def read(url: str, features: Collection[str]) -> dict[str, Any]:
    """features: which of "users" and "v2" the data have."""
    api = Api(url)
    content: dict[str, Any] = {}
    if "users" in features:
        content |= _users(api)
    if "v2" in features:
        content |= _v2(api)
    listed = api.call("cluster/member/list")
    members = [[each["ID"], each["name"], each["peerURLs"]] for each in listed["members"]]
    return content | {
        "cluster": [listed["header"]["cluster_id"], members],
        "keys by revision": _history(api),
        "leases": {
            each["ID"]: _lease(api, each["ID"]) for each in api.call("lease/leases").get("leases", ())
        },
    }


def _history(api: Api) -> list[Any]:
    """All keys at each revision from 1 on; for a compacted one the error."""
    last = int(api.call("kv/range", key=b"\0")["header"]["revision"])
    answers = (api.send("kv/range", key=b"\0", range_end=b"\0", revision=at) for at in range(1, last + 1))
    return [each.json().get("kvs", []) if each.ok else each.json()["message"] for each in answers]


def _lease(api: Api, lease: str) -> list[Any]:
    found = api.call("lease/timetolive", ID=lease, keys=True)
    return [found["grantedTTL"], sorted(found.get("keys", ()))]


def _users(api: Api) -> dict[str, Any]:
    """Leaves `api` logged in as root."""
    api.log_in("reader")
    allowed = [api.send("kv/range", key=key).ok for key in (b"/app/a", b"/other")]
    api.log_in("root")
    users, roles = api.call("auth/user/list")["users"], api.call("auth/role/list")["roles"]
    status = api.call("auth/status")
    return {
        "authentication": [status["enabled"], status["authRevision"], allowed],
        "users": {name: api.call("auth/user/get", name=name).get("roles") for name in users},
        "roles": {name: api.call("auth/role/get", role=name).get("perm") for name in roles},
    }


def _v2(api: Api) -> dict[str, Any]:
    paths = ("keys/?recursive=true&sorted=true", "keys/_hidden", "auth/enable", "auth/users", "auth/roles")
    first_event = "keys/?wait=true&recursive=true&waitIndex=1"
    return {f"v2 {path}": api.v2("GET", path) for path in (*paths, first_event)}
