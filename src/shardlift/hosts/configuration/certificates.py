"""Lookup of the certificate files that a node's settings use."""

import re
from collections.abc import Iterable, Mapping
from pathlib import PurePosixPath

from shardlift.errors import DriverError
from shardlift.hosts.configuration.yaml_settings import SettingsFile

_PLUGIN_CERTIFICATE = re.compile(
    r"(plugins\.|opendistro_)security\.ssl\.transport\.(server\.|client\.)?pemcert_filepath"
)
_X_PACK = "xpack.security.transport.ssl."
_PLUGIN_PREFIXES = ("plugins.security.", "opendistro_security.")
_LIST_ITEM = re.compile(r"""[^\s,"'\[\]]+""")


def list_used_certificates(files: Iterable[str], content: bytes, directory: str) -> set[str]:
    """Return those of the files that a setting in effect names, or all of them if the settings cannot be parsed.

    The host agent lists every certificate whose name occurs in the text, even in a comment or in a longer path.
    """
    settings = _parse_settings(content)
    if settings is None:
        return set(files)
    disabled = _list_disabled_prefixes(settings)
    values = [value for name, value in settings.items() if not name.startswith(disabled)]
    paths = {path for value in values for path in (value, *_LIST_ITEM.findall(value))}
    exact = {PurePosixPath(directory, path) for path in paths}
    endings = tuple(path.rpartition("}")[2] for path in paths if "${" in path and not path.endswith("}"))
    defaults = {PurePosixPath(directory, path[:-1].partition(":")[2]) for path in paths if path.endswith("}")}
    return {file for file in files if PurePosixPath(file) in exact | defaults or file.endswith(endings)}


def list_transport_certificates(content: bytes, directory: str) -> tuple[str, ...]:
    """Return the paths of the PEM transport certificates that a settings file configures.

    A certificate is included only if the settings guarantee that other nodes verify it. Relative paths are resolved
    against `directory`.
    """
    settings = _parse_settings(content) or {}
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


def _parse_settings(content: bytes) -> dict[str, str] | None:
    try:
        settings = SettingsFile(content, "settings").settings
    except DriverError:
        return None
    return {name: setting.value.strip("\"'") for name, setting in settings.items()}


def _list_disabled_prefixes(settings: Mapping[str, str]) -> tuple[str, ...]:
    """Return the prefixes of the settings that have no effect, because security or a layer's TLS is turned off."""
    layers = (
        "xpack.security.",
        "xpack.security.http.ssl.",
        _X_PACK,
        *(f"{prefix}ssl.http." for prefix in _PLUGIN_PREFIXES),
    )
    return (
        *(prefix for prefix in layers if settings.get(f"{prefix}enabled") == "false"),
        *(prefix for prefix in _PLUGIN_PREFIXES if settings.get(f"{prefix}disabled") == "true"),
    )
