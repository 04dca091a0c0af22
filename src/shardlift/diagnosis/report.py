"""The result of a diagnosis: a verdict for each node, and one list of steps for all of them. Performs no I/O."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from shardlift.diagnosis.causes import CauseKind, StartProblem, find_causes
from shardlift.diagnosis.compatibility import list_compatible_releases, rejects_index_setting
from shardlift.diagnosis.decisions import (
    RecoveryDecision,
    WayOut,
    decide_recovery,
    protect_shared_installations,
)
from shardlift.diagnosis.evidence import NodeEvidence, ServiceState
from shardlift.diagnosis.membership import has_unexamined_members, list_cluster_members
from shardlift.diagnosis.steps import DiagnosisStep, StepKind, sort_steps
from shardlift.diagnosis.upgrade_steps import DiagnosisScope, iter_upgrade_steps, make_node_count_step
from shardlift.messages.diagnose_hints import format_diagnose_command
from shardlift.messages.formatting import format_names
from shardlift.model import Image
from shardlift.releases.engine_release import EngineRelease

_RESTORE = (
    "Leave this data where it is. If the other nodes hold every shard, add a new node with an empty data path. "
    "Otherwise, restore a snapshot into a new cluster"
)


@dataclass(frozen=True, slots=True)
class NodeDiagnosis:
    node: NodeEvidence
    decision: RecoveryDecision

    @property
    def causes(self) -> tuple[StartProblem, ...]:
        return find_causes(self.node) if self.node.needs_recovery else ()

    @property
    def compatible_releases(self) -> list[EngineRelease]:
        """The releases that can open the node's data.

        The next major version must also support the indices on other nodes. It is omitted if no indices were found on
        this node, or if the log reports an old index or rejected metadata that the node's files do not show.
        """
        releases = list_compatible_releases(self.node)
        logged = {cause.kind for cause in self.causes if not cause.is_in_files}
        is_rejected = CauseKind.REJECTED_METADATA in logged and self.decision.way_out is WayOut.UNKNOWN
        if is_rejected and self.node.installed == self.node.written_by:
            return []  # not even the release that wrote the data is known to open it
        if self.node.indices and not logged & {CauseKind.OLD_INDEX, CauseKind.REJECTED_METADATA}:
            return releases
        return [release for release in releases if release.version.major == releases[0].version.major]


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The result for all nodes. `names` maps a host and service to the node's name, in an adopted cluster."""

    nodes: tuple[NodeDiagnosis, ...]
    steps: tuple[DiagnosisStep, ...]
    notes: tuple[str, ...]
    names: Mapping[tuple[str, str], str] = field(default_factory=dict)

    def get_name(self, result: NodeDiagnosis) -> str:
        return self.names.get((result.node.host, result.node.service), "")

    @property
    def is_healthy(self) -> bool:
        return all(result.decision.way_out is WayOut.NONE for result in self.nodes)


def decide_recovery_for_all_nodes(nodes: Sequence[NodeEvidence], scope: DiagnosisScope) -> list[RecoveryDecision]:
    decisions = [
        decide_recovery(node, _list_members(node, nodes, scope), is_adopted=scope.is_adopted) for node in nodes
    ]
    return list(protect_shared_installations(nodes, decisions))


def build_diagnosis(
    scope: DiagnosisScope,
    results: Sequence[NodeDiagnosis],
    host_steps: Sequence[DiagnosisStep],
    images: Sequence[Image],
) -> Diagnosis:
    """Build the diagnosis from the per-node results and the recovery steps for the hosts.

    Follow-up steps that use Shardlift commands, such as repeating the diagnosis, are appended.
    """
    steps = sort_steps(_order_by_target(host_steps, results))
    if any(result.decision.way_out is WayOut.SNAPSHOT for result in results):
        steps.append(DiagnosisStep(StepKind.RESTORE, "", _RESTORE, ("shardlift docs snapshots#restore",)))
    elif steps:
        text = "Repeat the diagnosis until every node is running. One cause can hide another"
        steps.append(DiagnosisStep(StepKind.VERIFY, "", text, (format_diagnose_command(scope.arguments),)))
        steps += _iter_final_steps(scope, results, images)
    return Diagnosis(tuple(results), tuple(steps), tuple(dict.fromkeys(_iter_notes(scope, results))))


def _order_by_target(steps: Sequence[DiagnosisStep], results: Sequence[NodeDiagnosis]) -> list[DiagnosisStep]:
    """Put the hosts with older releases first. If the newer nodes formed a cluster alone, it would refuse them."""
    targets = [(result.node.host, result.decision.target) for result in results if result.decision.target]
    newest = max((target for _, target in targets), default=None)
    older_hosts = {host for host, target in targets if target != newest}
    return sorted(steps, key=lambda step: step.host not in older_hosts)


def _list_members(node: NodeEvidence, nodes: Sequence[NodeEvidence], scope: DiagnosisScope) -> Sequence[NodeEvidence]:
    return nodes if scope.is_adopted else list_cluster_members(node, nodes)


def _iter_final_steps(
    scope: DiagnosisScope, results: Sequence[NodeDiagnosis], images: Sequence[Image]
) -> Iterator[DiagnosisStep]:
    """Yield the upgrade commands, if all nodes belong to one cluster and will be running after recovery."""
    nodes = [result.node for result in results]
    running = [
        result.node.written_by if result.decision.way_out is WayOut.NONE else result.decision.target
        for result in results
    ]
    known = [release for release in running if release is not None]
    if len(known) < len(nodes) or len(_list_members(nodes[0], nodes, scope)) < len(nodes):
        return
    if not scope.is_adopted and (len(nodes) > 1 or has_unexamined_members(nodes)):
        yield make_node_count_step(nodes)
    target = max((*known, *(node.installed for node in nodes if node.installed)))
    if min(known) < target:
        yield from iter_upgrade_steps(scope, nodes, known, target, images)


def _iter_notes(scope: DiagnosisScope, results: Sequence[NodeDiagnosis]) -> Iterator[str]:
    nodes = [result.node for result in results]
    for node in nodes:
        if node.state.is_down and not scope.is_adopted and has_unexamined_members(list_cluster_members(node, nodes)):
            how = "Diagnose them too" if node.kind == "compose" else "Repeat --ssh USER@HOST for each host"
            yield (
                f"The cluster may have more nodes, of unknown versions (seed hosts: {format_names(node.seed_hosts)}). "
                f"{how} before you act: a node cannot rejoin a cluster that has finished an upgrade without it."
            )
        if node.state is ServiceState.RESTARTING and node.installed == node.written_by:
            yield "The restart count includes earlier crashes. Before you stop a node, check that it keeps rising."
        yield from _iter_version_notes(_list_members(node, nodes, scope))
        for keystore in node.traces.keystores if node.state is ServiceState.RUNNING else ():
            if keystore.is_larger:
                yield (
                    f"{node.name} may lack secure settings: its keystore is smaller than the one that was set aside as "
                    f"*.keystore.{keystore.backup_suffix}. To restore them, stop the node and repeat the diagnosis."
                )
        is_replaced = node.written_by and node.installed and node.installed != node.written_by
        if node.state is ServiceState.RUNNING and is_replaced and not node.is_upper_bound:
            problems = "; ".join(cause.description for cause in find_causes(node))
            outcome = f"Do not restart it: {problems}" if problems else "A restart would upgrade it"
            yield f"{node.name} is running {node.written_by}, but {node.installed} is installed. {outcome}."
        elif node.state is ServiceState.RUNNING and node.installed and rejects_index_setting(node, node.installed):
            problems = "; ".join(cause.description for cause in find_causes(node))
            yield f"Upgrade {node.name} instead of restarting it: {problems}."


def _iter_version_notes(members: Sequence[NodeEvidence]) -> Iterator[str]:
    releases = sorted({node.written_by for node in members if node.written_by})
    if len({release.version.major for release in releases}) > 1:
        yield (
            f"The nodes have mixed major versions: {', '.join(map(str, releases))}. Check that GET _cat/nodes lists "
            "every node, and finish the upgrade. Once the last old node stops, it cannot rejoin with its version."
        )
