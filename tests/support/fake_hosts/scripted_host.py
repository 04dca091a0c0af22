"""A host that returns predefined responses to host agent commands."""

from __future__ import annotations

from collections.abc import Sequence

from shardlift.hosts.agent import systemd as agent
from shardlift.hosts.protocol import Completed


class FakeHost:
    """A fake host that responds to `as_root` with the first response whose key occurs in the command.

    Any other command fails with "command not found".
    """

    name = "h1"

    def __init__(self, **answers: Completed | str) -> None:
        self.answers = answers
        self.commands: list[Sequence[str]] = []

    async def run(self, argv, *, stdin=b"", timeout_s):
        """Report that no program is missing. That check is the only command that does not run as root."""
        assert any("absent" in word for word in argv), argv
        return Completed(0, b"", "")

    async def as_root(self, argv, *, stdin=b"", timeout_s):
        self.commands.append(tuple(argv))
        for word, answer in self.answers.items():
            if word in argv or (word == "uploaded" and argv[0] == "sh" and argv[1] != "-c"):
                return Completed(0, answer.encode(), "") if isinstance(answer, str) else answer
        return Completed(1, b"", f"sudo: {argv[0]}: command not found\n")


def installed_agent(**answers: Completed | str) -> FakeHost:
    return FakeHost(version=f"digest\t{agent.digest()}\n", **answers)
