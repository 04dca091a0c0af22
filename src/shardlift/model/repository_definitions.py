"""Variants of the request body that registers a snapshot repository."""

import posixpath

from shardlift.model.abandoned_history import Definition

_PATH_SETTING = {"fs": "location", "hdfs": "path", "s3": "base_path", "gcs": "base_path", "azure": "base_path"}


def make_read_only(definition: Definition) -> Definition:
    return {**definition, "settings": {**definition.get("settings", {}), "readonly": "true"}}


def make_writable(definition: Definition) -> Definition:
    settings = {key: value for key, value in definition.get("settings", {}).items() if key != "readonly"}
    return {**definition, "settings": settings}


def supports_subdirectories(definition: Definition) -> bool:
    return definition["type"] in _PATH_SETTING


def move_to_subdirectory(definition: Definition, directory: str) -> Definition:
    """Return a writable repository in a subdirectory. The engine treats it as a separate, empty repository."""
    key, settings = _PATH_SETTING[definition["type"]], make_writable(definition)["settings"]
    return {**definition, "settings": {**settings, key: posixpath.join(settings.get(key, ""), directory)}}
