"""Tests for findings about the authentication methods in the security configuration or realm settings."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from shardlift.engine.authentication import parse_domains, parse_realms, security_config_call
from shardlift.model import HostSeen, Readiness, Severity, TaskKind, Version
from shardlift.planning.rules.lists import check_plan, rules_held
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import NAMES, NEW, member, rule_input, to_elasticsearch_9

BLOCK, WARN = Severity.BLOCK, Severity.WARN
MEMBER_OF = {"rolesearch_enabled": False}
NESTED = {**MEMBER_OF, "resolve_nested_roles": True}
REALMS = "xpack.security.authc.realms."


def login_domain(authenticator: str, backend: str, *, enabled: bool = True) -> dict[str, Any]:
    return {
        "http_enabled": enabled,
        "http_authenticator": {"type": authenticator},
        "authentication_backend": {"type": backend},
    }


def with_domains(authc: dict[str, Any], authz: dict[str, Any], target: str = "3.8.0", **more: object) -> RuleInput:
    methods = parse_domains({"config": {"dynamic": {"authc": authc, "authz": authz}}})
    image = replace(NEW, version=Version.parse(target))
    return rule_input(readiness=Readiness(authentication=methods), image=image, **more)


def with_ldap(
    target: str, config: dict[str, object], *, users: str = "ldap", roles: str = "ldap", **more: object
) -> RuleInput:
    groups = {"http_enabled": True, "authorization_backend": {"type": roles, "config": config}}
    return with_domains({"directory": login_domain("basic", users)}, {"groups": groups}, target, **more)


def list_methods(asked: RuleInput) -> list[str]:
    return [one.evidence.partition(": ")[2] for one in check_plan(asked) if one.rule == "logins_tested"]


def is_blocked(asked: RuleInput) -> bool:
    return any((one.rule, one.severity) == ("known_faults", BLOCK) for one in check_plan(asked))


@pytest.mark.parametrize(
    ("config", "affected"),
    [
        (MEMBER_OF, ["3.1.0", "3.4.0", "3.5.0", "3.6.0"]),
        ({"rolesearch_enabled": "false", "userrolename": "isMemberOf"}, ["3.1.0", "3.4.0", "3.5.0", "3.6.0"]),
        (NESTED, ["3.1.0", "3.4.0"]),
        ({**NESTED, "rolename": "dn"}, ["3.1.0", "3.4.0"]),
        ({**MEMBER_OF, "rolename": "dn"}, []),
        ({**MEMBER_OF, "userrolename": "disabled"}, []),
        ({}, []),
    ],
)
def test_the_ldap_bug_blocks_only_the_affected_releases(config: dict[str, object], affected: list[str]) -> None:
    releases = ("2.19.6", "3.0.0", "3.1.0", "3.4.0", "3.5.0", "3.6.0", "3.7.0", "3.8.0")
    assert [one for one in releases if is_blocked(with_ldap(one, config))] == affected


def test_the_ldap_bug_needs_an_ldap_login_and_the_first_role_backend() -> None:
    assert is_blocked(with_ldap("3.4.0", MEMBER_OF, users="ldap2"))
    assert not is_blocked(with_ldap("3.4.0", MEMBER_OF, users="intern"))
    assert not is_blocked(with_ldap("3.4.0", MEMBER_OF, roles="ldap2"))
    assert not is_blocked(with_ldap("3.6.0", MEMBER_OF, nodes=tuple(member(name, "3.4.0") for name in NAMES)))


def test_only_enabled_external_domains_are_listed() -> None:
    authc = {
        "local": login_domain("basic", "intern"),
        "default": login_domain("basic", "org.opensearch.security.auth.internal.InternalAuthenticationBackend"),
        "retired": login_domain("kerberos", "noop", enabled=False),
    }
    assert check_plan(with_domains(authc, {})) == ()
    authc |= {"sso": login_domain("saml", "noop"), "proxy": login_domain("proxy", "internal")}
    assert list_methods(with_domains(authc, {})) == ["proxy (proxy), sso (saml)"]
    assert check_plan(with_domains(authc, {}, kind=TaskKind.REBOOTING, chosen=frozenset(NAMES[:1]))) == ()


def test_a_disabled_security_plugin_has_no_methods() -> None:
    assert parse_domains({"error": "no handler found for uri [/_plugins/_security/api/securityconfig]"}) == ()


@pytest.mark.parametrize(("target", "mentions_bug"), [("3.4.0", True), ("3.8.0", False)])
def test_an_unreadable_configuration_only_warns(target: str, mentions_bug: bool) -> None:
    ready = Readiness(unread={security_config_call("_plugins").path: "403"})
    asked = rule_input(readiness=ready, image=replace(NEW, version=Version.parse(target)))
    (finding,) = check_plan(asked)
    assert (finding.rule, finding.severity, "5832" in finding.evidence) == ("logins_tested", WARN, mentions_bug)


def test_the_rule_has_not_passed_if_the_methods_are_unknown() -> None:
    assert "logins_tested" not in rules_held(rule_input(readiness=Readiness()), ())
    assert "logins_tested" in rules_held(rule_input(readiness=Readiness(authentication=())), ())


def with_realms(settings: dict[str, str], target: str = "9.2.4") -> RuleInput:
    methods = parse_realms([HostSeen(name, settings, 21, own_java=False) for name in NAMES])
    asked = to_elasticsearch_9(readiness=Readiness(deprecations=(), authentication=methods))
    return replace(asked, image=replace(asked.image, version=Version.parse(target)))


@pytest.mark.parametrize(
    "realms",
    [
        {
            "file.a.order": "0",
            "ldap.b.order": "1",
            "ldap.b.ssl.type": "x",
            "pki.c.order": "2",
            "pki.c.enabled": "false",
        },
        {"a.type": "file", "b.type": "ldap", "b.ssl.keystore.type": "x", "c.type": "pki", "c.enabled": "false"},
    ],
    ids=["7 and later", "6"],
)
def test_only_enabled_external_realms_are_listed(realms: dict[str, str]) -> None:
    settings = {REALMS + key: value for key, value in realms.items()}
    assert list_methods(with_realms(settings)) == ["b (ldap)"]
    assert list_methods(with_realms({**settings, "xpack.security.enabled": "false"})) == []


def test_the_active_directory_bug_needs_such_a_realm_or_unknown_realms() -> None:
    def warns(asked: RuleInput) -> bool:
        return "known_faults" in {one.rule for one in check_plan(asked)}

    without = with_realms({}, "9.0.0")
    unknown = replace(without, seen=replace(without.seen, readiness=Readiness(deprecations=())))
    assert (warns(without), warns(unknown)) == (False, True)
    assert warns(with_realms({f"{REALMS}active_directory.office.order": "1"}, "9.0.0"))
