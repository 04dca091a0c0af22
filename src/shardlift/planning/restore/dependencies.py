"""Resolution of the templates, pipelines, scripts and policies that restored indices need and the target lacks."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from shardlift.model.cluster_objects import Body, ClusterObjects, ObjectKind
from shardlift.planning.restore.templates import Templates

_SETTINGS = {
    "index.default_pipeline": ObjectKind.INGEST_PIPELINE,
    "index.final_pipeline": ObjectKind.INGEST_PIPELINE,
    "index.search.default_pipeline": ObjectKind.SEARCH_PIPELINE,
    "index.lifecycle.name": ObjectKind.ILM_POLICY,
}
_PIPELINES = (ObjectKind.INGEST_PIPELINE, ObjectKind.SEARCH_PIPELINE)
# The keys of a legacy template's mappings that are not the name of a type.
_MAPPING_KEYS = frozenset(
    {"properties", "dynamic", "dynamic_templates", "enabled", "runtime", "_meta", "_source", "_routing"}
)

Key = tuple[ObjectKind, str]


@dataclass(frozen=True, slots=True)
class Dependency:
    """A reference to a stored object.

    `referrer` is the index, data stream or object that refers to it. `optional` means that `referrer` also works
    without it.
    """

    kind: ObjectKind
    name: str
    referrer: str
    optional: bool = False

    @property
    def key(self) -> Key:
        return self.kind, self.name


def find_missing_dependencies(
    restored: Mapping[str, str], saved: ClusterObjects, target: ClusterObjects, objects: Iterable[Key] = ()
) -> list[Dependency]:
    """Return the direct and transitive dependencies of restored indices and data streams that the target lacks.

    `restored` maps old names to new ones. `objects` are needed in any case.
    """
    todo = [*_iter_index_dependencies(restored, saved, target), *(Dependency(*key, "") for key in objects)]
    dependencies: dict[Key, Dependency] = {}
    for dependency in todo:  # the list grows during iteration
        if dependency.key not in dependencies:
            body = target.get_definitions(dependency.kind).get(
                dependency.name, saved.get_definitions(dependency.kind).get(dependency.name, {})
            )
            todo += _iter_object_dependencies(dependency.kind, dependency.name, body)
        if dependency.key not in dependencies or dependencies[dependency.key].optional:
            dependencies[dependency.key] = dependency
    return [
        candidate for candidate in dependencies.values() if candidate.name not in target.get_definitions(candidate.kind)
    ]


def list_missing_objects(saved: ClusterObjects, target: ClusterObjects) -> list[Key]:
    """Return the saved objects that the target lacks, except those that belong to the engine or a plugin."""
    return [
        (kind, name)
        for kind, bodies in saved.definitions.items()
        for name, body in bodies.items()
        if name not in target.get_definitions(kind) and not is_internal_object(name, body)
    ]


def sort_by_creation_order(keys: Iterable[Key]) -> list[Key]:
    return sorted(set(keys), key=lambda key: ([*ObjectKind].index(key[0]), key[1]))


def build_creation_body(kind: ObjectKind, body: Body, *, typeless: bool) -> Body:
    """Build the request body that creates a saved object. Set `typeless` if the target has no mapping types."""
    if kind is ObjectKind.LEGACY_TEMPLATE and typeless:
        mappings = body.get("mappings", {})
        typed = len(mappings) == 1 and mappings.keys().isdisjoint(_MAPPING_KEYS)
        return {**body, "mappings": next(iter(mappings.values()))} if typed else body
    if kind is ObjectKind.ISM_POLICY and body["policy"].get("ism_template"):
        # With its original date, the policy would take over existing indices, and might delete them.
        templates = [
            {key: template[key] for key in template if key != "last_updated_time"}
            for template in body["policy"]["ism_template"]
        ]
        return {"policy": {**body["policy"], "ism_template": templates}}
    return body


def list_streams_without_template(names: Iterable[str], saved: ClusterObjects, target: ClusterObjects) -> list[str]:
    """Return the given data streams that cannot roll over because no current or saved template matches."""
    current = Templates(target)
    earlier = Templates(saved)
    streams = (name for name in names if name in target.data_streams)
    return [name for name in streams if not (current.find_for_stream(name) or earlier.find_for_stream(name))]


def is_internal_object(name: str, body: Body) -> bool:
    patterns = body.get("index_patterns", ())
    return name.startswith(".") or (bool(patterns) and all(pattern.startswith(".") for pattern in patterns))


def _iter_index_dependencies(
    restored: Mapping[str, str], saved: ClusterObjects, target: ClusterObjects
) -> Iterator[Dependency]:
    current = Templates(target)
    earlier = Templates(saved)
    backing = {index for members in target.data_streams.values() for index in members}
    for old, new in restored.items():
        if new in target.data_streams:
            if template := current.find_for_stream(new) or earlier.find_for_stream(new):
                yield Dependency(ObjectKind.INDEX_TEMPLATE, template, new)
        elif new in target.indices:
            yield from _iter_setting_dependencies(target.indices[new].settings, new)
            if old == new and new not in backing:
                # The next index in the series needs the saved templates, unless a matching one in the target replaces
                # them.
                for kind, name in current.find_for_index(new) or earlier.find_for_index(new):
                    yield Dependency(kind, name, new, optional=True)
            if position := saved.ism_positions.get(old):
                yield Dependency(ObjectKind.ISM_POLICY, position.policy, new)


def _iter_setting_dependencies(settings: Body, user: str) -> Iterator[Dependency]:
    for key, value in flatten_dict(settings):
        if (kind := _SETTINGS.get(key)) and value not in (None, "", "_none"):
            yield Dependency(kind, str(value), user)


def flatten_dict(settings: Body, prefix: str = "") -> Iterator[tuple[str, object]]:
    for key, value in settings.items():
        if isinstance(value, Mapping):
            yield from flatten_dict(value, f"{prefix}{key}.")
        else:
            yield prefix + key, value


def _iter_object_dependencies(kind: ObjectKind, name: str, body: Body) -> Iterator[Dependency]:
    if kind in _PIPELINES:
        yield from iter_object_references(body, name)
        return
    if kind is ObjectKind.ILM_POLICY:
        actions = (phase.get("actions", {}) for phase in body.get("policy", {}).get("phases", {}).values())
        awaited = (own["wait_for_snapshot"]["policy"] for own in actions if "wait_for_snapshot" in own)
        yield from (Dependency(ObjectKind.SLM_POLICY, policy, name) for policy in awaited)
        return
    yield from _iter_setting_dependencies(body.get("template", body).get("settings", {}), name)
    ignored = body.get("ignore_missing_component_templates", ())
    for component in body.get("composed_of", ()):
        yield Dependency(ObjectKind.COMPONENT_TEMPLATE, component, name, component in ignored)


def iter_object_references(part: object, user: str) -> Iterator[Dependency]:
    """Yield the ingest pipelines and stored scripts that a JSON body refers to.

    The search is recursive, because processors can be nested in `on_failure` and `foreach`. A name with a placeholder
    depends on the document, so it is skipped.
    """
    for inner in part if isinstance(part, list) else ():
        yield from iter_object_references(inner, user)
    for key, value in part.items() if isinstance(part, Mapping) else ():
        options = value if isinstance(value, Mapping) else {}
        if key == "pipeline" and isinstance(name := options.get("name"), str) and "{{" not in name:
            yield Dependency(ObjectKind.INGEST_PIPELINE, name, user, bool(options.get("ignore_missing_pipeline")))
        elif key in {"script", "if"} and isinstance(name := options.get("id"), str):
            yield Dependency(ObjectKind.STORED_SCRIPT, name, user)
        if key not in {"_meta", "value", "params"}:
            yield from iter_object_references(value, user)
