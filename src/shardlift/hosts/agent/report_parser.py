"""Conversion of the host agent's inspection output to a host report."""

import re
import time

from shardlift.hosts.agent.node import (
    AgentResponse,
    parse_decimal,
)
from shardlift.model import HostReport, InstalledPackage
from shardlift.model.host_jvms import HostJvm, HostJvms
from shardlift.model.host_report import PasswordSource

_SECONDS_PER_UNIT = {"us": 1e-6, "ms": 1e-3, "s": 1, "min": 60, "h": 3600, "d": 86_400, "w": 604_800}


def parse_report(response: AgentResponse, unit: str) -> HostReport:
    load, enabled = response.get_row("unit_file", 2)
    _, java, java_version = response.get_row("jvm", 3)  # the first has precedence
    named_by, secret, state, certain = response.get_row("password", 4)
    problem = response.get_value("source")
    ahead_s = (parse_decimal(response.get_value("clock")) or time.time()) - time.time()
    return HostReport(
        unit=unit,
        installed=parse_installed_package(response),
        masked=load == "masked",
        enabled=enabled.startswith("enabled"),
        home=response.get_value("home"),
        config=response.get_value("config"),
        start_timeout_s=parse_time_span(response.get_value("start_timeout")),
        drop_ins=response.get_values("drop_in"),
        certificates=tuple((file, parse_decimal(end)) for file, end in response.get_rows("certificate")),
        java=java,
        java_version=java_version,
        jvms=_parse_jvms(response),
        free=tuple((path, int(size)) for path, size in response.get_rows("free")),
        dependent_units=response.get_values("dependent"),
        interferes=response.get_values("interferes"),
        plugins=response.parse_plugins(),
        extra_plugins=response.parse_plugins("extra"),
        keystore=response.get_value("keystore"),
        edited=response.get_values("edited"),
        held=bool(response.get_value("held")),
        pinned=response.get_value("pinned"),
        source_problem="" if problem == "answers" else problem,
        offered=response.get_values("offered"),
        ahead_s=round(ahead_s),
        password=PasswordSource(named_by, secret, state == "missing", state == "volatile", bool(certain)),
        files_changed_since_start=response.get_values("untried"),
        symlinked_files=response.get_values("linked"),
        package_lock=response.get_value("locked"),
        cannot_empty=next(((cause, remedy) for cause, remedy in response.get_rows("unmovable")), None),
    )


def _parse_jvms(response: AgentResponse) -> HostJvms:
    jvms = {source: HostJvm(path, version) for source, path, version in response.get_rows("jvm")}
    return HostJvms(jvms.get("engine_variable"), jvms.get("java_home"), jvms.get("bundled"))


def parse_installed_package(response: AgentResponse) -> InstalledPackage:
    return InstalledPackage(*map(response.get_value, ("kind", "package", "version", "state", "engine_version")))


def parse_time_span(text: str) -> float | None:
    """Convert a systemd time span such as "1min 15s" to seconds. Return None for "infinity"."""
    parts = re.findall(r"(?<![\d.])([\d.]+)([a-z]+)", text)
    return sum(float(count) * _SECONDS_PER_UNIT.get(unit, 86_400 * 30) for count, unit in parts) if parts else None
