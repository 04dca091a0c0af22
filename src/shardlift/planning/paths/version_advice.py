"""Advice that can be followed only while the cluster runs a certain version of an upgrade path."""

from dataclasses import replace

from shardlift.messages.formatting import format_release
from shardlift.model import Finding, PlannedHop, Severity, Version
from shardlift.model.finding import Timing


def is_advice_for_version(finding: Finding, version: Version | None) -> bool:
    """Return whether the finding is a warning with something to paste, which works only on that version."""
    if version is None or finding.severity is not Severity.WARN or not finding.commands:
        return False
    return finding.remedy_version == str(version)


def defer_advice(finding: Finding, hop: PlannedHop) -> Finding:
    """Withhold the advice for the version from which a later hop starts. The hop's own check gives it."""
    if not is_advice_for_version(finding, hop.version):
        return finding
    remedy = f"Shardlift shows what to do when the cluster runs {format_release(hop.source)}"
    return replace(finding, remedy=remedy, commands=(), timing=Timing.INFORMATION, afterward="")
