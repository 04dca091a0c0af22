"""Creates the empty copy of an index. Clients can still write meanwhile, so a refusal costs them nothing."""

from contextlib import suppress
from dataclasses import asdict, replace
from http import HTTPStatus

from shardlift.admission.checks.threads import run_in_thread_if_large
from shardlift.errors import EngineError, RefusedError
from shardlift.messages.quoting import request
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, IndexBody, Observation, Rebuild
from shardlift.model.changes import ClusterChange, IndexResult
from shardlift.model.cluster_objects import ClusterObjects, IndexLinks
from shardlift.model.reindexing import TASKS_INDEX
from shardlift.planning.advice.system_indices import is_plugin_index_name
from shardlift.planning.lifecycle_work import ISM_PIN
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.planning.reindex.definitions import build_replacement_index, keep_shard_routing
from shardlift.planning.reindex.differences import find_setting_corrections
from shardlift.planning.reindex.disk_space import CopyPlacement
from shardlift.planning.reindex.index_conversion import convert_definition
from shardlift.planning.reindex.ism_handover import IsmCheck
from shardlift.planning.reindex.marker import RebuildOwner, add_rebuild_marker, get_rebuild_marker, is_replacement_for
from shardlift.planning.reindex.obstacles import build_plugin_index_obstacle
from shardlift.planning.reindex.plan import find_lifecycle_obstacle
from shardlift.planning.reindex.policies import plan_policy_handover
from shardlift.planning.reindex.series import SeriesCheck
from shardlift.planning.reindex.templates import MatchingTemplate, find_templates
from shardlift.reindex.copy_checks import fetch_ism_check, raise_if_obstructed
from shardlift.reindex.precondition import IndexCopy
from shardlift.reindex.requests import RebuildRequests
from shardlift.reindex.swap import format_swap_subject
from shardlift.reindex.template_shield import add_shield, require_requested_definition

_DISK_RETRY_DELAYS_S = (2.0, 10.0)  # the nodes may still be deleting the files of the previous index


async def create_copy(requests: RebuildRequests, owner: RebuildOwner, rebuild: Rebuild, name: str) -> IndexBody:
    """Create the index `name` with the original's definition, and return it. Raises RefusedError or EngineError.

    The caller removes the template shield after it has copied the documents.
    """
    await requests.changes.settle(format_swap_subject(name))  # the swap of an undone copy must not meet this one
    observation = await _observe_with_room(requests, rebuild.index)
    ism = await _check_plugins(requests, rebuild, name, observation)
    old, objects = await _leave_series(requests, rebuild, observation)
    oldest = observation.oldest_node
    definition = convert_definition(build_replacement_index(old, name), oldest.engine, oldest.version)
    links = objects.indices.get(old.name, IndexLinks())
    definition = keep_shard_routing(definition, links)
    marker = replace(get_rebuild_marker(definition).assign(owner), policy=asdict(plan_policy_handover(old, objects)))
    if (handover := ism.plan_handover(old, is_rolled_over=links.rolled_over_ms is not None)) is not None:
        definition = replace(
            definition, settings={**definition.settings, **dict.fromkeys(handover.exemptions, "false")}
        )
        marker = replace(marker, ism=asdict(handover))
    definition = replace(definition, mappings=add_rebuild_marker(definition.mappings, marker))
    # The engine creates `.tasks` when its first reindex task ends. Elasticsearch 7 applies templates to it, so the
    # aliases of a catch-all template would return task results to applications.
    unshielded = await add_shield(requests, [name, TASKS_INDEX], objects)
    templates = [template for template in find_templates(objects, name) if template in unshielded]
    created = await _create_index(requests, old, definition)
    await _correct_index(requests, definition, created, templates)
    created = await require_requested_definition(requests, old.name, definition, templates)
    await IndexCopy(requests, created).wait_for_shards(old, replicas=False)
    return created


def make_name_conflict_error(old: str, new: str) -> RefusedError:
    return RefusedError(
        f"the rebuilt index for {old} needs the name {new}, which is already in use",
        remedy=advise("{} if it is no longer needed, then try again", request("DELETE {}", new)),
    )


async def _observe_with_room(requests: RebuildRequests, index: str) -> Observation:
    """Observe the cluster. Raises RefusedError if the disks have no room for a copy of the index."""
    delays_s = list(_DISK_RETRY_DELAYS_S)
    while True:  # bounded by the delays
        observation = await requests.retry(requests.engine.observe)
        if not observation.nodes:
            raise EngineError("no node reported its version", remedy="try again when the nodes respond")
        obstacle = await run_in_thread_if_large(observation, _find_disk_obstacle, observation, index)
        if obstacle is None or not delays_s:
            raise_if_obstructed(index, obstacle)
            return observation
        await requests.clock.sleep(delays_s.pop(0))


def _find_disk_obstacle(observation: Observation, index: str) -> CopyObstacle | None:
    return CopyPlacement(observation).find_obstacle(index)


async def _check_plugins(requests: RebuildRequests, rebuild: Rebuild, new: str, observation: Observation) -> IsmCheck:
    """Raise RefusedError if a plugin would treat the copy differently. The job's plan can be hours old."""
    engine = observation.oldest_node.engine
    if engine is EngineKind.OPENSEARCH and is_plugin_index_name(rebuild.index):
        raise_if_obstructed(rebuild.index, build_plugin_index_obstacle(engine))
    old = await requests.fetch_index(rebuild.index)
    only = "" if ISM_PIN in old.settings else old.name  # the shrink of another index may have pinned it
    ism = await requests.retry(lambda: fetch_ism_check(requests.engine, observation, only))
    raise_if_obstructed(old.name, ism.find_obstacle(old, new, rolls_over=rebuild.rollover is not None))
    return ism


async def _leave_series(
    requests: RebuildRequests, rebuild: Rebuild, observation: Observation
) -> tuple[IndexBody, ClusterObjects]:
    """Roll the index over if it is the write index of a series. Return it and its surroundings as they are then."""

    async def decide() -> tuple[IndexBody, ClusterObjects, str | None]:
        objects = await requests.retry(requests.engine.objects.read_metadata)
        old = await requests.fetch_index(rebuild.index)
        decision = SeriesCheck(objects, planned=[rebuild.rollover] if rebuild.rollover else []).decide(old)
        raise_if_obstructed(old.name, find_lifecycle_obstacle(old, decision, objects, observation))
        return old, objects, decision.rollover

    old, objects, target = await decide()
    if target is None:
        return old, objects
    await requests.retry(lambda: requests.changes.roll_over(target, rebuild.index), resends=False)
    old, objects, remaining = await decide()
    if remaining is not None:
        raise RefusedError(
            f"{old.name} is still the write index of {remaining}", remedy="roll that over, and try again"
        )
    return old, objects


async def _create_index(requests: RebuildRequests, old: IndexBody, definition: IndexBody) -> IndexBody:
    change = ClusterChange.of_index(definition.name, f"create {definition.name}", IndexResult(definition.name))
    try:
        await requests.send(change, lambda: requests.indices.create(definition))
    except EngineError as error:
        if error.status != HTTPStatus.BAD_REQUEST:
            raise
        raise EngineError(
            f"the engine refused to create a copy of {old.name}, which is unchanged: {error.message}",
            status=error.status,
            remedy=advise(
                "fix that and try again, or reindex it into an index with a corrected definition; "
                "`shardlift docs rebuilds#alternatives` shows how, and when a write block is enough"
            ),
        ) from error
    created = await requests.fetch_index(definition.name)
    if not is_replacement_for(created, old):
        raise make_name_conflict_error(old.name, created.name)
    return created


async def _correct_index(
    requests: RebuildRequests, requested: IndexBody, created: IndexBody, templates: list[MatchingTemplate]
) -> None:
    """Remove the aliases and the dynamic settings that a template has added despite the shield."""
    for key, value in find_setting_corrections(requested, created, templates).items():
        with suppress(EngineError):  # a static setting stays, and the comparison then reports it
            await requests.put_settings(created.name, {key: value})
    for alias in created.aliases:
        await requests.remove_alias(created.name, alias)
