"""Tests that parsers and API requests handle long, repetitive text in linear time without crashing.

The tests discover the parsers in `model/values` and the request fields in the OpenAPI document, and count Python
function calls. test_regex_complexity.py counts the steps inside regular expressions.
"""

import importlib
import inspect
import json
import pkgutil
import random
from collections import ChainMap, defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import cycle, islice
from typing import Any
from urllib.parse import quote

import pytest

from shardlift.model import values
from shardlift.model.values import InvalidValueError
from shardlift.server.docs import get_openapi_document
from tests.support.api.api_client import BASE, ApiClient
from tests.support.api.api_project import NEW, make_api_project
from tests.support.call_counts import count_calls

PARTS = (
    " ",
    "9",
    "a",
    ",",
    "-",
    "/",
    "*a",
    "[",
    "1s",
    "9p",
    "mon,",
    "mon-",
    "0 ",
    "a:",
    "a/",
    "'",
    "%20",
    "{node}",
    "\n",
)
PREFIXES = ("", "", "1", "a", "https://a/", "opensearch:", "22:00-04:00 ", "~")
SUFFIXES = ("", "", "x", "p", "%", " 22:00-04:00")
CALLS_PER_CHARACTER = 6
# Valid values that let a request get far enough for its other fields to be parsed.
VALID_VALUES = {
    "image": NEW,
    "source": "az-a",
    "target": "az-c",
    "node": "books-ess-esn-1-1",
    "name": "name",
    "driver": "sim",
}
HEADERS = {
    "Authorization": "SDK-HMAC-SHA256 Access=a, SignedHeaders=",
    **dict.fromkeys(("X-Auth-Token", "Cookie", "Accept", "Host", "Origin", "Content-Length"), ""),
}


def generate_repetitive_texts(seed: str, length: int, count: int) -> Iterator[str]:
    rng = random.Random(seed)
    for part in islice(cycle(rng.sample(PARTS, len(PARTS))), count):
        yield rng.choice(PREFIXES) + part * (length // len(part)) + rng.choice(SUFFIXES)


def discover_parsers() -> dict[str, Callable[..., object]]:
    names = [
        values.__name__,
        *(module_info.name for module_info in pkgutil.walk_packages(values.__path__, f"{values.__name__}.")),
    ]
    return {
        name: function
        for module in names
        for name, function in inspect.getmembers(importlib.import_module(module), inspect.isfunction)
        if function.__module__ == module and not name.startswith("_")
    }


@pytest.mark.parametrize("name", discover_parsers())
def test_parser_handles_long_input_in_linear_time(name: str) -> None:
    parser = discover_parsers()[name]
    needed = [param for param in inspect.signature(parser).parameters.values() if param.default is param.empty]
    others = [[NEW] * 20 if "Sequence" in str(param.annotation) else "a" for param in needed[1:]]
    for text in (
        *generate_repetitive_texts(name, 200, 60),
        *generate_repetitive_texts(name, 300, 20),
        *generate_repetitive_texts(name, 5000, len(PARTS)),
    ):
        with count_calls() as calls, suppress(InvalidValueError):
            parser(text, *others)
        assert calls[0] <= 10_000 + CALLS_PER_CHARACTER * len(text), f"{text[:20]!r} ... {text[-9:]!r}"


def generate_bodies(schema: dict[str, Any], text: str, document: dict[str, Any]) -> Iterator[Any]:
    """Yield one body per schema field, with `text` in that field and the other fields valid or omitted."""
    if "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    if "anyOf" in schema:
        yield from generate_bodies(schema["anyOf"][0], text, document)
    elif "properties" in schema:
        valid = {name: VALID_VALUES[name] for name in schema["properties"].keys() & VALID_VALUES.keys()}
        for name, field in schema["properties"].items():
            yield from (valid | {name: value} for value in generate_bodies(field, text, document))
    elif "items" in schema:
        yield from ([value] for value in generate_bodies(schema["items"], text, document))
    elif schema.get("type") != "boolean":
        yield text


def generate_requests(
    document: dict[str, Any], ids: dict[str, str]
) -> Iterator[tuple[str, str, dict[str, str], str, str]]:
    """Yield (method, URL, headers, body, text) tuples, where `text` is the long input that the request contains.

    `ids` maps path parameters to their values.
    """
    for path, methods in document["paths"].items():
        # Skip event streams, which never end, and the restart aliases, which share one implementation.
        for method, call in () if path.endswith("/events") or "rolling" in path else methods.items():
            url = BASE + path.format_map(ids)
            schema = call.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema")
            for text in generate_repetitive_texts(path, 20_000, 1) if schema else ():
                yield from (
                    (method, url, {}, json.dumps(body), text) for body in generate_bodies(schema, text, document)
                )
            for param in call.get("parameters", ()) if method == "get" else ():
                text = quote(
                    next(generate_repetitive_texts(path + param["name"], 600, 1)), safe=""
                )  # URLs are limited to 2 KiB
                if param["in"] == "query":
                    yield method, f"{url}?{param['name']}={text}", {}, "", text
                elif path.endswith(f"{{{param['name']}}}"):
                    yield method, BASE + path.format_map(ChainMap({param["name"]: text}, ids)), {}, "", text
    for name, prefix in HEADERS.items():
        for text in generate_repetitive_texts(name, 20_000, 2):
            yield "get", f"{BASE}/", {name: prefix + text.replace("\n", "\t")}, "", text
            yield "get", f"{BASE}/api/v1/clusters", {name: prefix + text.replace("\n", "\t")}, "", text
    for text in ("[" * 20_000, '{"policy":' * 2000, f'{{"policy": {"[" * 900}{"]" * 900}}}', "9" * 20_000):
        yield "post", f"{BASE}/api/v1/clusters/books/checks", {}, text, text


@pytest.mark.slow
@pytest.mark.asyncio(loop_scope="session")
@pytest.mark.long
async def test_api_handles_long_input_in_linear_time(api: ApiClient) -> None:
    """Send long text in every request field, without side effects.

    The cluster is busy, so no request starts a task. The token lacks owner permissions, so no request can specify a
    host.
    """
    world, tried, costly = await make_api_project(api), [], []
    task = await world.start_upgrade()
    known = {"project_id": world.credentials.project_id, "task_id": task.id, "action_id": task.id, "inst_type": "all"}
    ids = defaultdict(lambda: world.cluster.id, known)
    for method, url, headers, body, text in generate_requests(get_openapi_document(api.app), ids):
        request = (method, url, {"X-Auth-Token": world.credentials.token, **headers}, body.encode())
        tried.append(f"{method} {url} {[*headers]} {body}".replace(json.dumps(text), "TEXT").replace(text, "TEXT"))
        for _ in range(2):  # the first request of each kind imports modules
            with count_calls() as calls:
                response = await api.send(*request)
            if response.status_code < 500 and calls[0] <= 30_000 + CALLS_PER_CHARACTER * len(text):
                break
        else:
            costly.append(f"{response.status_code} after {calls[0]} calls: {tried[-1]}, where TEXT is {text[:20]!r}...")
    assert not costly, "\n".join(costly)
    for part in ('"windows": [TEXT]', '"heap_percent": TEXT', "/images/TEXT", "?limit=TEXT"):
        assert any(part in entry for entry in tried), part
