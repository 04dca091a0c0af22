"""Fuzz tests that check API responses against the OpenAPI document.

By default, every run sends the same requests. With `SHARDLIFT_FUZZ=500`, each operation gets 500 random ones.
"""

import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import httpx
import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from tests.support.api.api_client import BASE
from tests.support.api.fuzzing import FuzzTarget, assert_documented, document, get_api_operations, open_fuzz_target

if TYPE_CHECKING:
    from schemathesis import Case

RANDOM_EXAMPLES = int(os.environ.get("SHARDLIFT_FUZZ", "0"))
CSS_KEYS = {"error_code", "error_msg", "errCode", "externalMessage"}
# A cluster's event stream never ends, and a running task's stream lasts for an hour.
STREAMS = {"cluster": "/api/v1/clusters/{cluster}/events", "task_id": "/api/v1/tasks/{task_id}/events"}
FUZZ = settings(
    max_examples=RANDOM_EXAMPLES or 4,
    derandomize=not RANDOM_EXAMPLES,
    database=None,
    phases=[Phase.generate],
    suppress_health_check=list(HealthCheck),
)


@pytest.fixture(scope="module")
def stage() -> Iterator[FuzzTarget]:
    with tempfile.TemporaryDirectory(prefix="shardlift-fuzz-") as home, open_fuzz_target(Path(home)) as ready:
        yield ready


def substitute_real_ids(case: Case, stage: FuzzTarget, data: st.DataObject) -> None:
    """Replace most generated IDs with existing ones, so that requests reach real resources."""
    for name in case.path_parameters or {}:
        known = stage.ids.get(name, ())
        if STREAMS.get(name) == case.path:
            known = (stage.ended,) if name == "task_id" else ()
        if known and data.draw(st.integers(0, 4), label=f"{name} is real"):
            case.path_parameters[name] = data.draw(st.sampled_from(known), label=name)
    if isinstance(case.body, dict):
        for name in case.body.keys() & stage.ids.keys():
            if data.draw(st.booleans(), label=f"{name} is real"):
                case.body[name] = data.draw(st.sampled_from(stage.ids[name]), label=name)
    if isinstance(case.query, dict) and "project" in case.query and data.draw(st.booleans(), label="own project"):
        case.query["project"] = stage.credentials.project_id  # the API rejects other projects immediately
    if isinstance(case.query, dict) and "after_revision" in case.query:
        case.query["wait_s"] = 0  # nothing will change, so skip the 30 s long poll


def assert_valid_response(case: Case, response: httpx.Response) -> None:
    assert_documented(case, response)
    assert len(response.headers["x-request-id"]) == 32
    assert "Traceback" not in response.text
    if response.status_code >= 400:
        error = response.json()
        assert error.keys() >= CSS_KEYS
        assert error["externalMessage"] == f"{error['errCode']} : {error['error_msg']}"
        if not case.path.startswith("/api/"):
            assert error.keys() == CSS_KEYS


def clear_faults(stage: FuzzTarget) -> None:
    """Remove all injected faults, because their responses are not in the OpenAPI document."""
    for cluster in stage.ids["own"]:
        url = f"{BASE}/api/v1/faults?cluster={cluster}"
        assert stage.send("DELETE", url, stage.add_project_token("", "", {}, b""), b"").status_code == 200


def test_responses_conform_to_openapi_document(stage: FuzzTarget, subtests: pytest.Subtests) -> None:
    for name, operation in get_api_operations().items():
        if "rolling" not in name:  # test_css_moves.py has the other spellings of a restart
            with subtests.test(name):
                fuzz_operation(stage, operation)


def fuzz_operation(stage: FuzzTarget, operation: Any) -> None:
    from schemathesis import GenerationMode  # noqa: PLC0415  (slow, see tests/support/api/fuzzing.py)

    modes = [operation.as_strategy(GenerationMode.POSITIVE)]
    if operation.body or operation.query:
        modes.append(operation.as_strategy(GenerationMode.NEGATIVE))

    @FUZZ
    @given(case=st.one_of(modes), by_token=st.booleans(), data=st.data())
    def run(case: Case, by_token: bool, data: st.DataObject) -> None:
        substitute_real_ids(case, stage, data)
        response = stage.call(case, stage.add_project_token if by_token else stage.sign_request)
        assert_valid_response(case, response)
        if case.path.startswith("/api/v1/faults"):
            clear_faults(stage)

    run()


def iter_documented_operations() -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield (method, path, description) of each documented call."""
    for path, methods in document()["paths"].items():
        for method, call in methods.items():
            yield method.upper(), path, call


def test_invalid_json_value_error_identifies_field(stage: FuzzTarget, subtests: pytest.Subtests) -> None:
    """test_invalid_json_values.py covers more invalid values, and nested fields."""
    busy = stage.ids["own"][1]  # the cluster of the first task
    real = {name: values[0] for name, values in stage.ids.items()} | {"cluster": busy, "cluster_id": busy}
    real["ak"] = "nobody"  # a rotation could revoke the key that these tests use
    for method, path, call in iter_documented_operations():
        content = call.get("requestBody", {}).get("content", {}).get("application/json", {})
        url = BASE + re.sub(r"{(\w+)}", lambda name: real.get(name[1], "any"), path)
        for field, value in zip(content.get("schema", {}).get("properties", {}), ("NaN", r'"\ud800"'), strict=False):
            with subtests.test(f"{method} {path}", field=field):
                body = f'{{"{field}": {value}}}'.encode()
                response = stage.send(method, url, stage.add_project_token(method, url, {}, body), body)
                if response.status_code == 403:
                    response = stage.send(method, url, stage.add_owner_token(method, url, {}, body), body)
                assert response.status_code == 400, response.text
                assert field in response.json()["error_msg"]
                assert not path.startswith("/api/") or response.json()["field"] == field


def test_other_projects_id_in_query_is_treated_as_unknown(stage: FuzzTarget) -> None:
    """test_tenancy.py covers IDs in URL paths."""
    foreign, unknown = stage.ids["foreign"][0], "00000000-0000-4000-8000-000000000000"
    checked = 0
    for method, path, call in iter_documented_operations():
        for parameter in call.get("parameters", ()):
            if parameter["in"] != "query" or parameter["name"] not in ("cluster", "cluster_id", "task_id"):
                continue
            results = []
            for resource_id in (unknown, foreign):
                url = f"{BASE}{path.replace('{fault_id}', 'any')}?{parameter['name']}={resource_id}"
                response = stage.send(method, url, stage.add_project_token(method, url, {}, b""), b"")
                results.append((response.status_code, response.text.replace(resource_id, "ID")))
            assert results[0] == results[1]
            assert results[0][0] in (403, 404), (method, path)
            checked += 1
    assert checked == 3
