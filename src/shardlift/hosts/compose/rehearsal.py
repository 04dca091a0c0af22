"""Test starts of a copy of a node before an upgrade, a rollback or a restart."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from shardlift.errors import DriverError
from shardlift.hosts.agent.node import get_loop_time
from shardlift.hosts.compose.container import Container
from shardlift.hosts.compose.definitions import get_environment
from shardlift.hosts.compose.project import Model
from shardlift.hosts.compose.sandbox import LaunchSpec, NodeCopy
from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import list_settings, parse_settings
from shardlift.hosts.compose.state import ServicePlan
from shardlift.hosts.configuration.change import decode_config, encode_config
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.hosts.ssh.rehearsal import run_restart_rehearsal, run_upgrade_rehearsal
from shardlift.model import Image, Rehearsal
from shardlift.model.access import ComposeNode
from shardlift.releases.node_storage import build_sandbox_cache_overrides

_START_TIMEOUT_S = 240
_IDLE_S = 120
_FREE_MIB = 64
_ALL_INTERFACES = "0.0.0.0"  # noqa: S104 - kept because it enables the bootstrap checks
_PLACEHOLDER = re.compile(r"\$\{(\w+)(?::([^$}]*))?\}")
_ADDRESS = re.compile(r"(network|http|transport)\.(host|bind_host|publish_host)")


@dataclass(frozen=True)
class NodeRehearsal:
    """Test starts of a copy of one node."""

    services: Services
    node: ComposeNode
    container: Container
    engine: str

    async def rehearse_restart(self) -> Rehearsal:
        return await self._excuse_download(await run_restart_rehearsal(self._start_for_restart))

    async def _start_for_restart(self, metadata: bool) -> Rehearsal:
        await self.services.pull_helper_image()
        return await self._start_current_version(metadata=metadata)

    async def _excuse_download(self, result: Rehearsal) -> Rehearsal:
        """Return a failure as inconclusive if the node downloads plugins when it starts."""
        if result.starts is not False:
            return result
        if self.container.has_install_command:
            return Rehearsal(
                starts=None, cause="its command installs plugins or secrets, and the sandbox has no network"
            )
        plugin_list = f"{self.node.config}/elasticsearch-plugins.yml"
        if "UnknownHostException" in result.cause and await self.services.read_file(self.container, plugin_list):
            return Rehearsal(
                starts=None, cause=f"each start downloads the plugins in {plugin_list}, and the sandbox has no network"
            )
        return result

    def _list_removed_variables(self) -> Iterable[str]:
        return ()

    async def _start_current_version(self, *, metadata: bool) -> Rehearsal:
        return await self._start_copy(
            self.container.image_id, await self.services.project.resolve(), {}, metadata=metadata
        )

    async def _start_copy(
        self, image: str, model: Model, files: Mapping[str, bytes], *, metadata: bool, rollback_key: str = ""
    ) -> Rehearsal:
        if self.container.is_placeholder:
            return Rehearsal(starts=None, cause="an earlier task has left the service on hold")
        copy = NodeCopy(self.services, self.node)
        name = f"{self.engine}.yml"
        try:
            content = files.get(name) or await self.services.read_file(self.container, f"{self.node.config}/{name}")
            variables = {**self.container.environment, **dict.fromkeys(self._list_removed_variables())}
            variables |= get_environment(model, self.node.service)  # the container also has those of its image
            settings = parse_settings(content or b"", name) | list_settings(variables)
            await copy.create(self.container, idle_s=_IDLE_S, free_mib=_FREE_MIB)
            filled = await copy.populate_volumes(
                metadata=metadata,
                rollback_key=rollback_key or "-",
                below=rollback_key and f"/shardlift-kept-{rollback_key}/tree",
            )
            environment = _build_isolation_settings(settings) | build_sandbox_cache_overrides(
                settings, _list_roles(settings, variables)
            )
            heap_mib = int(filled.get_value("heap_mib"))
            launch = LaunchSpec(model, image, self.node.port, heap_mib, _START_TIMEOUT_S, environment, files)
            started_s = get_loop_time()
            cause = await copy.start(self.container, replace(launch, logs_path=settings.get("path.logs", "")))
        except HostUnreachableError:
            raise
        except DriverError as error:
            return Rehearsal(starts=None, cause=error.message)
        finally:
            await copy.remove()
        result = Rehearsal(
            starts=True,
            has_metadata=filled.get_value("metadata") == "copied",
            unchecked_reason=filled.get_value("unchecked"),
        )
        if cause is None:
            result = replace(result, start_s=get_loop_time() - started_s)
        else:
            result = replace(result, starts=None if "Read-only file system" in cause else False, cause=cause)
        return result.with_missing_files(filled.get_value("incomplete"))


@dataclass(frozen=True)
class ComposeRehearsal(NodeRehearsal):
    """The rehearsals of an upgrade and its rollback. `plan` is the node's pending or completed upgrade."""

    plan: ServicePlan

    async def rehearse_upgrade(self, current: str, target: Image) -> Rehearsal:
        files = {name: encode_config(edit.after) for name, edit in self.plan.settings.files.items()}
        result = await run_upgrade_rehearsal(self, current, current, target, files)
        return await self._excuse_download(result)

    async def rehearse_start(
        self, unit: str, package: str, version: str, files: Mapping[str, bytes], *, metadata: bool = True
    ) -> Rehearsal:
        """Test-start a copy of the node with the given version.

        This implements `Rehearser`. A Compose node has no systemd unit, so `unit` carries its current version instead.
        """
        del package
        if version == unit:
            return await self._start_current_version(metadata=metadata)
        model = await self.services.project.preview(apply=self.plan.edits)
        return await self._start_copy(self.plan.staged, model, files, metadata=metadata)

    async def rehearse_rollback(self, rollback_key: str) -> Rehearsal:
        """Test-start a copy of the node with the old version.

        If the current version does not start in the sandbox either, a failure is reported as inconclusive.
        """
        settings = self.plan.settings
        files = {}
        for name, edit in settings.files.items():
            current = await self.services.read_file(self.container, f"{self.node.config}/{name}")
            files[name] = encode_config(edit.undo(decode_config(current or b"")))
        upgrade = (await self.services.state.read()).upgrade
        final = upgrade.final.edits if upgrade is not None and upgrade.is_final else ()
        model = await self.services.project.preview(undo=(*self.plan.edits, *final))
        result = await self._start_copy(self.plan.old_image_id, model, files, metadata=True, rollback_key=rollback_key)
        if result.starts is False and not (await self._start_current_version(metadata=True)).starts:
            return Rehearsal(starts=None, cause=f"{result.cause}; the current version fails in the sandbox too")
        return result

    def _list_removed_variables(self) -> Iterable[str]:
        return self.plan.settings.environment


def _list_roles(settings: Mapping[str, str], variables: Mapping[str, str | None]) -> list[str]:
    """Return the configured roles. The engine resolves `${NAME}` and `${NAME:DEFAULT}` from its environment."""
    roles = _PLACEHOLDER.sub(lambda match: variables.get(match[1]) or match[2] or "", settings.get("node.roles", ""))
    return re.findall(r"\w+", roles)


def _build_isolation_settings(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that let a node open its HTTP port with no peers and only a loopback interface."""
    addresses = (name for name, value in settings.items() if _ADDRESS.fullmatch(name) and value != _ALL_INTERFACES)
    return dict.fromkeys(addresses, "127.0.0.1") | {"discovery.initial_state_timeout": "3s"}
