"""How the copy of an index continues the original's ISM policy, and when a policy prevents a rebuild.

To ISM, the copy is a new index with a new name. It is therefore exempt from every `ism_template`, and gets the
original's policy after the swap. The engine does not accept a creation date, so the copy's age starts anew.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Finding, IndexBody
from shardlift.model.finding import FindingTag
from shardlift.model.ism import ISM_INDEX_PERMISSION, ISM_OFF, OPEN_DISTRO_ISM_OFF, IsmPolicy, IsmPosition, IsmState
from shardlift.model.lifecycle import parse_ms
from shardlift.model.reindexing import IsmHandover
from shardlift.planning.advice.policies import advise_on_hidden_status, advise_on_pin
from shardlift.planning.ism_resumption import (
    IsmFacts,
    find_resume_obstacle,
    find_unrepeatable_action,
    list_conditions_ahead,
    plan_resumption,
    predict_ism_deletion,
)
from shardlift.planning.ism_templates import IsmTemplates
from shardlift.planning.lifecycle_work import ISM_PIN
from shardlift.planning.reindex.copy_evidence import CopyObstacle
from shardlift.planning.rules.rule_input import warns

_AGES = frozenset({"min_index_age", "min_state_age"})
# The copy meets these no earlier than the original.
_KNOWN_CONDITIONS = _AGES | {"cron", "min_doc_count", "min_size"}


class IsmCheck:
    """The decisions about ISM for the rebuilds in a cluster. `unknown_reason` is why ISM could not be read."""

    def __init__(self, engine: EngineKind, ism: IsmState, now_ms: int, unknown_reason: str = "") -> None:
        self._ism = ism
        self._now_ms = now_ms
        self._unknown_reason = unknown_reason
        self._shrinking = sorted(
            name
            for name, at in ism.positions.items()
            if at.action == "shrink" and at.action_since_ms and not at.has_failed
        )
        self._opt_out = ISM_OFF if engine is EngineKind.OPENSEARCH else OPEN_DISTRO_ISM_OFF

    def find_obstacle(self, old: IndexBody, new: str, *, rolls_over: bool) -> CopyObstacle | None:
        """Return why the copy `new` cannot continue like the original. `rolls_over`: that is rolled over first."""
        if self._unknown_reason:
            return self._require_exemption(old, new, "an ISM policy may manage it", self._unknown_reason)
        if old.name in self._ism.hidden:
            evidence = f"ISM omits the index, as it does for an account without {ISM_INDEX_PERMISSION}"
            return CopyObstacle("its ISM policy is unknown", evidence, advise_on_hidden_status(EngineKind.OPENSEARCH))
        if ISM_PIN in old.settings and old.name not in self._shrinking and self._shrinking:
            evidence = f"it is pinned to a node, and ISM is shrinking {format_names(self._shrinking)}"
            waiting = "try again when that has finished"
            return CopyObstacle("ISM may still be creating it", evidence, waiting, FindingTag.PASSES_BY_ITSELF)
        position = self._find_position(old.name)
        if new == old.name and (policy := IsmTemplates(self._ism.policies).find_policy(new)) and position is None:
            evidence = f"the ism_template of {quote_name(policy)} matches it"
            return self._require_exemption(old, new, "an ISM policy would take over the new index", evidence)
        if position is None or not (problem := self._find_problem(old, new, position, rolls_over=rolls_over)):
            return None
        remedy: str = advise(
            "{}, after which no policy deletes the index", request("POST _plugins/_ism/remove/{}", old.name)
        )
        if position.action == "shrink" and ISM_PIN in old.settings:
            remedy = advise_on_pin(old.name, ISM_PIN)
        elif position.has_failed:
            retry = request("POST _plugins/_ism/retry/{}", old.name)
            remedy = advise("fix the cause of the failure, and send {}; or {}", retry, remedy)
        elif self._ism.may_lack_policies and position.policy not in self._ism.policies:
            remedy = advise("give the account a backend role of the policy's author; or {}", remedy)
        elif position.is_outdated:
            update = request("POST _plugins/_ism/change_policy/{}", old.name, body={"policy_id": position.policy})
            remedy = advise("apply the current version with {}, and wait for ISM's next runs; or {}", update, remedy)
        return CopyObstacle(f"its copy cannot continue the ISM policy {quote_name(position.policy)}", problem, remedy)

    def _find_position(self, index: str) -> IsmPosition | None:
        """Return the position of an index whose policy still has something to do."""
        position = self._ism.positions.get(index)
        return None if position is None or position.is_completed else position

    def _require_exemption(self, old: IndexBody, new: str, reason: str, evidence: str) -> CopyObstacle | None:
        is_hidden = new.startswith(".") or str(old.settings.get("index.hidden")).lower() == "true"
        if is_hidden or all(str(old.settings.get(key)).lower() == "false" for key in self._opt_out):
            return None  # the copy gets the same settings
        remedy = advise(
            "exempt it from ISM templates with {}, and try again. If it has a policy, attach that again afterward",
            request("PUT {}/_settings", old.name, body=self._opt_out),
        )
        return CopyObstacle(reason, evidence, remedy)

    def _find_problem(self, old: IndexBody, new: str, position: IsmPosition, *, rolls_over: bool) -> str:
        if new == old.name:
            return "a system index loses its policy in a rebuild"
        if (policy := self._ism.find_policy(position.policy)) is None:
            return "that policy has been deleted" + ", or is hidden from the account" * self._ism.may_lack_policies
        if problem := find_resume_obstacle(position, policy, has_rollover_time=False):
            return problem
        if unknown := sorted(list_conditions_ahead(policy, position.state or policy.default_state) - _KNOWN_CONDITIONS):
            return f"a transition depends on {format_names(unknown)}, which can differ for the copy"
        deletion_ms = self._predict_deletion_ms(old, position, policy) if rolls_over else None
        if deletion_ms is not None and deletion_ms <= self._now_ms:
            return "ISM could delete the index right after its rollover, with its latest writes"
        return ""

    def _predict_deletion_ms(self, old: IndexBody, position: IsmPosition, policy: IsmPolicy) -> int | None:
        """Return the earliest time at which ISM deletes the original, given that it has been rolled over."""
        now_ms = self._now_ms
        created_ms = parse_ms(old.settings.get("index.creation_date", ""))
        facts = IsmFacts(now_ms, created_ms, now_ms, position.state_since_ms or now_ms, bool(old.aliases))
        deletion = predict_ism_deletion(policy, position.state or policy.default_state, facts)
        return None if deletion is None else deletion.at_ms

    def plan_handover(self, old: IndexBody, *, is_rolled_over: bool) -> IsmHandover | None:
        """Return what the copy needs, or None without ISM. The index must have no obstacle."""
        if not self._ism.may_have_policies:
            return None
        handover = IsmHandover(tuple(key for key in ISM_OFF if str(old.settings.get(key)).lower() != "false"))
        if (position := self._find_position(old.name)) is None:
            return handover
        policy = IsmPolicy(self._ism.policies[position.policy])
        return replace(
            handover,
            resumption=plan_resumption(position, policy, is_retired=is_rolled_over),
            deletion_ms=self._predict_deletion_ms(old, position, policy),
        )

    def warn_about_restarted_ages(self, indices: Iterable[str]) -> Iterator[Finding]:
        """Yield one warning for all indices whose policy waits for an age."""
        delayed = {
            name: position.policy
            for name in indices
            if (position := self._find_position(name)) and (policy := self._ism.find_policy(position.policy))
            if _AGES & list_conditions_ahead(policy, position.state or policy.default_state)
        }
        if delayed:
            yield warns(
                format_names(list(delayed)),
                reason="ISM counts the age of a new index from its rebuild, so it is deleted later than its original",
                evidence=f"the policy is {format_names([*map(quote_name, sorted({*delayed.values()}))])}",
                remedy="if their data must not be kept for longer, delete the new indices yourself when they are due",
                rule="index_compatible",
            )


def find_ism_change(index: str, handover: IsmHandover, ism: IsmState) -> str:
    """Return what has happened to the original since `handover`, if the copy can no longer continue from there.

    A later state is no obstacle by itself, because the copy then takes the same steps.
    """
    if index in ism.hidden:
        return f"ISM now hides {index} from the account"
    position, resumption = ism.positions.get(index), handover.resumption
    if resumption is None:
        return "" if position is None or position.is_completed else f"ISM has started to manage {index}"
    if position is None or (policy := ism.find_policy(position.policy)) is None or position.policy != resumption.policy:
        return f"the ISM policy of {index} has been removed or replaced"
    if position.has_failed:
        return f"the ISM policy of {index} has failed"
    state = position.state or resumption.states[0]
    if position.is_outdated or state not in resumption.states or not all(map(policy.has_state, resumption.states)):
        return f"the ISM policy of {index} has been changed"
    passed = [
        name for name in resumption.states if position.is_completed or state in policy.list_reachable_states(name)[1:]
    ]
    action = find_unrepeatable_action([*policy.list_actions(passed), *policy.list_started_actions(position)])
    return f"ISM has started the action {quote_name(action)} on {index}" if action else ""
