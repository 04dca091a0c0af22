"""Nodes with standard and custom installation paths, and the commands that the web UI offers for them."""

from dataclasses import replace

from shardlift.model import ObservedNode
from shardlift.polling.monitor import ClusterReading
from shardlift.summary.cluster_summary import summarize_cluster_problem
from tests.support.clusters.observations import make_observed_node
from tests.support.clusters.summaries import make_cluster_state

CUSTOM_INSTALL = {"installed_as": "deb", "home": "/opt/acme/search"}
STANDARD_INSTALL = {"installed_as": "deb", "home": "/usr/share/opensearch"}


def make_installed_nodes(place: dict[str, str], *names: str) -> tuple[ObservedNode, ...]:
    return tuple(make_observed_node(name, **place) for name in names)


def list_suggested_commands(reading: ClusterReading, **more: object) -> list[str]:
    """Return the commands that the web UI suggests for an unhealthy adopted cluster."""
    state = make_cluster_state()
    state = replace(state, cluster=replace(state.cluster, driver="adopted"), reading=reading, **more)
    return [step.command for step in summarize_cluster_problem(state, may_act=True).steps if step.command]
