"""Test that builds and runs deploy/Containerfile with the commands of the manual."""

import json
import os
import re
import subprocess
from contextlib import suppress

import httpx
import pytest

from shardlift.manual import get_manual_text, load_manual_pages
from tests.support.compose.python_image import build_python_image
from tests.support.manual_tables import ROOT

URL = "http://127.0.0.1:8450"


@pytest.fixture
def run_line(docker, project):
    """Return a function that runs a shell command in the checkout. `project` removes the containers and volumes."""

    def run(line):
        subprocess.run(["sh", "-ec", line], cwd=ROOT, env=os.environ | docker.environment, check=True, timeout=900)

    yield run
    print(docker.run("logs", "shardlift", check=False))
    docker.run("rm", "--force", "shardlift", check=False)
    docker.run("rmi", "shardlift", check=False)


@pytest.mark.long
def test_upgrade_continues_in_new_container_after_kill(docker, project, run_line):
    def run_shardlift(arguments):
        output = docker.run(
            "exec", "shardlift", "sh", "-c", f"shardlift {arguments} --json 2>/tmp/log || ! cat /tmp/log"
        )
        return json.loads(output)

    def get(path, **headers):
        with docker.join_host_network():
            return httpx.get(URL + path, headers=headers, trust_env=False, timeout=60)

    def is_serving():
        assert docker.run("inspect", "--format={{.State.Running}}", "shardlift").strip() == "true"
        with suppress(httpx.TransportError):
            return get("/api/v1/clusters").status_code == 401
        return False

    section = get_manual_text(load_manual_pages(), "production#container")
    make_wheel, build, start, status = re.findall(r"(?m)^(?:make|docker) .*", section)
    build_python_image(docker)
    for line in (make_wheel, build, start):
        run_line(line)
    project.wait_for(is_serving)
    run_line(status)
    assert docker.run("exec", "shardlift", "id", "-un").strip() == "shardlift"
    docker.run("exec", "shardlift", "python", "-c", "import psycopg")
    cluster = run_shardlift("cluster create books --driver sim --image opensearch:2.19.4 --speed 600")
    assert run_shardlift("upgrade books --to 3.4 --canary --watch --until approval")["status"] == "RUNNING"

    docker.run("rm", "--force", "shardlift")
    run_line(start)
    project.wait_for(is_serving)
    run_shardlift("task approve books --watch")

    path = f"/v1.0/{cluster['project_id']}/clusters/{cluster['cluster_id']}/upgrade/detail"
    (task,) = get(path, **{"X-Auth-Token": run_shardlift("key create")["token"]}).json()["detailList"]
    assert task["status"] == "SUCCESS"
    assert [node["version"] for node in run_shardlift("cluster show books")["nodes"]] == ["3.4.0"] * 3
    docker.run("stop", "--time=60", "shardlift")
    assert docker.run("wait", "shardlift").strip() == "0", "process 1 must handle SIGTERM"
