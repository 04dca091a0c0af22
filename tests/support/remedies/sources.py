"""A scanner that finds the requests and commands that the source code prints, grouped by function."""

import ast
import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import shardlift
import trials

ROOT = Path(shardlift.__file__).parent
_TRIALS = Path(trials.__file__).parent
# These modules are simulations, describe Shardlift's own API, or only quote a failed request in an error message.
_NO_REMEDIES = (
    "simulator/",
    "emulator/",
    "trials/",
    "demo/",
    "engine/",
    "server/native/",
    "planning/advice/remedy_requests.py",
)
_CHANGES = ast.parse((ROOT / "planning/advice/remedy_requests.py").read_text("utf-8")).body
_REQUEST_BUILDERS = frozenset(
    {
        "format_index_setting_request",
        "format_cluster_setting_request",
        "format_settings_removal",
        "advise_removing_archived_settings",
    }
    | {node.name for node in _CHANGES if isinstance(node, ast.FunctionDef) and not node.name.startswith("_")}
)
_WRITE_REQUEST = re.compile(r"\b(?:PUT|POST|DELETE) (?:/?[_*]|\0|\{\})")
_READ_REQUEST = re.compile(r"\bGET /?(_[\w.,*/?=&:-]*[\w*])(?=$|[\s;,)])")
_PROGRAMS = "sh|sudo|systemctl|sysctl|chmod|chown|mount|ssh-keygen|apt-get|dnf|curl|openssl|securityadmin.sh|kill|rm"
# Commands that the host agent suggests. `systemctl status` is read-only.
_AGENT = re.compile(r"\brun:? (?:systemctl (?!status)|apt-get |dnf |rpm |chmod |chown |rm )")
_SHELL = re.compile(rf"`(?:{_PROGRAMS}) ")


@dataclass(frozen=True)
class SourceString:
    """A string literal from the source code, with NUL in place of each interpolated value.

    `owner`: the module and function that contain it.
    """

    owner: str
    text: str


def _iter_strings(node: ast.AST) -> Iterator[str]:
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return  # a docstring
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif isinstance(node, ast.JoinedStr):
        yield "".join(part.value if isinstance(part, ast.Constant) else "\0" for part in node.values)
        for part in node.values:
            yield from _iter_strings(part) if isinstance(part, ast.FormattedValue) else ()
    else:
        children = list(ast.iter_child_nodes(node))
        called = getattr(node.func, "id", "") if isinstance(node, ast.Call) else ""
        if called in _REQUEST_BUILDERS:
            yield "PUT \0"
        elif called == "command" and isinstance(template := next(iter(node.args), None), ast.Constant):
            line = template.value.replace("{}", "\0")
            yield f"`{line}`" if line.startswith("shardlift ") else f"`sh {line}`"
            children.remove(template)
        for child in children:
            yield from _iter_strings(child)


@cache
def collect_source_strings() -> tuple[tuple[Path, SourceString], ...]:
    strings = []
    for file in sorted((*ROOT.rglob("*.py"), *_TRIALS.rglob("*.py"))):
        path = file.relative_to(ROOT if file.is_relative_to(ROOT) else _TRIALS.parent)
        module = ast.parse(file.read_text("utf-8"))
        for top in module.body:
            for part in top.body if isinstance(top, ast.ClassDef) else [top]:
                name = getattr(part, "name", None) or ast.unparse(part).split()[0].rstrip(":")
                strings += [(path, SourceString(f"{file.stem}.{name}", text)) for text in _iter_strings(part)]
    return tuple(strings)


def _iter_remedy_strings() -> Iterator[SourceString]:
    return (text for file, text in collect_source_strings() if not str(file).startswith(_NO_REMEDIES))


def count_printed_changes() -> dict[str, int]:
    """Return the number of modifying requests and external commands that each function prints."""
    counts: dict[str, int] = {}
    for string in _iter_remedy_strings():
        if count := len(_WRITE_REQUEST.findall(string.text)) + len(_SHELL.findall(string.text)):
            counts[string.owner] = counts.get(string.owner, 0) + count
    for file in sorted(ROOT.rglob("*.sh")):
        if count := len(_AGENT.findall(file.read_text("utf-8"))):
            counts[file.name] = count
    return counts


def list_static_get_paths() -> list[str]:
    """Return the paths of the printed GET requests that contain no cluster-specific values."""
    return sorted({f"/{path}" for string in _iter_remedy_strings() for path in _READ_REQUEST.findall(string.text)})


def iter_shardlift_commands() -> Iterator[SourceString]:
    """Yield each Shardlift command that the source code mentions, without the leading `shardlift`."""
    for _, string in collect_source_strings():
        for arguments in re.findall(r"`(?:sudo )?shardlift ([^`]+)`|^shardlift ([a-z].*\{\}.*)$", string.text):
            yield SourceString(string.owner, "".join(arguments).replace("{}", "\0"))
    for file in sorted(ROOT.rglob("*.*")):
        if file.suffix in {".html", ".sh", ".toml"}:
            for arguments in re.findall(r"(?:`|<code>)shardlift ([a-z][^`<\\]*)", file.read_text("utf-8")):
                yield SourceString(file.name, re.sub(r"\{\{.*?\}\}", "\0", arguments))
