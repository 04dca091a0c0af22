"""Requests that put a cluster into a state that blocks an upgrade."""

from __future__ import annotations

from tests.support.remedies.reading import Ask

ALLOCATION = "cluster.routing.allocation"
PIN = "index.routing.allocation.require._name"


def persistent(**values: object) -> Ask:
    """Return a request that updates persistent cluster settings. A double underscore in a key stands for a dot."""
    return ("PUT", "/_cluster/settings", {"persistent": {_dotted(key): value for key, value in values.items()}})


def index_settings(index: str, settings: dict[str, object]) -> Ask:
    return ("PUT", f"/{index}/_settings", settings)


def new_index(name: str, *, shards: int = 1, replicas: int = 0, **settings: object) -> Ask:
    more = {_dotted(key): value for key, value in settings.items()}
    body = {"settings": {"number_of_shards": shards, "number_of_replicas": replicas, **more}}
    return ("PUT", f"/{name}?wait_for_active_shards=all", body)


def _dotted(key: str) -> str:
    return key.replace("__", ".")
