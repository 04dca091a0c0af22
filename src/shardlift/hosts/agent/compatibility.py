"""The host agent's protocol, and the refusal of an installed agent that has another one.

Increment `PROTOCOL`, here and in `shell/head.sh`, when Shardlift starts to rely on a new verb or new behavior.
Operators who have installed the agent must then update it on every host.
"""

from shardlift.hosts.agent.node import AgentResponse
from shardlift.hosts.protocol import AgentMismatchError
from shardlift.messages.quoting import command, to_printable
from shardlift.messages.remedy import advise
from shardlift.model.values.addresses import bracket_ipv6

AGENT = "/usr/local/sbin/shardlift-host"
PROTOCOL = 11


def require_same_protocol(host: str, version: AgentResponse) -> None:
    """Raise AgentMismatchError unless the installed agent's `version` response has this release's protocol."""
    reported = version.get_value("protocol")
    if reported == str(PROTOCOL):
        return
    found = f"has protocol {to_printable(reported)}" if reported else "reports no protocol"
    update = build_install_command("shardlift host agent", "shardlift-host", 755, AGENT, host)
    raise AgentMismatchError(
        f"the host agent {AGENT} {found}, and this version of Shardlift requires protocol {PROTOCOL}",
        host=host,
        remedy=advise("update the agent as a user with full sudo permissions: `{}`", update),
    )


def build_install_command(source: str, name: str, mode: int, path: str, host: str = "HOST") -> str:
    """Build a shell command that installs the output of the `source` command as a file on a host.

    The command allocates a terminal, so it works even if sudo prompts for a password.
    """
    copy = command("sudo install -o root -g root -m {} {} {} && rm {}", mode, name, path, name)
    target = f"{bracket_ipv6(host)}:"
    return source + command(" >{} && scp {} {} && ssh -t {} {}", name, name, target, host, copy)
