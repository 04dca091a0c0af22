"""The rule about the programs that a task runs on the hosts."""

from collections import defaultdict
from collections.abc import Iterator

from shardlift.messages.formatting import format_names
from shardlift.model import Finding, HostReport, TaskKind
from shardlift.model.host_programs import MissingPrograms, Purpose
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.planning.rules.scope import RuleStage, rule


def _has_host_installations(rule_input: RuleInput) -> bool:
    return any(report.installed.kind not in {"", "compose"} for report in rule_input.hosts.values())


@rule(RuleStage.PLAN | RuleStage.HOSTS, verified_if=_has_host_installations)
def host_programs_installed(rule_input: RuleInput) -> Iterator[Finding]:
    """With `--ssh` or `--here`: each host has the programs that the task needs.

    Minimal installations often lack `tar`, `cpio` or `cmp`. The rule only warns if a missing program is needed just
    for the rehearsal. See `shardlift docs hosts#required-programs`.
    """
    nodes = defaultdict[tuple[MissingPrograms, Purpose], list[str]](list)
    for node in rule_input.nodes_to_stop:
        if (host := rule_input.hosts.get(node.name)) is not None:
            nodes[host.missing_programs, _get_program_purposes(rule_input, host)].append(node.name)
    for (missing, purposes), names in nodes.items():
        required = missing.select(purposes)
        if required:
            yield blocks(
                format_names(names),
                reason="the host is missing programs that this task needs",
                evidence=", ".join(required),
                remedy=missing.advise_installation(required),
            )
        optional = [name for name in missing.select(Purpose.REHEARSAL) if name not in required]
        if optional and rule_input.kind is TaskKind.UPGRADING:
            yield warns(
                format_names(names),
                reason="the host is missing programs that the rehearsal needs",
                evidence=", ".join(optional),
                remedy=missing.advise_installation(optional),
            )


def _get_program_purposes(rule_input: RuleInput, host: HostReport) -> Purpose:
    purposes = Purpose.SCRIPT if host.has_operator_script else Purpose.BASIC
    if rule_input.kind is not TaskKind.REBOOTING:
        purposes |= Purpose.BACKUP
    if rule_input.kind is TaskKind.UPGRADING:
        purposes |= Purpose.INSTALL
        if rule_input.downtime:
            purposes |= Purpose.ROLLBACK
    return purposes
