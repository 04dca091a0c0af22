"""The starts of one rehearsal. If the first one fails, two more show whether target, metadata or host are to blame."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Protocol

from shardlift.hosts.agent.systemd import HostAgent
from shardlift.model import Image, Rehearsal


class Rehearser(Protocol):
    async def rehearse(
        self, unit: str, package: str, version: str, files: Mapping[str, bytes], *, metadata: bool = True
    ) -> Rehearsal: ...


async def rehearsed(
    agent: Rehearser, unit: str, present: str | None, image: Image, files: Mapping[str, bytes]
) -> Rehearsal:
    """Start a copy of the node with the image, these files and the node's metadata. `present`: its version now.

    Each start has a fresh copy of the metadata. What fails without it blocks, whatever happens with it.
    `present` is None if that version is no longer installed. Then no start with it can excuse a failure.
    """
    package, target = str(image.engine), str(image.version)
    ended = await agent.rehearse(unit, package, target, files)
    if ended.metadata and not ended.starts:
        empty = await agent.rehearse(unit, package, target, files, metadata=False)
        if empty.starts is False:
            ended = empty
        elif ended.starts is None:
            return replace(empty, unchecked=ended.cause) if empty.starts else ended
        elif present is None:
            return replace(ended, refuses_metadata=bool(empty.starts))
        else:
            again = await agent.rehearse(unit, package, present, {})
            if again.starts is False:
                both = f"{ended.cause}; {present} does not start with a copy of the metadata either: {again.cause}"
                return replace(empty, unchecked=both)
            return replace(ended, restarts=again.starts, refuses_metadata=bool(empty.starts))
    if ended.starts is False and present is not None:
        again = await agent.rehearse(unit, package, present, {}, metadata=False)
        return replace(ended, restarts=again.starts)
    return ended


async def rehearse_saved_release(agent: HostAgent, unit: str, key: str) -> Rehearsal:
    """Start a copy of the node from its rollback data. A failure counts only if the sandbox cannot be its cause."""
    result = await agent.rehearse_rollback(key, unit)
    if result.starts is not False or result.tls_failed:
        return result
    installed = await agent.installed(unit)
    current = await agent.rehearse(unit, installed.package, installed.version, {})
    if current.starts or current.tls_failed:
        return result
    return replace(
        result, starts=None, cause=f"{result.cause}; {installed.version} does not start in the sandbox either"
    )
