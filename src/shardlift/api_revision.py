"""The revision of the native API. The CLI and the server work together only if they have the same one."""

from typing import Final

API_REVISION: Final = 7  # raise it when a request or a response changes
REVISION_HEADER: Final = "X-Shardlift-API-Revision"


def describe_revision_mismatch(server_name: str, *, server: str | None, command: str | None) -> tuple[str, str]:
    """Return the message and the remedy for a refusal, given each side's revision header or None if it sent none."""
    message = (
        f"{server_name} and this command are different versions of Shardlift: "
        f"the server has {_describe_revision(server)}, and the command has {_describe_revision(command)}"
    )
    if _parse_revision(server) < _parse_revision(command):
        return message, "update the server to the version of this command, and restart it"
    return message, "update this command to the version of the server"


def _describe_revision(header: str | None) -> str:
    return f"API revision {revision}" if (revision := _parse_revision(header)) else "no API revision"


def _parse_revision(header: str | None) -> int:
    """Return 0, which precedes every revision, if the header is missing or invalid."""
    try:
        return int(header or "")
    except ValueError:
        return 0
