"""Parsing of the installation and configuration evidence collected by `hosts/agent/shell/evidence.sh`."""

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import replace
from pathlib import PurePosixPath

from shardlift.diagnosis.byte_reader import FormatError
from shardlift.diagnosis.data_paths import decode_content, decode_text
from shardlift.diagnosis.evidence import InstalledPlugin, NodeEvidence, ServiceState
from shardlift.diagnosis.metadata_files import parse_keystore_header
from shardlift.diagnosis.progress import parse_traces
from shardlift.errors import DriverError
from shardlift.hosts.agent.node import AgentResponse
from shardlift.hosts.compose.settings_edits import parse_settings
from shardlift.model import EngineKind, Version
from shardlift.planning.advice.host_commands import DEMO_GUARD
from shardlift.releases.engine_release import EngineRelease

_VERSION = r"([0-9]{1,4}\.[0-9]{1,4}\.[0-9]{1,4})"
_JAR = re.compile(rf"(?:elasticsearch|opensearch)-{_VERSION}")
_PLUGIN_VERSION = re.compile(rf"(?m)^(?:elasticsearch|opensearch)\.version={_VERSION}")
_PORTS = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_DEMO_GUARD_LINE = re.compile(rf"(?m)^{re.escape(DEMO_GUARD)}$\n?".encode())
_LOOP_RESTARTS = 2  # after a single crash, the node may just be starting again


def add_installation_evidence[Evidence: NodeEvidence](
    node: Evidence,
    engine: EngineKind,
    response: AgentResponse,
    *,
    overrides: Mapping[str, str],
    is_bundled: Callable[[str], bool],
) -> Evidence:
    """Return a copy of the node's evidence with its version, plugins, keystore and settings added.

    Values in `overrides` take precedence over the settings file.
    """
    gaps = []
    jars = (_JAR.match(decode_text(name)) for name in response.get_values("jar"))
    versions = {Version.parse(jar[1]) for jar in jars if jar}
    traces = parse_traces(response, engine)
    if node.is_package_broken:  # if a step was unpacking a release, the previous one's files can still exist
        versions = {version for version in versions if f"{engine}-{version}.installing" in traces.cached} or versions
    is_overlaid = len(versions) > 1 and node.kind == "archive"
    if len(versions) != 1 and not is_overlaid:
        gaps.append(f"the engine's lib directory has {len(versions) or 'no'} versions")
    files = {row[0]: decode_content(row[-1]) for row in response.get_rows("config_file")}
    name = f"{engine}.yml"
    has_demo_guard = bool(_DEMO_GUARD_LINE.search(files.get(name, b"")))
    if has_demo_guard:  # the installation step removes it
        files[name] = _DEMO_GUARD_LINE.sub(b"", files[name])
    settings = {}
    settings_problem = ""
    try:
        settings = parse_settings(files[name], name)
    except KeyError:
        gaps.append(f"the engine's user cannot read {name}")
    except DriverError as error:
        settings_problem = error.message
    keystore = None
    for header in response.get_values("keystore"):
        try:
            keystore = parse_keystore_header(decode_content(header), f"{engine}.keystore")
        except FormatError:
            gaps.append(f"the engine's user cannot read {engine}.keystore")
    return replace(
        node,
        installed=EngineRelease(engine, max(versions)) if len(versions) == 1 or is_overlaid else None,
        mixed_versions=tuple(sorted(versions)) if len(versions) > 1 else (),
        has_x_pack=bool(response.get_value("x_pack")),
        plugins=tuple(_parse_plugins(response, is_bundled)),
        plugin_names=frozenset(_get_plugin_name(row[0]) for row in response.get_rows("descriptor")),
        keystore=keystore,
        unreadable_files=response.get_values("unreadable"),
        traces=replace(traces, has_demo_guard=has_demo_guard),
        settings={**settings, **overrides},
        settings_file=files.get(name, b""),
        jvm_options=files["jvm.options"].decode(errors="replace") if "jvm.options" in files else None,
        settings_problem=settings_problem,
        is_config_known=not gaps and not settings_problem,
        gaps=(*node.gaps, *gaps),
    )


def classify_live_process(node: NodeEvidence, ports: Collection[int]) -> ServiceState:
    """Classify a node that has a live process as running, starting or in a restart loop.

    A node in a restart loop also has a process most of the time, so a node counts as running only if it is listening on
    its HTTP port.
    """
    if configured := _PORTS.fullmatch(node.settings.get("http.port", "9200-9299")):
        is_listening = any(int(configured[1]) <= port <= int(configured[2] or configured[1]) for port in ports)
    else:  # the port is a variable, but the engine opens it after the transport port
        is_listening = len(ports) > 1
    if is_listening:
        return ServiceState.RUNNING
    return ServiceState.RESTARTING if node.restarts >= _LOOP_RESTARTS else ServiceState.STARTING


def _parse_plugins(response: AgentResponse, is_bundled: Callable[[str], bool]) -> Iterator[InstalledPlugin]:
    """Yield the plugins that require one exact engine version, and those that are damaged."""
    for row in response.get_rows("descriptor"):
        name = _get_plugin_name(row[0])
        descriptor = decode_text(row[-1]).strip("\0")  # a power cut can also leave zeros
        if version := _PLUGIN_VERSION.search(descriptor):
            yield InstalledPlugin(name, Version.parse(version[1]), is_bundled(name))
        elif not descriptor:
            yield InstalledPlugin(name, None, is_bundled(name))


def _get_plugin_name(encoded_descriptor_path: str) -> str:
    return PurePosixPath(decode_text(encoded_descriptor_path)).parent.name
