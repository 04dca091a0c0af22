"""Record a release's public interface: `describe_program.py COMMIT` writes `tests/data/offers/COMMIT.json`.

The file has only the names that the release's user docs show. `tests/unit/project/test_backward_compatibility.py`
compares it with the current code. Run this tool once per release, and delete the previous release's file.
"""

import inspect
import io
import json
import os
import re
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import redirect_stderr, redirect_stdout
from enum import Enum
from importlib import import_module
from pathlib import Path
from typing import Any, get_args

from earlier_release import ensure_release_python, install_release

ROOT = Path(__file__).parents[1]
OUTPUT_DIR = ROOT / "tests" / "data" / "offers"
_MAX_DEPTH = 6  # nesting depth of response fields
_CODE = re.compile(r"^```.*?^```|`[^`]+`", re.DOTALL | re.MULTILINE)
_NAME = re.compile(r"[\w-]+")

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
upgrade books --to opensearch:3.4.0 --canary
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
cluster create wiki --driver sim --image opensearch:2.19.4 --data 1MiB --indices 1 --speed 5000
reindex wiki --for 3.4 --system-indices --check
upgrade wiki --to 3.4 --until approval
upgrade wiki --to 3.4 --if-needed --canary --watch --until approval
task watch wiki --timeout 1s
task approve wiki --watch
upgrade wiki --to 3.4 --if-needed
diagnose
diagnose wiki
help upgrade
upgrade -h
docs
docs changes
cluster create mail --driver sim --image opensearch:1.3.20 --data 1MiB --indices 1 --speed 5000
upgrade mail --to 2.19 --watch
check mail --to 3.4 --ignore-rule nonsense
restart mail --check --no-rehearse --ignore-rule known_faults
upgrade mail --to 3.4 --reindex
upgrade mail --to 3.4 --reindex --snapshot --yes --watch
snapshot list mail
cluster create logs --driver sim --image opensearch:2.19.4 --data 1MiB --indices 1 --speed 5000
snapshot create logs --name first --repository shardlift
snapshot restore logs first --replace --repository shardlift --yes
snapshot delete logs first
check logs --to 3.4 --repository shardlift
check logs --to 3.4 --repository nonsense
upgrade logs --to 2.19.5 --no-snapshot --watch
fault add logs step --order 11
upgrade logs --to 3.4 --canary --watch
status logs
task approve logs
task show logs
"""


def described() -> dict[str, Any]:
    """Return the public interface of the Shardlift release that this process imports."""
    settings = import_module("shardlift.config.settings").Settings
    run = import_module("shardlift.cli.main").run
    # Commands return at once, as with a server and in the test, so that the next one finds their work undone.
    import_module("shardlift.cli.connection.session").Session.must_follow = lambda _, *, watch: watch
    settings = {name: _to_json_value(field.default) for name, field in settings.model_fields.items()}
    return {
        "commands": describe_commands(),
        "settings": settings,
        "answers": record_command_outputs(run),
        **describe_api(),
    }


# ---- commands --------------------------------------------------------------------------------------------------------


def describe_commands() -> dict[str, dict[str, Any]]:
    """Return the parameters of each command, keyed by its full name."""
    main = import_module("shardlift.cli.main")
    tops = {name: main.load_command(name) for name in main.COMMANDS}
    return {
        " ".join(command_path): parameters
        for name, top in tops.items()
        for command_path, parameters in _walk_commands((name,), top)
    }


def _walk_commands(path: tuple[str, ...], command: Any) -> Iterator[tuple[tuple[str, ...], dict[str, Any]]]:
    subcommands = getattr(command, "commands", None)
    if subcommands is None:
        yield (
            path,
            {
                _format_parameter_name(child): _describe_parameter(child)
                for child in command.params
                if child.name != "help"
            },
        )
    else:
        for name, child in subcommands.items():
            yield from _walk_commands((*path, name), child)


def _format_parameter_name(parameter: Any) -> str:
    return " ".join(parameter.opts) if parameter.param_type_name == "option" else parameter.name.upper()


def _describe_parameter(parameter: Any) -> dict[str, Any]:
    properties = {
        "flag": getattr(parameter, "is_flag", False),
        "required": parameter.required,
        "many": parameter.multiple if parameter.param_type_name == "option" else parameter.nargs != 1,
        "choices": _get_enum_choices(parameter.type_descriptor.annotation),
        "default": None if callable(parameter.default) else _to_json_value(parameter.default),
    }
    return {name: value for name, value in properties.items() if value not in (None, False, [], ())}


def _get_enum_choices(annotation: object) -> list[Any]:
    """Return the values of an enum type, even if it is nested in a list or an optional type."""
    if isinstance(annotation, type) and issubclass(annotation, Enum):
        return [_to_json_value(member) for member in annotation]
    return [value for argument in get_args(annotation) for value in _get_enum_choices(argument)]


# ---- command output --------------------------------------------------------------------------------------------------


def record_command_outputs(run: Callable[[Sequence[str]], int]) -> dict[str, dict[str, Any]]:
    """Run `SCRIPT` in a temporary state directory, and return each command's exit code and JSON fields."""
    results: dict[str, dict[str, Any]] = {}
    task = "none"
    before = dict(os.environ)
    with tempfile.TemporaryDirectory() as state_dir:
        for name in [name for name in os.environ if name.startswith("SHARDLIFT_")]:
            del os.environ[name]
        os.environ["SHARDLIFT_HOME"] = state_dir
        try:
            for line in SCRIPT.strip().splitlines():
                code, document = _run_json_command(run, [task if word == "TASK" else word for word in line.split()])
                if line.startswith("upgrade"):
                    first_task = document.get("hops", [document])[0]  # for an upgrade path, use its first hop
                    task = first_task.get("task_id") or task
                results[line] = {"code": code, "fields": sorted(collect_field_paths(document))}
        finally:
            os.environ.clear()
            os.environ.update(before)
    return results


def _run_json_command(run: Callable[[Sequence[str]], int], args: Sequence[str]) -> tuple[int, dict[str, Any]]:
    out = io.StringIO()
    with redirect_stdout(out), redirect_stderr(io.StringIO()):
        code = run([*args, "--json"])
    try:
        document = json.loads(out.getvalue())
    except ValueError:
        return code, {}
    return code, document if isinstance(document, dict) else {"": document}


def collect_field_paths(document: object) -> set[str]:
    """Return the paths of all fields, such as `nodes[].name`."""
    if isinstance(document, dict):
        nested = {
            f"{name}{path}" for name, value in document.items() for path in (_collect_nested_paths(value) or {""})
        }
        return nested | set(document)
    return set()


def _collect_nested_paths(value: object) -> set[str]:
    if isinstance(value, list):
        return {f"[].{path}" for item in value for path in collect_field_paths(item)}
    return {f".{path}" for path in collect_field_paths(value)}


# ---- the API and the fixture -----------------------------------------------------------------------------------------


def describe_api() -> dict[str, Any]:
    """Return the API routes with their parameters and response fields, and the signatures of `shardlift.testing`."""
    from shardlift import testing  # noqa: PLC0415 - from the release being described

    with testing.emulator() as running, urllib.request.urlopen(f"{running.url}/openapi.json") as reply:  # noqa: S310
        document = json.load(reply)
    routes = {
        f"{method.upper()} {path}": _describe_route(document, operation)
        for path, methods in document["paths"].items()
        for method, operation in methods.items()
    }
    methods = inspect.getmembers(testing.Emulator, inspect.isfunction)
    public = {f"Emulator.{name}": _describe_signature(method) for name, method in methods if not name.startswith("_")}
    public |= {
        "Emulator": _describe_signature(testing.Emulator),
        "emulator": _describe_signature(testing.emulator),
        "css_emulator": [],
    }
    return {"routes": routes, "testing": public}


def _describe_signature(function: Callable[..., object]) -> list[str]:
    return [
        f"{name}{'' if param.default is inspect.Parameter.empty else f'={_to_json_value(param.default)}'}"
        for name, param in inspect.signature(function).parameters.items()
    ]


def _describe_route(document: Mapping[str, Any], operation: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return a route's parameter names and response fields. Required parameters are marked with `!`."""
    inputs = [f"{param['name']}{'!' * param.get('required', False)}" for param in operation.get("parameters", ())]
    body = _resolve_ref(document, _get_json_schema(operation.get("requestBody", {})))
    inputs += [f"{name}{'!' * (name in body.get('required', ()))}" for name in body.get("properties", ())]
    success: Mapping[str, Any] = next(
        (response for code, response in operation["responses"].items() if code.startswith("2")), {}
    )
    return {
        "takes": sorted(inputs),
        "answers": sorted(_collect_schema_fields(document, _get_json_schema(success), _MAX_DEPTH)),
    }


def _get_json_schema(message: Mapping[str, Any]) -> dict[str, Any]:
    schema: dict[str, Any] = message.get("content", {}).get("application/json", {}).get("schema", {})
    return schema


def _resolve_ref(document: Mapping[str, Any], schema: Mapping[str, Any]) -> Mapping[str, Any]:
    while "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    return schema


def _collect_schema_fields(document: Mapping[str, Any], schema: Mapping[str, Any], depth: int) -> set[str]:
    schema = _resolve_ref(document, schema)
    if not depth:
        return set()
    paths: set[str] = set()
    for subschema in (*schema.get("anyOf", ()), *schema.get("allOf", ())):
        paths |= _collect_schema_fields(document, subschema, depth)
    if "items" in schema:
        paths |= {f"[].{path}" for path in _collect_schema_fields(document, schema["items"], depth)}
    for name, subschema in schema.get("properties", {}).items():
        nested = _collect_schema_fields(document, subschema, depth - 1)
        paths |= {name} | {f"{name}{'' if path.startswith('[') else '.'}{path}" for path in nested}
    return paths


def _to_json_value(value: object) -> Any:
    if isinstance(value, Enum):
        return str(value.value)
    return value if isinstance(value, str | int | float | bool | None) else str(value)


# ---- the documented part ---------------------------------------------------------------------------------------------


def read_documented_names(tree: Path) -> set[str]:
    """Return the words in the code spans and code blocks of a checkout's pages for users."""
    pages = (tree / "README.md", *tree.glob("docs/*.md"))
    text = "\n".join(page.read_text("utf-8") for page in pages if page.name != "development-builds.md")
    return set(_NAME.findall(" ".join(_CODE.findall(text))))


def select_documented(interface: Mapping[str, Any], names: set[str]) -> dict[str, Any]:
    """Return the interface without the options, settings, fields and members that contain an undocumented name."""

    def select(items: Iterable[str]) -> list[str]:
        return [item for item in items if names.issuperset(_NAME.findall(item.partition("=")[0]))]

    return {
        "commands": {
            command: {
                spelling: spec
                for spellings, spec in parameters.items()
                for spelling in spellings.split()
                if spelling in names or not spelling.startswith("-")
            }
            for command, parameters in interface["commands"].items()
        },
        "settings": {
            name: default for name, default in interface["settings"].items() if f"SHARDLIFT_{name.upper()}" in names
        },
        "answers": {line: {**was, "fields": select(was["fields"])} for line, was in interface["answers"].items()},
        "routes": {
            route: {
                "takes": [name for name in parts["takes"] if name.endswith("!") or name in names],
                "answers": select(parts["answers"]),
            }
            for route, parts in interface["routes"].items()
        },
        "testing": {
            name: select(members) for name, members in interface["testing"].items() if name.rpartition(".")[2] in names
        },
    }


def main(commit: str) -> None:
    """Record the interface of the given commit, by running its code in a subprocess."""
    code = "import describe_program, json; print(json.dumps(describe_program.described()))"
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "tools")}
    result = subprocess.run(
        [ensure_release_python(commit), "-c", code], env=environment, check=True, stdout=subprocess.PIPE
    )
    interface = select_documented(json.loads(result.stdout), read_documented_names(install_release(commit)))
    OUTPUT_DIR.mkdir(parents=True, exist_ok=True)
    parts = (
        f'"{part}": {{\n' + ",\n".join(f"{json.dumps(name)}: {json.dumps(about)}" for name, about in of.items()) + "\n}"
        for part, of in interface.items()
    )
    (OUTPUT_DIR / f"{commit}.json").write_text("{" + ",\n".join(parts) + "}\n")


if __name__ == "__main__":
    main(sys.argv[1])
