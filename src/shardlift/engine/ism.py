"""Requests to OpenSearch's Index State Management (ISM) plugin.

Sources: `ManagedIndexMetaData`, `ManagedIndexRunner` and the transport actions of the index-management plugin.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from http import HTTPStatus

from shardlift.engine.backend_roles import ISM_FILTER, may_hide_policies
from shardlift.engine.calls import NAMES_PER_CHANGE, Call, Requester, join_names, split_names
from shardlift.engine.outcomes import ChangeRefusedError
from shardlift.engine.restores import NAMES, parse_names
from shardlift.engine.transport import Json
from shardlift.model.cluster_objects import Body
from shardlift.model.ism import TRANSITION, IsmPolicy, IsmPosition, IsmResumption, IsmState

_EXTRA_TIMEOUT_S = 50.0
_SEARCH_SIZE_MAX = "10000"
_NAMES_PER_EXPLAIN = 500
_NO_POLICY = "does not have a policy"
_HAS_POLICY = "already has a policy"
# The last step of each action that has several.
_LAST_STEPS = {
    "force_merge": "wait_for_force_merge",
    "rollup": "wait_for_rollup_completion",
    "shrink": "wait_for_shrink_step",
    "snapshot": "wait_for_snapshot",
    "transform": "wait_for_transform_completion",
}
# The response without the plugin, for a missing index, and to `show_policy` before OpenSearch 1.3.
_BAD_REQUEST = frozenset({400})

ISM_POLICIES = Call("GET", "/_plugins/_ism/policies", {"size": _SEARCH_SIZE_MAX}, accepted_statuses=_BAD_REQUEST)
ISM_MANAGED = Call("GET", "/_plugins/_ism/explain", {"size": _SEARCH_SIZE_MAX}, extra_timeout_s=_EXTRA_TIMEOUT_S)

Versions = Mapping[str, tuple[int, int]]
"""The sequence number and the primary term of a policy's document, by policy or by index."""


class RestIsm:
    """Implementation of `engine.protocol.IsmApi`."""

    def __init__(self, fetch: Requester) -> None:
        self._fetch = fetch

    async def read_policies(self) -> IsmState:
        state, _ = await self._fetch_policies()
        return state

    async def read(self, index: str = "", *, expected: Collection[str] = ()) -> IsmState:
        state, current = await self._fetch_policies()
        names = {index} if index else {*expected}
        if not state.may_have_policies:
            return IsmState(unmanaged=frozenset(names))
        entries, hidden = await (self._explain(names, {}) if index else self.explain_all(names))
        positions, used = parse_positions(entries)
        # An index keeps the version of the policy that it has started with.
        differs: dict[object, bool] = {}
        for name, version in used.items():
            policy = positions[name].policy
            if current.get(policy, version) == version:
                continue
            if version not in differs:
                own = await self._fetch(build_explain_call([name], show_policy=True), parse_shown_policy)
                differs[version] = own is None or IsmPolicy(own).outline != IsmPolicy(state.policies[policy]).outline
            positions[name] = replace(positions[name], is_outdated=differs[version])
        unmanaged = frozenset(entries.keys() - positions.keys())
        return replace(state, positions=positions, unmanaged=unmanaged, hidden=hidden)

    async def explain_all(self, expected: Collection[str]) -> tuple[dict[str, Json], frozenset[str]]:
        """Return the entries of the managed and the expected indices, and the expected ones that ISM has omitted."""
        return await self._explain(expected, await self._fetch(ISM_MANAGED, parse_entries))

    async def _explain(self, names: Collection[str], known: dict[str, Json]) -> tuple[dict[str, Json], frozenset[str]]:
        """Only a request that names an index lists it if it has no policy. A wildcard fails before OpenSearch 1.3."""
        entries = dict(known)
        for batch in split_names(sorted(names - entries.keys()), _NAMES_PER_EXPLAIN):
            entries |= await self._fetch(build_explain_call(batch), parse_entries)
        return entries, await self._select_existing(names - entries.keys())

    async def _fetch_policies(self) -> tuple[IsmState, Versions]:
        if (listed := await self._fetch(ISM_POLICIES, parse_policies)) is None:
            return IsmState(), {}
        policies, versions = listed
        return IsmState(policies, may_lack_policies=await may_hide_policies(self._fetch, ISM_FILTER)), versions

    async def _select_existing(self, names: Collection[str]) -> frozenset[str]:
        """Return those indices that are in the cluster state, which permissions do not filter."""
        return frozenset(names).intersection(await self._fetch(NAMES, parse_names) if names else ())

    async def detach(self, indices: Sequence[str]) -> None:
        await self._change("remove", indices, None, tolerated=_NO_POLICY)

    async def resume(self, indices: Sequence[str], resumption: IsmResumption) -> None:
        """ISM first runs a whole interval after it has attached a policy. Until then, a change takes effect at once."""
        await self.detach(indices)
        body = {"policy_id": resumption.policy}
        has_lost_to_template = await self._change("add", indices, body, tolerated=_HAS_POLICY)
        if has_lost_to_template or not resumption.is_default_state:
            await self._change("change_policy", indices, body | {"state": resumption.states[0]})

    async def _change(self, action: str, indices: Sequence[str], body: Body | None, tolerated: str = "") -> bool:
        """Return whether the request has failed for an index, with the `tolerated` reason."""
        has_failures = False
        for batch in split_names(indices, NAMES_PER_CHANGE):
            reasons = await self._fetch(build_assignment_call(action, batch, body), parse_failure_reasons)
            if problems := sorted(reason for reason in reasons if not (tolerated and tolerated in reason)):
                raise ChangeRefusedError("; ".join(problems), status=HTTPStatus.BAD_REQUEST.value)
            has_failures = has_failures or bool(reasons)
        return has_failures


def build_explain_call(indices: Collection[str], *, show_policy: bool = False) -> Call:
    params = {"show_policy": "true"} if show_policy else {}
    return Call("GET", f"/_plugins/_ism/explain/{join_names(indices)}", params, accepted_statuses=_BAD_REQUEST)


def build_assignment_call(action: str, indices: Collection[str], body: Body | None) -> Call:
    return Call("POST", f"/_plugins/_ism/{action}/{join_names(indices)}", body=body, extra_timeout_s=_EXTRA_TIMEOUT_S)


def parse_policies(body: Json) -> tuple[dict[str, Body], Versions] | None:
    """Return the policies and their versions, or None if the cluster lacks the plugin."""
    if (entries := body.get("policies")) is None:
        return None
    return (
        {entry["_id"]: {"policy": entry["policy"]} for entry in entries},
        {entry["_id"]: (entry["_seq_no"], entry["_primary_term"]) for entry in entries},
    )


def parse_entries(body: Json) -> dict[str, Json]:
    """Return the entry of each index in an explain response."""
    if isinstance(body.get("status"), int):  # an error
        return {}
    return {name: entry for name, entry in body.items() if isinstance(entry, dict)}


def parse_positions(body: Json) -> tuple[dict[str, IsmPosition], Versions]:
    """Return the position of each managed index, and the policy version of those that ISM is working on."""
    entries = {name: entry for name, entry in parse_entries(body).items() if entry.get("policy_id")}
    return (
        {name: _parse_position(entry) for name, entry in entries.items()},
        {
            name: (entry["policy_seq_no"], entry["policy_primary_term"])
            for name, entry in entries.items()
            if "policy_seq_no" in entry and not entry.get("policy_completed")
        },
    )


def _parse_position(entry: Json) -> IsmPosition:
    policy = entry["policy_id"]
    if entry.get("policy_completed"):
        return IsmPosition(policy, is_completed=True)
    state, action, step = (entry.get(part, {}) for part in ("state", "action", "step"))
    has_failed = bool(action.get("failed") or entry.get("retry_info", {}).get("failed"))
    if entry.get("transition_to"):
        return IsmPosition(policy, entry["transition_to"], has_failed=has_failed)
    name = action.get("name", "")
    is_last_step = name not in _LAST_STEPS or _LAST_STEPS[name] == step.get("name")
    is_finished = name == TRANSITION or (is_last_step and step.get("step_status") == "completed")
    return IsmPosition(
        policy,
        state.get("name", ""),
        name,
        action.get("index", 0),
        state.get("start_time"),
        None if is_finished else action.get("start_time"),
        has_failed,
    )


def parse_shown_policy(body: Json) -> Body | None:
    """Return the version of its policy that the explained index runs, or None if the response lacks it."""
    entries = parse_entries(body).values()
    return next(({"policy": entry["policy"]} for entry in entries if "policy" in entry), None)


def parse_failure_reasons(body: Json) -> set[str]:
    """Return the failure reasons in a response. ISM returns status 200 even if the operation failed."""
    return {failure["reason"] for failure in body["failed_indices"]}
