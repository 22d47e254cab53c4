"""An environment file never gives dotenv another password than the store has."""

from __future__ import annotations

import io

import dotenv
import pytest

from etcd_agent import RenderError
from tests.plugin_support import functions_of, resource_of, view_of


def read_by_dotenv(function: str, password: str, **settings: str) -> list[str | None]:
    resource = resource_of("database", settings)
    view = view_of(resource, {"/databases/app/user": "app", "/databases/app/password": password})
    text = functions_of("database", resource)[function](view)
    return [value for name, value in dotenv.dotenv_values(stream=io.StringIO(text)).items() if "PASS" in name]


@pytest.mark.parametrize("function", ["database_env", "libpq_env"])
def test_a_password_is_read_unchanged_or_refused(function: str) -> None:
    for password in ("a$b`c", "it's", "a\\b", "${"):
        assert read_by_dotenv(function, password) == [password]
    for password in ("a${b}c", "it's$5", "a\\`b"):
        with pytest.raises(RenderError, match=r"PASSWORD: dotenv .* env_reader"):
            read_by_dotenv(function, password, env_reader="dotenv")
        assert read_by_dotenv(function, password) == read_by_dotenv(function, password, env_reader="shell")
        assert read_by_dotenv(function, password, env_reader="shell") != [password]
