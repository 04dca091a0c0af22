"""Rehearsals, which test-start a copy of a node in a sandbox.

If the copy fails to start, up to three more attempts determine whether the cause is the target version, the node's
metadata or the host.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from typing import Protocol

from shardlift.errors import DriverError
from shardlift.hosts.agent.archives import SandboxSettings
from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.model import Image, Rehearsal
from shardlift.releases.node_storage import build_sandbox_cache_overrides

_HOST_SETTINGS = ("network.host", "http.host", "transport.host", "remote_cluster.host", ".bind_host", ".publish_host")
_NAME_OR_NUMBER = re.compile(r"\[[^\[\]]*\]|\d+")

StartCopy = Callable[[bool], Awaitable[Rehearsal]]
"""Starts a fresh copy of a node. Its argument is whether the copy gets the node's metadata."""


class Rehearser(Protocol):
    async def rehearse_start(
        self, unit: str, package: str, version: str, files: Mapping[str, bytes], *, metadata: bool = True
    ) -> Rehearsal: ...


@dataclass(frozen=True, slots=True)
class UnitRehearser:
    """The `Rehearser` for a systemd unit. `roles` are the roles that the node reported."""

    agent: HostAgent
    settings_file: str
    roles: tuple[str, ...]

    async def rehearse_start(
        self, unit: str, package: str, version: str, files: Mapping[str, bytes], *, metadata: bool = True
    ) -> Rehearsal:
        settings = await self.read_sandbox_settings(unit, files)
        return await self.agent.rehearse_start(unit, package, version, files, metadata=metadata, settings=settings)

    async def read_sandbox_settings(self, unit: str, files: Mapping[str, bytes]) -> SandboxSettings | None:
        """Return what the sandbox needs to know about the settings, or None if the settings file is unreadable.

        An unreadable file is not an error here, because it must not block a rollback that could repair it.
        """
        try:
            content = files.get(self.settings_file) or await self.agent.read_config_file(unit, self.settings_file)
            if content is None:
                return None
            parsed = await asyncio.to_thread(SettingsFile, content, self.settings_file)
        except HostUnreachableError:
            raise
        except DriverError:
            return None
        settings = {name: ",".join(setting.scalars) for name, setting in parsed.settings.items()}
        configured = settings.get("node.roles", "")
        roles = self.roles if "${" in configured else configured.replace(",", " ").split()
        names = {value for name, value in settings.items() if name.endswith(_HOST_SETTINGS)}
        return SandboxSettings(build_sandbox_cache_overrides(settings, roles), tuple(sorted(names)))


async def run_upgrade_rehearsal(
    agent: Rehearser, unit: str, current_release: str | None, image: Image, files: Mapping[str, bytes]
) -> Rehearsal:
    """Test-start a copy of the node with the target image, the given files and the node's metadata.

    `current_release` is the node's current version, which is started for comparison after a failure. It is None if that
    version is no longer installed. It never decides the result: an upgrade can be the repair of a node that would not
    survive a restart.
    """
    package = str(image.engine)
    target = str(image.version)
    result = await _rehearse(lambda metadata: agent.rehearse_start(unit, package, target, files, metadata=metadata))
    if result.starts is not False or current_release is None:
        return result
    control = await agent.rehearse_start(unit, package, current_release, {}, metadata=result.has_metadata)
    return replace(result, restarts=control.starts)


async def run_restart_rehearsal(start_copy: StartCopy) -> Rehearsal:
    """Test-start a copy of the node as it is now."""
    try:
        return await _rehearse(start_copy)
    except DriverError as error:
        return Rehearsal(starts=None, cause=error.message)


async def _rehearse(start_copy: StartCopy) -> Rehearsal:
    """Start a copy with the node's metadata. If it does not start, find out whether the real node would fail too.

    A failure counts if it also occurs without the metadata. Otherwise, the metadata may have been copied at a bad
    moment, so the failure counts only if a second, fresh copy fails in the same way.
    """
    first = await start_copy(True)
    if first.starts or not first.has_metadata:
        return first
    empty = await start_copy(False)
    if empty.starts is False:
        return empty
    if first.starts is False:
        second = await start_copy(True)
        if second.starts and second.has_metadata:
            return second
        if second.starts is False and _normalize_cause(second.cause) == _normalize_cause(first.cause):
            return replace(second, refuses_metadata=bool(empty.starts))
        first = replace(first, starts=None, cause=f"{first.cause}; a second copy did not confirm this failure")
    return replace(empty, unchecked_reason=first.cause) if empty.starts else first


def _normalize_cause(cause: str) -> str:
    """Remove names and numbers. Of several invalid indices, an engine can report a different one at each start."""
    return _NAME_OR_NUMBER.sub("", cause)


async def rehearse_from_rollback_data(rehearser: UnitRehearser, unit: str, rollback_key: str) -> Rehearsal:
    """Test-start a copy of the node from its rollback data.

    A failure is reported as inconclusive if the sandbox itself could be the cause. To find out, the installed version
    is started in the sandbox too.
    """
    result = await rehearser.agent.rehearse_rollback(
        rollback_key, unit, await rehearser.read_sandbox_settings(unit, {})
    )
    if result.starts is not False or result.tls_failed:
        return result
    installed = await rehearser.agent.fetch_installed_package(unit)
    current = await rehearser.rehearse_start(unit, installed.package, installed.version, {})
    if current.starts or current.tls_failed:
        return result
    return replace(
        result, starts=None, cause=f"{result.cause}; {installed.version} does not start in the sandbox either"
    )
