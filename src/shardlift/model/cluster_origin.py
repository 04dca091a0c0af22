"""What a new cluster needs before it can restore a snapshot. It is saved with the snapshot, and has no secrets."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

_WORD = re.compile(r"[a-z]+")
_SECRET_WORDS = ("password", "passwd", "passphrase", "secret", "token", "credential", "authorization", "signature")


class SecurityKind(StrEnum):
    """What authenticates the cluster's users. PLUGIN is the security plugin of OpenSearch or Open Distro."""

    NONE = "none"
    ELASTIC = "elastic"
    PLUGIN = "plugin"

    @classmethod
    def from_indices(cls, names: Iterable[str]) -> SecurityKind:
        kinds = {".security": cls.ELASTIC, ".opendistro_security": cls.PLUGIN}
        return next((kind for name in names for prefix, kind in kinds.items() if name.startswith(prefix)), cls.NONE)


@dataclass(frozen=True, slots=True)
class RepositoryDefinition:
    """The request body that registers a repository. `omitted` names the settings that have lost a secret."""

    body: Mapping[str, Any]
    omitted: tuple[str, ...] = ()

    @classmethod
    def without_secrets(cls, body: Mapping[str, Any]) -> RepositoryDefinition:
        """Remove the secrets that the engine has not hidden itself."""
        omitted: list[str] = []

        def clean(value: Any, path: str) -> Any:
            if isinstance(value, Mapping):
                paths = {key: f"{path}.{key}".removeprefix(".").removeprefix("settings.") for key in value}
                omitted.extend(paths[key] for key in value if _is_secret_name(key))
                return {key: clean(inner, paths[key]) for key, inner in value.items() if not _is_secret_name(key)}
            if isinstance(value, list):
                return [clean(inner, path) for inner in value]
            if isinstance(value, str) and (public := _strip_url_credentials(value)) != value:
                omitted.append(path)
                return public
            return value

        return cls(clean(body, ""), tuple(dict.fromkeys(omitted)))

    @property
    def settings(self) -> Mapping[str, Any]:
        settings: Mapping[str, Any] = self.body.get("settings", {})
        return settings


@dataclass(frozen=True, slots=True)
class ClusterOrigin:
    """The cluster that has taken a snapshot.

    `mount_sources`: the repositories from which it has mounted indices.
    `repository_root`: the directory to which relative locations refer. It is read only if there is one.
    """

    repositories: Mapping[str, RepositoryDefinition] = field(default_factory=dict)
    plugins: tuple[str, ...] = ()
    security: SecurityKind = SecurityKind.NONE
    mount_sources: tuple[str, ...] = ()
    repository_root: str = ""


def may_hold_secret(name: str, value: str) -> bool:
    return _is_secret_name(name) or _strip_url_credentials(value) != value


def _is_secret_name(name: str) -> bool:
    """Return whether a setting may hold a secret. `access_key` does, but `kms_key_id` only refers to one."""
    words = _WORD.findall(name.lower()) or [""]
    return words[-1].endswith("key") or words[-1] == "sas" or any(word in name.lower() for word in _SECRET_WORDS)


def _strip_url_credentials(value: str) -> str:
    """Remove a URL's user information, and its query, which can be a signature."""
    scheme, separator, rest = value.partition("://")
    return f"{scheme}://{rest.rpartition('@')[2].partition('?')[0]}" if separator else value
