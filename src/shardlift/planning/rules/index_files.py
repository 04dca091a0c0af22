"""The rule about the files that a shard needs on its host, such as word lists."""

from collections import defaultdict
from collections.abc import Iterator, Mapping

from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.model import Finding, Observation
from shardlift.model.analysis_files import list_analysis_files
from shardlift.planning.allocation.eligibility import find_eligible_nodes
from shardlift.planning.rules.rule_input import RuleInput, predicts_harm, warns
from shardlift.planning.rules.scope import RuleStage, rule

RESTORE_FILE = "put the file on that host, relative to the configuration directory, and let the engine's user read it"


def group_indices_by_file(observation: Observation) -> Mapping[str, list[str]]:
    """Return the open indices that read each file."""
    users = defaultdict[str, list[str]](list)
    for index in observation.indices:
        for path in () if index.closed else list_analysis_files(index.settings):
            users[path].append(index.name)
    return users


@rule(
    RuleStage.PLAN | RuleStage.HOSTS | RuleStage.NODE,
    verified_if=lambda rule_input: bool(rule_input.missing_files),
    ignorable="a missing file",
)
def index_files_present(rule_input: RuleInput) -> Iterator[Finding]:
    """With host access: each data node can read the word lists, synonyms and dictionaries of its indices.

    A running shard does not read them again, but fails to open without them. The rule blocks if a node to be stopped
    has a shard that needs a missing file. It warns for a node that could receive such a shard, if your script could
    provide the file, and during a repair.
    """
    if not any(rule_input.missing_files.values()):
        return
    observation = rule_input.observation
    users, eligible = group_indices_by_file(observation), find_eligible_nodes(observation)
    stopping = {node.name for node in rule_input.nodes_to_stop}
    for name, paths in rule_input.missing_files.items():
        own = {copy.index for copy in observation.get_node_copies(name)}
        is_down = name not in observation.members
        for path in paths:
            if reopened := [index for index in users[path] if index in own and name in stopping]:
                yield (warns if rule_input.runs_script else predicts_harm)(
                    name,
                    reason="the host lacks a file, so these indices would not open after the restart",
                    evidence=describe_missing_file(path, reopened),
                    remedy=RESTORE_FILE,
                )
            elif possible := [index for index in users[path] if is_down or name in eligible[index]]:
                yield warns(
                    name,
                    reason="the host lacks a file, so the node cannot open a shard of these indices",
                    evidence=describe_missing_file(path, possible),
                    remedy=RESTORE_FILE,
                )


def describe_missing_file(path: str, indices: list[str]) -> str:
    return f"{quote_name(path)} is read by {format_names([*map(quote_name, indices)])}"
