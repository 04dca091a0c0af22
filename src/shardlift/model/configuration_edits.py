"""The finding that lists Shardlift's edits of the nodes' configuration."""

from collections.abc import Iterable

from shardlift.model.finding import Finding, FindingTopic

EDITS_REMEDY = "if configuration management such as Ansible or Puppet deploys these files, make the same edits there"


def list_configuration_edits(findings: Iterable[Finding]) -> tuple[str, ...]:
    """Return one line for each edit: the file, the change, and the nodes unless it applies to all of them."""
    lists = (finding.details for finding in findings if finding.topic is FindingTopic.CONFIGURATION_EDITS)
    return tuple(dict.fromkeys(edit for edits in lists for edit in edits))
