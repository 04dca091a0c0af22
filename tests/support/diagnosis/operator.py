"""An operator who runs exactly the commands that `shardlift diagnose` prints."""

import json
import os
import pty
import re
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.support.cli_process import ShardliftProcess

TIMEOUT_S = 900
DOCUMENTS = 200
_WAIVER = re.compile(rb"add\s+--no-snapshot")
_APPROVAL = re.compile(rb"shardlift task approve [0-9a-f-]{36}")


@dataclass
class DiagnosisOperator:
    """`target`: the arguments of `diagnose`. `run_on_host` takes a host and a shell command, which must succeed."""

    home: Path
    target: tuple[str, ...]
    run_on_host: Callable[[str, str], str]

    def run(self, *arguments):
        """Run a Shardlift command, and return its exit code, stdout and stderr."""
        with tempfile.TemporaryDirectory() as directory:
            output, errors = Path(directory, "output"), Path(directory, "errors")
            code = ShardliftProcess(self.home, *arguments, output=output, errors=errors).wait(TIMEOUT_S)
            return code, output.read_text(), errors.read_text()

    def diagnose(self, *target):
        code, output, errors = self.run("diagnose", *(target or self.target), "--json")
        diagnosis = json.loads(output)
        assert code == (0 if diagnosis.get("ok") else 3), output + errors
        return diagnosis

    def read_screen(self, exit_code=3):
        """Return the diagnosis as a terminal with 80 columns displays it."""
        line = shlex.join(("shardlift", "diagnose", *self.target))
        return self._run_in_terminal(line, 80, exit_code)

    def wait_until_running(self):
        self._repeat_until_running("shardlift diagnose")

    def assert_healthy(self):
        diagnosis = self.diagnose()
        assert (diagnosis["ok"], diagnosis["steps"], diagnosis["notes"]) == (True, [], []), diagnosis
        for node in diagnosis["nodes"]:
            assert (node["causes"], node["gaps"], node["written_by"]) == ([], [], node["installed"])

    def list_suggested_diagnoses(self, *arguments):
        """Run a command, and return the `diagnose` commands in its output."""
        _, output, errors = self.run(*arguments)
        print(output, errors)
        parts = (part.strip() for line in (output + errors).splitlines() for part in line.split("`"))
        return {part for part in parts if part.startswith("shardlift diagnose")}

    def follow(self, steps, manual_steps=()):
        """Run the steps. `manual_steps` has one function for each step without commands.

        Return the output of the last Shardlift command.
        """
        output = ""
        manual = list(manual_steps)
        for step in steps:
            print(f"\n== {step['host']} {step['text']} {step['warning']}", *step["commands"], sep="\n", flush=True)
            if not step["commands"]:
                manual.pop(0)()
            for line in step["commands"]:
                if step["kind"] == "verify":
                    self._repeat_until_running(line)
                elif line.startswith("shardlift "):
                    output = " ".join(self._run_in_terminal(line).split())
                elif step["kind"] == "adopt":
                    subprocess.run(["sh", "-c", line], check=True, timeout=TIMEOUT_S)
                else:
                    print(self.run_on_host(step["host"], line))
        assert not manual
        return output

    def _repeat_until_running(self, line):
        deadline_s = time.monotonic() + TIMEOUT_S
        while not (diagnosis := self.diagnose(*shlex.split(line)[2:]))["ok"]:
            assert {node["state"] for node in diagnosis["nodes"]} <= {"starting", "running"}, diagnosis
            assert time.monotonic() < deadline_s, json.dumps(diagnosis, indent=1)
            time.sleep(10)

    def _run_in_terminal(self, line, columns=200, exit_code=0):
        """Run a Shardlift command, confirm each of its prompts, and run the approval command that it prints.

        If the cluster has no snapshot repository, follow the refusal's advice to do without one.
        """
        master_fd, slave_fd = pty.openpty()
        environment = {**os.environ, "SHARDLIFT_HOME": str(self.home), "TERM": "dumb", "CI": ""}
        environment["COLUMNS"] = str(columns)
        print(f"$ {line}")
        argv = (sys.executable, "-m", *shlex.split(line))
        output = b""
        with subprocess.Popen(argv, env=environment, stdin=slave_fd, stdout=slave_fd, stderr=slave_fd) as process:
            os.close(slave_fd)
            try:
                with suppress(OSError):  # the command has closed the terminal
                    while part := os.read(master_fd, 4096):
                        prompts = output.count(b"[y/N]")
                        if not _APPROVAL.search(output) and (approval := _APPROVAL.search(output + part)):
                            self._run_in_terminal(approval[0].decode())
                        output += part
                        os.write(master_fd, b"y\n" * (output.count(b"[y/N]") - prompts))
                code = process.wait(TIMEOUT_S)
            finally:
                process.kill()
                os.close(master_fd)
                print(output.decode())
        if (code, exit_code) == (3, 0) and _WAIVER.search(output) and "--no-snapshot" not in line:
            return self._run_in_terminal(f"{line} --no-snapshot", columns)
        assert code == exit_code
        return output.decode().replace("\r\n", "\n")


def summarize_node(node):
    """Return the way out, its target, and the kinds of the causes."""
    return node["way_out"], node["target"], {cause["kind"] for cause in node["causes"]}


def write_documents(client, *, replicas=0, mapping=None):
    body = {"settings": {"number_of_replicas": replicas}, "mappings": {"properties": mapping or {}}}
    client.put("/books", json=body).raise_for_status()
    lines = "".join(f'{{"index":{{"_id":"{number}"}}}}\n{{"number":{number}}}\n' for number in range(DOCUMENTS))
    result = client.post("/books/_bulk", content=lines, headers={"content-type": "application/x-ndjson"})
    assert not result.json()["errors"]


def assert_documents_on_version(client, version):
    client.get("/_cluster/health/books?wait_for_status=green&timeout=120s").raise_for_status()
    client.post("/books/_refresh").raise_for_status()
    hits = client.get("/books/_search?size=1000&sort=number").json()["hits"]["hits"]
    assert [hit["_source"] for hit in hits] == [{"number": number} for number in range(DOCUMENTS)]
    assert set(client.get("/_cat/nodes?h=version").text.split()) == {version}
