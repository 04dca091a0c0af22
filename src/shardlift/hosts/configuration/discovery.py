"""Reading of a node's discovery settings from its files, options and environment, for all installation types."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace

from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.model.discovery import (
    BOOTSTRAP,
    DISCOVERY_TYPE,
    HOSTS_FILE,
    SEED_PROVIDERS,
    SEED_SETTINGS,
    DiscoveryConfig,
)
from shardlift.model.security_default import SECURITY

_ADDRESSES = {f"{layer}.{name}" for layer in ("network", "transport") for name in ("host", "bind_host", "publish_host")}
_PORTS = {"transport.port", "transport.tcp.port", "transport.profiles.default.port"}
_IDENTITY = {"cluster.name", "node.name", "path.data"}
# Other settings can contain secrets, so their variables are never requested.
_WANTED = {*SEED_SETTINGS, *BOOTSTRAP, *_ADDRESSES, *_PORTS, *_IDENTITY, DISCOVERY_TYPE, SECURITY}
_VARIABLE = re.compile(r"\$\{(\w+)(?::[^${}]*)?\}", re.ASCII)


async def load_discovery_config(
    file: str,
    overrides: Mapping[str, str],
    read_file: Callable[[str], Awaitable[bytes | None]],
    read_variable: Callable[[str], Awaitable[str | None]],
) -> DiscoveryConfig:
    """Combine a settings file with the options that override it. Raises DriverError if the file is invalid.

    `read_file` returns a file in the configuration directory. The default of `${NAME:default}` is not used, because
    a script may set the variable.
    """
    parsed = await asyncio.to_thread(SettingsFile, await read_file(file) or b"", file)
    in_file = {name: ",".join(setting.scalars) for name, setting in parsed.settings.items()}
    settings = _select_settings(in_file) | _select_settings(overrides)
    names = {name for value in settings.values() for name in _VARIABLE.findall(value)}
    variables = {name: await read_variable(name) for name in sorted(names)}
    config = DiscoveryConfig(
        {key: _VARIABLE.sub(lambda match: variables[match[1]] or match[0], value) for key, value in settings.items()}
    )
    if "file" not in (config.get_list(*SEED_PROVIDERS) or ()):
        return config
    lines = (await read_file(HOSTS_FILE) or b"").decode(errors="replace").splitlines()
    return replace(config, file_seeds=tuple(seed for line in lines if (seed := line.strip()) and seed[0] != "#"))


def _select_settings(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the wanted settings. The engine also accepts a list as `name.0`, `name.1` and so on."""
    selected: dict[str, list[str]] = {}
    for key, value in settings.items():
        prefix, _, position = key.rpartition(".")
        if (name := prefix if position.isdecimal() else key) in _WANTED:
            selected.setdefault(name, []).append(value)
    return {name: ",".join(values) for name, values in selected.items()}
