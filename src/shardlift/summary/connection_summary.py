"""Summaries of a cluster whose nodes are running, but that Shardlift cannot use or fully observe."""

from shardlift.errors import ConnectionProblem
from shardlift.messages.remedy import get_commands
from shardlift.planning.advice.connection import CONNECTION_PHRASES, advise_connection
from shardlift.summary.cluster_state import ClusterProblem, ClusterState
from shardlift.summary.data import ActionKind, Step, Summary, SummaryAction, SummaryState
from shardlift.summary.wording import (
    as_advice,
    as_message,
    format_node_list,
    format_nodes_with_verb,
    text,
    to_sentence,
    truncate_cause,
)

CONNECTION_LABELS: dict[ConnectionProblem | None, str] = {
    ConnectionProblem.CREDENTIALS: "Credentials rejected",
    ConnectionProblem.PRIVILEGES: "Privilege missing",
    ConnectionProblem.LICENSE: "License problem",
    ConnectionProblem.CERTIFICATE: "Certificate problem",
    ConnectionProblem.NO_MASTER: "No master",
}
"""The short name of each problem in which a node does respond."""
_STEP_TITLES = {
    ConnectionProblem.CREDENTIALS: "Replace the credentials",
    ConnectionProblem.PRIVILEGES: "Extend the account's roles",
    ConnectionProblem.LICENSE: "Renew the license",
    ConnectionProblem.CERTIFICATE: "Fix the certificate",
}


def summarize_connection_problem(cluster_state: ClusterState) -> Summary | None:
    """Return the headline, detail and steps, or None if the cluster has a different kind of problem."""
    if cluster_state.problem is ClusterProblem.UNRESPONSIVE:
        return _summarize_unresponsive_members(cluster_state)
    cluster = cluster_state.cluster
    problem = cluster_state.reading.connection_problem
    if problem is None or problem is ConnectionProblem.NO_RESPONSE:
        return None
    headline = text("{} {}", cluster.name, CONNECTION_PHRASES[problem])
    detail = as_message(to_sentence(truncate_cause(cluster_state.reading.problem)))
    if problem is ConnectionProblem.NO_MASTER:  # the steps are those for nodes that are down
        return Summary(
            SummaryState.TROUBLE,
            headline,
            text("An election needs a majority of the master-eligible nodes. {}", detail),
        )
    remedy = advise_connection(cluster, problem)
    adopts = problem in {ConnectionProblem.CREDENTIALS, ConnectionProblem.CERTIFICATE}
    actions = (
        (SummaryAction(ActionKind.ADOPT_AGAIN, "Adopt again", main=True, cluster_id=cluster.id),) if adopts else ()
    )
    steps = [Step(_STEP_TITLES[problem], as_advice(remedy), actions=actions, commands=get_commands(remedy))]
    if problem is ConnectionProblem.CREDENTIALS:
        steps.append(
            Step(
                "Or repair the account in the cluster",
                "To avoid a lockout, Shardlift tries it only every five minutes. Nodes without a master can also "
                "reject valid credentials.",
            )
        )
    return Summary(SummaryState.TROUBLE, headline, detail, steps=tuple(steps))


def _summarize_unresponsive_members(cluster_state: ClusterState) -> Summary:
    names = cluster_state.unresponsive_nodes
    return Summary(
        SummaryState.TROUBLE,
        text("{}: {} in the cluster, but not responding", cluster_state.cluster.name, format_nodes_with_verb(names)),
        "A slow node can recover by itself. The master removes a hung node after about half a minute.",
        steps=(
            Step(text("If this persists, check the load, garbage collection and log of {}", format_node_list(names))),
        ),
    )
