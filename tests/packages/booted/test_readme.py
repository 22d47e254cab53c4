"""The terminal on the README's first screen is run line by line, on a host with nginx."""

import re

from tests import markdown

SITE = """
upstream app { server 127.0.0.1:8008; }
server { listen 80; location / { proxy_pass http://app; } }
server { listen 8008; return 200 "blue\\n"; }
server { listen 8009; return 200 "green\\n"; }
"""


def test_nginx_follows_a_put(make):
    host = make("web")
    host.write("/etc/nginx/sites-available/default", SITE)
    host.shell("systemctl start nginx")
    (block,) = [block for block in markdown.blocks(markdown.read("README.md")) if "# yum " in block.text]
    for entry in re.split(r"^# ", block.text, flags=re.MULTILINE)[1:]:
        command, _, expected = entry.partition("\n")
        if expected:
            host.wait_for(f'test "$({command}\n)" = {expected}')
        else:
            host.shell(command)
    # After a reload, nginx's old workers accept connections beside the new ones for a moment.
    host.wait_for('test "$(curl localhost)" = green')
