"""Discovery of the calls and parsers in `engine/`, so that new ones cannot go untested."""

import ast
import importlib
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from types import FrameType

import shardlift.engine
from shardlift.engine.calls import Call

ENGINE_DIR = Path(shardlift.engine.__file__).parent
Function = ast.FunctionDef | ast.AsyncFunctionDef


def _iter_functions(node: ast.AST, prefix: str) -> Iterator[tuple[str, Function]]:
    """Yield the functions and methods under an AST node. Nested functions are not yielded separately."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.ClassDef):
            yield from _iter_functions(child, f"{prefix}{child.name}.")
        elif isinstance(child, Function):
            yield prefix + child.name, child


@cache
def find_engine_functions() -> dict[str, Function]:
    """Return the functions of `engine/` by qualified name, such as `indices.RestIndices.count`."""
    files = sorted(ENGINE_DIR.glob("*.py"))
    return {
        name: function
        for file in files
        for name, function in _iter_functions(ast.parse(file.read_text()), f"{file.stem}.")
    }


def _get_called_names(function: Function) -> set[str]:
    targets = (node.func for node in ast.walk(function) if isinstance(node, ast.Call))
    return {getattr(target, "attr", None) or getattr(target, "id", "") for target in targets}


def find_call_constants() -> dict[int, str]:
    """Return the names of the module-level `Call` constants, keyed by object ID."""
    constants = {}
    for file in sorted(ENGINE_DIR.glob("*.py")):
        values = vars(importlib.import_module(f"shardlift.engine.{file.stem}"))
        for node in ast.parse(file.read_text()).body:
            name = getattr(node.targets[0], "id", "") if isinstance(node, ast.Assign) else ""
            if isinstance(values.get(name), Call):
                constants[id(values[name])] = f"{file.stem}.{name}"
    return constants


@cache
def find_all_calls() -> set[str]:
    """Return the names of all `Call` constants and of the functions that build a `Call`."""
    return {
        *find_call_constants().values(),
        *(name for name, function in find_engine_functions().items() if "Call" in _get_called_names(function)),
    }


def find_json_keys(function: Function) -> set[str]:
    """Return the JSON keys that a function looks up."""
    key_nodes: list[ast.expr] = []
    for node in ast.walk(function):
        if isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Load):
            key_nodes.append(node.slice)
        elif isinstance(node, ast.Call) and getattr(node.func, "attr", "") == "get":
            key_nodes += [] if ".headers." in ast.unparse(node.func) else node.args[:1]
        elif isinstance(node, ast.Call) and getattr(node.func, "id", "") == "_get_nested":
            key_nodes += node.args[1:]
    return {
        key_node.value
        for key_node in key_nodes
        if isinstance(key_node, ast.Constant) and isinstance(key_node.value, str)
    }


@cache
def find_parsers() -> dict[str, Function]:
    """Return the functions that take an engine's JSON response or look up JSON keys."""

    def is_parser(function: Function) -> bool:
        takes_json = any("Json" in ast.unparse(arg.annotation) for arg in function.args.args if arg.annotation)
        return takes_json or bool(find_json_keys(function))

    return {name: function for name, function in find_engine_functions().items() if is_parser(function)}


@dataclass
class EngineTrace:
    """A trace of the function calls in `engine/`.

    `ran`: the names of the functions that ran.
    `built`: each `Call` that a function returned, with the function's name.
    """

    ran: set[str] = field(default_factory=set)
    built: list[tuple[Call, str]] = field(default_factory=list)

    def get_call_name(self, call: Call, known: dict[int, str]) -> str:
        """Return the name of a sent call, even if it is a copy that accepts different status codes."""
        if id(call) in known:
            return known[id(call)]
        return next(
            name
            for built_call, name in self.built
            if replace(built_call, accepted_statuses=call.accepted_statuses) == call
        )


@contextmanager
def trace_engine_calls() -> Iterator[EngineTrace]:
    """Trace calls into `engine/` in this thread and in all threads started inside the block."""
    trace, directory = EngineTrace(), str(ENGINE_DIR)

    def record_return(frame: FrameType, event: str, value: object) -> None:
        if event == "return" and (code := frame.f_code).co_filename.startswith(directory):
            name = f"{Path(code.co_filename).stem}.{code.co_qualname}"
            trace.ran.add(name)
            if isinstance(value, Call):
                trace.built.append((value, name))

    sys.setprofile(record_return)
    threading.setprofile(record_return)
    try:
        yield trace
    finally:
        sys.setprofile(None)
        threading.setprofile(None)
