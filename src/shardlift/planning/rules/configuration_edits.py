"""The findings about the edits that Shardlift makes to the nodes' configuration."""

from collections import defaultdict
from collections.abc import Iterator

from shardlift.messages.formatting import format_names, format_release, pluralize
from shardlift.messages.quoting import to_printable
from shardlift.model import Finding
from shardlift.model.configuration_edits import EDITS_REMEDY
from shardlift.model.finding import FindingTopic, Timing
from shardlift.planning.rules.removed_settings import has_blocking_node_setting
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns


def report_configuration_edits(rule_input: RuleInput) -> Iterator[Finding]:
    """Yield at most one finding, which lists each edit once for all nodes."""
    image = rule_input.image
    nodes_by_edit = defaultdict[str, list[str]](list)
    for node in rule_input.nodes_to_stop:
        host = rule_input.hosts.get(node.name)
        for edit in dict.fromkeys(host.config_edits.get(image.version, ()) if host else ()):
            nodes_by_edit[edit].append(node.name)
    if not nodes_by_edit:
        return
    edits = [
        edit if len(names) == len(rule_input.cluster.nodes) else f"{edit} (only on {', '.join(names)})"
        for edit, names in nodes_by_edit.items()
    ]
    yield warns(
        reason=f"Shardlift will change the configuration for {format_release(image.reference)}",
        evidence=f"{pluralize(len(edits), 'edit')} with the upgrade to {image.version}",
        details=map(to_printable, edits),
        remedy=EDITS_REMEDY,
        timing=Timing.AFTERWARD,
        topic=FindingTopic.CONFIGURATION_EDITS,
    )


def report_untranslatable_files(rule_input: RuleInput) -> Iterator[Finding]:
    """Block for the problems that only the files show, such as a variable where Shardlift needs a value."""
    nodes = defaultdict[tuple[str, str], list[str]](list)
    for node in rule_input.nodes_to_stop:
        host = rule_input.hosts.get(node.name)
        if host and (problem := host.config_problems.get(rule_input.image.version)):
            nodes[problem].append(node.name)
    for (cause, remedy), names in () if nodes and has_blocking_node_setting(rule_input) else nodes.items():
        yield blocks(
            format_names(names),
            reason=f"Shardlift cannot adapt the configuration to {format_release(rule_input.image.reference)}",
            evidence=cause,
            remedy=remedy,
        )
