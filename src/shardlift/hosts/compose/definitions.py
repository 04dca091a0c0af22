"""Comparison of resolved Compose service definitions. Performs no I/O."""

import hashlib
import json
from collections.abc import Iterable, Mapping
from typing import Any

from shardlift.hosts.compose.project import Model

_NOT_IN_CONTAINER = frozenset({"depends_on", "profiles", "pull_policy", "env_file"})


def flatten_definition(model: Model, service: str) -> dict[str, Any]:
    """Flatten the settings that determine a service's container into keys such as "ports" and "environment.NAME".

    Includes the top-level volumes, networks, configs and secrets that the service uses.
    """
    definition = model["services"].get(service, {})
    flat = {key: value for key, value in definition.items() if key not in _NOT_IN_CONTAINER and key[:2] != "x-"}
    for key in ("environment", "labels", "build", "build.args"):
        entries = flat.pop(key, None) or {}
        flat |= {f"{key}.{name}": value for name, value in entries.items()}
    for kind in ("volumes", "networks", "configs", "secrets"):
        names = (entry if isinstance(entry, str) else entry.get("source") for entry in definition.get(kind, ()))
        flat |= {f"{kind}.{name}": model[kind][name] for name in names if name in model.get(kind, {})}
    return flat


def hash_definition(model: Model, service: str) -> dict[str, str]:
    """Return the flattened definition with each value replaced by its hash, so that it is safe to store."""
    return {
        key: hashlib.sha256(json.dumps(value, sort_keys=True).encode()).hexdigest()[:16]
        for key, value in flatten_definition(model, service).items()
    }


def list_changed_keys(before: Mapping[str, Any], after: Mapping[str, Any]) -> list[str]:
    return sorted(key for key in {*before, *after} if before.get(key) != after.get(key))


def list_changed_services(before: Model, after: Model) -> set[str]:
    names = {*before["services"], *after["services"]}
    return {name for name in names if flatten_definition(before, name) != flatten_definition(after, name)}


def list_dependencies(model: Model, services: Iterable[str]) -> set[str]:
    """Return the direct and indirect dependencies of the given services."""
    dependencies = set[str]()
    pending = list(services)
    while pending:
        new = {*model["services"].get(pending.pop(), {}).get("depends_on", ())} - dependencies
        dependencies |= new
        pending += new
    return dependencies


def get_environment(model: Model, service: str) -> dict[str, str]:
    """Return the service's environment variables. `$` is escaped as `$$`, as everywhere in a resolved model."""
    environment = model["services"].get(service, {}).get("environment", {})
    return {name: value for name, value in environment.items() if value is not None}


def unescape_dollars(text: str) -> str:
    return text.replace("$$", "$")
