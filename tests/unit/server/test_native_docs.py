"""Tests that the API documentation page works offline and describes every parameter and field."""

import asyncio
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from starlette.types import Message

from shardlift.server.docs import as_openapi_30
from tests.support.api.api_client import BASE, ApiClient

pytestmark = pytest.mark.asyncio(loop_scope="session")


@pytest_asyncio.fixture(loop_scope="session")
async def document(api: ApiClient) -> dict[str, Any]:
    return (await api.send("GET", f"{BASE}/openapi.json", {})).json()


def iter_operations(document: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            yield f"{method} {path}", operation


async def test_docs_page_loads_no_external_resources(api: ApiClient) -> None:
    page = await api.send("GET", f"{BASE}/docs", {})
    assert page.status_code == 200
    assert not re.search(r"https?://", page.text)
    loaded = [*re.findall(r'(?:href|src)="([^"]+)"', page.text), "/openapi.json"]
    assert len(loaded) == 5
    for path in loaded:
        assert (await api.send("GET", BASE + path, {})).status_code == 200, path


async def test_content_security_policy_forbids_external_and_inline_content(api: ApiClient) -> None:
    page = await api.send("GET", f"{BASE}/docs", {})
    assert page.headers["content-type"].startswith("text/html")
    policy = {name: sources for name, *sources in map(str.split, page.headers["content-security-policy"].split(";"))}
    assert policy["default-src"] == policy["frame-ancestors"] == policy["base-uri"] == ["'none'"]
    assert {source for sources in policy.values() for source in sources} <= {"'none'", "'self'", "data:"}
    assert policy["script-src"] == ["'self'"]


def count_open_files() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


async def test_slow_clients_do_not_hold_file_descriptors(api: ApiClient) -> None:
    """Anonymous clients of the docs page must not exhaust the file descriptors that the database and upgrades need."""
    before = count_open_files()
    counts = []

    async def send(message: Message) -> None:
        counts.append(count_open_files())

    async def receive() -> Message:
        await asyncio.Event().wait()
        return {}

    scope = {"type": "http", "method": "GET", "path": "/docs/assets/swagger-ui-bundle.js", "headers": []}
    await api.app({**scope, "raw_path": b"", "query_string": b"", "root_path": ""}, receive, send)
    assert len(counts) > 2
    assert max(counts) <= before  # unrelated files may be closed in the meantime


async def test_docs_page_has_no_inline_scripts_or_styles(api: ApiClient) -> None:
    page = (await api.send("GET", f"{BASE}/docs", {})).text
    assert not re.search(r"<style|style=|<script(?![^>]*src=)| on\w+=", page)


@pytest.mark.parametrize("path", ["/docs", "/openapi.json", "/nowhere", "/api/v1/clusters"])
async def test_every_response_has_security_headers(api: ApiClient, path: str) -> None:
    response = await api.send("GET", BASE + path, {})
    assert response.headers["x-content-type-options"] == "nosniff"
    assert response.headers["referrer-policy"] == "no-referrer"


async def test_every_endpoint_parameter_and_field_has_description(document: dict[str, Any]) -> None:
    for name, operation in iter_operations(document):
        assert operation.get("summary"), name
        assert operation.get("description"), name
        for parameter in operation.get("parameters", []):
            assert parameter.get("description"), f"{name} {parameter['name']}"
    for name, schema in document["components"]["schemas"].items():
        for field, described in schema.get("properties", {}).items():
            assert described.get("description"), f"{name}.{field}"


async def test_every_endpoint_documents_authentication_and_errors(document: dict[str, Any]) -> None:
    for name, operation in iter_operations(document):
        assert {"AK/SK signature", "token"} == {key for scheme in operation["security"] for key in scheme}, name
        assert "401" in operation["responses"], name
        assert "422" not in operation["responses"], name


async def test_openapi_document_is_compatible_with_swagger_ui(document: dict[str, Any]) -> None:
    assert document["openapi"].startswith("3.0.")
    ids = [operation["operationId"] for _, operation in iter_operations(document)]
    assert len(set(ids)) == len(ids)
    known = document["components"]["schemas"]

    def validate_node(node: Any) -> None:
        if isinstance(node, list):
            for item in node:
                validate_node(item)
        if isinstance(node, dict):
            assert node.get("type") != "null"
            assert not {"const", "examples", "$defs"} & set(node)
            if "$ref" in node:
                assert node["$ref"].removeprefix("#/components/schemas/") in known
            for item in node.values():
                validate_node(item)

    validate_node(document)


async def test_endpoints_mentioned_in_manual_exist(document: dict[str, Any]) -> None:
    pages = (Path(__file__).parents[3] / "docs").glob("*.md")
    text = "".join(page.read_text("utf-8").partition("## Emulator")[0] for page in pages)  # it has extra endpoints
    text = re.sub(r'\bapi "?(?=clusters/|tasks/)', "/api/v1/", text).replace("/emulated/", "/{cluster}/")
    named = set(re.findall(r"/api/v1(?:/[\w${}.-]+)*", text)) - {"/api/v1", "/api/v1/$1"}
    assert len(named) > 8
    known = {re.sub(r"\{\w+\}", "*", path) for path in document["paths"]}
    for path in named:
        assert re.sub(r"\$\w+|\{\w+\}", "*", path) in known, path


async def test_openapi_3_1_schema_is_converted_to_3_0() -> None:
    null = {"type": "null"}
    assert as_openapi_30({"anyOf": [{"type": "string"}, null]}) == {"type": "string", "nullable": True}
    assert as_openapi_30({"anyOf": [{"$ref": "#/x"}, null]}) == {"allOf": [{"$ref": "#/x"}], "nullable": True}
    assert as_openapi_30({"anyOf": [{"type": "string"}, {"type": "integer"}, null]}) == {
        "anyOf": [{"type": "string"}, {"type": "integer"}],
        "nullable": True,
    }
    assert as_openapi_30({"exclusiveMinimum": 1, "maximum": 9}) == {
        "minimum": 1,
        "exclusiveMinimum": True,
        "maximum": 9,
    }
    assert as_openapi_30({"const": "a", "examples": ["a", "b"]}) == {"enum": ["a"], "example": "a"}
