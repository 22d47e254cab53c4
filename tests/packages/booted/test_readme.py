"""The README's example with nginx is run line by line, on the three hosts of the first hour."""

from concurrent.futures import ThreadPoolExecutor

from tests import markdown
from tests.packages.booted.first_hour import PAGE, follow, follow_blocks, prepare


def test_a_good_value_is_followed_and_two_bad_ones_are_stopped(site):
    hosts = [site[name] for name in ("m1", "m2", "m3")]
    with ThreadPoolExecutor() as at_once:
        list(at_once.map(prepare, hosts))
    follow_blocks(site, PAGE[: PAGE.index("## 5. ")])
    site["m1"].wait_for("test $(etcd-pyctl fleet | grep -c 'nginx  *APPLIED') = 3")
    (block,) = [block for block in markdown.blocks(markdown.read("README.md")) if "/nginx/" in block.text]
    follow(site["m1"], block.text)
    for host in hosts:
        host.wait_for("test $(curl -s -H 'Host: example.com' 127.0.0.1) = green")
