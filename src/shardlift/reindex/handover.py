"""The last steps of a rebuild, once the original is deleted: attach the lifecycle policy, and remove the marker.

ILM starts on an index as soon as it has a policy, and enters every phase that is due. So the policy comes with an
origination date in the future, at which no phase is due. The index is then moved to the original's phase, and only then
gets the real date. A crash in between delays the deletion of the index, and never brings it forward.

ISM needs one request to attach a policy, and another to choose its state. If it has started in the wrong state because
of a crash in between, both are repeated.
"""

from contextlib import suppress
from http import HTTPStatus

from shardlift.errors import EngineError
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import join_remedies
from shardlift.model import IndexBody
from shardlift.model.changes import ClusterChange
from shardlift.model.cluster_objects import FUTURE_DATE, ILM_POLICY, INDEXING_COMPLETE, ORIGINATION_DATE, PolicyStep
from shardlift.model.ism import ROLLOVER_SKIP
from shardlift.model.lifecycle import is_named_after
from shardlift.model.reindexing import PolicyHandover
from shardlift.planning.ism_resumption import format_resume_requests
from shardlift.planning.reindex.marker import get_rebuild_marker
from shardlift.planning.reindex.policies import is_replacing_index
from shardlift.reindex.requests import RebuildRequests, iter_poll_intervals
from shardlift.timing.deadlines import Deadline

_START_TIMEOUT_S = 30.0


class RebuildHandover:
    """Completes the rebuilds of one job. Each step first checks whether it is done."""

    def __init__(self) -> None:
        self._start_timeout_s = _START_TIMEOUT_S

    async def run(self, requests: RebuildRequests, name: str) -> str:
        """Return a warning if the engine has refused a step, or else an empty string. Raises retryable errors."""
        new = await requests.find_index(name)
        if new is None or get_rebuild_marker(new).rebuilds is None:
            return ""
        handover = get_rebuild_marker(new).handover
        try:
            warning = await self._attach_policy(requests, new, handover)
        except EngineError as error:
            if error.is_retryable:
                raise
            warning = "" if error.status == HTTPStatus.NOT_FOUND else await _attach_without_date(requests, new, error)
        warning = await _resume_ism_policy(requests, new) or warning
        try:
            await requests.remove_marker(name)
        except EngineError as error:
            if error.is_retryable:
                raise
            if error.status != HTTPStatus.NOT_FOUND:  # its policy may delete it at once
                return warning or f"_meta.shardlift remains in the mapping of {name}, because {error.message}"
        return warning

    async def _attach_policy(self, requests: RebuildRequests, new: IndexBody, handover: PolicyHandover) -> str:
        obstacle = ""
        has_date = new.settings.get(ORIGINATION_DATE) == handover.settings.get(ORIGINATION_DATE)
        if handover.phase is not None and handover.action is not None and not has_date:
            waiting = {ILM_POLICY: handover.settings[ILM_POLICY], ORIGINATION_DATE: FUTURE_DATE}
            await requests.put_settings(new.name, waiting)
            obstacle = await self._move_to_phase(requests, new.name, handover.phase, handover.action)
        if handover.settings:
            await requests.put_settings(new.name, handover.settings)
        if handover.phase is not None:
            await _correct_inherited_date(requests, new.name, handover.settings[ORIGINATION_DATE])
        return obstacle and (
            f"{new.name} repeats the phases of its lifecycle policy up to {handover.phase}, because {obstacle}. It is "
            "still deleted at the same age"
        )

    async def _move_to_phase(self, requests: RebuildRequests, name: str, phase: str, action: str) -> str:
        """Move the index from the start of its policy. Return why that is impossible, or an empty string."""

        async def is_moved() -> bool:
            step = await requests.indices.fetch_policy_step(name)
            return step is not None and step.phase != "new"

        if (current := await self._wait_for_start(requests, name)) is None:
            return "ILM has not started on it"
        if current.phase != "new":
            return ""
        change = ClusterChange.of_index(name, f"move {name} to the phase {phase}")
        try:
            await requests.send(
                change, lambda: requests.indices.move_to_policy_step(name, current, phase, action), is_moved
            )
        except EngineError as error:
            if error.is_retryable:
                raise
            return "" if await requests.retry(is_moved) else error.message
        return ""

    async def _wait_for_start(self, requests: RebuildRequests, name: str) -> PolicyStep | None:
        """Return the step after ILM has initialized the index. That takes a moment, unless ILM is stopped."""
        deadline = Deadline(self._start_timeout_s, requests.clock.elapsed_s)
        for pause_s in iter_poll_intervals():
            step = await requests.retry(lambda: requests.indices.fetch_policy_step(name))
            if step is not None and step.action != "init":
                self._start_timeout_s = _START_TIMEOUT_S
                return step
            if deadline.has_expired():
                break
            await requests.clock.sleep(pause_s)
        self._start_timeout_s = 1.0  # do not wait as long for each of the remaining indices
        return None


async def _resume_ism_policy(requests: RebuildRequests, new: IndexBody) -> str:
    """Return a warning if ISM has refused, or else an empty string. A copy without a policy stays exempt."""
    handover, name, ism = get_rebuild_marker(new).ism_handover, new.name, requests.engine.ism
    if handover is None or (resumption := handover.resumption) is None:
        return ""

    async def resume() -> None:
        if not resumption.is_reached((await ism.read(name)).positions.get(name)):
            change = ClusterChange.of_index(name, f"attach the ISM policy {quote_name(resumption.policy)}")
            await requests.changes.send(change, lambda: ism.resume([name], resumption))

    skip = {ROLLOVER_SKIP: "true"} if resumption.skips_rollover else {}
    try:
        if skip:
            await requests.put_settings(name, skip)
        await requests.retry(resume)
        if handover.exemptions:  # an index that the policy creates by a shrink would inherit them
            await requests.put_settings(name, dict.fromkeys(handover.exemptions))
    except EngineError as error:
        if error.is_retryable:
            raise
        if error.status != HTTPStatus.NOT_FOUND or await requests.find_index(name):
            steps = [request("PUT {}/_settings", name, body=skip)] * bool(skip)
            return f"{name} may have no ISM policy, because {error.message}. To correct that, send " + join_remedies(
                ", then ", [*steps, format_resume_requests(name, resumption)]
            )
    return ""


async def _correct_inherited_date(requests: RebuildRequests, name: str, date_ms: str) -> None:
    """Give the real date to an index that ILM has made out of this one since the move, such as by a shrink."""
    if not is_replacing_index(await requests.retry(lambda: requests.indices.fetch_policy_step(name))):
        return
    objects = await requests.retry(requests.engine.objects.read_metadata)
    for other, links in objects.indices.items():
        if is_named_after(other, name) and links.settings.get(ORIGINATION_DATE) == FUTURE_DATE:
            await requests.put_settings(other, {ORIGINATION_DATE: date_ms})


async def _attach_without_date(requests: RebuildRequests, new: IndexBody, refusal: EngineError) -> str:
    """Attach the policy alone, as far as possible, and return the warning. Elasticsearch has the date since 7.5."""
    settings = get_rebuild_marker(new).handover.settings
    if undated := {key: settings[key] for key in (ILM_POLICY, INDEXING_COMPLETE) if key in settings}:
        with suppress(EngineError):
            await requests.put_settings(new.name, undated)
    return (
        f"{new.name} may be deleted later than its original or never, because {refusal.message}. To correct that, "
        f"send {request('PUT {}/_settings', new.name, body=dict(settings))}"
    )
