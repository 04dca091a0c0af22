"""A host that returns predefined responses to host agent commands."""

from collections.abc import Sequence

from shardlift.hosts.agent import systemd as agent
from shardlift.hosts.protocol import CompletedCommand


class ScriptedAgentHost:
    """A fake host that responds to `run_as_root` with the first response whose key occurs in the command.

    Any other command fails with "command not found".
    """

    name = "h1"

    def __init__(self, **responses: CompletedCommand | str) -> None:
        self.responses = responses
        self.commands: list[Sequence[str]] = []

    async def run(self, argv, *, stdin=b"", timeout_s):
        """Report that no program is missing. That check is the only command that does not run as root."""
        assert any("absent" in arg for arg in argv), argv
        return CompletedCommand(0, b"", "")

    async def run_as_root(self, argv, *, stdin=b"", timeout_s):
        self.commands.append(tuple(argv))
        for keyword, response in self.responses.items():
            if keyword in argv or (keyword == "uploaded" and argv[0] == "sh" and argv[1] != "-c"):
                return CompletedCommand(0, response.encode(), "") if isinstance(response, str) else response
        return CompletedCommand(1, b"", f"sudo: {argv[0]}: command not found\n")


def make_host_with_agent(**responses: CompletedCommand | str) -> ScriptedAgentHost:
    return ScriptedAgentHost(version=f"digest\t{agent.compute_agent_digest()}\n", **responses)
