"""Whether a cluster's lifecycle and snapshot policies work, as its status reports it."""

from contextlib import suppress
from dataclasses import dataclass, replace

from shardlift.errors import EngineError
from shardlift.model import Cluster, EngineKind, Finding
from shardlift.model.finding import Timing
from shardlift.model.lifecycle import PolicyStatus, ReadFailure
from shardlift.polling.monitor import READ_WAIT_S, STALE_S, ClusterReading
from shardlift.service.service import Service
from shardlift.summary.data import Fact
from shardlift.summary.wording import format_count
lazy from shardlift.planning.policy_findings import (
    iter_lifecycle_findings,
    iter_policy_findings,
    iter_schedule_findings,
)

_FRESH_MIN_S, _FRESH_MAX_S = STALE_S / 2, 300.0  # by default, ISM runs every 5 minutes and ILM every 10
_SHARDS_PER_S = 50  # the master's work for one read grows with the cluster
_TIMEOUT_S = 12.0  # a command without a server has no earlier result to fall back on
_NO_RESPONSE = ReadFailure("the cluster has not responded yet")


@dataclass(frozen=True, slots=True)
class PolicyState:
    """`failing`: the kinds of policies that need an operator, as in "snapshot policies", or empty."""

    findings: tuple[Finding, ...] = ()
    facts: tuple[Fact, ...] = ()
    failing: str = ""
    is_unknown: bool = False


async def load_policy_state(
    service: Service, cluster: Cluster, reading: ClusterReading, *, for_list: bool = False, for_task: bool = False
) -> PolicyState:
    """Load the state through a cache, which lists and large clusters refresh less often.

    `for_task`: add what only matters while a task waits, or the nodes have two versions. That reads all shards.
    """
    if reading.health is None or not reading.nodes:
        return PolicyState()
    kind = reading.nodes[0].engine

    async def query(_last: PolicyState | None) -> PolicyState:
        async with service.backend.open_engine(cluster) as engine:
            status = await engine.fetch_policy_status(kind)
            lifecycle = tuple(iter_lifecycle_findings(status, kind))
            if for_task and (lifecycle or status.uses_ism):
                with suppress(EngineError):
                    lifecycle = tuple(iter_policy_findings(replace(await engine.observe(), policies=status)))
        return _build_state(status, kind, lifecycle)

    sized_s = min(max(reading.health.active_shards / _SHARDS_PER_S, _FRESH_MIN_S), _FRESH_MAX_S)
    fresh_s, timeout_s = (_FRESH_MAX_S, READ_WAIT_S) if for_list else (sized_s, _TIMEOUT_S)
    key = "policies", cluster.id, for_task, hash(frozenset(node.ephemeral_id for node in reading.nodes))
    state = await service.monitor.fetch_cached(key, query, fresh_s, timeout_s)
    return state or replace(_build_state(PolicyStatus.from_read_failure(_NO_RESPONSE), kind, ()), findings=())


def _build_state(status: PolicyStatus, kind: EngineKind, lifecycle: tuple[Finding, ...]) -> PolicyState:
    schedules = status.schedules
    backups = tuple(iter_schedule_findings(schedules, kind))
    indices = format_count(status.managed, "index", "indices") if status.managed else ""
    policies = format_count(len(schedules.policies), "policy", "policies") if schedules.policies else ""
    subjects = (
        ("Lifecycle policies", lifecycle, bool(status.unknown or status.hidden), indices),
        ("Snapshot policies", backups, schedules.unknown is not None, policies),
    )
    facts, broken = [], []
    for label, findings, is_unknown, extent in subjects:
        if any(finding.timing is Timing.BEFORE for finding in findings):
            facts.append(Fact(label, "Need attention", warns=True))
            broken.append(label.split()[0].lower())
        elif is_unknown:
            facts.append(Fact(label, "Unknown"))
        elif extent:
            facts.append(Fact(label, "No failures", extent))
    failing = f"{' and '.join(broken)} policies" if broken else ""
    return PolicyState((*lifecycle, *backups), tuple(facts), failing, any(subject[2] for subject in subjects))
