"""Host agent protocol versions, and the features available with an older agent that Shardlift cannot replace.

Increment `PROTOCOL`, here and in `shell/head.sh`, when Shardlift starts to rely on a new verb or new behavior. An agent
still supports the verbs of earlier protocols, so it can be installed before all servers are updated.
"""

from shardlift.errors import DriverError
from shardlift.hosts.agent.node import AgentResponse
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise

AGENT = "/usr/local/sbin/shardlift-host"
PROTOCOL = 9
SAFE_PROTOCOL = 3
"""The oldest protocol that supports every task on a host whose installed version is the running one."""
DURABLE_PROTOCOL = 9
"""The first protocol whose work is on disk before its record is."""
# These agents report only their digest.
_PROTOCOL_BY_DIGEST = {
    "c34546ce4e4525dbfaa7321cd168f71ecb77971d026d6ccb5d0061ad8751487b": 1,  # 3e474f9c
    "5696e2336ee693cc8bb4b78aa163e7c1ce2f26f1b4af996553022bccdb0cac5a": 2,  # 1f3a1b29
}
# Before protocol 3, "empty", "discard" and the cleanup after "settle" delete everything in a guessed directory.
_FEATURES = (
    (2, "check the next start", "startable rebooted note"),
    (2, "handle rollback data", "keepable keep verify untouched return free"),
    (2, "run a comparison", "sandbox-room sandbox-start ask sandbox-end"),
    (2, "move a node", "footprint survey pack packed"),
    (3, "receive a node safely", "settle"),
    (3, "empty a node safely", "revertible data-paths empty discard"),
    (3, "rehearse a rollback", "rehearse-rollback"),
    (3, "check the package manager", "preflight"),
    (4, "save a version that is running but no longer installed", "running"),
    (4, "explain a failed start", "last-start"),
    (5, "diagnose a node", "engine-units diagnose index-states"),
    (6, "resolve a variable in the settings", "variable"),
    (7, "read the deprecation log", "deprecation-log"),
    (7, "read the build date of a package", "staged-jar"),
    (7, "find and keep changed engine files", "changed-files stage-trust-store"),
    (8, "find the original of an edited file", "stage-default"),
    (9, "find the original of an edited unit", "stage-units"),
)
REQUIREMENTS = {verb: (protocol, purpose) for protocol, purpose, verbs in _FEATURES for verb in verbs.split()}
"""The first protocol version that safely supports each verb, and the verb's purpose. Unlisted verbs need version 1."""
OPTIONAL_VERBS = frozenset(
    {"rebooted", "note", "sandbox-end", "discard", "preflight", "last-start", "variable", "staged-jar", "stage-default"}
)
"""Verbs that are skipped if the agent is too old to support them."""


class OutdatedAgentError(DriverError):
    """The installed agent is too old for the operation. Nothing has run on the host."""

    def __init__(self, host: str, purpose: str) -> None:
        update = build_install_command("shardlift host agent", "shardlift-host", 755, AGENT, host)
        super().__init__(
            f"{host}: the host agent {AGENT} is too old to {purpose}",
            remedy=advise("update it as a user with full sudo permissions: `{}`", update),
        )


def read_protocol_version(version: AgentResponse) -> int:
    """Return the protocol number from the agent's version response, or 0 for an unknown agent."""
    reported = version.get_value("protocol")
    return int(reported) if reported.isdecimal() else _PROTOCOL_BY_DIGEST.get(version.get_value("digest"), 0)


def build_install_command(source: str, name: str, mode: int, path: str, host: str = "HOST") -> str:
    """Build a shell command that installs the output of the `source` command as a file on a host.

    The command allocates a terminal, so it works even if sudo prompts for a password.
    """
    copy = command("sudo install -o root -g root -m {} {} {} && rm {}", mode, name, path, name)
    target = f"[{host}]:" if ":" in host else f"{host}:"
    return source + command(" >{} && scp {} {} && ssh -t {} {}", name, name, target, host, copy)
