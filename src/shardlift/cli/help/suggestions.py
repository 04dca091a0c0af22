"""Suggestions for users who type a command or option that they know from another tool.

These names only produce a hint. They are not accepted as aliases, so they are not part of the public API.
"""

from collections.abc import Sequence

from shardlift.messages.remedy import advise

_MOVES = ("restart", "replace", "migrate")
_TASK_COMMANDS = frozenset(
    {
        "list",
        "show",
        "watch",
        "report",
        "pause",
        "resume",
        "approve",
        "reject",
        "policy",
        "retry",
        "abort",
        "rollback",
        "finalize",
    }
)
_RESTORE_ARGUMENTS = 2  # of `snapshot restore`


def suggest_command(arguments: Sequence[str]) -> str:
    """Return the remedy for a command line that could not be parsed."""
    positional = [argument for argument in arguments if not argument.startswith("-")]
    first = positional[:1]
    rest = positional[1:]
    if first == ["help"]:
        return advise("list the commands with `shardlift --help`, or the manual's pages with `shardlift docs`")
    if first in (["logs"], ["log"]):
        return advise(
            "`shardlift task show {} --verbose` shows the sub-steps, and `shardlift audit list` shows all requests",
            rest[0] if rest else "CLUSTER",
        )
    if positional[:2] == ["task", "cancel"] or first == ["cancel"]:
        return advise("run `shardlift task abort {}`", positional[-1] if positional[-1] != "cancel" else "CLUSTER")
    if first == ["restore"] and len(rest) == _RESTORE_ARGUMENTS:
        return advise(
            "this command restores Shardlift's own backup; for indices, run `shardlift snapshot restore {} {}`", *rest
        )
    return _suggest_arguments(first, rest, arguments)


def _suggest_arguments(first: Sequence[str], rest: Sequence[str], arguments: Sequence[str]) -> str:
    if first in (["upgrade"], ["check"]) and any(argument.startswith("--version") for argument in arguments):
        return "specify the target version with --to"
    if first == ["task"] and len(rest) == 1 and rest[0] in _TASK_COMMANDS:
        return advise(
            "add the cluster's name: `shardlift task {} CLUSTER`; `shardlift status` lists the clusters", *rest
        )
    return _suggest_dry_run(first) if "--dry-run" in arguments else "add --help to see all options"


def _suggest_dry_run(first: Sequence[str]) -> str:
    if first and first[0] in _MOVES:
        return "use --check for a dry run"
    return advise("`shardlift check CLUSTER --to VERSION` is the dry run of an upgrade")
