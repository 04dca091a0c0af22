"""A client that signs, sends and polls like the Terraform provider, and validates each response."""

import hashlib
import hmac
import json
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

import httpx

from shardlift.model import Cluster
from shardlift.model.requests import Credentials
from tests.support.api.running_server import check_cluster, check_details, poll_until


@dataclass
class TerraformClient:
    """A client that imitates the Terraform provider.

    It signs four headers and sends the project ID in a fifth. The content type is always JSON.
    """

    url: str
    who: Credentials
    calls: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._client = httpx.Client(base_url=self.url, timeout=60)

    def call(self, method: str, path: str, body: object = None, *, data_source: bool = False) -> httpx.Response:
        content = b"" if body is None else json.dumps(body).encode()
        headers = {"accept": "application/json", "content-type": "application/json", "user-agent": "terraform"}
        if data_source:
            headers["x-language"] = "en-us"
        headers["x-sdk-date"] = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
        headers["authorization"] = self._compute_signature(method, path, headers, content)
        headers["x-project-id"] = self.who.project_id
        response = self._client.request(method, path, headers=headers, content=content)
        self.calls.append(f"{method} {path.removeprefix(f'/v1.0/{self.who.project_id}')} {response.status_code}")
        assert response.headers["x-request-id"]
        return response

    def _compute_signature(self, method: str, path: str, headers: dict[str, str], content: bytes) -> str:
        path, _, query = path.partition("?")
        signed = ";".join(sorted(headers))
        lines = [method, f"{path}/", query, *(f"{name}:{headers[name]}" for name in sorted(headers)), "", signed]
        canonical = "\n".join([*lines, hashlib.sha256(content).hexdigest()])
        text = f"SDK-HMAC-SHA256\n{headers['x-sdk-date']}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
        signature = hmac.new(self.who.sk.encode(), text.encode(), hashlib.sha256).hexdigest()
        return f"SDK-HMAC-SHA256 Access={self.who.ak}, SignedHeaders={signed}, Signature={signature}"

    def get_cluster_path(self, cluster: Cluster, suffix: str = "") -> str:
        return f"/v1.0/{self.who.project_id}/clusters/{cluster.id}{suffix}"

    def list_images(self, cluster: Cluster) -> list[str]:
        response = self.call("GET", self.get_cluster_path(cluster, "/target/same/images"), data_source=True)
        return [image["id"] for image in response.raise_for_status().json()["imageInfoList"]]

    def is_idle(self, cluster: Cluster) -> bool:
        detail = check_cluster(self.call("GET", self.get_cluster_path(cluster)).raise_for_status().json())
        nodes = detail["instances"]
        return detail["status"] == "200" and not detail["actions"] and all(node["status"] == "200" for node in nodes)

    def wait_until_idle(self, cluster: Cluster) -> None:
        poll_until(lambda: self.is_idle(cluster), lambda idle: idle)

    def start_task(self, cluster: Cluster, path: str, body: dict[str, object], query: str = "") -> dict[str, Any]:
        """Start a task, and assert that the next UpgradeDetail response lists it first, as RUNNING."""
        self.wait_until_idle(cluster)
        response = self.call("POST", self.get_cluster_path(cluster, path), body)
        assert (response.status_code, response.content) == (200, b"")
        task = self.fetch_upgrade_details(cluster, query)[0]
        assert task["status"] == "RUNNING"
        return task

    def fetch_upgrade_details(self, cluster: Cluster, query: str = "") -> list[dict[str, Any]]:
        response = self.call("GET", self.get_cluster_path(cluster, f"/upgrade/detail{query}")).raise_for_status()
        return check_details(response.json(), moves=bool(query))

    def fetch_task(self, cluster: Cluster, task_id: str, query: str = "") -> dict[str, Any]:
        """Return the task with this id from the first page."""
        return next(task for task in self.fetch_upgrade_details(cluster, query) if task["id"] == task_id)

    def wait_for_task(self, cluster: Cluster, task_id: str, query: str = "") -> str:
        read = lambda: self.fetch_task(cluster, task_id, query)["status"]  # noqa: E731  (polled repeatedly)
        return poll_until(read, lambda status: status != "RUNNING")

    def abort_task(self, cluster: Cluster, task_id: str) -> httpx.Response:
        path = self.get_cluster_path(cluster, f"/upgrade/{task_id}/retry")
        return self.call("PUT", path, {"retry_mode": "abort"})

    def take_snapshot(self, cluster: Cluster, name: str) -> dict[str, Any]:
        """Take a snapshot as `huaweicloud_css_snapshot` does, and assert that it completes."""
        body = {"name": name, "description": "by Terraform"}
        response = self.call("POST", self.get_cluster_path(cluster, "/index_snapshot"), body)
        assert response.status_code == 201, response.text
        created = response.json()["backup"]

        def fetch_snapshot() -> dict[str, Any]:
            listed = self.call("GET", self.get_cluster_path(cluster, "/index_snapshots")).raise_for_status().json()
            return next(snapshot for snapshot in listed["backups"] if snapshot["id"] == created["id"])

        assert poll_until(fetch_snapshot, lambda snapshot: snapshot["status"] != "BUILDING")["status"] == "COMPLETED"
        result = fetch_snapshot()
        assert (result["name"], result["description"], result["clusterId"]) == (name, "by Terraform", cluster.id)
        assert {type(result[key]) for key in ("totalShards", "failedShards")} == {int}
        return result

    def refresh_cluster(self, cluster: Cluster) -> dict[str, Any]:
        """Read a cluster with the three calls of `huaweicloud_css_cluster`, and check the types that it relies on.

        Returns the automatic snapshot policy.
        """
        detail = check_cluster(self.call("GET", self.get_cluster_path(cluster)).raise_for_status().json())
        # The provider panics if a value has a different type.
        assert type(detail["diskEncrypted"]) is bool
        assert type(detail.get("cmkId", "")) is str
        assert type(detail.get("bandwidthSize", 0)) is int
        assert {type(node["volume"]["size"]) for node in detail["instances"]} == {int}
        response = self.call("GET", self.get_cluster_path(cluster, "/vpcepservice/connections"))
        # Only this code means that there is no endpoint. Any other error fails the refresh.
        assert (response.status_code, response.json()["errCode"]) == (400, "CSS.5182")
        policy = self.call("GET", self.get_cluster_path(cluster, "/index_snapshot/policy")).raise_for_status().json()
        assert policy["enable"] in ("true", "false")
        assert type(policy["keepday"]) is int
        return policy
