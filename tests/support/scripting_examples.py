"""Runnable examples extracted from docs/scripting.md."""

import os
import re
import subprocess
import sys
from pathlib import Path

from ruamel.yaml import YAML

_PAGE = (Path(__file__).parents[2] / "docs" / "scripting.md").read_text("utf-8")
_PIPELINE, _PLAYBOOK = re.findall(r"(?ms)^```yaml\n(.*?)^```", _PAGE)
_TIMEOUT_S = 1500


def list_jobs() -> dict[str, str]:
    """Return the script of each GitLab job, in the order of the stages."""
    pipeline = YAML(typ="safe").load(_PIPELINE)
    jobs = {name: job for name, job in pipeline.items() if isinstance(job, dict) and "script" in job}
    exports = "".join(f"{name}={value}; " for name, value in pipeline["variables"].items())
    ordered = sorted(jobs, key=lambda name: pipeline["stages"].index(jobs[name]["stage"]))
    return {name: exports + jobs[name]["script"] for name in ordered}


def write_queries(directory: Path) -> None:
    """Write the query file that the pipeline expects in its repository."""
    (directory / "queries.jsonl").write_text('{"index": "books", "body": {"query": {"match": {"title": "book"}}}}\n')


def list_units() -> dict[str, str]:
    """Return the content of each systemd unit by its path."""
    (text,) = re.findall(r"(?ms)^```text\n(.*?)^```", _PAGE)
    _, *parts = re.split(r"(?m)^# (/\S+)\n", text)
    return dict(zip(parts[::2], parts[1::2], strict=True))


def run_script(script: str, home: Path, directory: Path) -> str:
    """Run a script without a terminal, assert that it succeeded, and return its output."""
    environment = os.environ | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "SHARDLIFT_HOME": str(home),
        "SHARDLIFT_CLUSTER_LEASE_S": "60",  # processes can stall for seconds on a busy machine
        "ANSIBLE_HOME": str(directory / "ansible"),
        "ANSIBLE_REMOTE_TMP": str(directory / "ansible"),
        "LC_ALL": "C.UTF-8",
    }
    result = subprocess.run(
        ["sh", "-ec", script], cwd=directory, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT, text=True, timeout=_TIMEOUT_S, check=False,
    )  # fmt: skip
    assert result.returncode == 0, result.stdout
    return result.stdout


def run_playbook(home: Path, directory: Path) -> dict[str, int]:
    """Run the playbook with the real `ansible-playbook`, and return the counts of its recap."""
    (directory / "upgrade.yml").write_text(_PLAYBOOK)
    output = run_script("ansible-playbook upgrade.yml", home, directory)
    counts = re.findall(r"\b(ok|changed|failed)=(\d+)", output.partition("PLAY RECAP")[2])
    return {name: int(count) for name, count in counts}
