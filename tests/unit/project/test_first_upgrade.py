"""Tests that the upgrade guide shows the commands whose screens `make screens` records from the README."""

from tests.support.manual_samples import DOCS, list_printed_commands


def test_readme_and_upgrade_guide_show_the_same_three_commands() -> None:
    commands = list_printed_commands(DOCS.parent / "README.md")

    assert [command.split()[0] for command in commands] == ["check", "cluster", "upgrade"]
    assert list_printed_commands(DOCS / "upgrade.md")[:3] == commands
