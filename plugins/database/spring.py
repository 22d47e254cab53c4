"""Writes a ``Database`` as the properties of Spring Boot 3.1 and later, in both of its file formats. Pure."""

from __future__ import annotations

from . import formats
from .drivers import yaml_text
from .model import MONGODB, REDIS, Database
from .options import Driver, switch, translated

_REDIS = Driver("Spring", "jdbc", {"ssl": switch("ssl.enabled")}, takes_others=False)
# Spring replaces ${...} in each value, and only its latest versions have an escape. A placeholder that
# becomes nothing separates the two characters in all of them.
_ESCAPED = "$${etcd-py.nothing:}{"


def spring_properties(database: Database) -> str:
    """application.properties."""
    return formats.java_properties(_properties(database))


def spring_yaml(database: Database) -> str:
    """application.yaml. Spring reads names with dots like nested ones."""
    return "".join(f"{name}: {yaml_text(value)}\n" for name, value in _properties(database).items())


def _properties(database: Database) -> dict[str, str]:
    login = {"username": database.user} if database.user else {}
    if database.password is not None:
        login["password"] = database.password
    if database.engine == MONGODB:
        # Spring Boot 4 has renamed the property.
        prefix = "spring"
        fields = dict.fromkeys(("data.mongodb.uri", "mongodb.uri"), formats.mongodb_url(database, "jdbc"))
    elif database.engine == REDIS:
        host, port = database.only_host("Spring")
        if host.startswith("/"):
            database.refuse("Spring knows no Unix sockets")
        prefix = "spring.data.redis"
        fields = {"host": host, "port": str(port), "database": database.database, **login}
        fields |= translated(database, _REDIS)
    else:
        prefix = "spring.datasource"
        fields = {"url": formats.jdbc_url(database), **login}
    return escaped({f"{prefix}.{name}": value for name, value in fields.items()})


def escaped(properties: dict[str, str]) -> dict[str, str]:
    """The properties with values in which Spring finds no placeholder."""
    return {name: value.replace("${", _ESCAPED) for name, value in properties.items()}
