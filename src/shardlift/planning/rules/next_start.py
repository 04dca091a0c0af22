"""Rules about host problems that would prevent a node from starting again."""

from collections.abc import Iterator
from datetime import UTC, datetime

from shardlift.messages.formatting import format_names, pluralize
from shardlift.messages.quoting import command, quote_name
from shardlift.messages.remedy import advise
from shardlift.model import EngineKind, Finding, HostReport, Readiness, TaskKind
from shardlift.model.security_default import KEEP_SECURITY_REMEDY, SECURITY
from shardlift.planning.advice.discovery import advise_setting
from shardlift.planning.rules.rule_input import RuleInput, blocks, informs, predicts_failed_start, warns
from shardlift.planning.rules.scope import RuleStage, has_host_reports, rule
from shardlift.planning.rules.versions import check_installed_version
from shardlift.releases.removed_settings import find_removed_setting

_CERTIFICATE_S = 14 * 86_400
_CLOCK_S = 60
_SECURE_BY_DEFAULT = 8


@rule(
    RuleStage.PLAN | RuleStage.HOSTS,
    verified_if=has_host_reports,
    ignorable="an expired certificate, a missing keystore password, an `-E` option or the security default",
)
def node_can_start(rule_input: RuleInput) -> Iterator[Finding]:
    """With host access: each node to be stopped can start again.

    The rule blocks if the unit has no keystore password. Before a reboot, it blocks if that would clear a variable that
    was only set with `systemctl set-environment`, and warns about a password file on tmpfs.

    Before a restart or a replacement, it also blocks for a masked unit or an expired transport certificate. It then
    warns about changed files that no rehearsal has tested, an unreachable host, and the host findings of `hosts_ready`.

    The rule only warns if your script or a command in the unit could fix the cause before the start. It names the
    running units that stop together with the engine.

    It also blocks a task that empties a node if a file system is mounted inside the engine's data. Before an upgrade
    with a canary, that is a warning, because only a rejection empties the node.

    It blocks an upgrade if the target rejects an `-E` option in the node's command, or if Elasticsearch 8 would enable
    security because `xpack.security.enabled` is not set.

    If the installed version is not the running one, the rule blocks every task that would start the node without
    upgrading it. An upgrade gets a warning, and a second one if the running version could not be restored. See
    `shardlift docs hosts#installed-and-running-versions`.
    """
    stopping = {node.name for node in rule_input.nodes_to_stop}
    awaited = "all nodes have" if rule_input.downtime else "the node has"
    for name, host in rule_input.hosts.items():
        if name not in stopping:
            continue
        yield from _check_data_path_can_be_emptied(name, host, rule_input)
        if host.unreachable_reason:
            yield warns(
                name,
                reason="Shardlift cannot query the host, so it cannot verify that the node will start again",
                evidence=host.unreachable_reason,
                remedy="fix the cause and check again, because the task also needs that host",
            )
            continue
        if host.dependent_units:
            yield informs(
                name,
                reason="these units stop together with the engine",
                evidence=format_names([*map(quote_name, host.dependent_units)]),
                remedy=f"Shardlift starts them again when {awaited} rejoined",
            )
        yield from check_installed_version(name, host, rule_input)
        yield from _check_keystore_password(name, host, rule_input)
        if rule_input.kind is TaskKind.UPGRADING:
            yield from _check_untranslated_settings(name, host, rule_input)
            continue  # `hosts_ready` and the rehearsal cover the rest
        yield from check_host_environment(name, host, rule_input)
        if host.files_changed_since_start and (host.rehearsal is None or host.rehearsal.starts is None):
            yield warns(
                name,
                reason="configuration files have changed since the node last started",
                evidence=format_names(host.files_changed_since_start),
                remedy="check them first: if one is invalid, the node stays down until you fix it",
            )


def _check_untranslated_settings(name: str, host: HostReport, rule_input: RuleInput) -> Iterator[Finding]:
    config = rule_input.discovery.get(name)
    node = rule_input.observation.find_node(name)
    target = rule_input.image
    if config is None or config.read_error or node is None:
        return
    report = warns if config.uncertainty else predicts_failed_start
    for key in sorted(config.option_names):
        if removed := find_removed_setting(key, target.engine, target.version):
            yield report(
                name,
                reason=f"{target.reference} rejects an -E option in the node's command, which Shardlift does not edit",
                evidence=key,
                remedy=str(removed.alternative)
                if removed.decide
                else f"move the setting from the command of {host.unit} to {target.engine}.yml",
            )
    is_reported = host.rehearsal is not None or config.service  # both have translated the settings already
    enables = (
        target.engine is EngineKind.ELASTICSEARCH and node.version.major < _SECURE_BY_DEFAULT <= target.version.major
    )
    if enables and not is_reported and SECURITY not in config.settings:
        yield predicts_failed_start(
            name,
            reason=f"{target.reference} enables security by default, which requires TLS between nodes",
            evidence=f"{SECURITY} is not set",
            remedy=advise("{}; or set up TLS, and set it to true", advise_setting(config, SECURITY, "false"))
            if _is_known_to_be_unsecured(rule_input.observation.readiness)
            else KEEP_SECURITY_REMEDY,
        )


def _is_known_to_be_unsecured(readiness: Readiness | None) -> bool:
    """Return whether Shardlift needs no login. Client certificates and anonymous access require security settings."""
    if readiness is None or readiness.sends_credentials or readiness.unknown_settings:
        return False
    return not any(key.startswith("xpack.security.") for host in readiness.hosts for key in host.settings)


def _check_data_path_can_be_emptied(name: str, host: HostReport, rule_input: RuleInput) -> Iterator[Finding]:
    if host.cannot_empty is None or rule_input.downtime:
        return
    cause, remedy = host.cannot_empty
    if rule_input.wipes_data:
        yield blocks(name, reason="the node's data path cannot be emptied safely", evidence=cause, remedy=remedy)
    elif rule_input.canary and rule_input.kind is TaskKind.UPGRADING:
        yield warns(name, reason="a canary on this host could not be rejected", evidence=cause, remedy=remedy)


def _check_keystore_password(name: str, host: HostReport, rule_input: RuleInput) -> Iterator[Finding]:
    """Yield findings if the systemd unit could not read the keystore password at the next start.

    The vendors' units open the password file even if the keystore does not need it.
    """
    source = host.password
    needed = host.keystore == "password"
    variable = f"{'OPENSEARCH' if rule_input.image.engine is EngineKind.OPENSEARCH else 'ES'}_KEYSTORE_PASSPHRASE_FILE"
    edit = command("sudo systemctl edit {}", host.unit or "UNIT")
    in_unit = advise("set a password file in the unit: `{}`, then [Service] Environment={}=FILE", edit, variable)
    forgotten = rule_input.reboots and source.configured_by == "manager"
    certain = source.has_vendor_command and not host.has_operator_script
    report, outcome = (predicts_failed_start, "cannot") if certain else (warns, "may not")
    if needed and not source.configured_by:
        yield report(
            name,
            reason=f"the node {outcome} start again: its keystore has a password, but its unit does not provide one",
            evidence=f"{variable} is not set",
            remedy=in_unit,
        )
    elif forgotten:
        if needed:
            yield report(
                name,
                reason=f"the node {outcome} start after the reboot, which clears its keystore password",
                evidence=f"{variable if source.file else 'KEYSTORE_PASSWORD'} is only set with `systemctl "
                "set-environment`",
                remedy=in_unit,
            )
    elif source.missing:
        yield report(
            name,
            reason=f"the node {outcome} start again: it cannot read its keystore password file",
            evidence=f"{variable} points to {source.file}",
            remedy="restore the file, and make it readable by the engine's user",
        )
    elif source.volatile and rule_input.reboots:
        yield warns(
            name,
            reason="the reboot deletes the keystore password file, which the node needs to start",
            evidence=f"{source.file} is on tmpfs",
            remedy="move the file to persistent storage, unless it is recreated at every boot",
        )


def check_host_environment(name: str, host: HostReport, rule_input: RuleInput) -> Iterator[Finding]:
    """Yield findings about the host's unit, other programs, clock and certificates that could prevent a rejoin."""
    now_s = rule_input.observation.at.timestamp()
    upgrades = rule_input.kind is TaskKind.UPGRADING
    unit = host.unit or "UNIT"
    # Each unmask command removes only its own kind of mask. A masked unit cannot be enabled.
    unmask = command("sudo systemctl unmask {} && sudo systemctl unmask --runtime {}", unit, unit)
    enable = command("sudo systemctl enable {}", unit)
    if host.masked and not upgrades:
        yield (warns if host.has_operator_script else blocks)(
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
            reason="other programs could restart the engine, upgrade it or rewrite its files during the task",
            evidence=", ".join(host.interferes),
            remedy=f"stop them during the {'upgrade' if upgrades else 'task'}",
        )
    if abs(host.ahead_s) > _CLOCK_S:
        yield warns(
            name,
            reason="the clocks of the host and Shardlift disagree",
            evidence=f"they differ by {abs(host.ahead_s) / 60:.0f} minutes; the host is "
            f"{'ahead' if host.ahead_s > 0 else 'behind'}",
            remedy="synchronize the clock, or nodes may reject each other's certificates; see `timedatectl`",
        )
    for file, end_s in host.certificates:
        if end_s is not None and end_s - now_s < _CERTIFICATE_S:
            days = (end_s - now_s) / 86_400
            needed = upgrades or (file in host.transport_certificates and not host.has_operator_script)
            yield (predicts_failed_start if end_s < now_s and needed else warns)(
                name,
                reason="a certificate has expired, so the node may not rejoin after its restart"
                if end_s < now_s
                else "a certificate expires soon",
                evidence=f"{file}, on {datetime.fromtimestamp(end_s, UTC):%Y-%m-%d %H:%M} UTC"
                if end_s < now_s
                else f"{file}, in {pluralize(round(days), 'day')}",
                remedy="renew it on all nodes first",
            )
