"""Translation of node settings for another release. Only settings that the release rejects are renamed or removed.

All other lines are kept, because operators edit this file, even on nodes that Shardlift created. These functions are
pure, so the upgrade makes exactly the changes that the rehearsal showed.
"""

import json
from collections.abc import Mapping

from shardlift.errors import DriverError
from shardlift.hosts.configuration.change import ConfigChange
from shardlift.hosts.configuration.yaml_settings import Edits, Setting, SettingsFile
from shardlift.model import EngineKind
from shardlift.model.discovery import BOOTSTRAP
from shardlift.model.security_default import KEEP_SECURITY_REMEDY, SECURITY
from shardlift.releases.engine_release import EngineRelease
from shardlift.releases.removed_settings import find_removed_setting_value

# Elasticsearch 8 replaced these booleans by node.roles. Each line overrides the ones above it.
_ROLE_FLAGS = {
    "search.remote.connect": "remote_cluster_client",
    "cluster.remote.connect": "remote_cluster_client",
    "node.master": "master",
    "node.data": "data",
    "node.ingest": "ingest",
    "node.ml": "ml",
    "node.remote_cluster_client": "remote_cluster_client",
    "node.transform": "transform",
    "node.voting_only": "voting_only",
}
# The values that the engines accept as booleans: not `y` or `n`, and only true and false if quoted.
_BOOLEANS = {
    form: word in ("true", "yes", "on")
    for word in ("true", "yes", "on", "false", "no", "off")
    for form in (word, word.capitalize(), word.upper())
} | {f"{quote}{word}{quote}": word == "true" for quote in "\"'" for word in ("true", "false")}
_FOREIGN_ROLES = frozenset({"ml", "transform", "voting_only"})


def translate_roles(roles: tuple[str, ...], release: EngineRelease) -> tuple[str, ...]:
    """Return the role names that the release uses, such as `cluster_manager` for `master` since OpenSearch 2.0."""
    manager = "cluster_manager" if release.is_opensearch and release.version.major >= 2 else "master"  # noqa: PLR2004
    names: list[str] = []
    for role in roles:
        name = manager if role in ("master", "cluster_manager") else role
        if release.is_opensearch:
            if name in _FOREIGN_ROLES:
                continue
            name = "data" if name.startswith("data_") else name
        if name not in names:
            names.append(name)
    return tuple(names)


def has_role_list(release: EngineRelease) -> bool:
    """Return whether the release has `node.roles`. Older ones have one boolean per role."""
    return release.is_at_least("7.9.0", "1.0.0")


def translate_settings(own: bytes, source: EngineRelease, target: EngineRelease, name: str = "") -> ConfigChange:
    """Translate the settings of an adopted node. Raises DriverError if a change needs the operator's decision.

    `name` says where the settings are from, and defaults to the engine's settings file.
    """
    file = SettingsFile(own, name or f"{source.engine}.yml")
    if source.engine is not target.engine:
        raise DriverError(
            f"Shardlift cannot translate {file.name} for {target}, which uses different settings for TLS and users",
            remedy=f"write {target.engine}.yml manually",
        )
    switched_on = target.secured and _is_elasticsearch_8(target) and not _is_elasticsearch_8(source)
    if switched_on and SECURITY not in file.settings:
        raise DriverError(
            f"{file.name} does not set {SECURITY}, and {target} enables security by default, which requires TLS "
            "between nodes",
            remedy=KEEP_SECURITY_REMEDY,
        )
    return _apply_translation(own, file, target, Edits(), [])


def translate_local_settings(
    content: bytes,
    source: EngineKind,
    target: EngineRelease,
    fixed: Mapping[str, object],
    defaults: Mapping[str, object],
) -> ConfigChange:
    """Translate the settings of a node that Shardlift created.

    The result is also valid if the node switches to a different engine or starts without data. Settings in `fixed`
    overwrite existing values, and settings in `defaults` are added only if they are missing.
    """
    file = SettingsFile(content, f"{source}.yml")
    edits = Edits()
    notes = list[str]()
    for name in sorted(BOOTSTRAP & file.settings.keys()):
        edits.names[name] = None
        notes.append(f"remove {name} (it only bootstraps a new cluster, and this node joins an existing one)")
    if source is not target.engine and "node.roles" in file.settings:
        before = _parse_roles(file.settings["node.roles"])
        after = translate_roles(before, target)
        if after != before:
            edits.values["node.roles"] = json.dumps(after)
            notes.append(f"set node.roles: [{', '.join(after)}]")
    if target.secured and SECURITY not in file.settings:
        edits.added[SECURITY] = "false"
        notes.append(f"add {SECURITY}: false ({target} would otherwise require TLS between nodes)")
    for name, value in {**defaults, **fixed}.items():
        if name not in file.settings:
            edits.added[name] = json.dumps(value)
        elif name in fixed and file.settings[name].scalars != (str(value),):
            edits.values[name] = json.dumps(value)
    return _apply_translation(content, file, target, edits, notes)


def _apply_translation(
    content: bytes, file: SettingsFile, target: EngineRelease, edits: Edits, notes: list[str]
) -> ConfigChange:
    """Apply the edits, and rename or remove the settings that the target release rejects."""
    _replace_role_flags(file.settings, target, edits, notes)
    _rename_rejected_settings(file.settings, target, edits.names, notes)
    if edits == Edits():
        return ConfigChange(content, "", ())
    return ConfigChange.from_texts(
        file.name, file.text, file.apply_edits(edits), (f"{file.name}: {note}" for note in notes)
    )


def _is_elasticsearch_8(release: EngineRelease) -> bool:
    return not release.is_opensearch and release.version.major >= 8  # noqa: PLR2004


def _parse_roles(setting: Setting) -> tuple[str, ...]:
    """Parse `node.roles`, which is either a list or a comma-separated string."""
    return tuple(role.strip() for value in setting.scalars for role in value.split(",") if role.strip())


def _replace_role_flags(settings: Mapping[str, Setting], target: EngineRelease, edits: Edits, notes: list[str]) -> None:
    """Replace the boolean role settings with an equivalent `node.roles` list if the target rejects them."""
    flags = [name for name in _ROLE_FLAGS if name in settings]
    if not flags or "node.roles" in settings or not _is_elasticsearch_8(target):
        return
    wanted: dict[str, bool] = {}
    for name in flags:
        value = settings[name].value
        has = _BOOLEANS.get(value)
        if has is None:
            raise DriverError(
                f"{target} rejects {name}, and Shardlift cannot translate its value {value!r}",
                remedy="replace it with node.roles, then try again",
            )
        wanted[_ROLE_FLAGS[name]] = has
    wanted = dict.fromkeys(("master", "data", "ingest", "ml", "remote_cluster_client"), True) | wanted
    wanted = {"transform": wanted["data"], "voting_only": False} | wanted
    edits.names.update(dict.fromkeys(flags))
    if wanted == dict.fromkeys(wanted, True) | {"voting_only": False}:
        notes.append(f"remove {', '.join(flags)} (a node has all roles by default)")
        return
    edits.added["node.roles"] = f"[{', '.join(sorted(role for role, has in wanted.items() if has))}]"
    notes.append(f"replace {', '.join(flags)} with node.roles: {edits.added['node.roles']}")


def _rename_rejected_settings(
    settings: Mapping[str, Setting], target: EngineRelease, new_names: dict[str, str | None], notes: list[str]
) -> None:
    """Record a new name in `new_names` for each setting that the target rejects, or None to remove it."""
    for name, setting in settings.items():
        joined = ",".join(setting.scalars)
        value = str(_BOOLEANS[joined]).lower() if joined in _BOOLEANS else joined
        removed = None if name in new_names else find_removed_setting_value(name, value, target.engine, target.version)
        if removed is None:
            continue
        if removed.decide:
            raise DriverError(
                f"{target} rejects {name}, and Shardlift does not remove it: {removed.reason}",
                remedy=removed.alternative,
            )
        new = None if removed.new is None else removed.rename_key(name)
        if new is None:
            notes.append(f"remove {name} ({removed.alternative or removed.reason})")
        elif new in settings:
            notes.append(f"remove {name} (its successor {new} is already set)")
            new = None
        elif new in new_names.values():
            raise DriverError(
                f"{target} merges {name} and another setting in the file into {new}",
                remedy=f"replace both with {new}, then try again",
            )
        else:
            notes.append(f"rename {name} to {new}")
        new_names[name] = new
