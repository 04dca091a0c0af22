"""The rule about authentication methods that Shardlift cannot test."""

from collections.abc import Iterator
from dataclasses import replace

from shardlift.messages.quoting import quote_name
from shardlift.model import Finding
from shardlift.model.finding import Timing
from shardlift.planning.rules.readiness import find_known_issues, is_release_change
from shardlift.planning.rules.rule_input import RuleInput, warns
from shardlift.planning.rules.scope import UPGRADES, RuleStage, rule

_SECURITY_CONFIG = "/_security/api/securityconfig"


def _has_authentication_data(rule_input: RuleInput) -> bool:
    readiness = rule_input.observation.readiness
    return readiness is not None and readiness.authentication is not None


@rule(RuleStage.PLAN, kinds=UPGRADES, only_if=is_release_change, verified_if=_has_authentication_data)
def logins_tested(rule_input: RuleInput) -> Iterator[Finding]:
    """Warns about authentication methods other than the engine's own user database, such as LDAP, SAML or JWT.

    Shardlift only logs in with its own account, so an upgrade can succeed although users are locked out. Test each
    listed method before you approve the canary or finalize the upgrade; Shardlift repeats the list at those points. On
    OpenSearch, only an account with access to the security REST API can read the methods. Other accounts get a warning
    that the methods are unknown.
    """
    readiness = rule_input.observation.readiness
    if readiness is None:
        return
    if external := [method for method in readiness.authentication or () if not method.internal]:
        names = tuple(f"{quote_name(method.name)} ({method.type})" for method in external)
        warning = warns(
            reason="Shardlift cannot test whether users can still log in after the upgrade",
            evidence=f"untested authentication methods: {', '.join(names)}",
            remedy=_advise_login_test(rule_input),
            timing=Timing.AFTERWARD,
        )
        yield replace(warning, names=names)
    for problem in (problem for path, problem in readiness.read_errors.items() if path.endswith(_SECURITY_CONFIG)):
        issues = [
            f"{rule_input.image.reference} has a known issue: {fault.what} ({fault.source})"
            for fault in find_known_issues(rule_input, assume_authentication=True)
            if fault.authentication is not None
        ]
        yield warns(
            reason="Shardlift cannot read which authentication methods are configured, and cannot test them",
            evidence="; ".join((problem, *issues[:1])),
            remedy="check again with an account whose role is in plugins.security.restapi.roles_enabled; or "
            + _advise_login_test(rule_input),
            timing=Timing.AFTERWARD,
        )


def _advise_login_test(rule_input: RuleInput) -> str:
    if rule_input.canary:
        when = "on the canary, before you approve it"
    elif rule_input.can_save_rollback_data:
        when = "before you finalize the upgrade"
    elif rule_input.downtime:
        when = "as soon as the cluster is back"
    else:
        when = "on the first upgraded node"
    return f"log in with each method and run a search {when}"
