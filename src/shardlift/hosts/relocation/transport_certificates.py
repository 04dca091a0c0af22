"""Lookup of the transport certificates that a node needs to join its cluster."""

from __future__ import annotations

import re
from pathlib import PurePosixPath

from shardlift.errors import DriverError
from shardlift.hosts.configuration.yaml_settings import SettingsFile

_PLUGIN_CERTIFICATE = re.compile(
    r"(plugins\.|opendistro_)security\.ssl\.transport\.(server\.|client\.)?pemcert_filepath"
)
_X_PACK = "xpack.security.transport.ssl."


def list_transport_certificates(content: bytes, directory: str) -> tuple[str, ...]:
    """Return the paths of the PEM transport certificates that a settings file configures.

    A certificate is included only if the settings guarantee that other nodes verify it. Relative paths are resolved
    against `directory`.
    """
    try:
        settings = {
            name: setting.value.strip("\"'") for name, setting in SettingsFile(content, "settings").settings.items()
        }
    except DriverError:  # the settings cannot be parsed
        return ()
    files = []
    if "true" not in {settings.get("plugins.security.disabled"), settings.get("opendistro_security.disabled")}:
        files += [file for name, file in settings.items() if _PLUGIN_CERTIFICATE.fullmatch(name)]
    if (
        settings.get("xpack.security.enabled") != "false"
        and settings.get(f"{_X_PACK}enabled") == "true"
        and settings.get(f"{_X_PACK}verification_mode") != "none"
    ):
        files += [file for name, file in settings.items() if name == f"{_X_PACK}certificate"]
    return tuple(str(PurePosixPath(directory, file)) for file in files)
