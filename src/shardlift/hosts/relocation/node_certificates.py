"""Checks that Shardlift, clients and other nodes will accept a node's certificates on its new host. Performs no I/O."""

import re
from base64 import b64decode
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from cryptography import x509
from cryptography.x509.oid import NameOID

from shardlift.hosts.configuration.yaml_settings import SettingsFile
from shardlift.hosts.relocation.spare_host_checks import make_blocker, make_warning
from shardlift.messages.formatting import format_names
from shardlift.messages.quoting import quote_name
from shardlift.messages.remedy import advise
from shardlift.model import Finding

HTTP = "http"
TRANSPORT = "transport"
_PLUGIN = r"(plugins\.security|opendistro_security|searchguard)"
_LAYER_PREFIX = rf"({_PLUGIN}\.ssl\.LAYER(\.server)?|xpack\.security\.LAYER\.ssl)\."
_CERTIFICATE = r"(pemcert_filepath|keystore_filepath|certificate|keystore\.path)"
_OWN_FILE = re.compile(rf".*\.ssl\.(.*\.)?({_CERTIFICATE}|pemkey_filepath|key)")
_STORES = (".p12", ".pfx", ".jks")
_NODE_OID = "1.2.3.4.5.5"  # OpenSearch treats a certificate with this OID in its SANs as a node certificate


@dataclass(frozen=True, slots=True)
class LayerCertificate:
    """A node's HTTP or transport certificate before and after a move.

    `old` and `new` are the certificates at `path` on the old and the new host. Each is None if it is unknown.
    """

    layer: str
    path: str
    old: x509.Certificate | None
    new: x509.Certificate | None


@dataclass(frozen=True, slots=True)
class TlsPeers:
    """The peers that connect to a node, and how they verify its certificate.

    `names`: maps the old host's address and names to the new ones.
    `verified_names`: the old names that Shardlift itself connects to, if it verifies host names.
    `pinned_certificate`: the only certificate that Shardlift trusts, if one is pinned.
    `settings`: the settings of the moving node.
    `nodes`: the settings of all nodes, by name.
    """

    names: Mapping[str, str]
    verified_names: Collection[str]
    pinned_certificate: x509.Certificate | None
    settings: SettingsFile
    nodes: Mapping[str, SettingsFile]


def decode_certificate(text: str) -> x509.Certificate | None:
    """Decode a base64 DER certificate from the host agent, or return None if it is missing or invalid."""
    with suppress(ValueError):
        certificate = x509.load_der_x509_certificate(b64decode(text))
        _get_subject_names(certificate)  # parsing is lazy, so corrupt fields fail only when read
        return certificate
    return None


def get_certificate_files(settings: SettingsFile) -> dict[str, str]:
    """Return the node's certificate file for each layer (HTTP, transport) that has TLS enabled."""
    files = {}
    for layer in (HTTP, TRANSPORT):
        prefix = _LAYER_PREFIX.replace("LAYER", layer)
        by_default = layer == TRANSPORT and _get_setting_value(settings, rf"{_PLUGIN}\.ssl\.transport\..*")
        enabled = _get_setting_value(settings, f"{prefix}enabled").lower() or ("true" if by_default else "")
        if enabled == "true" and (file := _get_setting_value(settings, prefix + _CERTIFICATE)):
            files[layer] = file
    return files


def list_certificate_and_key_files(settings: SettingsFile) -> tuple[str, ...]:
    """Return the node's certificate and key files. A new host may provide its own files at these paths."""
    return tuple(
        path for name, setting in settings.settings.items() if _OWN_FILE.fullmatch(name) for path in setting.scalars
    )


def check_node_certificates(
    node: str, host: str, served: Collection[LayerCertificate], peers: TlsPeers, now: datetime
) -> Iterator[Finding]:
    """Yield findings for certificates that peers would reject or that cannot be verified yet, without duplicates."""
    seen = set[tuple[str, str]]()
    findings = [
        finding for layer in served for finding in _check_tls_certificate(quote_name(node), host, layer, peers, now)
    ]
    for finding in sorted(findings, key=lambda item: item.severity):  # blocking findings first
        if (finding.reason, finding.remedy) not in seen:
            seen.add((finding.reason, finding.remedy))
            yield finding


def _check_tls_certificate(
    node: str, host: str, served: LayerCertificate, peers: TlsPeers, now: datetime
) -> Iterator[Finding]:
    path = served.path
    old = served.old
    new = served.new
    if new is None:
        yield make_warning(
            host,
            f"Shardlift cannot read {path}, so it cannot yet verify that the certificate is valid for {host}",
            "the file is password-protected",
            f"no action is needed: before any node stops, the task checks a copy of {node} on {host}",
        )
        return
    key = "with the same password as the current file" if path.endswith(_STORES) else "with its key"
    advice = f"and put it at {path} on {host}, {key}; Shardlift will keep it"
    if new.not_valid_after_utc < now:
        until = f"it was valid until {new.not_valid_after_utc:%Y-%m-%d}"
        yield make_blocker(host, f"the certificate in {path} has expired", until, f"issue a new one, {advice}")
    yield from _check_host_names(node, host, served, peers, advice)
    if served.layer == TRANSPORT:
        yield from _check_nodes_dn(host, served, peers, advice)
    if old is None or old == new:
        return
    if served.layer == HTTP and peers.pinned_certificate == old:
        yield make_blocker(
            host,
            f"Shardlift would reject the certificate in {path}",
            f"it trusts only the current certificate of {node}",
            "adopt the cluster again, with --ca or with the CA's fingerprint",
        )
    elif old.issuer != new.issuer:
        yield make_warning(
            host,
            f"{path} on {host} is signed by a different CA",
            f"{new.issuer.rfc4514_string()} instead of {old.issuer.rfc4514_string()}",
            "make sure that Shardlift, the clients and all nodes trust it",
        )


def _check_host_names(
    node: str, host: str, served: LayerCertificate, peers: TlsPeers, advice: str
) -> Iterator[Finding]:
    """Yield a finding if the certificate is not valid for the new host's names.

    An HTTP certificate blocks the move if it lacks a name that Shardlift verifies. A transport certificate blocks it
    only if it lacks all the new names, because other nodes could be using any name in the old certificate.
    """
    assert served.new is not None, "an unknown certificate has its own finding"
    names = peers.names
    has = _get_subject_names(served.new)
    before = [name for name in names if served.old is None or is_name_covered(_get_subject_names(served.old), name)]
    wanted = list(dict.fromkeys(names[name] for name in before))
    missing = [name for name in wanted if not is_name_covered(has, name)]
    if served.layer == HTTP:
        refused = any(names[name] in missing for name in before if name in peers.verified_names)
        who = "Shardlift and clients"
    elif _has_hostname_verification(peers.settings):
        refused, who = missing == wanted, "the other nodes"
    else:
        return
    if missing and (refused or served.old is not None):
        valid = [name for name in (*wanted, *before) if is_name_covered(has, name)] or sorted(has) or ["no name"]
        yield (make_blocker if refused else make_warning)(
            host,
            f"{served.path} is valid for {format_names(valid)}, but not for {format_names(missing)}",
            f"{who} would reject {node}"
            if refused
            else f"clients that use those names for {node} and verify host names would reject it",
            f"issue a certificate for {', '.join(wanted)}, {advice}",
        )


def _check_nodes_dn(host: str, served: LayerCertificate, peers: TlsPeers, advice: str) -> Iterator[Finding]:
    """Yield a finding if the certificate's subject is not in the `nodes_dn` list that OpenSearch reads at startup."""
    old = served.old
    new = served.new
    assert new is not None, "an unknown certificate has its own finding"
    refusing = [
        name
        for name, settings in peers.nodes.items()
        if _get_setting_values(settings, rf"{_PLUGIN}\.nodes_dn") and not _is_node_certificate(new, settings)
        # If the old certificate is not listed either, nodes are recognized in some other way.
        if old is None or _is_node_certificate(old, settings)
    ]
    if refusing:
        subject = new.subject.rfc4514_string()
        dynamic = _get_setting_value(peers.settings, rf"{_PLUGIN}\.nodes_dn_dynamic_config_enabled").lower() == "true"
        yield (make_warning if dynamic else make_blocker)(
            host,
            f"the subject {subject} of {served.path} is not in nodes_dn",
            f"so {format_names([*map(quote_name, refusing)])} would not accept it as a node",
            advise("add it to nodes_dn on each node, and run `shardlift restart`")
            + f"; or issue a certificate with a listed subject, {advice}",
        )


def _is_node_certificate(certificate: x509.Certificate, settings: SettingsFile) -> bool:
    oid = _get_setting_value(settings, rf"{_PLUGIN}\.cert\.oid") or _NODE_OID
    if any(
        registered_id.dotted_string == oid
        for registered_id in _get_alt_names(certificate).get_values_for_type(x509.RegisteredID)
    ):
        return True
    subject = certificate.subject.rfc4514_string({NameOID.EMAIL_ADDRESS: "EMAILADDRESS"})
    patterns = _get_setting_values(settings, rf"{_PLUGIN}\.nodes_dn")
    return any(_is_pattern_match(pattern, text) for pattern in patterns for text in (subject, subject.replace(" ", "")))


def _is_pattern_match(pattern: str, text: str) -> bool:
    """Match case-insensitively against a wildcard pattern (`*`, `?`) or a regular expression between slashes."""
    if len(pattern) > 1 and pattern[0] == pattern[-1] == "/":
        expression = pattern[1:-1]
    else:
        expression = re.sub(r"(\\\*)+", ".*", re.escape(pattern)).replace(r"\?", ".")
    try:
        return re.fullmatch(expression, text, re.IGNORECASE) is not None
    except re.error:  # Java supports syntax that Python does not, so assume a match
        return True


def _has_hostname_verification(settings: SettingsFile) -> bool:
    mode = _get_setting_value(settings, r"xpack\.(security\.transport\.)?ssl\.verification_mode").lower()
    enforced = _get_setting_value(
        settings, rf"({_PLUGIN}\.ssl\.transport|transport\.ssl)\.enforce_hostname_verification"
    ).lower()
    return mode in {"", "full"} and enforced != "false"


def is_name_covered(certified: Collection[str], name: str) -> bool:
    """Return whether a certificate issued for the `certified` names and addresses is valid for `name`."""
    name = name.lower()
    return name in certified or (not name[-1:].isdigit() and f"*.{name.partition('.')[2]}" in certified)


def _get_subject_names(certificate: x509.Certificate) -> frozenset[str]:
    """Return a certificate's host names and IP addresses. The common name is used only if it has no DNS names."""
    listed = _get_alt_names(certificate)
    common = [str(attribute.value) for attribute in certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)]
    names = (*(listed.get_values_for_type(x509.DNSName) or common), *listed.get_values_for_type(x509.IPAddress))
    return frozenset(str(name).lower() for name in names)


def _get_alt_names(certificate: x509.Certificate) -> x509.SubjectAlternativeName:
    try:
        return certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return x509.SubjectAlternativeName([])


def _get_setting_values(settings: SettingsFile, pattern: str) -> tuple[str, ...]:
    return next((setting.scalars for name, setting in settings.settings.items() if re.fullmatch(pattern, name)), ())


def _get_setting_value(settings: SettingsFile, pattern: str) -> str:
    return next(iter(_get_setting_values(settings, pattern)), "")
