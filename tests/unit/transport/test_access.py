"""The host white list and CORS, as recorded from etcd 3.5.1, with the rules of its server/embed/serve.go."""

import pytest

from etcd_server.transport.http.access import ANY, AccessRules

CORS = [
    ("Access-Control-Allow-Headers", "accept, content-type, authorization"),
    ("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE"),
]


def test_a_star_allows_everything() -> None:
    rules = AccessRules(cors=ANY, host_whitelist=ANY)
    assert rules.answer("POST", [("host", "any:2379")], over_tls=False) is None
    assert rules.headers([]) == [*CORS, ("Access-Control-Allow-Origin", "*")]
    assert rules.headers([("origin", "http://a.b")]) == [*CORS, ("Access-Control-Allow-Origin", "*")]


def test_by_default_web_pages_of_other_origins_are_refused() -> None:
    rules = AccessRules()
    assert rules.answer("GET", [("host", "any")], over_tls=False) is None
    assert rules.headers([("origin", "http://a.b")]) == []
    for method in ("POST", "OPTIONS"):
        answer = rules.answer(method, [("host", "a:2379"), ("origin", "http://a.b")], over_tls=False)
        assert answer is not None
        assert (answer.status, b"'http://a.b'" in answer.body) == (403, True)
    same = [("host", "a:2379"), ("origin", "https://a:2379")]
    assert rules.answer("POST", same, over_tls=True) is None


def test_no_listed_host_is_every_host() -> None:
    rules = AccessRules(host_whitelist=frozenset())
    assert rules.answer("GET", [("host", "any")], over_tls=False) is None


def test_options_is_answered() -> None:
    answer = AccessRules(cors=ANY).answer("OPTIONS", [("host", "a")], over_tls=False)
    assert answer is not None
    assert (answer.status, answer.body) == (200, b"")
    assert answer.headers == [*CORS, ("Access-Control-Allow-Origin", "*")]


def test_listed_origins() -> None:
    rules = AccessRules(cors=frozenset({"http://a.b"}))
    assert rules.headers([("origin", "http://a.b")]) == [*CORS, ("Access-Control-Allow-Origin", "http://a.b")]
    assert rules.headers([("origin", "http://c.d")]) == []
    assert rules.headers([]) == []


@pytest.mark.parametrize(
    "host", ["store.example", "store.example:2379", "10.0.0.1:2379", "[::1]:2379", "[::1]"]
)
def test_listed_hosts(host: str) -> None:
    rules = AccessRules(host_whitelist=frozenset({"store.example", "10.0.0.1", "::1"}))
    assert rules.answer("GET", [("host", host)], over_tls=False) is None


@pytest.mark.parametrize("host", ["evil.example", "evil.example:2379", "store.example.evil", ""])
def test_other_hosts_are_refused_also_for_options(host: str) -> None:
    rules = AccessRules(host_whitelist=frozenset({"store.example"}))
    for method in ("GET", "OPTIONS"):
        answer = rules.answer(method, [("host", host)], over_tls=False)
        assert answer is not None
        assert answer.status == 421
        assert repr(host.partition(":")[0]).encode() in answer.body


def test_the_white_list_is_not_used_with_tls() -> None:
    rules = AccessRules(host_whitelist=frozenset({"store.example"}))
    assert rules.answer("GET", [("host", "evil.example")], over_tls=True) is None


MEMBERS = ("https://M2.example:443/", "http://m3.example:2379", "unix://m4:2379", "http://a; script-src *")


def test_the_consoles_of_members_may_send_requests_to_each_other() -> None:
    rules = AccessRules(client_urls=lambda: MEMBERS)
    assert rules.member_origins() == {"https://m2.example", "http://m3.example:2379"}
    headers = [("host", "m1:2379"), ("origin", "https://m2.example")]
    assert rules.answer("POST", headers, over_tls=True) is None
    assert rules.headers(headers) == [
        ("Access-Control-Allow-Headers", "accept, content-type, authorization, grpc-metadata-etcd-py-note"),
        CORS[1],
        ("Access-Control-Allow-Origin", "https://m2.example"),
        ("Access-Control-Allow-Credentials", "true"),
    ]


@pytest.mark.parametrize(
    ("host", "is_refused"),
    [
        ("evil.example:2379", True),
        ("10.0.0.1.evil.example", True),
        ("m3.example:2379", False),
        ("10.0.0.1:2379", False),
        ("[::1]:2379", False),
        ("localhost:2379", False),
    ],
)
def test_a_page_may_not_use_a_name_that_a_stranger_controls(host: str, is_refused: bool) -> None:
    rules = AccessRules(client_urls=lambda: MEMBERS)
    page = [("host", host), ("origin", f"http://{host}")]
    socket = [*page, ("sec-websocket-key", "x")]
    for method, headers in (("POST", page), ("WEBSOCKET", [*socket, ("user-agent", "Mozilla/5.0")])):
        assert (rules.answer(method, headers, over_tls=False) is not None) == is_refused
    assert rules.answer("POST", page[:1], over_tls=False) is None
    assert rules.answer("WEBSOCKET", socket, over_tls=False) is None
    assert rules.answer("POST", [("host", host), ("origin", f"https://{host}")], over_tls=True) is None


@pytest.mark.parametrize("origin", ["http://m1", "http://m3.example:2379"])
def test_a_page_without_tls_may_not_use_a_port_with_tls(origin: str) -> None:
    rules = AccessRules(client_urls=lambda: MEMBERS)
    assert rules.answer("POST", [("host", "m1"), ("origin", origin)], over_tls=True) is not None


def test_a_listed_name_may_be_used_by_a_page() -> None:
    rules = AccessRules(host_whitelist=frozenset({"*", "store.example"}))
    page = [("host", "store.example"), ("origin", "https://store.example")]
    assert rules.answer("POST", page, over_tls=False) is None


FIREFOX = [("user-agent", "Mozilla/5.0"), ("accept-language", "en")]


@pytest.mark.parametrize(
    ("host", "target", "headers", "is_refused"),
    [
        ("evil.example:2379", "/v2/keys/?recursive=true", FIREFOX, True),
        ("evil.example", "/metrics", [("user-agent", "curl"), ("accept-language", "")], True),
        ("evil.example", "/health/../v2/keys", FIREFOX, True),
        ("alias.example", "/health?serializable=true", FIREFOX, False),
        ("alias.example", "/v2/keys/", [("user-agent", "Go-http-client/1.1")], False),
        ("alias.example", "/v2/keys/", [("accept-language", "*"), ("sec-fetch-mode", "cors")], False),
        *((host, "/v2/keys/", FIREFOX, False) for host in ("m3.example", "own.example:1", "listed.example")),
        *((host, "/v2/keys/", FIREFOX, False) for host in ("10.0.0.1:2379", "[::1]:2379", "localhost")),
    ],
)
def test_a_page_may_not_read_through_a_name_that_a_stranger_controls(host, target, headers, is_refused):
    listed = frozenset({"*", "listed.example"})
    rules = AccessRules(frozenset(), listed, lambda: MEMBERS, ("http://own.example:2379",))
    request = [("host", host), *headers]
    assert (rules.answer("GET", request, over_tls=False, target=target) is not None) == is_refused
    assert rules.answer("GET", request, over_tls=True, target=target) is None
