"""Tests that each field of a task's policy reaches the API, the form, the printed commands and the views.

A new Boolean field is covered automatically. A field of another type needs an entry in `EXAMPLES`.
"""

import shlex
from collections.abc import Callable
from dataclasses import fields, replace
from importlib.resources import files

import pytest
import typer
from typer.main import get_command

from shardlift.cli.commands.reports import describe_policy_for_report
from shardlift.cli.commands.upgrades import upgrade
from shardlift.cli.connection.session import Session
from shardlift.cli.display.task import describe_task_policy
from shardlift.cli.options.common import build_policy_body
from shardlift.model import SSH, BreachAction, Gates, Policy, Window
from shardlift.model.policy import POLICY_OPTIONS
from shardlift.model.requests import UpgradeRequest
from shardlift.server.native.moves import RestartBody
from shardlift.server.native.schemas.requests import PolicyBody
from shardlift.server.native.schemas.tasks import PolicyDocument
from shardlift.server.web.forms import POLICY_CHECKBOXES
from shardlift.server.web.views.history import describe_planned_options
from shardlift.service.tasks.first_rebuild import format_rebuild_command
from shardlift.service.tasks.upgrade_resolution import ResolvedUpgrade
from tests.support.clusters.samples import IMAGE, make_cluster

EXAMPLES = {field.name: True for field in fields(Policy) if field.default is False} | {
    "gates": Gates(search_latency_ms=80, heap_percent=0.5, on_breach=BreachAction.PAUSE),
    "windows": (Window.parse("mon-fri 01:00-05:00 Europe/Berlin"), Window.parse("sun 22:00-02:00")),
    "host_command": ("/opt/manage nodes", "--token={secret}"),
    "script": "/opt/patch",
}
RESTART_FIELDS = [name for name, option in POLICY_OPTIONS.items() if option.is_restart_only]
UPGRADE_FIELDS = [name for name in POLICY_OPTIONS if name not in RESTART_FIELDS]


def make_policy(name: str) -> Policy:
    return Policy(**{name: EXAMPLES[name]})


def test_each_field_declares_its_option() -> None:
    assert {field.name for field in fields(Policy)} - {"host_command_id"} == POLICY_OPTIONS.keys()


def test_request_has_each_field() -> None:
    assert PolicyBody.model_fields.keys() == set(UPGRADE_FIELDS)


def test_restart_request_has_its_own_fields() -> None:
    assert RestartBody.model_fields.keys() >= set(RESTART_FIELDS)


def test_response_has_each_field() -> None:
    assert PolicyDocument.model_fields.keys() == POLICY_OPTIONS.keys()


@pytest.mark.parametrize("name", POLICY_CHECKBOXES)
def test_form_has_each_checkbox(name: str) -> None:
    templates = files("shardlift.server.web") / "templates"
    page = "node_operation.html" if name in RESTART_FIELDS else "check.html"
    source = (templates / page).read_text("utf-8") + (templates / "fields.html").read_text("utf-8")
    assert f'checkbox(form, "{name}",' in source, f"add it to {page}"


def parse_upgrade_command(command: str) -> Policy:
    """Return the policy that the server reads from a `shardlift upgrade` command."""
    app = typer.Typer()
    app.command()(upgrade)
    context = get_command(app).make_context("upgrade", shlex.split(command)[2:], obj=Session())
    body = PolicyBody.model_validate(build_policy_body(context))
    return replace(body.limits, **body.model_dump(exclude={"gates", "windows"}, exclude_none=True))


@pytest.mark.parametrize("name", UPGRADE_FIELDS)
def test_printed_command_requests_the_same_policy(name: str) -> None:
    cluster = replace(make_cluster("project", IMAGE), driver="sim" if name == "canary" else SSH)
    request = UpgradeRequest(cluster.id, IMAGE.reference, policy=make_policy(name))
    command = format_rebuild_command(ResolvedUpgrade(request, cluster, IMAGE, (IMAGE,)), request, needs_downtime=False)
    assert parse_upgrade_command(command) == request.policy


VIEWS: dict[str, Callable[[Policy], object]] = {
    "task show": lambda policy: describe_task_policy(PolicyDocument.model_validate(policy).model_dump()),
    "check report": lambda policy: describe_policy_for_report(
        PolicyDocument.model_validate(policy).model_dump(),
        {"batches": [[{"name": "first", "canary": policy.canary}]]},
    ),
    "web UI": lambda policy: list(describe_planned_options(None, policy)),
}


@pytest.mark.parametrize("view", VIEWS)
@pytest.mark.parametrize("name", POLICY_OPTIONS)
def test_view_shows_each_field(name: str, view: str) -> None:
    assert VIEWS[view](make_policy(name)) != VIEWS[view](Policy())


@pytest.mark.parametrize("view", VIEWS)
def test_view_hides_the_arguments_of_a_host_command(view: str) -> None:
    assert "secret" not in str(VIEWS[view](make_policy("host_command")))
