"""The live terminal view of a task, and its final result block."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from rich.cells import cell_len
from rich.text import Text

from shardlift.cli.connection.client import Document
from shardlift.cli.display.following import Followed, between, is_done
from shardlift.cli.display.layout import Sheet
from shardlift.cli.display.screen import bar, row, rows_of, spinner
from shardlift.cli.display.summary import add_next_steps, detail_of
from shardlift.model import StepStatus, SubStep, TaskStatus, WaitAction, WaitKind
from shardlift.summary.phase import Phase
from shardlift.text.printed import printable
from shardlift.text.readable import counted, size

QUESTION = "Or press y to approve it."
_BOTH = "Or press y to approve it, or r to reject it."
_ALL_SHOWN = 12
_WAITS_SHOWN = 3  # with more active nodes, each is limited to one line


@dataclass
class TaskView:
    """The live view of a running task.

    `hop`: a label for the task's position in an upgrade path.
    `asks`: the approval prompt is shown.
    `confirms`: the operator has pressed `y` once and must confirm the approval.
    """

    followed: Followed
    hop: str = ""
    asks: bool = False
    confirms: bool = False
    _printed: str = ""

    @property
    def answers(self) -> dict[str, WaitAction]:
        """The action for each key while the canary is waiting for approval."""
        offered = (self.followed.task.get("waits") or {}).get("actions", ())
        return {"y": WaitAction.APPROVE} | ({"r": WaitAction.REJECT} if WaitAction.REJECT in offered else {})

    @property
    def confirmation(self) -> str:
        """The reason why an approval must be confirmed, or an empty string if no confirmation is needed."""
        if not self.followed.summary:
            return "Shardlift could not check for a snapshot"
        for action in self.followed.summary["actions"]:
            if action["kind"] == WaitAction.APPROVE:
                return str(action.get("confirmation", ""))
        return "Approval cannot be undone"  # the summary reports a problem instead, such as a node that is down

    @property
    def question(self) -> str:
        if self.confirms:
            return f"{self.confirmation}. Press y again to approve, or any other key to go back."
        return _BOTH if "r" in self.answers else QUESTION

    def draw(self, sheet: Sheet) -> None:
        followed, below = self.followed, Sheet(sheet.console)
        task, summary, live = followed.task, followed.summary, followed.live
        if summary:
            sheet.headline(summary["state"], summary["sentence"])
        steps = sum(map(is_done, (one for name in task["current_nodes"] for one in followed.nodes[name])))
        part = (task["nodes_completed"] + steps / len(SubStep)) / max(task["nodes_total"], 1)
        bar(sheet, part, ": ".join(filter(None, (self.hop, live.get("title")))))
        sheet.blank()
        of_cluster(below, live)
        if summary and summary["state"] != "running":
            self._add_needs(below, rows_of(sheet) - len(sheet.lines) - len(below.lines) - 5)
        if self.asks:
            below.blank().text(self.question, style="bold")
        if task.get("phase") == Phase.PREPARES:
            row(sheet, spinner(sheet), "hosts", summary.get("detail", "preparing"), between(task["created_at"], None))
        self._add_nodes(sheet, rows_of(sheet) - len(sheet.lines) - len(below.lines) - 1)
        while below.lines and not below.lines[-1]:
            below.lines.pop()
        if below.lines:
            sheet.blank().lines.extend(below.lines)

    def _add_needs(self, sheet: Sheet, room: int) -> None:
        """Add the wait reason and the operator's next steps, or print them above the view if they do not fit."""
        summary, needs = self.followed.summary, Sheet(sheet.console)
        if summary["detail"]:
            needs.text(detail_of(summary))
        add_next_steps(needs.blank(), summary, self.followed.told)
        if len(needs.lines) <= room:
            sheet.blank().lines.extend(needs.lines)
        elif (words := "".join(map(str, needs.lines))) != self._printed:
            self._printed = words
            needs.print()

    def _add_nodes(self, sheet: Sheet, room: int) -> None:
        """Add a line per node. If there are too many, list only the active nodes and count the rest."""
        nodes, first = self.followed.nodes, len(sheet.lines)
        at_work = [name for name in self.followed.task["current_nodes"] if not is_done(nodes[name][-1])]
        if len(nodes) <= _ALL_SHOWN:
            self._add_each(sheet, list(nodes), brief=len(at_work) > _WAITS_SHOWN)
            if len(sheet.lines) - first <= room:
                return
            del sheet.lines[first:]
        done = sum(is_done(rows[-1]) for rows in nodes.values())
        shown = at_work
        if len(at_work) > room - 2:  # in a batch, most nodes are waiting for the one with a running sub-step
            shown = sorted(at_work, key=lambda name: all(one["status"] != StepStatus.RUNNING for one in nodes[name]))
            del shown[max(room - 3, 1) :]
        if done:
            row(sheet, sheet.mark("ok"), "", f"{counted(done, 'node')} done")
        self._add_each(sheet, shown, brief=len(at_work) > _WAITS_SHOWN)
        if more := len(at_work) - len(shown):
            row(sheet, sheet.mark("running"), "", f"{more} more in progress")
        if later := len(nodes) - done - len(at_work):
            row(sheet, sheet.mark("later"), "", f"{counted(later, 'node')} to go")

    def _add_each(self, sheet: Sheet, names: Sequence[str], *, brief: bool) -> None:
        widths = [cell_len(printable(name)) for name in names]
        for name, width in zip(names, widths, strict=True):
            mark, words, took = self._node(sheet, name, brief=brief)
            row(sheet, mark, name + " " * (max(widths) - width), words, took)

    def _node(self, sheet: Sheet, name: str, *, brief: bool) -> tuple[Text, str, str]:
        """Return a node's symbol, status text and elapsed time. Nothing is animated while waiting for an operator."""
        followed, rows = self.followed, self.followed.nodes[name]
        now = next((one for one in rows if not is_done(one)), None)
        if now is None:
            away = followed.away(name)
            words = filter(None, (followed.live.get("version"), away and f"was down for {away}"))
            took = between(rows[0]["begin"], rows[-1]["begin"])
            return sheet.mark("ok"), ", ".join(words) or "done", took
        if rows[0]["begin"] is None:
            return sheet.mark("later"), "", ""
        step, progress = f"{now['name']} ({now['order'] + 1} of {len(rows)})", now["progress"]
        if now["status"] == StepStatus.FAILED:
            return sheet.mark("trouble"), f"{step}: failed", ""
        if now["status"] == StepStatus.WAITING:
            return sheet.mark("running"), f"next: {step}", ""
        if kind := followed.waits_for_people:
            asks = "canary, waiting for approval" if kind == WaitKind.APPROVAL else f"{step}: waiting for an operator"
            return sheet.mark("needs_operator"), asks, ""
        if progress.get("waiting_for") and progress.get("kind") != WaitKind.APPROVAL and not brief:
            left = progress.get("bytes_left")
            step += f": waiting for {progress['waiting_for']}{f'; {size(left)} left' if left else ''}"
        return spinner(sheet), step, between(now["begin"], None)


def of_cluster(sheet: Sheet, live: Document) -> None:
    sheet.fields({"cluster": live.get("health"), "clients": live.get("clients")}, indent=2)


def verdict(followed: Followed) -> tuple[str, str]:
    """Return the display state and headline of a finished task. Older servers send no summary."""
    task, summary = followed.task, followed.summary
    succeeded = task["status"] == TaskStatus.SUCCESS
    if succeeded and followed.live.get("result"):
        return "ok", f"{followed.live['result']}."
    if summary:
        asked = not succeeded and task["aborting"] and not followed.told.get("undone_by")
        state = "warn" if asked or (not succeeded and summary["state"] == "unknown") else summary["state"]
        return state, f"{summary['sentence']}."
    done = f"{task['nodes_completed']} of {counted(task['nodes_total'], 'node')}"
    return "ok" if succeeded else "trouble", f"The task ended as {task['status']}, after {done}."


def after_verdict(sheet: Sheet, followed: Followed, retry: str, abort: str) -> None:
    """Add the cluster's final status and any remaining steps."""
    task, summary, live = followed.task, followed.summary, followed.live
    notes = live["notes"] if live and summary else task["fail_message"]
    if task["status"] == TaskStatus.SUCCESS:
        sheet.fields(
            {"cluster": live["health"] if live and summary.get("state") == "trouble" else "", "note": notes}, indent=2
        )
        return
    if summary.get("detail"):
        sheet.blank().text(detail_of(summary), indent=2)
    sheet.blank().fields({"cluster": live.get("health"), "nodes": live.get("releases"), "note": notes}, indent=2)
    if task["status"] == TaskStatus.FAILED and not task["aborting"]:
        steps = [one for one in summary.get("steps", ()) if all(action["kind"] != "retry" for action in one["actions"])]
        add_next_steps(sheet.blank(), {"commands": (), "steps": steps, "actions": ()}, {})
        sheet.blank().text("Then retry:" if steps else "Fix the cause, then retry:").command(retry)
        sheet.text("Or abort the task:").command(abort)
    elif summary.get("state") == "trouble":
        add_next_steps(sheet.blank(), summary | {"way_back": ()}, {})
