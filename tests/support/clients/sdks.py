"""Adapters that give four unmodified SDKs one interface: take an operation and a request, return the response."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from huaweicloudsdkcore.auth.credentials import BasicCredentials
from huaweicloudsdkcore.exceptions.exceptions import ServiceResponseException
from huaweicloudsdkcore.http.http_config import HttpConfig
from huaweicloudsdkcore.utils.http_utils import sanitize_for_serialization
from huaweicloudsdkcss import v1, v2
from openstack import exceptions
from openstack.connection import Connection
from openstack.resource import Resource
from otcextensions import sdk

from tests.support import needs

_BUILD_DIR = Path(__file__).parents[3] / ".cache" / "clients"
_REQUEST_TIMEOUT_S = 600


class SdkRequestError(Exception):
    """An API error reported by an SDK. The arguments are the HTTP status, the error code and the message."""


class PythonSdk:
    name, lacks = "python", ()

    def __init__(self, environment: Mapping[str, str]) -> None:
        keys = BasicCredentials(*(environment[f"CSS_{name}"] for name in ("AK", "SK", "PROJECT_ID")))
        config = HttpConfig(timeout=_REQUEST_TIMEOUT_S)
        builders = {version: version.CssClient.new_builder().with_http_config(config) for version in (v1, v2)}
        self._clients = {
            version: builder.with_credentials(keys).with_endpoint(environment["CSS_URL"]).build()
            for version, builder in builders.items()
        }

    def __call__(self, call: str, **request: Any) -> dict[str, Any]:
        version = v2 if call == "RestartCluster" else v1
        send = getattr(self._clients[version], re.sub("(?<=.)(?=[A-Z])", "_", call).lower())
        try:
            return sanitize_for_serialization(send(getattr(version, f"{call}Request")(**request)))
        except ServiceResponseException as error:
            raise SdkRequestError(error.status_code, error.error_code, error.error_msg) from None


class OtcSdk:
    """An adapter for otcextensions, which cannot change zones, lists only upgrades, and always restarts all nodes."""

    name, lacks = "otcextensions", ("UpdateAzByInstanceType", "action_mode")

    def __init__(self, environment: Mapping[str, str]) -> None:
        url = environment["CSS_URL"]
        connection = Connection(
            auth_type="admin_token",
            auth={"endpoint": url, "token": environment["CSS_TOKEN"]},
            css_endpoint_override=f"{url}/v1.0/{environment['CSS_PROJECT_ID']}",
        )
        sdk.register_otc_extensions(connection)
        self._css = connection.css

    def __call__(self, call: str, *, cluster_id: str, body: Any = None, **params: Any) -> dict[str, Any]:
        css = self._css
        calls = {
            "ShowClusterDetail": lambda: self._fetch_cluster(cluster_id),
            "UpgradeDetail": lambda: {
                "detailList": list(map(_to_api_fields, css.get_cluster_upgrade_status(cluster_id)))
            },
            "ListImages": lambda: _to_api_fields(css.get_cluster_version_upgrades(cluster_id, params["upgrade_type"])),
            "UpgradeCore": lambda: css.update_cluster_kernel(cluster_id, **body),
            "RetryUpgradeTask": lambda: css.retry_cluster_upgrade_job(
                cluster_id, params["action_id"], params.get("retry_mode")
            ),
            "UpdateInstance": lambda: css.replace_cluster_node(cluster_id, params["instance_id"]),
            "RestartCluster": lambda: css.restart_cluster(cluster_id),
            "CreateSnapshot": lambda: css.create_snapshot(cluster_id, **body),
            "ListSnapshots": lambda: {"backups": list(map(_to_api_fields, css.snapshots(cluster_id)))},
        }
        try:
            return calls[call]()
        except exceptions.HttpException as error:
            details = error.response.json()
            raise SdkRequestError(error.status_code, details["error_code"], details["error_msg"]) from None

    def _fetch_cluster(self, cluster_id: str) -> dict[str, Any]:
        cluster = self._css.get_cluster(cluster_id)
        return _to_api_fields(cluster) | {"status": str(cluster.status_code), "endpoint": ",".join(cluster.endpoints)}


def _to_api_fields(read: Any) -> Any:
    """Convert an SDK resource to a dict keyed by the API's field names."""
    if isinstance(read, Resource):
        fields = {name: getattr(read, attribute) for name, attribute in read._body_mapping().items()}
        return {name: _to_api_fields(value) for name, value in fields.items() if value is not None}
    return list(map(_to_api_fields, read)) if isinstance(read, list) else read


class SubprocessSdk:
    """An adapter for an SDK in another language, which runs as a subprocess."""

    lacks = ()

    def __init__(self, name: str, process: subprocess.Popen[str]) -> None:
        self.name, self._process = name, process

    def __call__(self, call: str, **request: Any) -> dict[str, Any]:
        print(json.dumps([call, request]), file=self._process.stdin, flush=True)
        line = next(line for line in self._process.stdout if line.startswith("answer "))  # skip the SDK's log lines
        response = json.loads(line.removeprefix("answer "))
        if "refused" in response:
            raise SdkRequestError(*response["refused"])
        return response


def build_sdk_clients() -> dict[str, list[str]]:
    """Download the Go and Node.js SDKs, build the clients, and return the command that runs each."""
    go, node = needs.go(), needs.node()
    # go.sum is not committed because it would contain registry host names.
    steps = {
        "go": ((go, "mod", "tidy"), (go, "build", "-o", "client", ".")),
        "node": (("npm", "ci", "--silent", "--no-audit", "--no-fund"),),
    }
    for name, commands in steps.items():
        shutil.copytree(Path(__file__).with_name(name), _BUILD_DIR / name, dirs_exist_ok=True)
        for command in commands:
            subprocess.run(command, cwd=_BUILD_DIR / name, check=True)
    return {"go": [str(_BUILD_DIR / "go/client")], "node": [node, str(_BUILD_DIR / "node/main.js")]}


@contextmanager
def run_sdk_client(name: str, command: list[str], environment: Mapping[str, str]) -> Iterator[SubprocessSdk]:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, env={**os.environ, **environment}, **pipes) as process:
        try:
            yield SubprocessSdk(name, process)
        finally:
            process.kill()
