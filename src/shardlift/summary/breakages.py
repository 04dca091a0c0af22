"""The steps for the repositories and dependent units that a task has left broken."""

from dataclasses import replace

from shardlift.messages.quoting import command, quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import Cluster
from shardlift.model.breakage import Breakage, BreakageKind
from shardlift.model.containers import advise_adoption
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import Step, Summary, SummaryState
from shardlift.summary.wording import as_message, text, to_sentence


def add_breakage_steps(summary: Summary, cluster_state: ClusterState) -> Summary:
    """Ask an operator to repair them. Any other need of the cluster, and unfinished work, keep the headline."""
    if not (breakages := cluster_state.breakages):
        return summary
    cluster = cluster_state.cluster
    summary = replace(summary, steps=(*summary.steps, *(_build_step(breakage, cluster) for breakage in breakages)))
    has_other_need = cluster_state.problem or cluster_state.held_canary or cluster_state.unrotated_repositories
    if cluster_state.is_idle and not has_other_need:
        headline = text("{} needs an operator: {}", cluster.name, describe_breakages(breakages))
        return replace(summary, state=SummaryState.NEEDS_OPERATOR, sentence=headline, actions=())
    return summary


def describe_breakages(breakages: tuple[Breakage, ...]) -> str:
    first, *others = breakages
    name = quote_name(first.name) if first.kind is BreakageKind.UNIT else f"repository {quote_name(first.name)}"
    return as_message(f"{name} and {len(others)} more no longer work" if others else f"{name} no longer works")


def _build_step(breakage: Breakage, cluster: Cluster) -> Step:
    name = breakage.name
    if breakage.kind is BreakageKind.UNIT:
        title = "Start the dependent unit"
        remedy = advise(
            "on that host, `{}` shows the cause. Then run `{}`. If you no longer need it, run `{}`",
            command("sudo journalctl -n 50 -u {}", name),
            command("sudo systemctl start {}", name),
            advise_adoption(cluster),
        )
    elif breakage.kind is BreakageKind.SNAPSHOTS:
        title = "Take a new snapshot"
        remedy = advise(
            "bring back its files; or register it again on storage that outlives the nodes, and run "
            "`shardlift snapshot create {} --repository {}`",
            cluster.name,
            name,
        )
    else:
        title = "Repair the snapshot repository"
        remedy = advise(
            "correct its settings or its storage, until `{}` succeeds. If the engine has disabled it, unregister it, "
            "and register it again",
            request("POST _snapshot/{}/_verify", name),
        )
    return Step(title, as_message(f"{to_sentence(breakage.problem)} {to_sentence(remedy)}"), commands=remedy.commands)
