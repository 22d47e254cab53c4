"""With ``follow_members``: learns the endpoints of members that were added later, and remembers them."""

from __future__ import annotations

import json
import logging
from pathlib import Path

from etcd_agent.model.settings import AgentConfig
from etcd_client import Client, EtcdError
from etcd_client.connection.endpoints import parse_endpoints
from etcd_fleet.setup import files

logger = logging.getLogger(__name__)

INTERVAL_S = 30.0


def known_nodes(config: AgentConfig) -> tuple[str, ...]:
    """Return the learned endpoints, or ``nodes`` if there are none or that setting has changed since."""
    if not config.follow_members:
        return config.nodes
    try:
        saved = json.loads(_path(config).read_bytes())
        return parse_endpoints(saved["members"]) if saved["nodes"] == list(config.nodes) else config.nodes
    except (OSError, ValueError, TypeError, KeyError):
        return config.nodes


def learn(config: AgentConfig, client: Client) -> None:
    """Give the client the https endpoints of today's voters, and save them for the next start."""
    if not config.follow_members or not config.nodes:
        return
    try:
        voters = [member for member in client.member_list() if not member.is_learner]
        urls = sorted(url for member in voters for url in member.client_urls if url.startswith("https://"))
        if urls and set(urls) != set(client.endpoints):
            client._session.use_endpoints(parse_endpoints(urls))
            logger.info("the members of the store are now %s", ", ".join(urls))
        files.write(_path(config), json.dumps({"nodes": config.nodes, "members": client.endpoints}))
    except (EtcdError, OSError, ValueError) as error:
        logger.debug("the members were not updated: %s", error)


def _path(config: AgentConfig) -> Path:
    return Path(config.state_dir, ".members.json")
