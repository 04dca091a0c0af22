"""Long, repetitive text costs a parser or a request no more than its length explains, and crashes neither.

The tests find the parsers in `model/values`, and the fields of requests in the OpenAPI document. They count the calls
that Python makes. test_cost_of_patterns.py counts the steps inside regular expressions.
"""

from __future__ import annotations

import importlib
import inspect
import json
import pkgutil
import random
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import cycle, islice
from typing import Any

import pytest

from shardlift.model import values
from shardlift.model.values import WrongValueError
from shardlift.server.docs import openapi_document
from tests.api_client import BASE, ApiClient
from tests.api_world import NEW, make_world

PARTS = (" ", "9", "a", ",", "-", "/", "*a", "[", "1s", "9p", "mon,", "mon-", "0 ", "a:", "'", "%20", "{node}", "\n")
BEGINS = ("", "", "1", "a", "https://a/", "opensearch:", "22-4 ", "~")
ENDS = ("", "", "x", "p", "%", " 22-4")
CALLS_PER_CHARACTER = 6
# Values with which a request comes far enough for its other fields to be read.
USUAL = {"image": NEW, "source": "az-a", "target": "az-c", "node": "books-ess-esn-1-1", "name": "name", "driver": "sim"}


def texts(seed: str, length: int, count: int) -> Iterator[str]:
    chance = random.Random(seed)
    for part in islice(cycle(chance.sample(PARTS, len(PARTS))), count):
        yield chance.choice(BEGINS) + part * (length // len(part)) + chance.choice(ENDS)


@contextmanager
def counted() -> Iterator[list[int]]:
    """Count the calls of functions in this thread, also of those in C."""
    calls, before = [0], sys.getprofile()

    def count(_frame: object, event: str, _argument: object) -> None:
        calls[0] += event in {"call", "c_call"}

    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(before)


def parsers() -> dict[str, Callable[..., object]]:
    names = [values.__name__, *(one.name for one in pkgutil.walk_packages(values.__path__, f"{values.__name__}."))]
    return {
        name: function
        for module in names
        for name, function in inspect.getmembers(importlib.import_module(module), inspect.isfunction)
        if function.__module__ == module and not name.startswith("_")
    }


@pytest.mark.parametrize("name", parsers())
def test_a_parser_reads_or_refuses_long_text_in_few_steps(name: str) -> None:
    parser = parsers()[name]
    needed = [one for one in inspect.signature(parser).parameters.values() if one.default is one.empty]
    others = [[NEW] * 20 if "Sequence" in one.annotation else "a" for one in needed[1:]]
    with suppress(WrongValueError):
        parser("a", *others)  # some fill a cache
    for text in (*texts(name, 200, 60), *texts(name, 300, 20), *texts(name, 5000, len(PARTS))):
        with counted() as calls, suppress(WrongValueError):
            parser(text, *others)
        assert calls[0] <= 10_000 + CALLS_PER_CHARACTER * len(text), f"{text[:20]!r} ... {text[-9:]!r}"


def bodies(schema: dict[str, Any], text: str, document: dict[str, Any]) -> Iterator[Any]:
    """Yield a value for each field of the schema: that field has the text, and the others are usual or missing."""
    if "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    if "anyOf" in schema:
        yield from bodies(schema["anyOf"][0], text, document)
    elif "properties" in schema:
        usual = {name: USUAL[name] for name in schema["properties"].keys() & USUAL.keys()}
        for name, field in schema["properties"].items():
            yield from (usual | {name: value} for value in bodies(field, text, document))
    elif "items" in schema:
        yield from ([value] for value in bodies(schema["items"], text, document))
    elif schema.get("type") != "boolean":
        yield text


@pytest.mark.asyncio(loop_scope="session")
async def test_a_request_reads_or_refuses_long_text_in_few_steps(api: ApiClient, subtests: pytest.Subtests) -> None:
    """The cluster is busy, so no request begins work. Nobody has the rights of the owner, so none names a host."""
    world, document, tried = await make_world(api), openapi_document(api.app), set()
    task = await world.upgrade()
    ids = {"project_id": world.mine.project_id, "task_id": task.id, "action_id": task.id, "inst_type": "all"}
    for path, methods in document["paths"].items():
        url = BASE + re.sub(r"{(\w+)}", lambda name: ids.get(name[1], world.cluster.id), path)
        for method, call in methods.items():
            schema = call.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema")
            for text in texts(path, 20_000, 2) if schema and "rolling" not in path else ():
                for body in bodies(schema, text, document):
                    sent = json.dumps(body).encode()
                    with counted() as calls:
                        answer = await api.send(method, url, {"X-Auth-Token": world.mine.token}, sent)
                    shown = sent.replace(json.dumps(text).encode(), b"TEXT").decode()
                    tried.add(shown)
                    if answer.status_code >= 500 or calls[0] > 30_000 + CALLS_PER_CHARACTER * len(text):
                        with subtests.test(f"{method} {path}"):
                            pytest.fail(f"{answer.status_code} after {calls[0]} calls: {shown}, {text[:20]!r}")
    assert any('"windows": [TEXT]' in one for one in tried)
    assert any('"heap_percent": TEXT' in one for one in tried)
