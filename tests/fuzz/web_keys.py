"""Keys with every field of nginx and HAProxy. No file that they name exists, so a check creates nothing."""

from __future__ import annotations

from tests.web_site import flat

FOLDERS = {name: f"/nowhere/{name}" for name in ("sockets", "certificates", "caches", "logs", "maps")}
FOLDERS["server_sockets"] = "/run"
CERTIFICATES = {"/certificates/web": "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"}

_LISTENER = {
    "listen_tls": '["127.0.0.1:18443", "unix:/nowhere/sockets/a"]', "certificate": "a.pem",
    "certificate_key": "a.key", "client_ca": "ca.pem", "tls_protocols": "TLSv1.3", "tls_ciphers": "HIGH",
    "proxy_protocol": True, "real_ip_from": "10.0.0.0/8", "allow": "10.0.0.0/8 ::1", "deny": "fd00::1",
}  # fmt: skip
NGINX_HTTP = flat({
    "/upstreams/": {
        "app/": {
            "servers/a": {
                "address": "10.0.0.1:80", "weight": 2, "fail_timeout": "3s", "max_fails": 2, "max_conns": 9,
                "backup": False, "down": False,
            },
            "servers/b": "[::1]:80", "method": "least_conn", "keepalive": 4,
        },
        "shards/": {"servers/a": "unix:/run/a", "hash": "$uri", "consistent": True},
        "chat/": {"servers/a": "10.0.0.1:80", "sticky": "route"},
    },
    "/limits/": {
        "rate": {"key": "$host", "size": "1m", "rate": "1r/s", "burst": 2, "nodelay": True},
        "each": {"connections": 2},
    },
    "/caches/pages": {
        "size": "1m", "max_size": "1g", "inactive": "1h", "valid": {"200 301": "1m"}, "key": "$uri",
        "bypass": "$arg_a", "stale": True,
    },
    "/logs/web/": {"format": "$remote_addr $status", "json": True},
    "/maps/plan/": {
        "source": "$host", "hostnames": True, "default": "free", "entries/a": "gold",
        "entries/b": {"match": "~^b", "value": "silver"},
    },
    "/servers/web/": {
        **_LISTENER, "listen": "127.0.0.1:18080", "server_name": "example.com *.example.org ~^a",
        "default": True, "http2": True, "redirect_to_https": True, "real_ip_header": "X-Real-IP",
        "limits": "rate each", "max_body_size": "1m", "client_timeout": "1s", "keepalive_timeout": "1s",
        "connect_timeout": "1s", "send_timeout": "1s", "retry_on": "error", "buffering": True,
        "request_buffering": False, "buffer_size": "8k", "request_headers": {"A": "b"},
        "response_headers": {"A": "b"}, "hide_headers": "A", "expires": "1d", "gzip": True,
        "gzip_types": "text/css", "gzip_level": 2, "gzip_min_length": 9, "cache": "pages",
        "access_log": "web", "error_pages": {"404": "/a"},
        "rewrites": [{"regex": "^/a", "to": "/b", "flag": "last"}],
        "locations/": {
            "a": {
                "path": "/", "upstream": "chat", "scheme": "https", "upstream_path": "/a/",
                "upstream_name": "a.example", "upstream_ca": "ca.pem", "read_timeout": "5s",
                "websocket": True,
            },
            "b": {"path": "/b", "exact": True, "return": 301, "to": "https://example.com/b"},
            "c": {"path": "/c", "before_regex": True, "alias": "/srv", "index": "a.html", "autoindex": True},
            "d": {"regex": "d$", "ignore_case": True, "root": "/srv", "try_files": ["$uri", "/a"]},
            "e": {"path": "/e", "return": 200, "text": "hello"},
        },
    },
})  # fmt: skip
NGINX_STREAM = flat({
    "/streams/": {
        "db/": {
            **_LISTENER, "servers/a": "10.0.0.1:5432", "method": "least_conn", "connections": 2,
            "connect_timeout": "1s", "timeout": "1m", "send_proxy": True,
        },
        "dns/": {"listen": 18053, "udp": True, "responses": 1, "servers/a": "[::1]:53", "hash": "$pid"},
        "tls/": {"listen": 18444, "servers/a": "10.0.0.1:443", "sni": {"a.example": "db"}},
    },
})  # fmt: skip
HAPROXY_MAPS = flat({"/maps/hosts/": {"a.example": "app", "b": {"match": "b.example", "value": "app"}}})
HAPROXY = HAPROXY_MAPS | flat({
    "/backends/app/": {
        "servers/a": {"address": "10.0.0.1:80", "state": "ready", "weight": 2, "backup": True, "maxconn": 3},
        "servers/b": "[::1]:80", "servers/c": "unix:/run/app", "mode": "http", "balance": "uri",
        "default_server": {
            "inter": "1s", "fastinter": "1s", "downinter": "1s", "rise": 1, "fall": 2, "check_port": 81,
            "check_tls": True, "on_marked_down": "shutdown-sessions", "slowstart": "1s", "send_proxy": "v2",
            "tls": True, "ca": "ca.pem", "verify": True, "sni": "a.example", "certificate": "a.pem",
        },
        "check": "/health", "check_method": "HEAD", "check_host": "a.example", "check_status": "200 300-399",
        "check_text": "ok", "connect_timeout": "5s", "server_timeout": "1s", "tunnel_timeout": "1h",
        "queue_timeout": "1s", "check_timeout": "1s", "retries": 2, "cookie": "SERVER",
        "stick": {"cookie": "session", "size": 9, "expire": "1m"}, "request_headers": {"A": "b"},
        "replace_path": {"regex": "^/a", "to": "/b"},
    },
    "/backends/other/": {"servers/a": "10.0.0.1:80", "stick": {"header": "Key"}},
    "/backends/writes/": {"patroni": "/main"},
    "/backends/reads/": {"patroni": "/main", "role": "all"},
    "/main/": {"leader": "a", "members/a": {"conn_url": "postgres://db1"}},
    "/frontends/web/": {
        "bind": "127.0.0.1:18080 unix:/nowhere/sockets/a", "bind_tls": 18443, "certificate": "a.pem b.pem",
        "http2": True, "tls_min_version": "TLSv1.2", "tls_ciphers": "HIGH", "client_ca": "ca.pem",
        "redirect_to_https": True, "accept_proxy": True, "backend": "app", "log": True,
        "client_timeout": "1s", "request_timeout": "1s",
        "rate_limit": {"requests": 2, "period": "1s"}, "forwardfor": True,
        "response_headers": {"A": "b"}, "compress": "text/css", "users": {"ann": "$5$a$b"}, "stats": "/stats",
        "metrics": "/metrics", "acls/office": {"source": "10.0.0.0/8 ::1"},
        "routes/a": {
            "backend": "app", "host": "example.com", "domain": "example.com", "path": "/a", "path_end": ".a",
            "path_regex": "^/a", "method": "GET", "header": {"A": "b"}, "if": "!office",
        },
        "routes/b": {"map": "hosts", "by": "host"},
        "rules/a": {"deny": 403, "if": "office"}, "rules/b": {"redirect": "/b", "code": 301, "path": "/c"},
    },
    "/frontends/tls/": {"mode": "tcp", "bind": 18444, "routes/a": {"sni": "a.example", "backend": "other"}},
})  # fmt: skip
