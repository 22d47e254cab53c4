"""Changes of an application's settings, in each format of the plugin files."""

from tests.ordinary.model import Change
from tests.ordinary.setups import in_a_group, settings_file

JSON, YAML, TOML = settings_file("app.json"), settings_file("app.yaml"), settings_file("app.toml")
INI, PROPERTIES, ENV = settings_file("app.ini"), settings_file("app.properties"), settings_file("app.env")

# fmt: off
CHANGES = (
    Change(JSON, "change a number", {"/pool/size": "25"}),
    Change(JSON, "add a list", {"/origins/0": "shop.example", "/origins/1": "www.example"}),
    Change(JSON, "turn a number into a text", {"/pool/size": "auto"}),
    Change(JSON, "write a text with accents and quotes", {"/motd": 'Grüße, "all" — 你好'}),
    Change(JSON, "name a service that does not run yet", {"/payments/url": "http://127.0.0.1:<port>/v2"}),
    Change(YAML, "switch a feature on", {"/debug": "true"}),
    Change(YAML, "write a text of several lines", {"/banner": "first\n  second: line\n"}),
    Change(YAML, "write texts that look like other types", {"/version": '"1.10"', "/country": '"no"'}),
    Change(TOML, "add a table", {"/cache/ttl": "1.5", "/cache/name": "pages"}),
    Change(INI, "add a section", {"/mail/sender": "shop@example.com", "/mail/retries": "3"}),
    Change(PROPERTIES, "write a path of Windows and a placeholder", {"/log/file": "C:\\logs\\${app}.log"}),
    Change(ENV, "rotate a token", {"/api/token": "n3w $ecret'#"}, before={"/api/token": "old"}),
    Change(ENV, "empty a value", {"/log/file": ""}),
    Change(in_a_group(YAML), "change a level in a group", {"/log/level": "debug"}),
)
