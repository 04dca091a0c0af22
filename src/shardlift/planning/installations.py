"""What the printed commands for a node must know about its host."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace

from shardlift.model import ObservedNode
from shardlift.model.observation import ServiceLocation
from shardlift.planning.discovery import parse_host


def group_by_package(members: Iterable[ObservedNode]) -> list[list[ObservedNode]]:
    """Return the groups of several nodes that have one address, and run from one package."""
    groups = defaultdict[tuple[str, str], list[ObservedNode]](list)
    for member in members:
        if member.is_package_install and member.home:
            groups[parse_host(member.address), member.home].append(member)
    return [group for group in groups.values() if len(group) > 1]


def add_installations(
    members: Collection[ObservedNode], services: Mapping[str, ServiceLocation]
) -> tuple[ObservedNode, ...]:
    """Return the members with their `service` and `neighbors`."""
    neighbors = {
        member.name: tuple(other.name for other in group if other is not member)
        for group in group_by_package(members)
        for member in group
    }
    return tuple(
        replace(member, service=services.get(member.name), neighbors=neighbors.get(member.name, ()))
        for member in members
    )
