"""The rule that a task destroys no snapshot repository."""

from collections.abc import Iterator

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name, request
from shardlift.messages.remedy import advise
from shardlift.model import Finding, Severity, TaskKind
from shardlift.model.containers import advise_mount
from shardlift.model.repository_storage import DEFAULT_DIRECTORY, Place, Volatility
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.rules.scope import RuleStage, rule

_LOSSES = {
    Volatility.CONTAINER: "is inside the container, and recreating the container deletes it",
    Volatility.PROCESS: "is in a temporary directory, and stopping the node deletes it",
    Volatility.MEMORY: "is in memory, and rebooting the host deletes it",
    Volatility.NODE_DATA: "is among the node's data files, which this task can empty or replace",
}


@rule(
    RuleStage.PLAN | RuleStage.HOSTS,
    verified_if=lambda rule_input: any(storage.places for storage in rule_input.repository_storage.values()),
)
def repositories_survive(rule_input: RuleInput) -> Iterator[Finding]:
    """The task deletes no snapshot repository: none is inside a container, in memory, or in a unit's private `/tmp`.

    This needs host access. Without it, the rule warns before a single node's container is recreated. A revert, a
    rollback and the replacement of a lost host are never refused for this, but report a loss.
    """
    compose_hosts = (report for report in rule_input.hosts.values() if report.installed.kind == "compose")
    has_compose_finding = any(finding.severity is Severity.BLOCK for host in compose_hosts for finding in host.findings)
    for repository, storage in rule_input.repository_storage.items():
        if repository == DEFAULT_DIRECTORY or not storage.has_snapshots:
            continue
        if not storage.places:
            yield from _warn_about_unexamined_container(rule_input, repository)
        for node, place in list_doomed_places(rule_input, repository).items():
            if not (has_compose_finding and place.volatility is Volatility.CONTAINER):  # that saves other files too
                unregister = request("DELETE _snapshot/{}", repository)
                yield blocks(
                    node,
                    reason=f"repository {quote_name(repository)} {describe_loss(place)}",
                    evidence=f"its snapshots are in {quote_name(place.path)}",
                    remedy=advise(
                        "{}; or send {} and lose its snapshots", advise_saving(rule_input, place), unregister
                    ),
                )


def list_doomed_places(rule_input: RuleInput, repository: str) -> dict[str, Place]:
    """Return the repository's directory on each node where the task would delete it."""
    is_restart = rule_input.kind is TaskKind.REBOOTING
    deleted = {
        Volatility.PROCESS: True,
        Volatility.CONTAINER: not is_restart,
        Volatility.MEMORY: rule_input.reboots,
        Volatility.NODE_DATA: not is_restart,
    }
    storage = rule_input.repository_storage.get(repository)
    stopping = {node.name for node in rule_input.nodes_to_stop}
    places = storage.places.items() if storage else ()
    return {
        node: place for node, place in places if node in stopping and place.volatility and deleted[place.volatility]
    }


def advise_saving(rule_input: RuleInput, place: Place) -> str:
    """Return the steps that move a directory. They recreate a container, which may have other files to save."""
    findings = (finding for host in rule_input.hosts.values() for finding in host.findings)
    if any(finding.severity is Severity.BLOCK for finding in findings):
        return advise("first save the files that exist only in the container. After that: {}", place.remedy)
    return place.remedy


def describe_loss(place: Place) -> str:
    assert place.volatility is not None, "the task deletes the place"
    return _LOSSES[place.volatility]


def _warn_about_unexamined_container(rule_input: RuleInput, repository: str) -> Iterator[Finding]:
    """Several nodes need shared storage, which the verification tests."""
    readiness, nodes = rule_input.observation.readiness, rule_input.cluster.nodes
    if readiness and len(nodes) == 1 and readiness.containers and rule_input.kind is TaskKind.UPGRADING:
        yield warns(
            format_names(sorted(readiness.containers)),
            reason=f"Shardlift cannot tell whether repository {quote_name(repository)} outlives the container",
            evidence="the engine does not report whether the repository's directory is on a volume",
            remedy=advise("unless it is, {}", advise_mount("CONTAINER", "PATH_REPO", "./snapshots")),
        )
