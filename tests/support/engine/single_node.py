"""A local single-node cluster named `small`, which the CLI creates, restarts and upgrades."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx

from tests.support.cli_process import run_cli_command
from tests.support.engine.cluster import clone_images_dir, create_engine_state_dir

_TIMEOUT_S = 900


@contextmanager
def run_node(source: str, target: str) -> Iterator[tuple[Path, httpx.Client]]:
    """Yield the state directory, and a client for the node."""
    with create_engine_state_dir() as home:
        clone_images_dir(home, *{source, target})
        create = ("cluster", "create", "small", "--image", source, "--nodes", "1", "--json")
        try:
            created = json.loads(run_cli_command(home, *create, timeout_s=_TIMEOUT_S))
            with httpx.Client(base_url=created["nodes"][0]["url"], timeout=150, trust_env=False) as node:
                yield home, node
        finally:
            run_cli_command(home, "cluster", "delete", "small", "--yes", timeout_s=_TIMEOUT_S)


def restart_node(home: Path) -> None:
    run_cli_command(home, "restart", "small", "--downtime", "--watch", timeout_s=_TIMEOUT_S)


def upgrade_node(home: Path, target: str) -> None:
    run_cli_command(home, "upgrade", "small", "--to", target, "--downtime", "--watch", timeout_s=_TIMEOUT_S)
