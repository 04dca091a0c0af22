"""Tests that the commands, JSON output, routes, settings and pytest fixture in the last release's docs still work.

`tools/describe_program.py COMMIT` records them.
"""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import Any

import pytest

from shardlift.cli.connection.session import LocalConnection, Session
from shardlift.cli.main import run
from shardlift.config.settings import Settings
from tests.support.tool_loader import load_tool

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
RELEASED = json.loads((ROOT / "tests/data/offers/fe41c21f.json").read_text())
Interface = Mapping[str, Any]

# The permitted breaks, each with the heading of its upgrade step in CHANGELOG.md.
BREAKS: dict[str, str] = {}
# The permitted breaks that change no name, each with the tests of its new behavior.
CHANGED_BEHAVIOR = {
    "The host agent and the server must be updated": "tests/unit/hosts/test_agent_compatibility.py",
    "A snapshot must fit": "tests/flows/snapshots/test_snapshot_space.py",
    "A task does not destroy a repository": "tests/real/compose/test_repositories.py",
    "A narrow policy does not choose the repository": "tests/unit/planning/test_repository_choice.py",
    "Fewer upgrades are exempt from the snapshot": "tests/flows/snapshots/test_snapshot_exemptions.py",
    "A broken repository or service exits with code 1": "tests/flows/cli/test_broken_repositories.py",
    "A restore guesses no source, and stores no repository": "tests/flows/cli/test_cli_repositories.py",
    "An ISM policy that may be hidden counts as unknown": "tests/unit/restores/test_restored_policies.py",
    "A rebuild must not widen access": "tests/unit/planning/test_exposure.py",
    "A rebuild keeps the original if the copy lacks even one value": "tests/unit/reindex/test_indexed_values.py",
    "A rebuild replaces only the listed indices": "tests/unit/cli/test_rebuild_prompts.py",
    "Only the owner sees the output of hooks, host commands and scripts": "tests/flows/server/test_secret_arguments.py",
    "A second approval accepts nothing": "tests/flows/snapshots/test_approval_snapshot.py",
    "An abort is refused while an approval is pending": "tests/flows/cli/test_cli_controls.py",
    "A pause holds the whole upgrade until a resume": "tests/flows/jobs/test_controls.py",
    "Gates and windows apply to later hops and to rebuilds": "tests/flows/jobs/test_controls.py",
    "A control can return an upgrade path or a rebuild": "tests/flows/cli/test_cli_controls.py",
    "An unfinished restore keeps its cluster": "tests/unit/restores/test_interrupted_restores.py",
    "A restore of another cluster's snapshot pauses its SLM policies": "tests/unit/restores/test_restored_schedules.py",
    "A failing policy needs an operator": "tests/flows/execution/test_policy_health.py",
}


class PersistentSession(Session):
    """A CLI session that keeps its state directory open for the next command."""

    def close(self) -> None: ...

    def must_follow(self, *, watch: bool) -> bool:
        """Return at once, as with a server, so that each command finds the state in which it was recorded."""
        return watch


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
            if option in before and was.get("default") != spec.get("default"):
                yield f"{name}: {option} is {spec.get('default')} by default, not {was.get('default')}"
            if option in before and any(was.get(key, False) != spec.get(key, False) for key in ("flag", "many")):
                yield f"{name}: {option} takes other values"
            yield from (
                f"{name}: {option} refuses {choice}"
                for choice in was.get("choices", ())
                if choice not in spec["choices"]
            )


def _index_by_option(parameters: Interface) -> dict[str, Any]:
    return {option: spec for names, spec in parameters.items() for option in names.split()}


def diff_settings(old: Interface, new: Interface) -> Iterator[str]:
    for name, default in old.items():
        if name not in new:
            yield f"setting {name} is gone"
        elif new[name] != default:
            yield f"setting {name} is {new[name]!r} by default, not {default!r}"


def diff_command_results(old: Interface, new: Interface) -> Iterator[str]:
    """Yield changed exit codes and missing JSON fields. A command that used to fail is allowed to succeed."""
    for line, was in old.items():
        now = new[line]
        if now["code"] not in (0, was["code"]):
            yield f"`{line}` exits with code {now['code']}, not {was['code']}"
        elif now["code"] == was["code"]:
            yield from (f"`{line}` has no {field}" for field in was["fields"] if field not in now["fields"])


def diff_routes(old: Interface, new: Interface) -> Iterator[str]:
    yield from describe_removed("route", old, new)
    for route in old.keys() & new.keys():
        was, now = old[route], new[route]
        known = {name.rstrip("!") for name in now["takes"]}
        yield from (f"{route} ignores {name}" for name in was["takes"] if name.rstrip("!") not in known)
        yield from (f"{route} requires {name}" for name in now["takes"] if name[-1] == "!" and name not in was["takes"])
        yield from (f"{route} returns no {field}" for field in was["answers"] if field not in now["answers"])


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


def test_documented_interface_has_only_permitted_breaks(today: Interface) -> None:
    differences = set(chain.from_iterable(diff(RELEASED[part], today[part]) for part, diff in PARTS.items()))
    assert sorted(differences - BREAKS.keys()) == [], "restore it, or list it in BREAKS and CHANGELOG.md"
    assert sorted(BREAKS.keys() - differences) == [], "remove these obsolete entries from BREAKS"


def test_changelog_has_an_upgrade_step_for_each_break() -> None:
    lines = (ROOT / "CHANGELOG.md").read_text().partition("### Breaking changes since 7dba942f")[0].splitlines()
    assert {line.removeprefix("#### ") for line in lines if line.startswith("#### ")} == {
        *BREAKS.values(),
        *CHANGED_BEHAVIOR,
    }


def test_each_changed_behavior_has_tests() -> None:
    assert [path for path in CHANGED_BEHAVIOR.values() if not (ROOT / path).is_file()] == []


def test_undocumented_names_are_not_compared(today: Interface, tool: Any) -> None:
    selected = tool.select_documented(today, {"--to", "task_id", "SHARDLIFT_HOME"})
    assert [name for name in selected["commands"]["upgrade"] if name.startswith("-")] == ["--to"]
    assert list(selected["settings"]) == ["home"]
    assert selected["answers"]["task show TASK"]["fields"] == ["task_id"]


def test_compatibility_baseline_includes_successful_upgrade_path_and_reindex() -> None:
    """If the recording script only sees a command fail, none of that command's output fields are checked."""
    results = RELEASED["answers"]
    for line, field in {
        "upgrade maps --to opensearch:3.4.0 --yes": "task_id",
        "route resume maps": "waits.evidence",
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
