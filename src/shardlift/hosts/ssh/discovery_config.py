"""Reading of the discovery settings with which systemd would next start a node."""

import re
from dataclasses import replace
from functools import partial

from shardlift.hosts.agent.node import require_success
from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.configuration.discovery import load_discovery_config
from shardlift.hosts.configuration.engine_options import split_engine_options
from shardlift.model.discovery import DiscoveryConfig

_VENDOR_COMMAND = re.compile(
    r"\S*/bin/(systemd-entrypoint|elasticsearch|opensearch)( (-p|--pidfile) [^\s-]\S*| --?[a-z]+)*",
)
_VENDOR_PREPARATION = "/dev/shm/performanceanalyzer"  # noqa: S108 - OpenSearch's unit creates this directory


async def read_unit_discovery(agent: HostAgent, unit: str, file: str) -> DiscoveryConfig:
    """Return the settings for the unit's next start. Raises DriverError."""
    show = ["systemctl", "show", "-p", "ExecStart,ExecStartPre,NeedDaemonReload", "--", unit]
    properties = require_success(agent.host.name, await agent.run_as_user(show)).decode(errors="replace").splitlines()
    options, command = split_engine_options(" ".join(_list_commands(properties, "ExecStart")))
    config = await load_discovery_config(
        file, options, partial(agent.read_config_file, unit), partial(agent.read_variable, unit)
    )
    is_prepared = any(_VENDOR_PREPARATION not in line for line in _list_commands(properties, "ExecStartPre"))
    uncertainty = ""
    if "NeedDaemonReload=yes" in properties:
        uncertainty = f"systemd has not loaded the latest changes to {unit}"
    elif is_prepared or not _VENDOR_COMMAND.fullmatch(command):
        uncertainty = f"a command in {unit} may change the settings"
    has_options = any(name.startswith(("discovery.", "cluster.")) for name in options)
    location = f"{file}, or in the -E option of {unit} that overrides it" if has_options else file
    return replace(config, location=location, uncertainty=uncertainty, option_names=frozenset(options))


def _list_commands(properties: list[str], name: str) -> list[str]:
    """Return the command lines in properties such as `ExecStart={ path=... ; argv[]=... ; ignore_errors=no ... }`."""
    lines = (line for line in properties if line.startswith(f"{name}={{"))
    return [line.partition(" argv[]=")[2].partition(" ; ignore_errors=")[0] for line in lines]
