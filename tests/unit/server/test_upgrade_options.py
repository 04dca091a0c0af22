"""Tests that no entry point silently ignores an upgrade option.

Each option must reach the rules or the stored job, or else be rejected or reported as ignored.
"""

import asyncio
import json
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, fields
from itertools import count
from typing import Any

import pytest

from shardlift.admission.checks import check
from shardlift.cli.connection.session import Session
from shardlift.cli.main import run
from shardlift.model import Cluster, Policy, Strategy
from shardlift.model.job import JobKind
from shardlift.model.policy import POLICY_OPTIONS
from shardlift.model.requests import RULE_FLAGS, Intent, UpgradeRequest
from shardlift.planning.rules.rule_input import RuleInput
from shardlift.server.web.forms import POLICY_CHECKBOXES
from shardlift.service.clusters import url_check
from shardlift.store.jobs import JobStore
from tests.support.api.api_project import NEW, ApiProject, add_cluster
from tests.support.api.web_ui_client import Browser, create_sign_in_link, sign_in_with_link
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster

pytestmark = pytest.mark.asyncio(loop_scope="session")

_VIA, _WINDOW = "opensearch:3.3.2", "mon 01:00-02:00 UTC"
_RULE = "known_faults"
_NUMBERS = count()


@dataclass(frozen=True)
class Option:
    """The syntax of an upgrade option in each interface, or None where it is not supported.

    `in_check`: tests whether the rules received the option.
    `only_starts`: the option applies only to starting an upgrade, not to a check.
    """

    words: tuple[str, ...] | None
    body: Mapping[str, object] | None
    form: Mapping[str, str] | None
    in_check: Callable[[Intent, RuleInput], object] = lambda _intent, _rules: False
    css: Mapping[str, object] | None = None
    only_starts: bool = False


def make_flag(name: str) -> Option:
    css = {"backup_check": {"indices_backup_check": True}, "load_check": {"cluster_load_check": True}}.get(name)
    args = (f"--{name.replace('_', '-')}",)
    return Option(args, {name: True}, {name: "yes"}, lambda _, rules: getattr(rules, name), css=css)


def make_policy_flag(name: str) -> Option:
    words = (POLICY_OPTIONS[name].flag,)
    return Option(words, {"policy": {name: True}}, {name: "yes"}, lambda intent, _: getattr(intent.policy, name))


_RESTART_ONLY = {name for name, option in POLICY_OPTIONS.items() if option.is_restart_only}
OPTIONS = {name: make_flag(name) for name in RULE_FLAGS}
OPTIONS |= {name: make_policy_flag(name) for name in POLICY_CHECKBOXES if name not in _RESTART_ONLY}
OPTIONS |= {
    "strategy": Option(
        ("--strategy", "drain"), {"strategy": "drain"}, {"strategy": "drain"},
        lambda _, rules: rules.strategy is Strategy.DRAIN,
    ),
    "batch_size": Option(
        ("--batch-size", "2"), {"batch_size": 2}, {"batch_size": "2"}, lambda _, rules: rules.batch_size == 2,
        css={"batch_size": 2},
    ),
    "ignore_rules": Option(
        ("--ignore-rule", _RULE), {"ignore_rules": [_RULE]}, {"ignore_rules": _RULE},
        lambda _, rules: rules.ignore_rules == (_RULE,),
    ),
    "via": Option(("--via", _VIA), {"via": [_VIA]}, None, lambda _, rules: rules.image.reference == _VIA),
    "snapshot": Option(
        ("--no-snapshot",), {"snapshot": False}, {"no_snapshot": "yes"}, lambda _, rules: rules.snapshot is False,
        css={"indices_backup_check": False},
    ),
    "repository": Option(
        ("--repository", "shardlift"), {"repository": "shardlift"}, {"repository": "shardlift"},
        lambda _, rules: rules.repository == "shardlift",
    ),
    "reindex": Option(("--reindex",), {"reindex": True}, None, only_starts=True),
    "system_indices": Option(
        ("--system-indices", "--reindex"), {"system_indices": True, "reindex": True}, None, only_starts=True
    ),
    "rehearse": Option(
        ("--no-rehearse",), {"rehearse": False}, {"unrehearsed": "yes"}, lambda intent, _: intent.rehearse is False,
        only_starts=True,
    ),
    "upgrade_type": Option(None, {"upgrade_type": "same"}, None, css={"upgrade_type": "cross-engine"}),
    "agency": Option(None, None, None, lambda intent, _: intent.agency == "ours", css={"agency": "ours"}),
    "canary": Option(("--canary",), {"policy": {"canary": True}}, {"canary": "yes"}, lambda _, rules: rules.canary),
    "gates": Option(
        ("--gate", "heap_percent=90"), {"policy": {"gates": {"heap_percent": 90}}}, {"heap_percent": "90"},
        lambda intent, _: intent.policy.gates,
    ),
    "windows": Option(
        ("--window", _WINDOW), {"policy": {"windows": [_WINDOW]}}, {"window": _WINDOW},
        lambda intent, _: intent.policy.windows,
    ),
    "downtime": Option(
        ("--downtime",), {"policy": {"downtime": True}}, {"downtime": "yes"},
        lambda _, rules: rules.downtime,
    ),
    "by_hand": Option(
        ("--by-hand",), {"policy": {"by_hand": True}}, None, lambda _, rules: rules.has_operator_installation
    ),
    "host_command": Option(
        ("--host-command", "/none"), {"policy": {"host_command": ["/none"]}}, None,
        lambda _, rules: rules.has_operator_installation
    ),
}  # fmt: skip


async def test_option_table_covers_every_request_field() -> None:
    declared = {option.name for kind in (UpgradeRequest, Policy) for option in fields(kind)}
    internal = {"cluster_id", "image", "policy", "needs_batches", "accepted_findings", "host_command_id"}
    confirmation = {"confirmed_indices"}  # no operator chooses it; see unit/cli/test_rebuild_prompts.py
    assert declared - internal - _RESTART_ONLY - confirmation == OPTIONS.keys()


@dataclass
class OptionSender:
    """A client that sends a single upgrade option through each interface.

    Each method returns whether the option was rejected or reported as ignored, or None if the interface does not
    support it.
    """

    world: ApiProject
    url: str
    capsys: pytest.CaptureFixture[str]
    cluster: Cluster = field(init=False)

    async def send_cli(self, option: Option, *words: str) -> bool | None:
        if option.words is None:
            return None
        argv = [{"C": self.cluster.name, "URL": self.url}.get(word, word) for word in words]
        application = _Application(self.world, asyncio.get_running_loop())
        code = await asyncio.to_thread(run, [*argv, "--to", NEW, *option.words, "--json"], Session(application))
        return code == 2 or f"{option.words[0]} has no effect" in self.capsys.readouterr().err

    async def send_native(self, option: Option, path: str) -> bool | None:
        if option.body is None:
            return None
        extra_fields = {"groups": {"clusters": [self.cluster.id]}, "checks": {"urls": [self.url]}}.get(
            path.partition("/")[0], {}
        )
        body = json.dumps({"image": NEW, **extra_fields, **option.body}).encode()
        status, _ = await send_as_owner(
            self.world, "POST", f"/api/v1/{path.replace('C', f'clusters/{self.cluster.id}')}", body
        )
        return status == 400

    async def send_form(self, option: Option, path: str) -> bool | None:
        if option.form is None:
            return None
        browser = await sign_in_with_link(
            self.world.api, await create_sign_in_link(self.world.api, self.world.api.app.state.owner_token)
        )
        page = f"/clusters/{self.cluster.id}/upgrade"
        if path == "plan":
            html = (await browser.get(f"{page}/report", params={"image": NEW, **option.form})).text
            assert "Plan for" in html
            form = (await browser.get(page, params={"image": NEW})).text
            assert f'name="{next(iter(option.form))}"' in form, "add it to check.html"
            return False
        return (await browser.submit_form(page, image=NEW, chosen="yes", **option.form)).status_code == 400

    async def send_css(self, option: Option, path: str) -> bool | None:
        if option.css is None:
            return None
        body = {"target_image_id": self.world.target.id, "upgrade_type": "cross", "indices_backup_check": False}
        path = f"/v1.0/{self.cluster.project_id}/clusters/{self.cluster.id}/{path}"
        return (await self.world.call("POST", path, body=body | dict(option.css))).status_code == 400


async def send_as_owner(world: ApiProject, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
    headers = {"X-Auth-Token": world.api.app.state.owner_token}
    response = await Browser(world.api).request(method, path, content=body, headers=headers | {"accept": "*/*"})
    return response.status_code, response.content


@dataclass
class _Application:
    """An adapter that lets a CLI command in another thread call the API."""

    world: ApiProject
    loop: asyncio.AbstractEventLoop
    name: str = "the test's server"

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        return asyncio.run_coroutine_threadsafe(send_as_owner(self.world, method, path, body), self.loop).result()

    def send_with_progress(self, path: str, body: bytes, _meanwhile: Callable[[], None]) -> tuple[int, bytes]:
        return self.send("POST", path, body)


# Each entry has the sender method, its arguments, and whether it starts an upgrade.
ENTRY_POINTS: dict[str, tuple[Any, ...]] = {
    "check": (OptionSender.send_cli, ("check", "C"), False),
    "check URL": (OptionSender.send_cli, ("check", "URL"), False),
    "upgrade --commands": (OptionSender.send_cli, ("upgrade", "C", "--commands"), False),
    "upgrade": (OptionSender.send_cli, ("upgrade", "C", "--yes"), True),
    "upgrade --if-needed": (OptionSender.send_cli, ("upgrade", "C", "--yes", "--if-needed"), True),
    "upgrade --via": (OptionSender.send_cli, ("upgrade", "C", "--yes", "--via", "opensearch:2.19.6"), True),
    "upgrade --snapshot": (OptionSender.send_cli, ("upgrade", "C", "--yes", "--snapshot"), True),
    **{
        path: (OptionSender.send_native, (path,), False)
        for path in ("C/checks", "C/plan", "C/runbook", "C/route/checks")
    },
    **{path: (OptionSender.send_native, (path,), False) for path in ("groups/checks", "checks")},
    **{path: (OptionSender.send_native, (path,), True) for path in ("C/upgrade", "C/route", "groups")},
    "web plan": (OptionSender.send_form, ("plan",), False),
    "web start": (OptionSender.send_form, ("start",), True),
    "CSS": (OptionSender.send_css, ("inst-type/all/image/upgrade",), True),
}


@pytest.fixture
def checked(monkeypatch: pytest.MonkeyPatch) -> list[tuple[Intent, RuleInput]]:
    """Record the inputs that the rules receive, because no response exposes all of them."""
    records, build = [], check.build_rule_input

    async def record_rule_input(*arguments: Any) -> RuleInput:
        records.append((arguments[-1], await build(*arguments)))
        return records[-1][1]

    for module in (check, url_check):
        monkeypatch.setattr(module, "build_rule_input", record_rule_input)
    return records


@pytest.fixture
def url() -> Iterator[str]:
    with serve_cluster(RestCluster([RestNode(f"data-{at}") for at in range(3)])) as address:
        yield address


@pytest.mark.slow
@pytest.mark.parametrize("entry_point", ENTRY_POINTS)
async def test_no_option_is_silently_ignored(
    entry_point: str, world: ApiProject, url: str, checked: list, capsys
) -> None:
    (send, arguments, starts), caller = ENTRY_POINTS[entry_point], OptionSender(world, url, capsys)
    ignored, applied = [], []
    for name, option in OPTIONS.items():
        if option.only_starts and not starts:
            continue
        if starts or not hasattr(caller, "cluster"):
            caller.cluster = await add_cluster(world.api, world.credentials, f"options-{next(_NUMBERS)}", "az-a")
        checked.clear()
        is_reported = await send(caller, option, *arguments)
        jobs = await JobStore(world.service.store.database).list_for_cluster(caller.cluster.id, JobKind.UPGRADE)
        if name == "repository" and jobs:  # the cluster stores it, so that a later choice applies to the job too
            is_applied = (await world.service.load_cluster(caller.cluster.id)).snapshots.bucket == "shardlift"
        else:
            is_applied = is_option_applied(name, option, checked, jobs, world)
        if is_applied:
            applied.append(name)
        elif is_reported is False:
            ignored.append(name)
    assert ignored == []
    assert {"backup_check", "load_check", "batch_size"} <= set(applied), "an entry point must not refuse everything"


def is_option_applied(name: str, option: Option, checked: list, jobs: tuple, world: ApiProject) -> bool:
    """Return whether the option reached the rules or, if a job was created, the stored job.

    A job runs long after its check, so it must store the option.
    """
    if not jobs:
        return any(option.in_check(*entry) for entry in checked)
    (job,) = jobs
    if name == "via":
        return world.service.backend.get_image(_VIA).id in job.images
    default = UpgradeRequest(job.cluster_id, job.request.image)
    stored, baseline = (request if hasattr(request, name) else request.policy for request in (job.request, default))
    return getattr(stored, name) != getattr(baseline, name)
