"""The everyday mistakes that the judges of groups make, and the backends and the application for them."""

import json
from pathlib import Path

import pytest

SERVER = "/nginx/upstreams/app/servers/1"
BLUE, GREEN, BROKEN, CLOSED, RETIRED = (f"127.0.0.1:{port}" for port in range(8008, 8013))
SETTINGS = {"currency": "EUR", "password": "opensesame", "limits": '{"orders": 10}', "cache_mb": 64}
BACKENDS = "/etc/nginx/conf.d/backends.conf"
SHOP_PORT = 8081
SHOP = f"""
[Service]
ExecStart=/usr/bin/python3 /srv/shop.py {SHOP_PORT}
Restart=on-failure
[Install]
WantedBy=multi-user.target
"""
INIT = (
    "etcd-py-agent init --plugin files --prefix /shop --target /etc/shop/settings.json "
    f"--reload shop.service --health-url http://127.0.0.1:{SHOP_PORT}/ --start"
)

IN_NGINX = [
    pytest.param(f"put {SERVER} {CLOSED}", 0, id="wrong port"),
    pytest.param(f"put {SERVER} {BROKEN}", 0, id="backend with 500"),
    pytest.param(f"del {SERVER}", 0, id="last server deleted"),
]
"""A command, and how many hosts it harms."""
IN_THE_APPLICATION = [
    pytest.param("password", "typo", id="wrong password"),
    pytest.param("limits", '{"orders": 10,}', id="invalid JSON"),
    pytest.param("cache_mb", 6400, id="crash after 10 s"),
]
"""A setting, and its wrong value."""


def add_services(computer):
    """Give a host more backends, and the application with a file written by hand."""
    backends = f"server {{ listen {BROKEN}; return 500; }}\nserver {{ listen {RETIRED}; return 200 old; }}\n"
    computer.write(BACKENDS, backends)
    computer.write("/srv/shop.py", Path(__file__).with_name("judge").joinpath("shop.py").read_text())
    computer.write("/etc/shop/settings.json", json.dumps(SETTINGS))
    computer.write("/etc/systemd/system/shop.service", SHOP)
    computer.shell("systemctl reload nginx && systemctl enable --now nginx shop")
