"""Nodes with standard and custom installation paths, and the commands that the web UI offers for them."""

from __future__ import annotations

from dataclasses import replace

from shardlift.model import NodeSeen
from shardlift.summary.of_cluster import trouble_summary
from shardlift.watching.monitor import Reading
from tests.support.clusters.observations import member
from tests.support.clusters.summaries import standing

OTHER = {"installed_as": "deb", "home": "/opt/acme/search"}
USUAL = {"installed_as": "deb", "home": "/usr/share/opensearch"}


def nodes(place: dict[str, str], *names: str) -> tuple[NodeSeen, ...]:
    return tuple(member(name, **place) for name in names)


def commands(reading: Reading, **more: object) -> list[str]:
    """Return the commands that the web UI suggests for an unhealthy adopted cluster."""
    one = standing()
    one = replace(one, cluster=replace(one.cluster, driver="adopted"), seen=reading, **more)
    return [step.command for step in trouble_summary(one, may_act=True).steps if step.command]
