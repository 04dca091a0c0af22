"""Output for a started upgrade path: its status, and one line per hop."""

from __future__ import annotations

from shardlift.cli.connection.client import Client, Document
from shardlift.cli.display.findings import add_remedy
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.output import print_json, stdout
from shardlift.model import TaskStatus, UpgradePathStatus
from shardlift.text.readable import release_name

_HOPS = {"SUCCESS": ("ok", "done"), "RUNNING": ("running", "running"), "WAITING": ("later", "not started")}


def print_upgrade_path(client: Client, path: Document, *, as_json: bool) -> None:
    """Print an upgrade path. While it is running, the headline is the cluster's summary, as in the web UI."""
    if as_json:
        print_json(path)
        return
    runs = path["status"] == UpgradePathStatus.RUNNING
    has_task = any(hop["status"] == TaskStatus.RUNNING for hop in path["hops"])
    cluster, sheet = client.get("clusters", path["cluster_id"], states=runs or has_task), Sheet(stdout())
    is_interrupted = (cluster.get("now") or {}).get("interrupted")
    if summary := (runs or is_interrupted) and cluster.get("summary"):
        sheet.headline(summary["state"], f"{summary['sentence']}.")
    else:
        sheet.headline(*_in_short(path, cluster["name"]))
    rows = []
    for number, hop in enumerate(path["hops"], 1):
        state, words = _HOPS.get(hop["status"], ("trouble", "failed" if runs else "ended early"))
        if is_interrupted and hop["status"] == TaskStatus.RUNNING:
            state, words = "needs_operator", "interrupted"
        rows.append((sheet.mark(state), f"hop {number}", _target(hop), words))
    sheet.blank().table([""] * 4, rows, indent=2).blank()
    if runs and path["waiting_for"] and not is_interrupted:
        add_remedy(sheet, f"Waiting for {path['waiting_for']}", (path.get("waits") or {}).get("commands"), indent=0)
    sheet.print()


def _in_short(path: Document, name: str) -> tuple[str, str]:
    goal = _target(path["hops"][-1])
    if path["status"] == UpgradePathStatus.SUCCESS:
        return "ok", f"{name} was upgraded to {goal}."
    if path["status"] == UpgradePathStatus.RUNNING:
        return "running", f"{name} is being upgraded to {goal}."
    aborted = f"The upgrade path of {name} to {goal} was aborted"
    if any(hop["status"] == TaskStatus.RUNNING for hop in path["hops"]):
        return "running", f"{aborted}. Hop {path['hop']} stops at its next safe point."
    return "warn", f"{aborted}. No further hops will start."


def _target(hop: Document) -> str:
    return release_name(hop["to"] or hop["image_id"])
