"""Commands that Shardlift must refuse for an unsupported Compose project."""

from shardlift.model import Severity
from tests.support.compose.examples import (
    FAKE_NEW,
    SECRET,
)
from tests.support.compose.projects import NAME, SampleProject

CHECK = ("check", NAME, "--to", FAKE_NEW, "--downtime")
UPGRADE = ("upgrade", *CHECK[1:], "--no-rehearse", "--watch")


def assert_command_refused(project: SampleProject, value: str, *words: str, code: int = 3) -> str:
    output = project.assert_refused(value, *(words or UPGRADE), code=code)
    assert SECRET not in output
    return output


def describe_blockers(project: SampleProject, *check: str) -> list[str]:
    """Return the reason and evidence of each problem in the project that blocks the upgrade, or the given check."""
    findings = project.list_findings(*(check or CHECK), code=3)
    return [f"{finding.reason}: {finding.evidence}" for finding in findings if finding.severity is Severity.BLOCK]


def describe_warnings(project: SampleProject, *check: str) -> list[str]:
    """Return the reason and evidence of each warning about the project. Asserts that the check passes."""
    return [f"{finding.reason}: {finding.evidence}" for finding in project.list_findings(*(check or CHECK))]


def fetch_adoption_error(project: SampleProject) -> str:
    """Try to adopt the project, and return the message of the expected usage error."""
    return str(project.run_json("cluster", "adopt", NAME, "--compose", str(project.directory), code=2)["message"])
