"""Reading of the discovery settings with which a container would next start."""

import re
from dataclasses import replace

from shardlift.hosts.compose.services import Services
from shardlift.hosts.compose.settings_edits import list_settings
from shardlift.hosts.configuration.discovery import load_discovery_config
from shardlift.hosts.configuration.engine_options import split_engine_options
from shardlift.model.access import ComposeNode
from shardlift.model.discovery import DiscoveryConfig

_VENDOR_COMMAND = re.compile(r"(\S*tini -- )?\S*docker-entrypoint\.sh (eswrapper|elasticsearch|opensearch)")


async def read_container_discovery(services: Services, node: ComposeNode, file: str) -> DiscoveryConfig:
    """Return the settings for the node's next start. Raises DriverError.

    The container's own environment applies: a restart keeps it, and other tasks require the Compose files to match it.
    """
    container = await services.require_container(node.service)

    async def read_file(name: str) -> bytes | None:
        return await services.read_file(container, f"{node.config}/{name}")

    async def read_variable(name: str) -> str | None:
        return container.environment.get(name)

    options, command = split_engine_options(container.command)
    overrides = list_settings(container.environment) | options
    config = await load_discovery_config(file, overrides, read_file, read_variable)
    has_overrides = any(name.startswith(("discovery.", "cluster.")) for name in overrides)
    is_in_file = container.find_mount(f"{node.config}/{file}") and not has_overrides
    return replace(
        config,
        location=f"the mounted {file}" if is_in_file else "the service's environment (then recreate its container)",
        uncertainty="" if _VENDOR_COMMAND.fullmatch(command) else "the container's command may change the settings",
        option_names=frozenset(options),
        service=node.service,
    )
