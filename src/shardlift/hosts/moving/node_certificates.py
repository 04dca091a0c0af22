"""Checks that Shardlift, clients and other nodes will accept a node's certificates on its new host. Performs no I/O."""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from cryptography import x509
from cryptography.x509.oid import NameOID

from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.moving.spare_fit import blocks, warns
from shardlift.model import Finding
from shardlift.text.printed import named
from shardlift.text.readable import some
from shardlift.text.remedy import advise

HTTP, TRANSPORT = "http", "transport"
_PLUGIN = r"(plugins\.security|opendistro_security|searchguard)"
_OF_LAYER = rf"({_PLUGIN}\.ssl\.LAYER(\.server)?|xpack\.security\.LAYER\.ssl)\."
_CERTIFICATE = r"(pemcert_filepath|keystore_filepath|certificate|keystore\.path)"
_OWN_FILE = re.compile(rf".*\.ssl\.(.*\.)?({_CERTIFICATE}|pemkey_filepath|key)")
_STORES = (".p12", ".pfx", ".jks")
_NODE_OID = "1.2.3.4.5.5"  # OpenSearch treats a certificate with this OID in its SANs as a node certificate


@dataclass(frozen=True, slots=True)
class Served:
    """A node's HTTP or transport certificate: its file, and its content on the old and new host (None if unknown)."""

    layer: str
    path: str
    old: x509.Certificate | None
    new: x509.Certificate | None


@dataclass(frozen=True, slots=True)
class Callers:
    """The peers that connect to a node, and how they verify its certificate.

    `names`: maps the old host's address and names to the new ones.
    `checked`: the old names that Shardlift itself connects to, if it verifies host names.
    `pinned`: the only certificate that Shardlift trusts, if one is pinned.
    `settings`: the settings of the moving node.
    `nodes`: the settings of all nodes, by name.
    """

    names: Mapping[str, str]
    checked: Collection[str]
    pinned: x509.Certificate | None
    settings: SettingsFile
    nodes: Mapping[str, SettingsFile]


def certificate_of(text: str) -> x509.Certificate | None:
    """Decode a base64 DER certificate from the host agent, or return None if it is missing or invalid."""
    with suppress(ValueError):
        found = x509.load_der_x509_certificate(b64decode(text))
        _names(found)  # parsing is lazy, so corrupt fields fail only when read
        return found
    return None


def certificate_files(settings: SettingsFile) -> dict[str, str]:
    """Return the node's certificate file for each layer (HTTP, transport) that has TLS enabled."""
    files = {}
    for layer in (HTTP, TRANSPORT):
        prefix = _OF_LAYER.replace("LAYER", layer)
        by_default = layer == TRANSPORT and _value(settings, rf"{_PLUGIN}\.ssl\.transport\..*")
        enabled = _value(settings, f"{prefix}enabled").lower() or ("true" if by_default else "")
        if enabled == "true" and (file := _value(settings, prefix + _CERTIFICATE)):
            files[layer] = file
    return files


def own_files(settings: SettingsFile) -> tuple[str, ...]:
    """Return the node's certificate and key files. A new host may provide its own files at these paths."""
    return tuple(word for name, one in settings.settings.items() if _OWN_FILE.fullmatch(name) for word in one.words)


def refusals(node: str, host: str, served: Collection[Served], callers: Callers, now: datetime) -> Iterator[Finding]:
    """Yield findings for certificates that peers would reject or that cannot be verified yet, without duplicates."""
    said = set[tuple[str, str]]()
    found = [finding for one in served for finding in _of_layer(named(node), host, one, callers, now)]
    for finding in sorted(found, key=lambda one: one.severity):  # blocking findings first
        if (finding.reason, finding.remedy) not in said:
            said.add((finding.reason, finding.remedy))
            yield finding


def _of_layer(node: str, host: str, served: Served, callers: Callers, now: datetime) -> Iterator[Finding]:
    path, old, new = served.path, served.old, served.new
    if new is None:
        yield warns(
            host,
            f"Shardlift cannot read {path}, so it cannot yet verify that the certificate is valid for {host}",
            "the file is password-protected",
            f"no action is needed: before any node stops, the task checks a copy of {node} on {host}",
        )
        return
    key = "with the same password as the current file" if path.endswith(_STORES) else "with its key"
    put = f"and put it at {path} on {host}, {key}; Shardlift will keep it"
    if new.not_valid_after_utc < now:
        until = f"it was valid until {new.not_valid_after_utc:%Y-%m-%d}"
        yield blocks(host, f"the certificate in {path} has expired", until, f"issue a new one, {put}")
    yield from _wrong_names(node, host, served, callers, put)
    if served.layer == TRANSPORT:
        yield from _unlisted(host, served, callers, put)
    if old is None or old == new:
        return
    if served.layer == HTTP and callers.pinned == old:
        yield blocks(
            host,
            f"Shardlift would reject the certificate in {path}",
            f"it trusts only the current certificate of {node}",
            "adopt the cluster again, with --ca or with the CA's fingerprint",
        )
    elif old.issuer != new.issuer:
        yield warns(
            host,
            f"{path} on {host} is signed by a different CA",
            f"{new.issuer.rfc4514_string()} instead of {old.issuer.rfc4514_string()}",
            "make sure that Shardlift, the clients and all nodes trust it",
        )


def _wrong_names(node: str, host: str, served: Served, callers: Callers, put: str) -> Iterator[Finding]:
    """Yield a finding if the certificate is not valid for the new host's names.

    The name that Shardlift verifies is known. Other nodes could verify any of the names in the old certificate.
    """
    assert served.new is not None, "an unknown certificate has its own finding"
    names, has = callers.names, _names(served.new)
    before = [name for name in names if served.old is None or covers(_names(served.old), name)]
    wanted = list(dict.fromkeys(names[name] for name in before))
    lacking = [name for name in wanted if not covers(has, name)]
    if served.layer == HTTP:
        refused, who = (
            any(names[name] in lacking for name in before if name in callers.checked),
            "Shardlift and clients",
        )
    elif _checks_names(callers.settings):
        refused, who = lacking == wanted, "the other nodes"
    else:
        return
    if lacking and (refused or served.old is not None):
        valid = [name for name in (*wanted, *before) if covers(has, name)] or sorted(has) or ["no name"]
        yield (blocks if refused else warns)(
            host,
            f"{served.path} is valid for {some(valid)}, but not for {some(lacking)}",
            f"{who} would reject {node}"
            if refused
            else f"clients that use those names for {node} and verify host names would reject it",
            f"issue a certificate for {', '.join(wanted)}, {put}",
        )


def _unlisted(host: str, served: Served, callers: Callers, put: str) -> Iterator[Finding]:
    """Yield a finding if the certificate's subject is not in the `nodes_dn` list that OpenSearch reads at startup."""
    old, new = served.old, served.new
    assert new is not None, "an unknown certificate has its own finding"
    refusing = [
        name
        for name, settings in callers.nodes.items()
        if _words(settings, rf"{_PLUGIN}\.nodes_dn") and not _is_node(new, settings)
        # If the old certificate is not listed either, nodes are recognized in some other way.
        if old is None or _is_node(old, settings)
    ]
    if refusing:
        subject = new.subject.rfc4514_string()
        dynamic = _value(callers.settings, rf"{_PLUGIN}\.nodes_dn_dynamic_config_enabled").lower() == "true"
        yield (warns if dynamic else blocks)(
            host,
            f"the subject {subject} of {served.path} is not in nodes_dn",
            f"so {some([*map(named, refusing)])} would not accept it as a node",
            advise("add it to nodes_dn on each node, and run `shardlift restart`")
            + f"; or issue a certificate with a listed subject, {put}",
        )


def _is_node(certificate: x509.Certificate, settings: SettingsFile) -> bool:
    oid = _value(settings, rf"{_PLUGIN}\.cert\.oid") or _NODE_OID
    if any(one.dotted_string == oid for one in _alternatives(certificate).get_values_for_type(x509.RegisteredID)):
        return True
    subject = certificate.subject.rfc4514_string({NameOID.EMAIL_ADDRESS: "EMAILADDRESS"})
    patterns = _words(settings, rf"{_PLUGIN}\.nodes_dn")
    return any(_matches(pattern, text) for pattern in patterns for text in (subject, subject.replace(" ", "")))


def _matches(pattern: str, text: str) -> bool:
    """Match case-insensitively against a wildcard pattern (`*`, `?`) or a regular expression between slashes."""
    if len(pattern) > 1 and pattern[0] == pattern[-1] == "/":
        expression = pattern[1:-1]
    else:
        expression = re.sub(r"(\\\*)+", ".*", re.escape(pattern)).replace(r"\?", ".")
    try:
        return re.fullmatch(expression, text, re.IGNORECASE) is not None
    except re.error:  # Java supports syntax that Python does not, so assume a match
        return True


def _checks_names(settings: SettingsFile) -> bool:
    mode = _value(settings, r"xpack\.(security\.transport\.)?ssl\.verification_mode").lower()
    enforced = _value(settings, rf"({_PLUGIN}\.ssl\.transport|transport\.ssl)\.enforce_hostname_verification").lower()
    return mode in {"", "full"} and enforced != "false"


def covers(certified: Collection[str], name: str) -> bool:
    """Return whether a certificate issued for the `certified` names and addresses is valid for `name`."""
    name = name.lower()
    return name in certified or (not name[-1:].isdigit() and f"*.{name.partition('.')[2]}" in certified)


def _names(certificate: x509.Certificate) -> frozenset[str]:
    """Return a certificate's host names and IP addresses. The common name is used only if it has no DNS names."""
    listed = _alternatives(certificate)
    common = [str(one.value) for one in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    names = (*(listed.get_values_for_type(x509.DNSName) or common), *listed.get_values_for_type(x509.IPAddress))
    return frozenset(str(name).lower() for name in names)


def _alternatives(certificate: x509.Certificate) -> x509.SubjectAlternativeName:
    try:
        return certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return x509.SubjectAlternativeName([])


def _words(settings: SettingsFile, pattern: str) -> tuple[str, ...]:
    return next((one.words for name, one in settings.settings.items() if re.fullmatch(pattern, name)), ())


def _value(settings: SettingsFile, pattern: str) -> str:
    return next(iter(_words(settings, pattern)), "")
