"""Tests that a real server handles malformed requests to every endpoint, and still completes a running upgrade."""

import itertools
import json
import re
import socket
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.api.fuzzing import document
from tests.support.api.live_server import NEW, LiveServer, run_upgrading_server

RESPONSE_TIMEOUT_S = 60
TASK_TIMEOUT_S = 600
NESTING_DEPTH = 100_000
BODIES: dict[str, bytes] = {
    "no body": b"",
    "null": b"null",
    "a list": b"[]",
    "a number": b"1e999",
    "not JSON": b"{",
    "not UTF-8": b'{"name": "\xff\xfe"}',
    "a zero byte": b'{"name": "a\x00b"}',
    "an escaped zero byte": rb'{"name": "a\u0000b", "agency": "\u0000"}',
    "nested lists": b"[" * NESTING_DEPTH,
    "nested objects": b'{"a":' * NESTING_DEPTH,
    "a megabyte": b'{"name": "' + b"a" * 2**20 + b'"}',
    "a key twice": b'{"name": "a", "name": {"name": "b"}}',
}
QUERIES = ("limit=1e999", "limit=%00", "start=-1&offset=%ff", "after_revision=" + "9" * 400, "a=" * 999)
# Each field of the OpenAPI document gets one of these values, in turn.
VALUES: dict[str, bytes] = {
    "Infinity": b"Infinity",
    "NaN": b"NaN",
    "1e999": b"1e999",
    "a lone surrogate": rb'"\ud800"',
    "a long number": b"9" * 5_000,
    "a negative number": b"-1",
    "a path": b'"../../../etc/passwd"',
    "a list": b"[[]]",
    "an object": rb'{"\ud800": 1e999}',
    "an empty text": b'""',
}
RAW: dict[str, bytes] = {
    "no HTTP": b"\x16\x03\x01\x02\x00\x01\x00" * 50,
    "a zero byte in the path": b"GET /\x00 HTTP/1.1\r\nHost: a\r\n\r\n",
    "two lengths": b"POST /api/v1/clusters HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab",
    "a length and chunks": (
        b"POST /api/v1/clusters HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"
    ),
    "a wrong chunk": b"POST /api/v1/clusters HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
    "a negative length": b"POST /api/v1/clusters HTTP/1.1\r\nHost: a\r\nContent-Length: -1\r\n\r\n",
    "endless headers": b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * 50_000,
    "a long path": b"GET /" + b"a" * 500_000 + b" HTTP/1.1\r\nHost: a\r\n\r\n",
}


@pytest.fixture(scope="module")
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveServer]:
    home = tmp_path_factory.mktemp("malformed")
    limits = {"SHARDLIFT_KEY_RATE_PER_S": "0", "SHARDLIFT_REFUSED_RATE_PER_S": "0"}
    with socket.socket() as closed:  # a closed proxy port keeps requests from reaching a real Maven repository
        closed.bind(("127.0.0.1", 0))
        proxy = {"https_proxy": f"http://127.0.0.1:{closed.getsockname()[1]}", "no_proxy": ""}
        with run_upgrading_server(Path(home), descriptors=1024, speed=30, **limits, **proxy) as ready:
            yield ready


def list_operations() -> list[tuple[str, str, dict[str, Any]]]:
    """Return (method, path, body schema) for every documented operation except event streams.

    Operations that delete the cluster come last, so that it still exists for the others.
    """
    calls = [
        (method.upper(), path, operation.get("requestBody", {}).get("content", {}).get("application/json", {}))
        for path, methods in document()["paths"].items()
        for method, operation in methods.items()
        if not path.endswith("/events")
    ]
    return sorted(calls, key=lambda call: call[0] == "DELETE" and call[1].endswith(("/{cluster}", "/{cluster_id}")))


def fill_path_parameters(live: LiveServer, path: str) -> str:
    """Fill in a path template with existing IDs, but never those of the upgrade that must succeed."""
    known = {
        "project_id": live.project_id,
        "cluster_id": live.idle_id,
        "cluster": live.idle_id,
        "task_id": live.waiting_id,
        "action_id": live.waiting_id,
        "inst_type": "all",
        "upgrade_type": "cross",
    }
    return re.sub(r"{(\w+)}", lambda name: known.get(name[1], "00000000-0000-4000-8000-000000000000"), path)


def generate_invalid_bodies(schema: dict[str, Any], values: Iterator[tuple[str, bytes]]) -> Iterator[tuple[str, bytes]]:
    """Yield a (name, body) pair for each field, set to a value that JSON or the database cannot represent."""
    yield next(values)
    for kind in schema.get("anyOf", ()):
        yield from generate_invalid_bodies(kind, values)
    if "items" in schema:
        yield from ((f"[] {what}", b"[%s]" % value) for what, value in generate_invalid_bodies(schema["items"], values))
    properties = schema.get("properties", {})
    for name in properties:
        others = b"".join(
            b', "%s": %s' % (other.encode(), json.dumps(get_example_value(properties[other])).encode())
            for other in schema.get("required", ())
            if other != name
        )
        for label, value in generate_invalid_bodies(properties[name], values):
            yield f"{name} {label}", b'{"%s": %s%s}' % (name.encode(), value, others)


def get_example_value(schema: dict[str, Any]) -> object:
    """Return a plausible value for a required field."""
    if "enum" in schema:
        return schema["enum"][0]
    return {"integer": 1, "number": 1, "boolean": True, "array": [], "object": {}}.get(str(schema.get("type")), NEW)


@pytest.mark.long
def test_malformed_requests_cause_no_server_errors(live: LiveServer) -> None:
    """Each API has one body parser, so only the two upgrade endpoints get every malformed body. Others get one each."""
    faults: list[str] = []
    bodies, values, queries = (itertools.cycle(items) for items in (BODIES.items(), VALUES.items(), QUERIES))
    with live.create_client(RESPONSE_TIMEOUT_S) as client:
        for method, path, content in list_operations():
            where, every = fill_path_parameters(live, path), path.endswith(("/image/upgrade", "{cluster}/upgrade"))
            invalid = [
                *(BODIES.items() if every else [next(bodies)]),
                *generate_invalid_bodies(content.get("schema", {}), values),
            ]
            requests = [
                (description, client.build_request(method, where, content=body)) for description, body in invalid
            ]
            query = next(queries)
            with_query = (f"?{query[:30]}", client.build_request(method, f"{where}?{query}"))
            for label, request in [with_query] if method == "GET" else [*requests, with_query]:
                faults += send_malformed_request(client, f"{method} {path}, {label}", request)
            if method != "GET":
                wait_until_idle(client, live.idle_id)
    assert faults == []


def wait_until_idle(client: httpx.Client, cluster_id: str) -> None:
    """Wait until the cluster has no running task.

    Some generated requests are valid and restart the cluster, and 502 is the correct response during a master election.
    """
    deadline_s = time.monotonic() + TASK_TIMEOUT_S
    while busy_with := client.get(f"/api/v1/clusters/{cluster_id}").json().get("busy_with"):
        assert time.monotonic() < deadline_s, busy_with
        time.sleep(0.1)


def send_malformed_request(client: httpx.Client, attack: str, request: httpx.Request) -> list[str]:
    """Send a request, and return any timeout or server error as a list. A closed connection is acceptable."""
    try:
        response = client.send(request)
    except httpx.TimeoutException:
        return [f"{attack}: no response"]
    except httpx.TransportError:
        return []
    if response.status_code == 502 and "the Maven repository lists no" in response.text:
        return []
    return [f"{attack}: {response.status_code} {response.text}"] if response.status_code >= 500 else []


@pytest.mark.parametrize("what", RAW)
def test_server_rejects_malformed_http(live: LiveServer, what: str) -> None:
    with socket.create_connection(live.address, timeout=RESPONSE_TIMEOUT_S) as connection:
        response = b""
        try:
            connection.sendall(RAW[what])
            while part := connection.recv(65536):
                response += part
        except ConnectionError:
            pass
        status = int(response.split()[1]) if response.startswith(b"HTTP/1.1 ") else None
    assert status is None or 400 <= status < 500


def test_upgrade_succeeds_despite_malformed_requests(live: LiveServer) -> None:
    """Must be the last test in the module, so that it runs after all attacks."""
    with live.create_client(RESPONSE_TIMEOUT_S) as client:
        deadline_s = time.monotonic() + TASK_TIMEOUT_S  # if run alone, this test waits for the whole upgrade
        while time.monotonic() < deadline_s:
            task = client.get(f"/api/v1/tasks/{live.task_id}").json()
            if task["status"] != "RUNNING":
                break
            client.get(f"/api/v1/tasks/{live.task_id}?after_revision={task['revision']}&wait_s=30")
    assert task["status"] == "SUCCESS", task["fail_message"]
