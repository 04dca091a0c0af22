"""The live terminal view of a task, and its final result block."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from rich.cells import cell_len
from rich.text import Text

from shardlift.cli.display.layout import OutputBuffer
from shardlift.cli.display.screen import add_progress_bar, add_status_row, get_max_view_height, get_spinner_frame
from shardlift.cli.display.summary import add_next_steps, add_steps, get_summary_detail
from shardlift.cli.display.task_tracker import TaskTracker, format_elapsed_time, is_step_done
from shardlift.messages.formatting import format_size, pluralize
from shardlift.messages.quoting import to_printable
from shardlift.messages.scripts import is_script
from shardlift.model import StepStatus, SubStep, TaskKind, TaskStatus, Wait, WaitAction, WaitKind
from shardlift.model.wait import CANARY_PROBLEM, CanaryProblem
from shardlift.summary.data import ActionKind
from shardlift.summary.phase import Phase

if TYPE_CHECKING:
    from shardlift.cli.connection import responses as api

APPROVE_PROMPT = "Or press y to approve it."
_PROMPTS = {
    "y": APPROVE_PROMPT,
    "yr": "Or press y to approve it, or r to reject it.",
    "r": "Or press r to reject it.",
    "": "",
}
SNAPSHOT_KEY = "s"
_SNAPSHOT_PROMPT = f"Press {SNAPSHOT_KEY} to take a snapshot first."
_RESERVED_LINES = 5  # two for the nodes, and a blank line before the health, the details and the prompt
_AGE = re.compile(r"\b\d{1,4} (?:minute|hour|day)s? old")  # a snapshot that gets older is no reason to print again
_MAX_LISTED_NODES = 12
_WAITS_SHOWN = 3  # with more active nodes, each is limited to one line


@dataclass
class TaskView:
    """The live view of a running task.

    `hop_label`: a label for the task's position in an upgrade path.
    `is_prompting`: the approval prompt is shown.
    `is_confirming`: the operator has pressed `y` once and must confirm the approval.
    """

    tracker: TaskTracker
    hop_label: str = ""
    is_prompting: bool = False
    is_confirming: bool = False
    _printed: str = ""

    @property
    def key_bindings(self) -> dict[str, WaitAction]:
        """The action for each key while the canary is waiting. One that is down cannot be approved with a key."""
        wait, summary = self.tracker.task["waits"], self.tracker.summary
        problem = wait["evidence"].get(CANARY_PROBLEM) if wait else None
        is_down = problem in {CanaryProblem.DOWN, CanaryProblem.UNRESPONSIVE}
        is_down |= summary is not None and summary["is_canary_unavailable"]  # before the task notices it
        keys = {} if is_down else {"y": WaitAction.APPROVE}
        return keys | ({"r": WaitAction.REJECT} if wait and WaitAction.REJECT in wait["actions"] else {})

    @property
    def offers_snapshot(self) -> bool:
        """Whether a key takes a snapshot, which the summary offers only if the old version could restore it."""
        summary = self.tracker.summary
        return summary is not None and any(action["kind"] == ActionKind.TAKE_SNAPSHOT for action in summary["actions"])

    @property
    def confirmation_reason(self) -> str:
        """The reason why an approval must be confirmed, or an empty string if no confirmation is needed."""
        if not self.tracker.summary:
            return "Shardlift could not check for a snapshot"
        for action in self.tracker.summary["actions"]:
            if action["kind"] == WaitAction.APPROVE:
                return str(action["confirmation"])
        return "Approval cannot be undone"  # the summary reports a problem instead, such as a node that is down

    @property
    def prompt_text(self) -> str:
        if self.is_confirming and "y" in self.key_bindings:
            snapshot = f"{SNAPSHOT_KEY} to take a snapshot, " if self.offers_snapshot else ""
            return f"{self.confirmation_reason}. Press y again to approve, {snapshot}or any other key to go back."
        decision = _PROMPTS["".join(self.key_bindings)]
        if "y" in self.key_bindings and self.tracker.task["kind"] == TaskKind.UPGRADING:
            decision += " Approval cannot be undone."
        return f"{decision} {_SNAPSHOT_PROMPT}".lstrip() if self.offers_snapshot else decision

    def draw(self, output: OutputBuffer) -> None:
        tracker = self.tracker
        below = OutputBuffer(output.console)
        task = tracker.task
        summary = tracker.summary
        live = tracker.live
        if summary:
            output.add_headline(summary["state"], summary["sentence"])
        steps = sum(map(is_step_done, (row for name in task["current_nodes"] for row in tracker.nodes[name])))
        part = (task["nodes_completed"] + steps / len(SubStep)) / max(task["nodes_total"], 1)
        add_progress_bar(output, part, ": ".join(filter(None, (self.hop_label, live["title"] if live else ""))))
        output.add_blank_line()
        add_cluster_health(below, live)
        prompt = OutputBuffer(output.console)
        if self.is_prompting and self.prompt_text:
            prompt.text(self.prompt_text, style="bold")
        if summary and summary["state"] != "running":
            used = len(output.lines) + len(below.lines) + max(len(prompt.lines), 1)
            self._add_wait_details(below, summary, get_max_view_height(output) - used - _RESERVED_LINES)
        if prompt.lines:
            below.add_blank_line().lines.extend(prompt.lines)
        if task["phase"] in {Phase.PREPARES, Phase.SNAPSHOT}:
            add_status_row(
                output,
                get_spinner_frame(output),
                "hosts" if task["phase"] == Phase.PREPARES else "snapshot",
                summary["detail"] if summary else "preparing",
                format_elapsed_time(task["created_at"], None),
            )
        self._add_nodes(output, get_max_view_height(output) - len(output.lines) - len(below.lines) - 1)
        while below.lines and not below.lines[-1]:
            below.lines.pop()
        if below.lines:
            output.add_blank_line().lines.extend(below.lines)

    def _add_wait_details(self, output: OutputBuffer, summary: api.SummaryDocument, width: int) -> None:
        """Add the wait reason and the operator's next steps, or print them above the view if they do not fit."""
        needs = OutputBuffer(output.console)
        if summary["detail"]:
            needs.text(get_summary_detail(summary))
        add_next_steps(needs.add_blank_line(), summary, self.tracker.summarized_task)
        words = " ".join(word for line in needs.lines for word in str(line).split())
        # The view would move a long line out of its script.
        if len(needs.lines) <= width and not any(map(is_script, summary["commands"])):
            output.add_blank_line().lines.extend(needs.lines)
        elif (text := _AGE.sub("", words)) != self._printed:
            self._printed = text
            needs.print()

    def _add_nodes(self, output: OutputBuffer, width: int) -> None:
        """Add a line per node. If there are too many, list only the active nodes and count the rest."""
        nodes = self.tracker.nodes
        first = len(output.lines)
        active = [name for name in self.tracker.task["current_nodes"] if not is_step_done(nodes[name][-1])]
        if len(nodes) <= _MAX_LISTED_NODES:
            self._add_node_rows(output, list(nodes), brief=len(active) > _WAITS_SHOWN)
            if len(output.lines) - first <= width:
                return
            del output.lines[first:]
        done = sum(is_step_done(rows[-1]) for rows in nodes.values())
        shown = active
        if len(active) > width - 2:  # in a batch, most nodes are waiting for the one with a running sub-step
            shown = sorted(active, key=lambda name: all(row["status"] != StepStatus.RUNNING for row in nodes[name]))
            del shown[max(width - 3, 1) :]
        if done:
            add_status_row(output, output.get_status_symbol("ok"), "", f"{pluralize(done, 'node')} done")
        self._add_node_rows(output, shown, brief=len(active) > _WAITS_SHOWN)
        if hidden_count := len(active) - len(shown):
            add_status_row(output, output.get_status_symbol("running"), "", f"{hidden_count} more in progress")
        if later := len(nodes) - done - len(active):
            add_status_row(output, output.get_status_symbol("later"), "", f"{pluralize(later, 'node')} to go")

    def _add_node_rows(self, output: OutputBuffer, names: Sequence[str], *, brief: bool) -> None:
        widths = [cell_len(to_printable(name)) for name in names]
        for name, width in zip(names, widths, strict=True):
            mark, text, took = self._describe_node(output, name, brief=brief)
            add_status_row(output, mark, name + " " * (max(widths) - width), text, took)

    def _describe_node(self, output: OutputBuffer, name: str, *, brief: bool) -> tuple[Text, str, str]:
        """Return a node's symbol, status text and elapsed time. Nothing is animated while waiting for an operator."""
        tracker = self.tracker
        rows = self.tracker.nodes[name]
        current = next((row for row in rows if not is_step_done(row)), None)
        if current is None:
            downtime = tracker.format_node_downtime(name)
            policy = tracker.task["policy"]
            work = ("script succeeded" * bool(policy["script"]), "rebooted" * bool(policy["reboot"]))
            version = tracker.live["version"] if tracker.live else ""
            text = filter(None, (version, *work, downtime and f"was down for {downtime}"))
            took = format_elapsed_time(rows[0]["begin"], rows[-1]["begin"])
            return output.get_status_symbol("ok"), ", ".join(text) or "done", took
        if rows[0]["begin"] is None:
            return output.get_status_symbol("later"), "", ""
        step = f"{current['name']} ({current['order'] + 1} of {len(rows)})"
        progress = current["progress"]
        if current["status"] == StepStatus.FAILED:
            return output.get_status_symbol("trouble"), f"{step}: failed", ""
        if current["status"] == StepStatus.WAITING:
            return output.get_status_symbol("running"), f"next: {step}", ""
        if kind := tracker.operator_wait_kind:
            label = "canary, waiting for approval" if kind == WaitKind.APPROVAL else f"{step}: waiting for an operator"
            if (wait := Wait.from_progress(progress)) and wait.canary_problem:
                label = f"canary, {wait.canary_problem.phrase}"
            return output.get_status_symbol("needs_operator"), label, ""
        if progress.get("waiting_for") and progress.get("kind") != WaitKind.APPROVAL and not brief:
            bytes_left = progress.get("bytes_left")
            step += (
                f": waiting for {progress['waiting_for']}{f'; {format_size(bytes_left)} left' if bytes_left else ''}"
            )
        return get_spinner_frame(output), step, format_elapsed_time(current["begin"], None)


def add_cluster_health(output: OutputBuffer, live: api.LiveDocument | None) -> None:
    if live:
        output.add_fields({"cluster": live["health"], "clients": live["clients"]}, indent=2)


def describe_task_result(tracker: TaskTracker) -> tuple[str, str]:
    """Return the display state and headline of a finished task."""
    task = tracker.task
    summary = tracker.summary
    succeeded = task["status"] == TaskStatus.SUCCESS
    if succeeded and tracker.live and tracker.live["result"]:
        return "ok", f"{tracker.live['result']}."
    if summary:
        was_aborted = not succeeded and task["aborting"] and not tracker.summarized_task["undone_by"]
        state = "warn" if was_aborted or (not succeeded and summary["state"] == "unknown") else summary["state"]
        return state, f"{summary['sentence']}."
    done = f"{task['nodes_completed']} of {pluralize(task['nodes_total'], 'node')}"
    return "ok" if succeeded else "trouble", f"The task ended as {task['status']}, after {done}."


def add_result_details(output: OutputBuffer, tracker: TaskTracker, retry: str, abort: str) -> None:
    """Add the cluster's final status and any remaining steps."""
    task = tracker.task
    summary = tracker.summary
    live = tracker.live
    state, next_steps = (summary["state"], summary["steps"]) if summary else ("", [])
    notes = live["notes"] if live and summary else task["fail_message"]
    if task["status"] == TaskStatus.SUCCESS:
        health = live["health"] if live and state == "trouble" else ""
        output.add_fields({"cluster": health, "note": notes, **_describe_patch_job(task)}, indent=2)
        add_steps(output, [step for step in next_steps if step["rule"] == "others_in_order"])
        return
    if summary and summary["detail"]:
        output.add_blank_line().text(get_summary_detail(summary), indent=2)
    cluster_fields = {"cluster": live["health"], "nodes": live["releases"]} if live else {}
    output.add_blank_line().add_fields({**cluster_fields, "note": notes}, indent=2)
    if task["status"] == TaskStatus.FAILED and not task["aborting"]:
        listed = {"retry", "reject", "approve"}  # below, or in the note
        steps = [step for step in next_steps if listed.isdisjoint(action["kind"] for action in step["actions"])]
        add_steps(output.add_blank_line(), steps)
        output.add_blank_line().text("Then retry:" if steps else "Fix the cause, then retry:").command(retry)
        output.text("Or abort the task:").command(abort)
    elif summary and state in {"trouble", "needs_operator"}:
        add_next_steps(output.add_blank_line(), {**summary, "way_back": []}, None)


def _describe_patch_job(task: api.TaskDocument) -> dict[str, str]:
    """Return the fields that report the script and the reboots of a successful restart."""
    policy, hosts = task["policy"], pluralize(task["nodes_total"], "node")
    script = f"{policy['script']} succeeded for {hosts}; `task show --verbose` has its output"
    return {"script": script * bool(policy["script"]), "reboot": f"done for {hosts}" * bool(policy["reboot"])}
