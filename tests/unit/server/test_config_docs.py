"""The example of docs/reference/configuration.md is a valid file."""

from __future__ import annotations

import re
from pathlib import Path

from etcd_server.config.settings import load, parse_command_line

DOCUMENT = Path(__file__).resolve().parents[3] / "docs/reference/configuration.md"


def test_the_example_of_a_file_is_valid(tmp_path: Path) -> None:
    (example,) = re.findall(r"```toml\n(.*?)```", DOCUMENT.read_text(), re.DOTALL)
    path = tmp_path / "etcd-py.toml"
    path.write_text(example)
    config = load(parse_command_line(["--config-file", str(path)]), {}).config
    assert config.listen_client_urls == ("http://10.0.0.1:2379", "http://127.0.0.1:2379")
    assert (config.name, config.watch_progress_notify_interval_s) == ("host1", 5.0)
    assert config.auto_compaction_retention == 30 * 86400.0
