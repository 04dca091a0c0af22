"""Test starts of a copy of a node with a different image, before an upgrade or a rollback."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace

from shardlift.errors import DriverError
from shardlift.hosts.agent.node import now_s
from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.definitions import get_environment
from shardlift.hosts.compose.project import Model
from shardlift.hosts.compose.sandbox import Launch, NodeCopy
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import list_settings, parse_settings
from shardlift.hosts.compose.state import ServicePlan
from shardlift.hosts.configuration.change import decoded, encoded
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.hosts.ssh.rehearsal import rehearsed
from shardlift.model import Image, Rehearsal
from shardlift.model.access import ComposeNode
from shardlift.releases.node_storage import limit_caches

_START_TIMEOUT_S, _IDLE_S, _FREE_MIB = 240, 120, 64
_ALL_INTERFACES = "0.0.0.0"  # noqa: S104 - kept because it enables the bootstrap checks
_PLACEHOLDER = re.compile(r"\$\{(\w+)(?::([^$}]*))?\}")
_ADDRESS = re.compile(r"(network|http|transport)\.(host|bind_host|publish_host)")


@dataclass(frozen=True, slots=True)
class ComposeRehearsal:
    """The rehearsals of one node. `plan` is the node's pending or completed upgrade."""

    services: Services
    node: ComposeNode
    container: Container
    plan: ServicePlan
    engine: str

    async def rehearse_upgrade(self, current: str, target: Image) -> Rehearsal:
        files = {name: encoded(edit.after) for name, edit in self.plan.settings.files.items()}
        result = await rehearsed(self, current, current, target, files)
        if result.starts is False and self.container.installs_at_startup:
            return Rehearsal(
                starts=None, cause="its command installs plugins or secrets, and the sandbox has no network"
            )
        plugin_list = f"{self.node.config}/elasticsearch-plugins.yml"
        is_offline = result.starts is False and "UnknownHostException" in result.cause
        if is_offline and await self.services.read_file(self.container, plugin_list):
            return Rehearsal(
                starts=None, cause=f"each start downloads the plugins in {plugin_list}, and the sandbox has no network"
            )
        return replace(result, changes=self.plan.settings.notes)

    async def rehearse(
        self, unit: str, package: str, version: str, files: Mapping[str, bytes], *, metadata: bool = True
    ) -> Rehearsal:
        """Test-start a copy of the node. Implements `Rehearser`, with the current version passed as the unit."""
        del package
        if version == unit:
            return await self._start_current(metadata=metadata)
        model = await self.services.project.preview(apply=self.plan.edits)
        return await self._start(self.plan.staged, model, files, metadata=metadata)

    async def rehearse_rollback(self, key: str) -> Rehearsal:
        """Test-start the old version. A failure counts only if the current version starts in the same sandbox."""
        settings, files = self.plan.settings, {}
        for name, edit in settings.files.items():
            current = await self.services.read_file(self.container, f"{self.node.config}/{name}")
            files[name] = encoded(edit.undo(decoded(current or b"")))
        upgrade = (await self.services.state.read()).upgrade
        final = upgrade.final.edits if upgrade is not None and upgrade.is_final else ()
        model = await self.services.project.preview(undo=(*self.plan.edits, *final))
        result = await self._start(self.plan.old_image_id, model, files, metadata=True, key=key)
        if result.starts is False and not (await self._start_current(metadata=True)).starts:
            return Rehearsal(starts=None, cause=f"{result.cause}; the current version fails in the sandbox too")
        return result

    async def _start_current(self, *, metadata: bool) -> Rehearsal:
        return await self._start(self.container.image_id, await self.services.project.resolve(), {}, metadata=metadata)

    async def _start(
        self, image: str, model: Model, files: Mapping[str, bytes], *, metadata: bool, key: str = ""
    ) -> Rehearsal:
        if self.container.is_held:
            return Rehearsal(starts=None, cause="an earlier task has left the service on hold")
        copy, name = NodeCopy(self.services, self.node), f"{self.engine}.yml"
        try:
            own = files.get(name) or await self.services.read_file(self.container, f"{self.node.config}/{name}")
            variables = {**self.container.environment, **dict.fromkeys(self.plan.settings.environment)}
            variables |= get_environment(model, self.node.service)  # the container also has those of its image
            settings = parse_settings(own or b"", name) | list_settings(variables)
            await copy.create(self.container, idle_s=_IDLE_S, free_mib=_FREE_MIB)
            filled = await copy.fill(metadata=metadata, key=key or "-", below=key and f"/shardlift-kept-{key}/tree")
            environment = _isolate(settings) | limit_caches(settings, _list_roles(settings, variables))
            heap_mib = int(filled.text("heap_mib"))
            launch = Launch(model, image, self.node.port, heap_mib, _START_TIMEOUT_S, environment, files)
            started_s = now_s()
            cause = await copy.start(self.container, replace(launch, logs_path=settings.get("path.logs", "")))
        except HostUnreachableError:
            raise
        except DriverError as error:
            return Rehearsal(starts=None, cause=error.message)
        finally:
            await copy.remove()
        result = Rehearsal(
            starts=True, metadata=filled.text("metadata") == "copied", unchecked=filled.text("unchecked")
        )
        if cause is None:
            return replace(result, start_s=now_s() - started_s)
        return replace(result, starts=None if "Read-only file system" in cause else False, cause=cause)


def _list_roles(settings: Mapping[str, str], variables: Mapping[str, str | None]) -> list[str]:
    """Return the configured roles. The engine resolves `${NAME}` and `${NAME:DEFAULT}` from its environment."""
    roles = _PLACEHOLDER.sub(lambda found: variables.get(found[1]) or found[2] or "", settings.get("node.roles", ""))
    return re.findall(r"\w+", roles)


def _isolate(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that let a node open its HTTP port with no peers and only a loopback interface."""
    addresses = (name for name, value in settings.items() if _ADDRESS.fullmatch(name) and value != _ALL_INTERFACES)
    return dict.fromkeys(addresses, "127.0.0.1") | {"discovery.initial_state_timeout": "3s"}
