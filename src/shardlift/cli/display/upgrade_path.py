"""Output for a started upgrade path: its status, and one line per hop."""

from typing import TYPE_CHECKING

from shardlift.cli.connection.client import NativeApiClient
from shardlift.cli.display.findings import add_remedy
from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.output import make_stdout_console, print_json
from shardlift.messages.formatting import format_release
from shardlift.messages.quoting import command
from shardlift.model import TaskStatus, UpgradePathStatus, WaitKind

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

_HOPS = {"SUCCESS": ("ok", "done"), "RUNNING": ("running", "running"), "WAITING": ("later", "not started")}


def print_upgrade_path(client: NativeApiClient, path: api.UpgradePathDocument, *, as_json: bool) -> None:
    """Print an upgrade path. While it is running, the headline is the cluster's summary, as in the web UI."""
    if as_json:
        print_json(path)
        return
    is_running = path["status"] == UpgradePathStatus.RUNNING
    has_task = any(hop["status"] == TaskStatus.RUNNING for hop in path["hops"])
    cluster = client.get("clusters", path["cluster_id"], states=is_running or has_task)
    output = OutputBuffer(make_stdout_console())
    is_interrupted = cluster["now"] is not None and cluster["now"]["interrupted"]
    if summary := (is_running or is_interrupted) and cluster["summary"]:
        output.add_headline(summary["state"], f"{summary['sentence']}.")
    else:
        output.add_headline(*_build_headline(path, cluster["name"]))
    rows = []
    for number, hop in enumerate(path["hops"], 1):
        state, label = _HOPS.get(hop["status"], ("trouble", "failed" if is_running else "ended early"))
        if is_interrupted and hop["status"] == TaskStatus.RUNNING:
            state, label = "needs_operator", "interrupted"
        rows.append((output.get_status_symbol(state), f"hop {number}", _format_hop_target(hop), label))
    if len(rows) > 1:
        output.add_blank_line().add_table([""] * 4, rows, indent=2).add_blank_line()
    if is_running and (wait := path["waits"]) and not is_interrupted:
        is_resumed = wait["kind"] == WaitKind.HOP_BLOCKED and wait["until"] is None
        if not is_resumed:
            add_remedy(output, f"Waiting for {path['waiting_for']}", wait["commands"], indent=0)
    output.print()


def format_path_watch_command(path: api.UpgradePathDocument, ref: str) -> str:
    """Return the command that follows an upgrade path. The task commands are enough for a single hop."""
    return command("shardlift route watch {}" if len(path["hops"]) > 1 else "shardlift task watch {}", ref)


def _build_headline(path: api.UpgradePathDocument, name: str) -> tuple[str, str]:
    target = _format_hop_target(path["hops"][-1])
    if path["status"] == UpgradePathStatus.SUCCESS:
        return "ok", f"{name} was upgraded to {target}."
    if path["status"] == UpgradePathStatus.RUNNING:
        return "running", f"{name} is being upgraded to {target}."
    is_stopping = any(hop["status"] == TaskStatus.RUNNING for hop in path["hops"])
    if len(path["hops"]) == 1:
        aborted = f"The upgrade of {name} to {target} was aborted"
        if is_stopping:
            return "running", f"{aborted}. It stops at its next safe point."
        return "warn", f"{aborted}." if path["hop"] else f"{aborted}. No node was changed."
    aborted = f"The upgrade path of {name} to {target} was aborted"
    if is_stopping:
        return "running", f"{aborted}. Hop {path['hop']} stops at its next safe point."
    return "warn", f"{aborted}. No further hops will start."


def _format_hop_target(hop: api.HopDocument) -> str:
    return format_release(hop["to"] or hop["image_id"])
