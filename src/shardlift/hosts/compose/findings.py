"""Constructors for the findings that the `compose_project_ready` rule reports."""

from shardlift.model import Finding, Severity


def make_blocker(subject: str, reason: str, evidence: str, remedy: str) -> Finding:
    return Finding("", Severity.BLOCK, subject, reason, evidence, remedy)


def make_warning(subject: str, reason: str, evidence: str, remedy: str) -> Finding:
    return Finding("", Severity.WARN, subject, reason, evidence, remedy)
