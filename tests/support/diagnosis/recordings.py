"""Nodes with the files and logs that `tools/record_data_paths.py` has recorded from real engines."""

import gzip
import json
import subprocess
from base64 import b64decode
from functools import cache
from pathlib import Path

from shardlift.diagnosis.report import NodeDiagnosis, build_diagnosis, decide_recovery_for_all_nodes
from shardlift.diagnosis.systemd_nodes import examine_unit
from shardlift.diagnosis.systemd_steps import UnitRunbook
from shardlift.diagnosis.upgrade_steps import DiagnosisScope
from shardlift.engine_logs.failure_cause import find_cause
from shardlift.hosts.agent.node import AgentResponse, assemble_script
from shardlift.releases.references import parse_release_reference
from shardlift.server.native.diagnoses import DiagnosisDocument

RECORDINGS = Path(__file__).parents[2] / "data/data_paths"
HISTORIES = sorted(path.name.partition(".")[0] for path in RECORDINGS.iterdir())
SCOPE = DiagnosisScope(["--ssh", "ops@h1"], ["--ssh", "ops@"])
IMAGES = [parse_release_reference(name) for name in ("elasticsearch:7.17.29", "opensearch:2.19.4")]


@cache
def load_history(name):
    return json.loads(gzip.decompress((RECORDINGS / f"{name}.json.gz").read_bytes()))


def list_recorded_files(prefix):
    """Return the distinct contents of all recorded files whose names start with the prefix."""
    files = (item for name in HISTORIES for start in load_history(name) for item in start["files"].items())
    return sorted({b64decode(content) for path, content in files if Path(path).name.startswith(prefix)})


class RecordedHost:
    """A fake host agent for the state after one start of a history. It runs the real script that reads the files."""

    def __init__(self, root, history, number):
        start = load_history(history)[number]
        self.root = root
        self.data = root / "data"
        self.data_paths = [self.data]
        self.engine, _, version = start["release"].partition(":")
        self.log_cause = find_cause(start["log"])
        for name, content in start["files"].items():
            self.write(name, b64decode(content))
        self.configure()
        self.install(version)
        running = {"state": "running", "pid": "4711", "result": "success", "port": "23F0"}
        self.unit = running if start["started"] else {"state": "failed", "pid": "0", "result": "exit-code"}

    def write(self, name, content):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_bytes(content)

    def configure(self, *lines):
        self.write(
            f"config/{self.engine}.yml", "".join(f"{line}\n" for line in ("cluster.name: books", *lines)).encode()
        )

    def install(self, version):
        for jar in self.root.glob("lib/*.jar"):
            jar.unlink()
        self.write(f"lib/{self.engine}-{version}.jar", b"")

    def fail(self, log_cause=""):
        self.unit = {"state": "failed", "pid": "0", "result": "exit-code"}
        self.log_cause = log_cause

    async def examine(self):
        return await examine_unit(self, "h1", f"{self.engine}.service")

    async def explain_exit(self, _unit):
        return self.log_cause

    async def run_verb(self, verb, _unit, *arguments, **_options):
        if verb == "index-states":
            return AgentResponse(self._read_evidence("indices", *arguments, *self.data_paths))
        facts = {
            "kind": "deb",
            "package": self.engine,
            "package_state": "installed",
            "product": self.engine,
            "account": self.engine,
            "home": self.root,
            "config": self.root / "config",
            "config_writer": "root",
            "unit_file": "loaded\tenabled",
        }
        pairs = (*(facts | self.unit).items(), *(("data_path", path) for path in self.data_paths))
        rows = "".join(f"{name}\t{value}\n" for name, value in pairs).encode()
        installation = self._read_evidence("installation", self.root, facts["config"], self.engine)
        return AgentResponse(rows + installation + self._read_evidence("data", *self.data_paths))

    def _read_evidence(self, *arguments):
        script = assemble_script("evidence") + b'\neval "$READ_EVIDENCE"'
        return subprocess.check_output(["sh", "-c", script, "sh", *arguments])


async def diagnose(host):
    node = await host.examine()
    (decision,) = decide_recovery_for_all_nodes([node], SCOPE)
    steps = list(UnitRunbook(node, decision, "20260101-020000").iter_steps()) if node.state.is_down else []
    diagnosis = build_diagnosis(SCOPE, [NodeDiagnosis(node, decision)], steps, IMAGES)
    return DiagnosisDocument.from_diagnosis(diagnosis).model_dump(mode="json")


def list_kinds(diagnosis):
    return [step["kind"] for step in diagnosis["steps"]]
