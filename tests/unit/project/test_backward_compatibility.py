"""Tests that the commands, JSON output, routes, settings and pytest fixture of earlier releases still exist.

`tools/describe_program.py COMMIT` records the public interface of a release.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any

import pytest

from shardlift.cli.connection.session import LocalConnection, Session
from shardlift.cli.main import run
from shardlift.config.settings import OLD_NAMES, Settings
from tests.support.tool_loader import load_tool

pytestmark = pytest.mark.slow

FILES = sorted((Path(__file__).parents[2] / "data" / "offers").glob("*.json"))
Interface = Mapping[str, Any]

# Intentional differences and their reasons. See docs/dev/decisions/compatibility.md for the policy.
DIFFERENT = {
    "setting boot_timeout_s is 900 by default, not 300": "a node with much data must not fail while it recovers",
    "setting node_user is '' by default, not 'nobody'": "no cluster can read the data of another one",
    "setting project_streams_max is 100 by default, not 32": "it also counts long polls now",
}


class PersistentSession(Session):
    """A CLI session that keeps its state directory open for the next command."""

    def close(self) -> None: ...


@pytest.fixture(scope="module")
def tool() -> Any:
    with pytest.MonkeyPatch.context() as patch:
        return load_tool("describe_program", patch)


@pytest.fixture(scope="module")
def today(tool: Any) -> Interface:
    """Describe the current public interface. All commands share one process, because startup is slow."""
    apps: list[LocalConnection] = []

    def run_command(words: Sequence[str]) -> int:
        apps[:] = apps or [LocalConnection(Session().state_dir, in_process_only=True)]
        return run(words, PersistentSession(apps[0]))

    try:
        results = tool.record_command_outputs(run_command)
    finally:
        for app in apps:
            app.close()
    settings = {name: tool._to_json_value(field.default) for name, field in Settings.model_fields.items()}
    return {"commands": tool.describe_commands(), "settings": settings, "answers": results, **tool.describe_api()}


def describe_removed(what: str, old: Mapping[str, object], new: Mapping[str, object]) -> Iterator[str]:
    return (f"{what} {name} is gone" for name in old if name not in new)


def diff_commands(old: Interface, new: Interface) -> Iterator[str]:
    yield from describe_removed("command", old, new)
    for name in old.keys() & new.keys():
        before, after = _index_by_option(old[name]), _index_by_option(new[name])
        yield from describe_removed(f"{name}:", before, after)
        for option, spec in after.items():
            was = before.get(option, {})
            if spec.get("required") and not was.get("required"):
                yield f"{name}: {option} is required"
            # An option that accepts a unit has a string default, so compare numerically.
            if option in before and _normalize_default(was.get("default")) != _normalize_default(spec.get("default")):
                yield f"{name}: {option} is {spec.get('default')} by default, not {was.get('default')}"
            if option in before and any(was.get(key, False) != spec.get(key, False) for key in ("flag", "many")):
                yield f"{name}: {option} takes other values"
            yield from (
                f"{name}: {option} refuses {choice}"
                for choice in was.get("choices", ())
                if choice not in spec["choices"]
            )


def _normalize_default(default: object) -> object:
    with suppress(TypeError, ValueError):
        return float(default)  # type: ignore[arg-type]
    return default


def _index_by_option(parameters: Interface) -> dict[str, Any]:
    return {option: spec for names, spec in parameters.items() for option in names.split()}


def diff_settings(old: Interface, new: Interface) -> Iterator[str]:
    for name, default in old.items():
        now = OLD_NAMES.get(f"SHARDLIFT_{name.upper()}", name)
        if now not in new:
            yield f"setting {name} is gone"
        elif new[now] != default:
            yield f"setting {name} is {new[now]!r} by default, not {default!r}"


def diff_command_results(old: Interface, new: Interface) -> Iterator[str]:
    """Yield changed exit codes and missing JSON fields. A command that used to fail is allowed to succeed."""
    for line, was in old.items():
        now = new[line]
        if now["code"] not in (0, was["code"]):
            yield f"`{line}` ends with {now['code']}, not {was['code']}"
        elif now["code"] == was["code"]:
            yield from (f"`{line}` has no {field}" for field in was["fields"] if field not in now["fields"])


def diff_routes(old: Interface, new: Interface) -> Iterator[str]:
    yield from describe_removed("route", old, new)
    for route in old.keys() & new.keys():
        was, now = old[route], new[route]
        known = {name.rstrip("!") for name in now["takes"]}
        yield from (f"{route} ignores {name}" for name in was["takes"] if name.rstrip("!") not in known)
        yield from (f"{route} requires {name}" for name in now["takes"] if name[-1] == "!" and name not in was["takes"])
        yield from (f"{route} answers no {field}" for field in was["answers"] if field not in now["answers"])


def diff_testing_api(old: Interface, new: Interface) -> Iterator[str]:
    yield from describe_removed("shardlift.testing:", old, new)
    for name in old.keys() & new.keys():
        yield from (f"shardlift.testing: {name} has no {member}" for member in old[name] if member not in new[name])


PARTS: dict[str, Callable[[Interface, Interface], Iterator[str]]] = {
    "commands": diff_commands,
    "settings": diff_settings,
    "answers": diff_command_results,
    "routes": diff_routes,
    "testing": diff_testing_api,
}


def test_interfaces_of_earlier_releases_are_still_supported(today: Interface) -> None:
    releases = [json.loads(file.read_text()) for file in FILES]
    assert len(releases) == 8
    differences = set(chain.from_iterable(PARTS[part](old[part], today[part]) for old in releases for part in PARTS))
    assert sorted(differences - DIFFERENT.keys()) == [], (
        "restore compatibility, or give the reason in DIFFERENT and docs/development-builds.md"
    )
    assert sorted(DIFFERENT.keys() - differences) == [], "remove these obsolete entries from DIFFERENT"


def test_compatibility_baseline_includes_successful_upgrade_path_and_reindex() -> None:
    """If the recording script only sees a command fail, none of that command's output fields are checked."""
    results = json.loads(FILES[0].with_name("3e474f9c.json").read_text())["answers"]
    for line, field in {
        "upgrade maps --to opensearch:3.4.0 --yes": "hops[].task_id",
        "route resume maps": "waits.evidence.task_id",
        "reindex maps --for opensearch:3.4.0 --yes": "rebuilds[].new",
        "upgrade news --to opensearch:3.4.0 --reindex --yes --watch": "reindex",
    }.items():
        assert (results[line]["code"], field in results[line]["fields"]) == (0, True), line


def test_interface_diff_detects_each_kind_of_removal(today: Interface) -> None:
    """Compare the current interface with a copy that lacks the first entry of each section."""
    for part, changed in PARTS.items():
        if part != "answers":
            first, *others = today[part]
            assert any(first in line for line in changed(today[part], {name: today[part][name] for name in others}))
        assert list(changed(today[part], today[part])) == []
    line, was = next((line, was) for line, was in today["answers"].items() if was["code"] == 0)
    for now in ({"code": 2, "fields": []}, {"code": 0, "fields": was["fields"][1:]}):
        assert len(list(diff_command_results({line: was}, {line: now}))) == 1
