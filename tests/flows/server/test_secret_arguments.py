"""Tests that passwords in the arguments and the output of a hook and of a host command reach only the owner.

Both programs print their arguments, and a password that is in none of them. Then they fail.
"""

import json
import shlex
import shutil
import signal
from base64 import b64encode
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from shardlift.timing.clock import SystemClock
from tests.support.api.api_client import open_api
from tests.support.api.api_project import NEW, ApiProject
from tests.support.api.callers import make_caller
from tests.support.api.route_permissions import CALLS
from tests.support.api.running_server import poll_until
from tests.support.api.server_process import run_server_process
from tests.support.cli_process import run_cli_command
from tests.support.clusters.rolling_server import RollingState, serve_rolling_cluster
from tests.support.web_receiver import WebhookReceiver, run_webhook_receiver

pytestmark = pytest.mark.slow

PASSWORD = "correct-horse"
PRINTED = "battery-staple"
FAILING = ["/bin/sh", "-c", f'echo "$@"; echo {b64encode(PRINTED.encode()).decode()} | base64 -d; exit 1', "sh"]
HOOK = [*FAILING, "-u", f"admin:{PASSWORD}", "{action}", "{node}"]
HOST_COMMAND = [*FAILING, "-e", f"ansible_become_password={PASSWORD}"]
CLUSTERS = ("hooked", "scripted")


@dataclass
class Traces:
    """What a server has left after two failed upgrades."""

    home: Path
    texts: dict[str, str]


@pytest.fixture(scope="module")
def traces(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Traces]:
    home = tmp_path_factory.mktemp("home")
    audit = tmp_path_factory.mktemp("audit") / "audit.log"
    with ExitStack() as stack:
        for name in CLUSTERS:
            fake = stack.enter_context(serve_rolling_cluster(RollingState(nodes=3, dedicated_masters=False)))
            run_cli_command(home, "cluster", "adopt", name, fake.url)
        with run_webhook_receiver() as url, run_server_process(home, notify_url=url, audit_file=audit) as (server, _):
            run_cli_command(home, "cluster", "hook", "hooked", "--command", shlex.join(HOOK))
            for name, target in zip(CLUSTERS, (["--to", NEW], ["--via", "3.3.2", "--to", NEW]), strict=True):
                words = ["upgrade", name, *target, "--no-canary", "--host-command", shlex.join(HOST_COMMAND)]
                run_cli_command(home, *words, "--yes", "--watch", code=1)
            poll_until(lambda: str(WebhookReceiver.got), lambda got: got.count('"event": "failed"') >= len(CLUSTERS))
            server.send_signal(signal.SIGTERM)
            log = server.stderr.read()
        database = b"".join(file.read_bytes() for file in home.glob("shardlift.db*"))
        texts = {"log": log, "audit": audit.read_text(), "notifications": str(WebhookReceiver.got)}
        yield Traces(home, texts | {"database": database.decode("latin-1")})


@pytest.fixture
def home(traces: Traces, fast_home: Path) -> Path:
    return Path(shutil.copytree(traces.home, fast_home, dirs_exist_ok=True))


@asynccontextmanager
async def open_project(home: Path, name: str) -> AsyncIterator[ApiProject]:
    async with open_api(home, clock=SystemClock(), key_rate_burst=10_000) as api:
        cluster = await api.service.load_cluster(name)
        yield ApiProject(api, await api.service.keys.create(cluster.project_id), cluster)
        await api.service.operations.close()


@pytest.mark.parametrize("place", ["log", "audit", "notifications", "database"])
def test_server_leaves_no_password(traces: Traces, place: str) -> None:
    assert "task" in traces.texts[place]
    assert PASSWORD not in traces.texts[place]
    assert PRINTED not in traces.texts[place]


@pytest.mark.long_cases("project-*", "administrator-scripted", "viewer-hooked")
@pytest.mark.parametrize("name", CLUSTERS)
@pytest.mark.parametrize("level", ["viewer", "project", "administrator"])
async def test_no_route_or_page_shows_a_password(home: Path, name: str, level: str) -> None:
    async with open_project(home, name) as world:
        cluster, caller = world.cluster, await make_caller(world, level)
        (task,) = (await world.service.list_tasks(cluster.id)).items
        names = dict.fromkeys(("cluster", "cluster_id", "name"), cluster.id)
        names |= dict.fromkeys(("task_id", "action_id"), task.id)
        names |= {"project_id": cluster.project_id, "node": task.plan.nodes[0].name, "number": "1", "kind": "restart"}
        names |= {"inst_type": "all", "upgrade_type": "cross", "action": "resume"}
        calls = sorted(CALLS, key=lambda call: call.method != "GET")
        texts = {str(call): (await caller.send(call, names)).text for call in calls}
    assert "exited with code 1" in texts["GET /tasks/{task_id}"]
    assert [call for call, text in texts.items() if PASSWORD in text or PRINTED in text] == []


@pytest.mark.parametrize("name", CLUSTERS)
def test_printed_command_shows_the_output_to_the_owner(home: Path, name: str) -> None:
    steps = json.loads(run_cli_command(home, "task", "show", name, "--json"))["steps"]
    (command,) = next(step["evidence"]["commands"] for step in steps if step["status"] == "FAILED")
    assert PRINTED in run_cli_command(home, *shlex.split(command)[1:])


def test_owner_sees_the_output_after_a_master_key_rotation(home: Path) -> None:
    run_cli_command(home, "masterkey", "rotate")
    steps = json.loads(run_cli_command(home, "task", "show", "scripted", "--json"))["steps"]
    assert [step["evidence"]["output"] for step in steps if step["status"] == "FAILED"] == [f"-e *** {PRINTED}"]


@pytest.mark.parametrize("rotates", [False, True], ids=["", "after a master key rotation"])
def test_owner_sees_the_arguments(home: Path, rotates: bool) -> None:
    if rotates:
        run_cli_command(home, "masterkey", "rotate")
    cluster = json.loads(run_cli_command(home, "cluster", "show", "hooked", "--json"))
    task = json.loads(run_cli_command(home, "task", "show", "scripted", "--json"))
    assert cluster["traffic_hook"]["command"] == HOOK
    assert task["policy"]["host_command"] == HOST_COMMAND
