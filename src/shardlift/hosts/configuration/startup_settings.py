"""Parsing of the settings in an OpenSearch command line and in its settings file."""

import re
from collections.abc import Mapping

from shardlift.hosts.configuration.engine_options import split_engine_options
from shardlift.hosts.configuration.yaml_settings import SettingsFile

SETTINGS_FILE = "opensearch.yml"
_MAIN_CLASS = "org.opensearch.bootstrap.OpenSearch"
_VARIABLE = re.compile(r"\$\{(\w+)(?::[^${}]*)?\}")


def parse_engine_options(command_lines: bytes, environment: Mapping[str, str]) -> dict[str, str] | None:
    """Return the engine's `-E` options, or None if the engine is not among these processes.

    `command_lines` has the content of each `/proc/PID/cmdline`, followed by a line break.
    """
    for line in command_lines.decode(errors="replace").split("\0\n"):
        if _MAIN_CLASS in line.split("\0"):
            options, _ = split_engine_options(line, "\0")
            return {key: _resolve_variable(value, environment) for key, value in options.items()}
    return None


def parse_file_settings(content: bytes, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the settings in a settings file. Raises DriverError if it is invalid."""
    settings = SettingsFile(content, SETTINGS_FILE).settings
    return {key: _resolve_variable(",".join(setting.scalars), environment) for key, setting in settings.items()}


def _resolve_variable(value: str, environment: Mapping[str, str]) -> str:
    """Resolve a value of the form `${NAME}` or `${NAME:default}` from the environment.

    If the variable is not in `environment`, the value is returned unchanged. The default is not used, because a script
    may set the variable.
    """
    match = _VARIABLE.fullmatch(value)
    return environment.get(match[1], value) if match else value
