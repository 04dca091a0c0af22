"""The request options that rules can read."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class RuleOptions:
    """The request options that affect the rules.

    Each field is passed to `RuleInput` under the same name. A task stores the options in its plan, for the rules that
    it runs later. A new field needs a default, which applies to the tasks and jobs that are already stored.

    `backup_check`: whether every index must be in a successful snapshot.
    `snapshot`: False waives an upgrade's snapshots. True, unlike the default, defers `backup_check` until the first.
    `repository`: the repository for them, or empty for the stored or the automatic choice.
    `load_check`: whether to reject the request while the nodes are under load.
    `batch_size`: the maximum number of nodes that stop together.
    `ignore_rules`: the IDs of the rules whose predictions only warn.
    `accepted_findings`: the keys of the findings that were ignored when the request was accepted. From then on, no
    others are. None until then.
    """

    backup_check: bool = False
    snapshot: bool | None = None
    repository: str = ""
    load_check: bool = False
    batch_size: int = 1
    ignore_rules: tuple[str, ...] = ()
    accepted_findings: tuple[str, ...] | None = None
