"""The comparison of a rebuilt cluster with the original, as it was saved with the snapshot."""

import hashlib
import json
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from shardlift.messages.quoting import command, request
from shardlift.messages.remedy import advise
from shardlift.model import ClusterSettings, EngineKind
from shardlift.model.cluster_objects import Body, ClusterObjects, ObjectKind
from shardlift.model.cluster_origin import may_hold_secret
from shardlift.model.lifecycle import ISM_CONFIG_INDEX
from shardlift.model.paused_schedules import resume_schedule
from shardlift.model.restore import FEATURE_STATE, NO_INDICES, SETTING, MissingDependency
from shardlift.planning.restore.dependencies import Key, build_creation_body, is_internal_object, sort_by_creation_order
from shardlift.planning.restore.selection import SECURITY_FEATURE
from shardlift.planning.rules.archived_settings import ARCHIVED
from shardlift.releases.removed_settings import load_removed_settings

_OUTSIDE_GLOBAL_STATE = (ObjectKind.ISM_POLICY, ObjectKind.SM_POLICY)
_ISM_BOOKKEEPING = ("policy_id", "last_updated_time", "schema_version")


def list_differing_objects(saved: ClusterObjects, target: ClusterObjects) -> list[Key]:
    """Return the objects that both clusters have, with different definitions.

    A built-in object of a later version is no difference, because an upgrade of the original would have replaced it.
    """
    return sort_by_creation_order(
        (kind, name)
        for kind, bodies in saved.definitions.items()
        for name, original in bodies.items()
        if (body := target.get_definitions(kind).get(name)) is not None
        if _normalize(kind, body) != _normalize(kind, original)
        if (not _is_later_version(body, original) if _is_built_in(body) else not is_internal_object(name, body))
    )


def digest_edited_built_ins(saved: ClusterObjects, target: ClusterObjects) -> frozenset[str]:
    """Identify the built-in objects of a new cluster that the original had with a different definition."""
    differing = list_differing_objects(saved, target)
    return frozenset(_digest(key, target) for key in differing if _is_built_in(target.get_definitions(key[0])[key[1]]))


def list_outdated_objects(saved: ClusterObjects, target: ClusterObjects, digests: Collection[str]) -> list[Key]:
    """Return the objects that `digest_edited_built_ins` has identified, unless they have changed since."""
    return [key for key in list_differing_objects(saved, target) if _digest(key, target) in digests]


def _digest(key: Key, objects: ClusterObjects) -> str:
    kind, name = key
    return hashlib.sha256(json.dumps([key, objects.get_definitions(kind)[name]], sort_keys=True).encode()).hexdigest()


def _is_built_in(body: Body) -> bool:
    """Return whether Elasticsearch or Kibana has installed an object."""
    return body.get("policy", body).get("_meta", {}).get("managed") is True


def _is_later_version(body: Body, original: Body) -> bool:
    return int(body.get("version", 0)) > int(original.get("version", 0))


def _normalize(kind: ObjectKind, body: Body) -> Body:
    """Remove what the engine adds, and what a restored snapshot policy needs in order to use the target's storage."""
    body = build_creation_body(kind, body, typeless=True)
    if kind is ObjectKind.ISM_POLICY:
        return {key: value for key, value in body["policy"].items() if key not in _ISM_BOOKKEEPING}
    if kind is ObjectKind.SLM_POLICY:
        return {**resume_schedule(body), "repository": ""}
    if kind is ObjectKind.SM_POLICY:
        return {**body, "enabled": False, "snapshot_config": {**body["snapshot_config"], "repository": ""}}
    return body


@dataclass(frozen=True, slots=True)
class DifferenceReporter:
    """Names each difference, with the command that removes it. No command has a pipeline's body, or a secret."""

    cluster: str
    snapshot: str
    engine: EngineKind

    def iter_objects(self, keys: Collection[Key]) -> Iterator[MissingDependency]:
        reason = "not as in the original cluster"
        for kind, name in keys:
            if kind in _OUTSIDE_GLOBAL_STATE:
                deletion = request("DELETE " + kind.path, name)
                remedy = advise("to get the original, send {}, then run `{}`", deletion, self._format_restore())
                yield MissingDependency(kind, name, reason, remedy)
            else:
                yield MissingDependency(kind, name, reason, self._advise_global_state())

    def iter_settings(self, original: ClusterSettings, target: ClusterSettings) -> Iterator[MissingDependency]:
        """Yield the original's settings that have a different effective value in the target."""
        automatic = {setting.name for setting in load_removed_settings() if setting.automatic}
        differing = {
            key: value
            for key, value in sorted({**original.persistent, **original.transient}.items())
            if value != target.get_effective_value(key) and key not in automatic and not key.startswith(ARCHIVED)
        }
        hidden = [key for key, value in differing.items() if may_hold_secret(key, value)]
        layers: dict[str, dict[str, str]] = {}
        for key in (key for key in differing if key not in hidden):
            is_transient = key in original.transient or key in target.transient
            layers.setdefault("transient" if is_transient else "persistent", {})[key] = differing[key]
        reason = "not as in the original cluster"
        remedy = "to get the original values, send " + request("PUT _cluster/settings", body=layers)
        yield from (MissingDependency(SETTING, key, reason, remedy) for key in differing if key not in hidden)
        for key in hidden:
            again = "set it again yourself" if key in original.transient else self._advise_global_state()
            yield MissingDependency(SETTING, key, f"{reason}, and the value may be a secret", again)

    def report_unknown_settings(self) -> MissingDependency:
        reason = "any of them may differ, because Shardlift has not saved the settings with this snapshot"
        return MissingDependency(SETTING, "*", reason, self._advise_global_state())

    def report_unknown_ism_policies(self) -> MissingDependency:
        """ISM's own index cannot be restored in place, because its jobs refer to the UUIDs of the original indices."""
        words = self.cluster, self.snapshot, ISM_CONFIG_INDEX, "saved*"
        restore = command("shardlift snapshot restore {} {} --indices {} --rename {}", *words)
        search = request("GET saved{}/_search?size=1000&q=_exists_:policy+OR+_exists_:sm_policy", ISM_CONFIG_INDEX)
        reason = "no ISM or SM policy is restored, because Shardlift has not saved them with this snapshot"
        remedy = advise("run `{}`, read them with {}, then create them and attach the ISM policies", restore, search)
        return MissingDependency(ObjectKind.ISM_POLICY, "*", reason, remedy)

    def iter_features(self, features: Collection[str]) -> Iterator[MissingDependency]:
        """Users and roles have their own command, because a copy for staging often needs only the other features."""
        if others := [feature for feature in features if feature != SECURITY_FEATURE]:
            remedy = advise("to add them, run `{}`", self._format_restore("--feature-states", ",".join(others)))
            yield from (MissingDependency(FEATURE_STATE, name, "not restored", remedy) for name in others)
        if SECURITY_FEATURE in features:
            restore = self._format_restore("--feature-states", SECURITY_FEATURE)
            remedy = advise("to replace the current ones with them, run `{}`{}", restore, self._certificate_note)
            yield MissingDependency(FEATURE_STATE, SECURITY_FEATURE, "the users and roles are not restored", remedy)

    @property
    def _certificate_note(self) -> str:
        needs = ". With the security plugin, first adopt the cluster with its admin certificate"
        return needs if self.engine is EngineKind.OPENSEARCH else ""

    def _advise_global_state(self) -> str:
        restore = self._format_restore("--global-state")
        return advise("to get all original settings and definitions, run `{}`{}", restore, self._certificate_note)

    def _format_restore(self, *options: str) -> str:
        words = (self.cluster, self.snapshot, "--indices", NO_INDICES, *options)
        return command("shardlift snapshot restore" + " {}" * len(words), *words)
