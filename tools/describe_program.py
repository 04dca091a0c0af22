"""Record a release's public interface: `describe_program.py COMMIT` writes `tests/data/offers/COMMIT.json`.

`tests/unit/project/test_offers.py` compares these files with the current code. Run this tool once per release.
"""

from __future__ import annotations

import inspect
import io
import json
import os
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import redirect_stderr, redirect_stdout
from enum import Enum
from importlib import import_module
from pathlib import Path
from typing import Any, get_args

from earlier_release import python_of

ROOT = Path(__file__).parents[1]
FOLDER = ROOT / "tests" / "data" / "offers"
_DEPTH = 6  # nesting depth of response fields

# Commands that run in order, with --json, on one state directory. TASK is replaced by the latest task ID. Some are
# invalid on purpose.
SCRIPT = """
cluster create films --driver sim --image opensearch:2.19.4 --nodes 3 --zones a,b,c --data 10MiB --speed 5000
cluster create films --driver sim --image opensearch:2.19.4
cluster list
cluster delete films
cluster create books --driver sim --image opensearch:2.19.4 --nodes 3 --zones a,b,c --data 10MiB --speed 5000
cluster show books
cluster show nobody
cluster hook books
cluster hook books --command /bin/true
cluster hook books --none
image list
credentials
project create other
project list
key create --name script
key list
agency create movers --allow az_migrate
agency list
agency delete movers
masterkey show
fault add books step --order 4
fault list books
fault clear books --all
check books --to opensearch:3.4.0
check books --to opensearch:9.9.9
check books --to opensearch:2.19.4
migrate books --from a --to d --check
replace books books-ess-esn-1-1 --check
restart books --check
upgrade books --to opensearch:3.4.0
task list books
task show TASK
task retry TASK
task pause TASK
task abort TASK
route show books
cluster create maps --driver sim --image opensearch:1.3.20 --data 1MiB --indices 1 --speed 5000
check maps --to opensearch:3.4.0
upgrade maps --to opensearch:3.4.0
fault add maps step --order 1
upgrade maps --to opensearch:3.4.0 --yes
route show maps
route watch maps
route resume maps
task retry TASK --watch
reindex maps --for opensearch:3.4.0 --check
reindex maps --for opensearch:3.4.0
reindex maps --for opensearch:3.4.0 --yes
route abort maps
cluster create news --driver sim --image opensearch:1.3.20 --data 1MiB --indices 1 --speed 5000
upgrade news --to opensearch:3.4.0 --reindex --yes --watch
route show news
route abort news
cluster create shop --driver sim --image opensearch:2.19.4 --nodes 1 --data 1MiB --indices 1 --speed 5000
check shop --downtime
snapshot create shop --name before
snapshot restore shop before --rename restored-*
snapshot list shop
upgrade shop --to opensearch:3.4.0 --downtime --watch
status
status shop
cluster show shop
task rollback shop
task rollback shop --yes --watch
task rollback shop --yes
upgrade shop --to 3.4 --downtime --watch
task finalize shop
task reject shop
key create --name reader --viewer
host sudoers
host agent
audit list
cluster nonsense
cluster create blog --driver sim --image opensearch:2.19.4 --nodes 1 --data 1MiB --indices 1 --speed 5000
snapshot create blog --name older
snapshot restore blog older --indices index-1
snapshot restore blog older --indices index-1 --replace
snapshot restore blog older --indices index-1 --replace --yes
snapshot restore blog older --indices=-* --global-state --yes
snapshot restore blog older --indices=-* --feature-states kibana --yes
upgrade blog --to 3.4 --downtime --watch
snapshot create blog --name newer
task rollback blog --yes --no-rehearse --watch
snapshot create blog --name unsafe
snapshot list blog
check blog --to 3.4 --downtime --backup-check
snapshot rotate blog
compare blog --to 3.4 --fail-on application
"""


def described() -> dict[str, Any]:
    """Return the public interface of the Shardlift release that this process imports."""
    settings = import_module("shardlift.service.service").Settings  # importable from here in every release
    run = import_module("shardlift.cli.main").run
    settings = {name: _plain(field.default) for name, field in settings.model_fields.items()}
    return {"commands": commands(), "settings": settings, "answers": answers(run), **served()}


# ---- commands --------------------------------------------------------------------------------------------------------


def commands() -> dict[str, dict[str, Any]]:
    """Return the parameters of each command, keyed by its full name."""
    from typer.main import get_command  # noqa: PLC0415 - `main` runs without it

    main = import_module("shardlift.cli.main")
    names: Mapping[str, object] = getattr(main, "COMMANDS", {})
    tops = {name: main.load(name) for name in names} or getattr(get_command(main.app), "commands", {})
    return {" ".join(words): parameters for name, top in tops.items() for words, parameters in _below((name,), top)}


def _below(words: tuple[str, ...], found: Any) -> Iterator[tuple[tuple[str, ...], dict[str, Any]]]:
    below = getattr(found, "commands", None)
    if below is None:
        yield words, {_name(one): _parameter(one) for one in found.params if one.name != "help"}
    else:
        for name, one in below.items():
            yield from _below((*words, name), one)


def _name(parameter: Any) -> str:
    return " ".join(parameter.opts) if parameter.param_type_name == "option" else parameter.name.upper()


def _parameter(found: Any) -> dict[str, Any]:
    about = {
        "flag": getattr(found, "is_flag", False),
        "required": found.required,
        "many": found.multiple if found.param_type_name == "option" else found.nargs != 1,
        "choices": _choices(found.type_descriptor.annotation),
        "default": None if callable(found.default) else _plain(found.default),
    }
    return {name: value for name, value in about.items() if value not in (None, False, [], ())}


def _choices(annotation: object) -> list[Any]:
    """Return the values of an enum type, even if it is nested in a list or an optional type."""
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        return [_plain(one) for one in annotation]
    return [value for one in get_args(annotation) for value in _choices(one)]


# ---- command output --------------------------------------------------------------------------------------------------


def answers(run: Callable[[Sequence[str]], int]) -> dict[str, dict[str, Any]]:
    """Run `SCRIPT` in a temporary state directory, and return each command's exit code and JSON fields."""
    found: dict[str, dict[str, Any]] = {}
    task = "none"
    before = dict(os.environ)
    with tempfile.TemporaryDirectory() as home:
        for name in [name for name in os.environ if name.startswith("SHARDLIFT_")]:
            del os.environ[name]
        os.environ["SHARDLIFT_HOME"] = home
        try:
            for line in SCRIPT.strip().splitlines():
                code, document = _run(run, [task if word == "TASK" else word for word in line.split()])
                if line.startswith("upgrade"):
                    begun = document.get("hops", [document])[0]  # for an upgrade path, use its first hop
                    task = begun.get("task_id") or task
                found[line] = {"code": code, "fields": sorted(fields(document))}
        finally:
            os.environ.clear()
            os.environ.update(before)
    return found


def _run(run: Callable[[Sequence[str]], int], words: Sequence[str]) -> tuple[int, dict[str, Any]]:
    out = io.StringIO()
    with redirect_stdout(out), redirect_stderr(io.StringIO()):
        code = run([*words, "--json"])
    try:
        document = json.loads(out.getvalue())
    except ValueError:
        return code, {}
    return code, document if isinstance(document, dict) else {"": document}


def fields(document: object) -> set[str]:
    """Return the paths of all fields, such as `nodes[].name`."""
    if isinstance(document, dict):
        below = {f"{name}{path}" for name, value in document.items() for path in (_below_field(value) or {""})}
        return below | set(document)
    return set()


def _below_field(value: object) -> set[str]:
    if isinstance(value, list):
        return {f"[].{path}" for one in value for path in fields(one)}
    return {f".{path}" for path in fields(value)}


# ---- the API and the fixture -----------------------------------------------------------------------------------------


def served() -> dict[str, Any]:
    """Return the API routes with their parameters and response fields, and the signatures of `shardlift.testing`."""
    from shardlift import testing  # noqa: PLC0415 - from the release being described

    with testing.emulator() as running, urllib.request.urlopen(f"{running.url}/openapi.json") as answer:  # noqa: S310
        document = json.load(answer)
    routes = {
        f"{method.upper()} {path}": _route(document, operation)
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    }
    methods = inspect.getmembers(testing.Emulator, inspect.isfunction)
    public = {f"Emulator.{name}": _parameters(method) for name, method in methods if not name.startswith("_")}
    public |= {"Emulator": _parameters(testing.Emulator), "emulator": _parameters(testing.emulator), "css_emulator": []}
    return {"routes": routes, "testing": public}


def _parameters(function: Callable[..., object]) -> list[str]:
    return [
        f"{name}{'' if one.default is inspect.Parameter.empty else f'={_plain(one.default)}'}"
        for name, one in inspect.signature(function).parameters.items()
    ]


def _route(document: Mapping[str, Any], operation: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return a route's parameter names and response fields. Required parameters are marked with `!`."""
    takes = [f"{one['name']}{'!' * one.get('required', False)}" for one in operation.get("parameters", ())]
    body = _resolved(document, _schema(operation.get("requestBody", {})))
    takes += [f"{name}{'!' * (name in body.get('required', ()))}" for name in body.get("properties", ())]
    good: Mapping[str, Any] = next((one for code, one in operation["responses"].items() if code.startswith("2")), {})
    return {"takes": sorted(takes), "answers": sorted(_schema_fields(document, _schema(good), _DEPTH))}


def _schema(message: Mapping[str, Any]) -> dict[str, Any]:
    found: dict[str, Any] = message.get("content", {}).get("application/json", {}).get("schema", {})
    return found


def _resolved(document: Mapping[str, Any], schema: Mapping[str, Any]) -> Mapping[str, Any]:
    while "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    return schema


def _schema_fields(document: Mapping[str, Any], schema: Mapping[str, Any], depth: int) -> set[str]:
    schema = _resolved(document, schema)
    if not depth:
        return set()
    found: set[str] = set()
    for one in (*schema.get("anyOf", ()), *schema.get("allOf", ())):
        found |= _schema_fields(document, one, depth)
    if "items" in schema:
        found |= {f"[].{path}" for path in _schema_fields(document, schema["items"], depth)}
    for name, one in schema.get("properties", {}).items():
        below = _schema_fields(document, one, depth - 1)
        found |= {name} | {f"{name}{'' if path.startswith('[') else '.'}{path}" for path in below}
    return found


def _plain(value: object) -> Any:
    if isinstance(value, Enum):
        return str(value.value)
    return value if isinstance(value, str | int | float | bool | None) else str(value)


def main(commit: str) -> None:
    """Record the interface of the given commit, by running its code in a subprocess."""
    code = "import describe_program, json; print(json.dumps(describe_program.described()))"
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "tools")}
    ran = subprocess.run([python_of(commit), "-c", code], env=environment, check=True, stdout=subprocess.PIPE)
    found = json.loads(ran.stdout)
    FOLDER.mkdir(parents=True, exist_ok=True)
    parts = (
        f'"{part}": {{\n' + ",\n".join(f"{json.dumps(name)}: {json.dumps(about)}" for name, about in of.items()) + "\n}"
        for part, of in found.items()
    )
    (FOLDER / f"{commit}.json").write_text("{" + ",\n".join(parts) + "}\n")


if __name__ == "__main__":
    main(sys.argv[1])
