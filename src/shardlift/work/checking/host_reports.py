"""What the check asks the hosts of a cluster."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from shardlift.hosts.protocol import Hosts
from shardlift.model import Cluster, HostReport, Image, TaskKind
from shardlift.model.requests import Intent


async def host_reports(hosts: Hosts, cluster: Cluster, image: Image, intent: Intent) -> Mapping[str, HostReport]:
    """Return what each host says, by the name of its node. Empty if Shardlift does not work there."""
    if intent.policy.operated:
        return {}
    if intent.kind is TaskKind.UPGRADING:
        return await hosts.inspect(cluster.nodes, image if intent.rehearse else None)
    # A node that moves does not start on its present host again.
    staying = [node for node in cluster.nodes if node.name in (intent.chosen or ()) and node.name not in intent.hosts]
    reports = await hosts.inspect_start(staying)
    return {name: replace(report, scripted=bool(intent.policy.script)) for name, report in reports.items()}
