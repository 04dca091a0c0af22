"""Tests for findings about the authentication methods in the security configuration or realm settings."""

from dataclasses import replace
from typing import Any

import pytest

from shardlift.engine.authentication import build_security_config_call, parse_domains, parse_realms
from shardlift.model import ObservedHost, Readiness, Severity, TaskKind, Version
from shardlift.planning.rules.registry import check_plan, list_passed_rules
from shardlift.planning.rules.rule_input import RuleInput
from tests.support.clusters.observations import (
    NAMES,
    NEW,
    make_elasticsearch_9_input,
    make_observed_node,
    make_rule_input,
)

BLOCK, WARN = Severity.BLOCK, Severity.WARN
MEMBER_OF = {"rolesearch_enabled": False}
NESTED = {**MEMBER_OF, "resolve_nested_roles": True}
REALMS = "xpack.security.authc.realms."


def make_auth_domain(authenticator: str, backend: str, *, enabled: bool = True) -> dict[str, Any]:
    return {
        "http_enabled": enabled,
        "http_authenticator": {"type": authenticator},
        "authentication_backend": {"type": backend},
    }


def make_input_with_domains(
    authc: dict[str, Any], authz: dict[str, Any], target: str = "3.8.0", **more: object
) -> RuleInput:
    methods = parse_domains({"config": {"dynamic": {"authc": authc, "authz": authz}}})
    image = replace(NEW, version=Version.parse(target))
    return make_rule_input(readiness=Readiness(authentication=methods), image=image, **more)


def make_input_with_ldap(
    target: str, config: dict[str, object], *, users: str = "ldap", roles: str = "ldap", **more: object
) -> RuleInput:
    groups = {"http_enabled": True, "authorization_backend": {"type": roles, "config": config}}
    return make_input_with_domains({"directory": make_auth_domain("basic", users)}, {"groups": groups}, target, **more)


def list_methods(inputs: RuleInput) -> list[str]:
    return [finding.evidence.partition(": ")[2] for finding in check_plan(inputs) if finding.rule == "logins_tested"]


def is_blocked(inputs: RuleInput) -> bool:
    return any((finding.rule, finding.severity) == ("known_faults", BLOCK) for finding in check_plan(inputs))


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
def test_ldap_bug_blocks_only_affected_releases(config: dict[str, object], affected: list[str]) -> None:
    releases = ("2.19.6", "3.0.0", "3.1.0", "3.4.0", "3.5.0", "3.6.0", "3.7.0", "3.8.0")
    assert [release for release in releases if is_blocked(make_input_with_ldap(release, config))] == affected


def test_ldap_bug_requires_ldap_authentication_and_role_backend() -> None:
    assert is_blocked(make_input_with_ldap("3.4.0", MEMBER_OF, users="ldap2"))
    assert not is_blocked(make_input_with_ldap("3.4.0", MEMBER_OF, users="intern"))
    assert not is_blocked(make_input_with_ldap("3.4.0", MEMBER_OF, roles="ldap2"))
    assert not is_blocked(
        make_input_with_ldap("3.6.0", MEMBER_OF, nodes=tuple(make_observed_node(name, "3.4.0") for name in NAMES))
    )


def test_only_enabled_external_domains_are_listed() -> None:
    authc = {
        "local": make_auth_domain("basic", "intern"),
        "default": make_auth_domain("basic", "org.opensearch.security.auth.internal.InternalAuthenticationBackend"),
        "retired": make_auth_domain("kerberos", "noop", enabled=False),
    }
    assert check_plan(make_input_with_domains(authc, {})) == ()
    authc |= {"sso": make_auth_domain("saml", "noop"), "proxy": make_auth_domain("proxy", "internal")}
    assert list_methods(make_input_with_domains(authc, {})) == ["proxy (proxy), sso (saml)"]
    assert (
        check_plan(make_input_with_domains(authc, {}, kind=TaskKind.REBOOTING, selected_nodes=frozenset(NAMES[:1])))
        == ()
    )


def test_disabled_security_plugin_has_no_auth_methods() -> None:
    assert parse_domains({"error": "no handler found for uri [/_plugins/_security/api/securityconfig]"}) == ()


@pytest.mark.parametrize(("target", "mentions_bug"), [("3.4.0", True), ("3.8.0", False)])
def test_unreadable_security_config_only_warns(target: str, mentions_bug: bool) -> None:
    readiness = Readiness(read_errors={build_security_config_call("_plugins").path: "403"})
    inputs = make_rule_input(readiness=readiness, image=replace(NEW, version=Version.parse(target)))
    (finding,) = check_plan(inputs)
    assert (finding.rule, finding.severity, "5832" in finding.evidence) == ("logins_tested", WARN, mentions_bug)


def test_auth_rule_is_not_marked_passed_if_methods_are_unknown() -> None:
    assert "logins_tested" not in list_passed_rules(make_rule_input(readiness=Readiness()), ())
    assert "logins_tested" in list_passed_rules(make_rule_input(readiness=Readiness(authentication=())), ())


def make_input_with_realms(settings: dict[str, str], target: str = "9.2.4") -> RuleInput:
    methods = parse_realms([ObservedHost(name, settings, 21, has_custom_java=False) for name in NAMES])
    inputs = make_elasticsearch_9_input(readiness=Readiness(deprecations=(), authentication=methods))
    return replace(inputs, image=replace(inputs.image, version=Version.parse(target)))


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
    assert list_methods(make_input_with_realms(settings)) == ["b (ldap)"]
    assert list_methods(make_input_with_realms({**settings, "xpack.security.enabled": "false"})) == []


def test_active_directory_bug_warns_if_realm_is_present_or_unknown() -> None:
    def has_known_issue(inputs: RuleInput) -> bool:
        return "known_faults" in {finding.rule for finding in check_plan(inputs)}

    without = make_input_with_realms({}, "9.0.0")
    unknown = replace(without, observation=replace(without.observation, readiness=Readiness(deprecations=())))
    assert (has_known_issue(without), has_known_issue(unknown)) == (False, True)
    assert has_known_issue(make_input_with_realms({f"{REALMS}active_directory.office.order": "1"}, "9.0.0"))
