"""The reminder to test logins before an upgrade becomes irreversible."""

from shardlift.model import Task
from shardlift.planning.rules.authentication import logins_tested
from shardlift.summary.wording import text


def format_login_test_reminder(upgrade: Task | None, when: str) -> str:
    """Return a reminder to test the authentication methods that Shardlift could not test itself.

    Returns an empty string if there are none.
    """
    findings = () if upgrade is None else upgrade.plan.findings
    finding = next((candidate for candidate in findings if candidate.rule == logins_tested.id), None)
    if finding is None:
        return ""
    if finding.names:
        return text("Shardlift has not tested logins with {}. Test them {}.", ", ".join(finding.names), when)
    return text("Shardlift could not read the authentication methods. Test that users can log in {}.", when)
