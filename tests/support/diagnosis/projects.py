"""Compose projects whose version an operator has changed by hand."""

import hashlib
import os
import subprocess
from pathlib import Path

from shardlift.messages.scripts import format_script
from tests.support.diagnosis.operator import TIMEOUT_S, DiagnosisOperator


def make_project_operator(project):
    def run_in_shell(_host, line):
        environment = {**os.environ, "HOME": str(project.directory.parent)}
        shown = "\n".join(format_script(line, 76))
        result = subprocess.run(["bash", "-c", shown], env=environment, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    return DiagnosisOperator(project.home, ("--compose", str(project.directory)), run_in_shell)


def recreate_until_failure(project, service="search"):
    """Apply the edited files, and wait until the service has exited or is in a restart loop."""

    def has_failed():
        container = project.inspect(service)
        return container["State"]["Status"] == "exited" or container["RestartCount"] > 1

    project.run_compose("up", "-d", service)
    project.wait_for(has_failed, TIMEOUT_S)


def diagnose_without_changes(project, service="search"):
    """Diagnose the project, and assert that its files, the service's volumes and Docker's objects are unchanged."""

    def record():
        sources = (Path(mount["Source"]) for mount in project.inspect(service)["Mounts"])
        paths = (path for source in sources for path in source.rglob("*"))
        digests = {path: path.is_file() and hashlib.sha256(path.read_bytes()).digest() for path in paths}
        objects = [sorted(project.docker.run(*listing).split()) for listing in (("ps", "-aq"), ("volume", "ls", "-q"))]
        return digests, objects, project.record_files()

    operator = make_project_operator(project)
    before = record()
    diagnosis = operator.diagnose()
    print(operator.run("diagnose", *operator.target)[1])
    assert before[0]
    assert record() == before
    return diagnosis
