"""Rules about what would keep a node from starting again on its host."""

from __future__ import annotations

from collections.abc import Iterator

from shardlift.model import EngineKind, Finding, HostReport, TaskKind
from shardlift.planning.rules.rule_input import RuleInput, blocks, warns
from shardlift.text.printed import command
from shardlift.text.readable import some
from shardlift.text.remedy import advise

_CERTIFICATE_S = 14 * 86_400
_CLOCK_S = 60


def node_can_start(rule_input: RuleInput) -> Iterator[Finding]:
    """With access to the hosts: each node that stops can start again.

    It blocks if the unit finds no password for the keystore, or if a reboot would remove a variable that only
    `systemctl set-environment` has. It warns of a password on tmpfs before a reboot. Before a restart or a replacement,
    it also blocks for a masked unit and an expired transport certificate. There it warns of files that have changed
    since the last start, of a host that does not answer, and of what `hosts_ready` says about the host. The rule only
    warns if your script or a command of the unit could remove the cause before the start.

    It also blocks a task that empties a node if a file system is mounted inside the engine's data, or the host agent is
    too old. Before an upgrade with a canary, that is a warning, because only a rejection empties the node.
    """
    stopping = {node.name for node in rule_input.to_stop}
    for name, host in rule_input.hosts.items():
        if name not in stopping:
            continue
        yield from _check_emptying(name, host, rule_input)
        if host.unasked:
            yield warns(
                name,
                reason="nobody knows whether the node can start again, because Shardlift cannot ask its host",
                evidence=host.unasked,
                remedy="remove this cause and check again: the task needs that host, too",
            )
            continue
        yield from _password_found(name, host, rule_input)
        if rule_input.kind is TaskKind.UPGRADING:  # it has `hosts_ready` and the rehearsal
            continue
        yield from host_quiet(name, host, rule_input)
        if host.untried:
            yield warns(
                name,
                reason="files have changed since the node's last start, so no start has tried them",
                evidence=some(host.untried),
                remedy="check them first: if one has a mistake, the node stays down until you correct it",
            )


def _check_emptying(name: str, host: HostReport, rule_input: RuleInput) -> Iterator[Finding]:
    if host.cannot_empty is None or rule_input.downtime:
        return
    cause, remedy = host.cannot_empty
    if rule_input.wipes:
        yield blocks(name, reason="the node's data path cannot be emptied safely", evidence=cause, remedy=remedy)
    elif rule_input.canary and rule_input.kind is TaskKind.UPGRADING:
        yield warns(name, reason="a canary on this host could not be rejected", evidence=cause, remedy=remedy)


def _password_found(name: str, host: HostReport, rule_input: RuleInput) -> Iterator[Finding]:
    """Yield why the unit would not find the password. The vendors' units open its file even if nothing needs it."""
    source, needed = host.password, host.keystore == "password"
    variable = f"{'OPENSEARCH' if rule_input.image.engine is EngineKind.OPENSEARCH else 'ES'}_KEYSTORE_PASSPHRASE_FILE"
    edit = command("sudo systemctl edit {}", host.unit or "UNIT")
    in_unit = advise(
        "name a file with the password in the unit: `{}`, then [Service] Environment={}=FILE", edit, variable
    )
    forgotten = rule_input.reboots and source.named_by == "manager"
    certain = source.certain and not host.scripted
    report, outcome = (blocks, "cannot") if certain else (warns, "may not")
    if needed and not source.named_by:
        yield report(
            name,
            reason=f"the node {outcome} start again: its keystore has a password, and its unit names none",
            evidence=f"{variable} is not set",
            remedy=in_unit,
        )
    elif forgotten:
        if needed:
            yield report(
                name,
                reason=f"the node {outcome} start after the reboot, which removes the password of its keystore",
                evidence=f"only `systemctl set-environment` has {variable if source.file else 'KEYSTORE_PASSWORD'}",
                remedy=in_unit,
            )
    elif source.missing:
        yield report(
            name,
            reason=f"the node {outcome} start again: it cannot read the file with the password of its keystore",
            evidence=f"{variable} names {source.file}",
            remedy="put the file back, and let the engine's user read it",
        )
    elif source.volatile and rule_input.reboots:
        yield warns(
            name,
            reason="the reboot removes the file with the password of the keystore, and the node needs it to start",
            evidence=f"{source.file} is on tmpfs",
            remedy="move the file to a disk, unless a program of yours writes it at each boot",
        )


def host_quiet(name: str, host: HostReport, rule_input: RuleInput) -> Iterator[Finding]:
    """Yield what could keep the node from coming back. Shardlift copes with the rest."""
    now_s, upgrades = rule_input.seen.at.timestamp(), rule_input.kind is TaskKind.UPGRADING
    unit = host.unit or "UNIT"
    # Each removes only its own kind of mask. A masked unit cannot be enabled.
    unmask = command("sudo systemctl unmask {} && sudo systemctl unmask --runtime {}", unit, unit)
    enable = command("sudo systemctl enable {}", unit)
    if host.masked and not upgrades:
        yield (warns if host.scripted else blocks)(
            name,
            reason="systemd would not start the engine again",
            evidence="its unit is masked",
            remedy=advise("run `{}` on the host", unmask),
        )
    elif host.masked or not host.enabled:
        yield warns(
            name,
            reason="systemd would not start the engine after a reboot",
            evidence="its unit is masked" if host.masked else "its unit is disabled",
            remedy=advise(
                "run `{}` on the host, unless this is intended", " && ".join([unmask] * host.masked + [enable])
            ),
        )
    if host.interferes:
        yield warns(
            name,
            reason="other programs could restart the engine, upgrade it or rewrite its files meanwhile",
            evidence=", ".join(host.interferes),
            remedy=f"stop them during the {'upgrade' if upgrades else 'task'}",
        )
    if abs(host.ahead_s) > _CLOCK_S:
        yield warns(
            name,
            reason="the clock of the host is wrong, or that of Shardlift",
            evidence=f"they differ by {abs(host.ahead_s) / 60:.0f} minutes; the host is "
            f"{'ahead' if host.ahead_s > 0 else 'behind'}",
            remedy="correct it, or nodes may refuse each other's certificates: `timedatectl` shows whether it is "
            "synchronized",
        )
    for file, end_s in host.certificates:
        if end_s is not None and end_s - now_s < _CERTIFICATE_S:
            needed = upgrades or (file in host.transport_certificates and not host.scripted)
            yield (blocks if end_s < now_s and needed else warns)(
                name,
                reason="a certificate has expired, so the node may not return after its restart"
                if end_s < now_s
                else "a certificate expires soon",
                evidence=f"{file}, in {(end_s - now_s) / 86_400:.0f} days",
                remedy="renew it on all nodes first",
            )
