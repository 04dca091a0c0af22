"""An operator upgrades the old cluster in a terminal. The record of that run holds what they saw, and the outcome."""

import json
import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx

from tests.support.cli_process import run_cli_command
from tests.support.real_hosts import old_cluster
from tests.support.real_hosts.books import HOSTS
from tests.support.real_hosts.default_elasticsearch import SETTINGS
from tests.support.real_hosts.default_operator import edit_settings
from tests.support.real_hosts.old_cluster import NAME, REPOSITORY, VERSIONS
from tests.support.real_hosts.rack import Rack
from tests.support.real_hosts.transcript import RecordedCommand, Transcript
from tests.support.remedies.remedy_parser import parse_remedy_options

Document = dict[str, Any]

_REQUEST = (NAME, "--to", VERSIONS[-1])
_REFUSED = 3
_PROMPT_LINES = 4
_CONFIRMATION = re.compile(r"\? \[y/n\]:$", re.IGNORECASE)
_APPROVAL = re.compile(r"\by to approve", re.IGNORECASE)
_SECOND_APPROVAL = re.compile(r"\by again", re.IGNORECASE)
_PROMPTS = (_CONFIRMATION, _SECOND_APPROVAL, _APPROVAL)
_SETTING_LINE = re.compile(r"`([\w.]+: [^`]+)`")
_HOST_FILES = "/etc/elasticsearch /etc/default/elasticsearch /etc/systemd/system/elasticsearch.service.d"
_HOST_LOGS = "/var/log/elasticsearch"


@dataclass
class Approval:
    """The wait of one canary.

    `unsaved_indices`: the indices that, according to the engine, no complete snapshot held.
    `needed_confirmation`: the first `y` only led to a warning, as it does if snapshots are missing.
    """

    task_id: str
    summary: Document
    unsaved_indices: list[str]
    needed_confirmation: bool = False


@dataclass
class UpgradeRun:
    """The record of the run.

    `prerequisites`: the requests and lines of configuration with which the operator resolved the check's blockers.
    `questions`: the prompts that the operator confirmed, other than the approvals.
    `path_summary`, `summary`: the final summaries of the upgrade path, and of its last task.
    """

    transcript: Transcript
    exit_codes: list[int] = field(default_factory=list)
    prerequisites: list[str] = field(default_factory=list)
    questions: list[str] = field(default_factory=list)
    approvals: list[Approval] = field(default_factory=list)
    settings_before: dict[str, str] = field(default_factory=dict)
    settings_after: dict[str, str] = field(default_factory=dict)
    path_summary: Document = field(default_factory=dict)
    summary: Document = field(default_factory=dict)


class OldClusterOperator:
    """An operator who does only what Shardlift prints. `output` receives the transcript, and the hosts' files."""

    def __init__(self, rack: Rack, client: httpx.Client, home: Path, output: Path) -> None:
        self._rack, self._client, self._home, self._output = rack, client, home, output
        self._run = UpgradeRun(Transcript(home, output / "transcript.txt"))

    def upgrade(self) -> UpgradeRun:
        run = self._run
        run_cli_command(self._home, "cluster", "adopt", NAME, old_cluster.URL, "--ssh", "ops@")
        self._run_in_terminal("check", *_REQUEST)
        self._resolve_blockers()
        run.settings_before = self._read_settings()
        self._copy_from_hosts("before", _HOST_FILES)
        try:
            with old_cluster.run_upgrade_assistant() as has_migrated:
                self._run_in_terminal("upgrade", *_REQUEST, "--reindex", "--watch")
            if run.exit_codes[-1] != 0 and has_migrated.is_set():  # the path may have been faster than Kibana
                self._run_in_terminal("route", "watch", NAME)
        finally:
            self._copy_from_hosts("after", f"{_HOST_FILES} {_HOST_LOGS}")
        run.settings_after = self._read_settings()
        documents = {name: self._fetch_json(name, "show", NAME) for name in ("route", "task")}
        for name, document in documents.items():
            (self._output / f"{name}.json").write_text(json.dumps(document, indent=2))
        run.path_summary, run.summary = (document.get("summary") or {} for document in documents.values())
        return run

    def _fetch_json(self, *words: str, code: int = 0) -> Document:
        document: Document = json.loads(run_cli_command(self._home, *words, "--json", code=code))
        return document

    def _resolve_blockers(self) -> None:
        """Follow the first alternative in each blocker's remedy. The JSON has the same text as the terminal."""
        hops = self._fetch_json("check", *_REQUEST, code=_REFUSED)["route"]["hops"]
        blockers = (finding for hop in hops for finding in hop["findings"] if finding["severity"] == "block")
        for finding in {(finding["subject"], finding["remedy"]): finding for finding in blockers}.values():
            option, *_ = parse_remedy_options(finding["remedy"])
            for method, path, body in option.requests:
                self._client.request(method, path, json=body).raise_for_status()
                self._run.prerequisites.append(f"{method} {path[1:]}")
            for line in () if option.requests else _SETTING_LINE.findall(option.text):
                for host in finding["subject"].split(", "):
                    edit_settings(self._rack, host, line, remove=line.partition(":")[0])
                self._run.prerequisites.append(line)

    def _run_in_terminal(self, *words: str) -> None:
        with self._run.transcript.start(*words) as command:
            answered = None
            while command.read():
                end = command.get_last_lines(_PROMPT_LINES)
                prompt = next((prompt for prompt in _PROMPTS if prompt.search(end)), None)
                if prompt is not None and prompt is not answered:
                    self._answer(command, prompt)
                answered = None if prompt is _CONFIRMATION else prompt  # a live view redraws its prompt
                self._run.transcript.save_occasionally()
            self._run.exit_codes.append(command.session.process.wait())

    def _answer(self, command: RecordedCommand, prompt: re.Pattern[str]) -> None:
        if prompt is _CONFIRMATION:
            self._run.questions.append(command.get_last_lines(1))
            command.session.send_keys("y\n")
            return
        command.keep_live_view()
        if prompt is _APPROVAL:
            task = self._fetch_json("task", "show", NAME)
            if all(approval.task_id != task["task_id"] for approval in self._run.approvals):
                self._run.approvals.append(Approval(task["task_id"], task["summary"], self._list_unsaved_indices()))
        else:
            self._run.approvals[-1].needed_confirmation = True
        command.session.send_keys("y")

    def _list_unsaved_indices(self) -> list[str]:
        snapshots = self._client.get(f"/_snapshot/{REPOSITORY}/_all").raise_for_status().json()["snapshots"]
        saved = {name for snapshot in snapshots if snapshot["state"] == "SUCCESS" for name in snapshot["indices"]}
        indices = self._client.get("/_cat/indices?h=index&expand_wildcards=all").raise_for_status().text.split()
        return sorted(set(indices) - saved)

    def _read_settings(self) -> dict[str, str]:
        return {host: self._rack.run(host, f"sudo cat {SETTINGS}") for host in HOSTS}

    def _copy_from_hosts(self, name: str, paths: str) -> None:
        for host in HOSTS:
            archive = self._rack.run_ssh(host, f"sudo tar -cz {paths}", capture_output=True).stdout
            (self._output / f"{host}-{name}.tar.gz").write_bytes(archive)
