"""Builds findings about a project. The rule `compose_project_ready` reports them."""

from __future__ import annotations

from shardlift.model import Finding, Severity


def block(subject: str, reason: str, evidence: str, remedy: str) -> Finding:
    return Finding("", Severity.BLOCK, subject, reason, evidence, remedy)


def warn(subject: str, reason: str, evidence: str, remedy: str) -> Finding:
    return Finding("", Severity.WARN, subject, reason, evidence, remedy)
