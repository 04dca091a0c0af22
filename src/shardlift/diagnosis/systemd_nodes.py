"""Collection of evidence about nodes that systemd runs, through the host agent."""

import re
from dataclasses import dataclass, replace
from functools import partial
from pathlib import PurePosixPath

from shardlift.diagnosis.data_paths import add_data_evidence, decode_text
from shardlift.diagnosis.evidence import NodeEvidence, ServiceState
from shardlift.diagnosis.installations import add_installation_evidence, classify_live_process
from shardlift.diagnosis.progress import get_written_at_s
from shardlift.diagnosis.restart_loops import find_failure_before_stop
from shardlift.engine_logs.entries import select_recent_lines
from shardlift.errors import DriverError, UsageError
from shardlift.hosts.agent.node import AgentResponse, UnitState, parse_decimal
from shardlift.hosts.agent.systemd import HostAgent
from shardlift.hosts.protocol import HostUnreachableError
from shardlift.model import EngineKind
from shardlift.planning.advice.host_commands import EngineService

_TIMEOUT_S = 660.0  # measuring a large data path takes minutes
# After an interrupted transaction, rpm has several versions, and prints the name once for each.
_DUPLICATE_PACKAGE = re.compile(r"(opensearch|elasticsearch(?:-oss)?)\1{1,9}")
_STATES = {
    UnitState.FAILED: ServiceState.FAILED,
    UnitState.STOPPED: ServiceState.STOPPED,
    UnitState.STOPPING: ServiceState.STOPPING,
}


@dataclass(frozen=True, slots=True)
class UnitEvidence(NodeEvidence):
    """The evidence about a node that runs as a systemd unit.

    `config_writer` is the user to edit configuration files as. It is root only if no other user can write to the
    `config` directory. If `home` is a link, `linked_home` is its target, and `other_jars` lists the engine JAR files of
    the installations beside that.
    """

    engine: EngineKind = EngineKind.OPENSEARCH
    package: str = ""
    user: str = ""
    home: str = ""
    config: str = ""
    config_writer: str = ""
    is_enabled: bool = True
    may_engine_own_home: bool = True
    may_lack_bundled_plugins: bool = True
    has_linked_jdk: bool = False
    linked_home: str = ""
    can_root_relink: bool = False
    other_jars: tuple[str, ...] = ()

    @property
    def engine_service(self) -> EngineService:
        return EngineService(self.service, self.user, self.home, self.config, self.engine)

    @property
    def is_vendor_package(self) -> bool:
        return self.kind in {"deb", "rpm"} and self.package.removesuffix("-oss") in list(EngineKind)

    @property
    def backup_prefix(self) -> str:
        return f"/var/backups/{self.service.removesuffix('.service')}"


async def examine_host(agent: HostAgent, host: str) -> list[UnitEvidence]:
    """Collect evidence about all nodes on a host.

    Units that are disabled, stopped and have no data of their own are ignored, unless the host has no other units.
    Raises UsageError if the host has no nodes, and DriverError if it is inaccessible.
    """
    units = (await agent.run_verb("engine-units")).get_values("unit")
    if not units:
        raise UsageError(
            f"no systemd unit on {host or 'this machine'} runs Elasticsearch or OpenSearch",
            field="--ssh" if host else "--here",
            value=host or None,
            remedy="specify the node's host with --ssh USER@HOST, or its Compose project with --compose DIRECTORY",
        )
    nodes = [await examine_unit(agent, host, unit) for unit in units]
    active = [node for node in nodes if node.is_enabled or node.state is not ServiceState.STOPPED]
    used = {path.path for node in active for path in node.data_paths}
    with_own_data = [
        node
        for node in nodes
        if any(data_path.written_by and data_path.path not in used for data_path in node.data_paths)
    ]
    return [*active, *with_own_data] or nodes


async def examine_unit(agent: HostAgent, host: str, unit: str) -> UnitEvidence:
    """Return the evidence about one unit. Raises DriverError if the host is inaccessible."""
    node = UnitEvidence(host, unit)
    try:
        response = await agent.run_verb("diagnose", unit, timeout_s=_TIMEOUT_S)
    except HostUnreachableError:
        raise
    except DriverError as error:  # a broken unit hides its directories, but not its state or its journal
        process = await agent.fetch_process(unit)
        node = replace(node, state=_STATES.get(process.state, ServiceState.UNKNOWN), gaps=(error.explanation,))
    else:
        node = await _read_files(agent, node, response)
        reverts_s = (parse_decimal(time_s) or 0 for time_s in response.get_values("failed_revert_at_s"))
        node = replace(node, has_failed_revert=max(reverts_s, default=0) > get_written_at_s(node))
        failure = find_failure_before_stop(await agent.run_verb("last-start", unit)) if node.state.is_down else None
        if failure and failure.ended_at_s > get_written_at_s(node):  # no start has succeeded since
            is_untried = (parse_decimal(response.get_value("installed_at_s")) or 0) > failure.ended_at_s
            return replace(node, log_cause=failure.cause, started_at_s=int(failure.ended_at_s), is_untried=is_untried)
    if node.state in {ServiceState.FAILED, ServiceState.RESTARTING}:
        node = replace(node, log_cause=await agent.explain_exit(unit))
    return node


async def read_unit_log(agent: HostAgent, unit: str) -> list[str]:
    """Return the end of the engine's log since the unit's last start."""
    response = await agent.run_verb("last-start", unit)
    modified_s, started_s = (
        parse_decimal(response.get_value(name)) or 0 for name in ("log_modified_s", "started_at_s")
    )
    return select_recent_lines(["\t".join(row) for row in response.get_rows("log")], modified_s - started_s)


async def _read_files(agent: HostAgent, node: UnitEvidence, response: AgentResponse) -> UnitEvidence:
    load_state, file_state = response.get_row("unit_file", 2)
    started_at_s = response.parse_process().started_at_s
    installed_at_s = parse_decimal(response.get_value("installed_at_s"))
    duplicate = _DUPLICATE_PACKAGE.fullmatch(response.get_value("package"))
    node = replace(
        node,
        is_untried=bool(started_at_s and installed_at_s and installed_at_s > started_at_s),
        started_at_s=started_at_s,
        may_engine_own_home=not response.get_value("read_only_home"),
        may_lack_bundled_plugins=bool(response.get_values("removed_plugin")),
        has_linked_jdk=bool(response.get_value("linked_jdk")),
        linked_home=decode_text(response.get_value("linked_home")),
        can_root_relink=bool(response.get_value("root_owns_link")),
        other_jars=tuple(map(decode_text, response.get_values("other_jar"))),
        engine=EngineKind(response.get_value("product")),
        kind=response.get_value("kind"),
        package=duplicate[1] if duplicate else response.get_value("package"),
        user=response.get_value("account"),
        home=response.get_value("home"),
        shared_home=response.get_value("home"),
        aliases=response.get_values("alias"),
        config=response.get_value("config"),
        config_writer=response.get_value("config_writer"),
        restarts=int(response.get_value("restarts") or 0),
        is_enabled=file_state.startswith("enabled"),
        is_masked=load_state == "masked",
        is_package_broken=bool(duplicate) or response.get_value("package_state") != "installed",
    )
    options = (option.partition("=") for option in response.get_values("option"))
    bundled = {*response.get_values("packaged_plugin"), *(plugin.name for plugin in response.parse_plugins("packaged"))}
    node = add_installation_evidence(
        node,
        node.engine,
        response,
        overrides={name: value for name, _, value in options},
        is_bundled=bundled.__contains__,
    )
    node = replace(node, state=_classify_unit(node, response))
    paths = response.get_values("data_path")
    if node.state is not ServiceState.RUNNING and not _matches_settings(paths, node):
        gap = f"Shardlift cannot resolve path.data: {node.settings['path.data']}"
        return replace(node, gaps=(*node.gaps, gap))
    fetch_page = partial(agent.run_verb, "index-states", node.service, timeout_s=_TIMEOUT_S)
    return await add_data_evidence(node, paths, response, fetch_page)


def _classify_unit(node: UnitEvidence, response: AgentResponse) -> ServiceState:
    process = response.parse_process()
    if response.get_value("guarded") and not process.pid:
        return ServiceState.HELD
    if process.state in _STATES:
        return _STATES[process.state]
    if not process.pid and process.result != "success":  # it is waiting for RestartSec
        return ServiceState.RESTARTING
    return classify_live_process(node, [int(port, 16) for port in response.get_values("port")])


def _matches_settings(paths: tuple[str, ...], node: UnitEvidence) -> bool:
    """Return whether the data paths reported by the host agent match the `path.data` setting.

    The agent uses a simplified YAML parser, so its result is checked against the fully parsed settings.
    """
    configured = [value.strip() for value in node.settings.get("path.data", "").split(",") if value.strip()]
    if not configured:
        return True
    return len(configured) == len(paths) and all(map(_matches_value, paths, configured, strict=True))


def _matches_value(path: str, value: str) -> bool:
    if not path.startswith("/") or "$" in path:
        return False
    if "${" not in value:
        return PurePosixPath(path) == PurePosixPath(value)
    return path.startswith(value.partition("${")[0]) and path.endswith(value.rpartition("}")[2])
