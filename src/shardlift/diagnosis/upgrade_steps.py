"""The Shardlift commands that finish the upgrade once the nodes are running again. Performs no I/O."""

import ipaddress
import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from shardlift.diagnosis.evidence import NodeEvidence
from shardlift.diagnosis.membership import has_unexamined_members
from shardlift.diagnosis.steps import DiagnosisStep, StepKind
from shardlift.messages.formatting import format_names, format_release
from shardlift.messages.quoting import command
from shardlift.messages.remedy import quote_shell_argument
from shardlift.messages.scripts import build_script
from shardlift.model import EngineKind, Image, PlannedHop
from shardlift.model.security_default import SECURITY
from shardlift.model.values.addresses import bracket_ipv6
from shardlift.planning.advice.host_commands import is_official_plugin
from shardlift.planning.advice.system_indices import is_plugin_index_name
from shardlift.planning.paths.upgrade_path import find_upgrade_path, plan_hops
from shardlift.releases.engine_release import EngineRelease

_VALID_NAME = re.compile(r"[A-Za-z][A-Za-z0-9._-]{0,31}")
_TLS_SETTINGS = ("plugins.security.ssl.http.enabled", "xpack.security.http.ssl.enabled")
_ROLLING_NODES_MIN = 3
_FIRST_SECURED_MAJOR = 8
_NEEDS_REPOSITORY = ". This needs a snapshot repository: see `shardlift docs snapshots#repositories`"


@dataclass(frozen=True, slots=True)
class DiagnosisScope:
    """The subject of a diagnosis, used to build the suggested follow-up commands.

    `arguments` holds the arguments of `shardlift diagnose`.
    `adoption_options` holds the host access options for `cluster adopt`. It is empty for an adopted cluster.
    `name` is the cluster's name in Shardlift, or a suggested name if it is not adopted yet.
    """

    arguments: Sequence[str]
    adoption_options: Sequence[str] = ()
    name: str = ""

    @property
    def is_adopted(self) -> bool:
        return not self.adoption_options


def iter_upgrade_steps(
    scope: DiagnosisScope,
    members: Sequence[NodeEvidence],
    running: Collection[EngineRelease],
    goal: EngineRelease,
    images: Sequence[Image],
) -> Iterator[DiagnosisStep]:
    """Yield the steps that upgrade a cluster to `goal`, the release that the operator intended to install.

    `running` holds the releases of the nodes after their recovery.
    """
    start = min(running)
    name = scope.name
    if not scope.is_adopted:
        name = next(filter(_VALID_NAME.fullmatch, (scope.name, members[0].cluster_name)), "search")
        yield _make_adoption_step(scope, members[0], name)
    path = find_upgrade_path((start.engine, start.version), goal.image, images)
    if not path:
        text = f"There is no supported upgrade from {start} to {goal}. Find a different target"
        yield DiagnosisStep(StepKind.UPGRADE, "", text, (command("shardlift check {}", name),))
        return
    extra = {
        plugin.name
        for node in members
        if node.kind in {"deb", "rpm"}
        for plugin in node.plugins
        if not plugin.is_bundled
    }
    if plugins := sorted(plugin for plugin in extra if not is_official_plugin(plugin)):
        versions = " and ".join(str(image.version) for image in path)
        text = f"Download {format_names(plugins)} for {versions}, and add each file with `shardlift image add FILE`"
        yield DiagnosisStep(StepKind.UPGRADE, "", text)
    needs_downtime = max(len(members), *(len(node.seed_hosts) for node in members)) < _ROLLING_NODES_MIN
    indices = (index for node in members for index in node.indices)
    for number, hop in enumerate(plan_hops((start.engine, start.version), path, indices)):
        if number and needs_downtime:
            finalize = command("shardlift task finalize {}", name)
            warning = "This deletes the rollback data."
            yield DiagnosisStep(StepKind.UPGRADE, "", "Test your application, then finalize", (finalize,), warning)
        if _enables_security(hop, members):
            text = f"Set {SECURITY} on every node, because Elasticsearch 8 enables security unless it is false"
            yield DiagnosisStep(StepKind.UPGRADE, "", text)
        if hop.rebuild:
            yield _make_reindex_step(name, hop)
        upgrade = command("shardlift upgrade {} --to {}", name, hop.image.version) + " --downtime" * needs_downtime
        text = f"Upgrade to {format_release(hop.image.reference)}. Shardlift first checks and rehearses the upgrade"
        is_partly_upgraded = number == 0 and any(release.version == hop.image.version for release in running)
        if not needs_downtime and not is_partly_upgraded:
            text += _NEEDS_REPOSITORY
        yield DiagnosisStep(StepKind.UPGRADE, "", text, (f"{upgrade} --watch",))


def make_node_count_step(members: Sequence[NodeEvidence]) -> DiagnosisStep:
    """Return a step that verifies the node count, because an adoption sees only the nodes that have joined."""
    node = members[0]
    is_complete = not has_unexamined_members(members)
    expected = f"all {len(members)} nodes" if is_complete and len(members) > 1 else "all nodes"
    if not is_complete or node.kind == "compose" or _may_need_credentials(node):
        return DiagnosisStep(StepKind.ADOPT, "", f"Check that GET _cat/nodes lists {expected} before you continue")
    commands = (
        command("url={}", _build_url(node)),
        f'query="wait_for_nodes=ge({len(members)})&timeout=2m&pretty"',
        'curl -fsS "$url/_cluster/health?$query" || fail "a node may be missing: run shardlift diagnose again"',
    )
    return DiagnosisStep(StepKind.ADOPT, "", f"Verify that {expected} have joined", (build_script(commands),))


def _may_need_credentials(node: NodeEvidence) -> bool:
    if node.has_x_pack:
        return node.settings.get(SECURITY) != "false"
    has_plugin = any("security" in name for name in node.plugin_names)
    return has_plugin and node.settings.get("plugins.security.disabled") != "true"


def _enables_security(hop: PlannedHop, members: Sequence[NodeEvidence]) -> bool:
    is_unset = any(node.has_x_pack and SECURITY not in node.settings for node in members)
    return is_unset and hop.version.major < _FIRST_SECURED_MAJOR <= hop.image.version.major


def _make_adoption_step(scope: DiagnosisScope, node: NodeEvidence, name: str) -> DiagnosisStep:
    url = () if node.kind == "compose" else (_build_url(node),)
    adopt = " ".join(map(quote_shell_argument, ("shardlift", "cluster", "adopt", name, *url, *scope.adoption_options)))
    return DiagnosisStep(StepKind.ADOPT, "", "Adopt the cluster. If it is secured, add --user and --ca", (adopt,))


def _make_reindex_step(name: str, hop: PlannedHop) -> DiagnosisStep:
    text = f"Rebuild {format_names(hop.rebuild)}{_NEEDS_REPOSITORY}"
    reindex = command("shardlift reindex {} --for {}", name, hop.image.version)
    if hop.image.engine is EngineKind.OPENSEARCH and any(map(is_plugin_index_name, hop.rebuild)):
        text += ". System indices require adoption with the admin certificate (--client-cert)"
        reindex += " --system-indices"
    return DiagnosisStep(StepKind.UPGRADE, "", text, (reindex,), "Writes to an index fail while it is being rebuilt.")


def _build_url(node: NodeEvidence) -> str:
    settings = node.settings
    host = node.host or "localhost"
    with suppress(ValueError):
        address = ipaddress.ip_address(settings.get("http.host") or settings.get("network.host", ""))
        if not address.is_unspecified and not address.is_loopback:
            host = str(address)
    port = settings.get("http.port", "").partition("-")[0]
    has_tls = any(settings.get(name) == "true" for name in _TLS_SETTINGS)
    is_disabled = settings.get("plugins.security.disabled") == "true" or settings.get(SECURITY) == "false"
    scheme = "https" if has_tls and not is_disabled else "http"
    return f"{scheme}://{bracket_ipv6(host)}:{port if port.isdecimal() else 9200}"
