"""The finding that lists Shardlift's edits of the nodes' configuration, and how to recognize it in a stored task."""

from collections.abc import Iterable

from shardlift.messages.shared_causes import EDITS_REASON
from shardlift.model.finding import Finding

EDITS_REMEDY = "if configuration management such as Ansible or Puppet deploys these files, make the same edits there"


def list_configuration_edits(findings: Iterable[Finding]) -> tuple[str, ...]:
    """Return one line for each edit: the file, the change, and the nodes unless it applies to all of them."""
    return tuple(
        dict.fromkeys(
            edit for finding in findings if finding.reason.startswith(EDITS_REASON) for edit in finding.details
        )
    )
