"""An end-to-end test of snapshots, replacements, moves, restarts, upgrades, aborts and retries with each client.

While a task runs, all clients poll the cluster and the task, and each response is compared with the cluster's actual
state.
"""

import json
import time
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any, Protocol

import pytest

from shardlift.model import SubStep
from tests.support.clients.sdks import OtcSdk, PythonSdk, SdkRequestError, run_sdk_client

OLD, NEW, AGENCY = "2.19.4", "3.4.0", "css_agency"
_TASK_TIMEOUT_S = 1500


@dataclass(frozen=True)
class ActualNodeState:
    """The actual state of a node. `process` changes on every start, and `data` whenever the disk is wiped."""

    version: str
    zone: str
    address: str
    disk_gib: int
    process: str
    data: str


class ClusterUnderTest(Protocol):
    """A cluster that a test can query and inject faults into without going through Shardlift.

    `pause_s`: the poll interval.
    `lag_s`: the maximum age of a node's state in an API response.
    """

    environment: Mapping[str, str]
    secured: bool
    pause_s: float
    lag_s: float

    def fetch_members(self) -> Mapping[str, ActualNodeState] | None:
        """Return the cluster's current nodes, or None if it has no master."""

    def is_stable(self) -> bool:
        """Return whether the cluster is green and no shard is moving."""

    def fetch_snapshots(self) -> Mapping[str, tuple[str, frozenset[str]]]:
        """Return the state and indices of each snapshot, by snapshot name."""

    def prepare_zone(self, zone: str) -> None:
        """Ensure that a node can move to the given zone."""

    def inject_upgrade_failure(self, node: str, times: int) -> Any:
        """Return a context manager that fails the node's upgrade before its shutdown, at least `times` times."""


class ClientScenario:
    """A test scenario that runs every operation with every client.

    `compared`: the number of verified responses per client.
    `states`: all instance statuses that the API has reported.
    """

    def __init__(self, site: ClusterUnderTest, clients: Sequence[Any]) -> None:
        self.site, self.clients = site, clients
        self.compared: Counter[str] = Counter()
        self.states: set[str] = set()
        self._recent_members: deque[tuple[float, Mapping[str, ActualNodeState] | None]] = deque()

    def call_api(self, client: Any, call: str, **request: Any) -> dict[str, Any]:
        return client(call, cluster_id=self.site.environment["CSS_CLUSTER_ID"], **request)

    def run(self) -> None:
        self.assert_idle()
        for work in (self.snapshot, self.replace, self.move, self.restart, self.abort, self.refused):
            for index, client in enumerate(self.clients):
                print(f"{time.strftime('%X')} {client.name}: {work.__name__}", flush=True)
                work(client, index)
        self.upgrade_with_retries()

    # Client operations

    def snapshot(self, client: Any, _place: int) -> None:
        name = f"by-{client.name}"
        self.call_api(client, "CreateSnapshot", body={"name": name})
        for _ in self._poll_until_timeout():
            if self.site.fetch_snapshots()[name][0] == "SUCCESS":
                break
        for reader in self.clients:
            listed = self.call_api(reader, "ListSnapshots")["backups"]
            snapshots = {
                snapshot["name"]: (snapshot["status"], frozenset(snapshot["indices"].split(","))) for snapshot in listed
            }
            assert snapshots == {
                name: ("COMPLETED", indices) for name, (_, indices) in self.site.fetch_snapshots().items()
            }
            assert {snapshot["datastore"]["version"] for snapshot in listed} == {OLD}

    def replace(self, client: Any, place: int) -> None:
        node, before = self._pick_node(place)
        self.call_api(client, "UpdateInstance", instance_id=node["id"])
        assert self.watch_task("REPLACING", before)["status"] == "SUCCESS"
        assert self._find_changed_nodes(before, "data") == {node["name"]}

    def move(self, client: Any, _place: int) -> None:
        if "UpdateAzByInstanceType" in client.lacks:
            return
        node, before = self._pick_node(-1)
        source, target = node["azCode"], "d" if node["azCode"] == "c" else "c"
        self.site.prepare_zone(target)
        request = {"source_az": source, "target_az": target, "migrate_type": "az_migrate", "agency": AGENCY}
        self.call_api(client, "UpdateAzByInstanceType", inst_type="all", body=request | {"indices_backup_check": False})
        task = self.watch_task("AZ_MIGRATION", before)
        assert (task["status"], json.loads(task["migrateParam"])["targetAz"]) == ("SUCCESS", target)
        final = {name: zone for zone, names in json.loads(task["finalAzInfoMap"]).items() for name in names.split(",")}
        assert final == {name: member.zone for name, member in self.site.fetch_members().items()}
        assert self._find_changed_nodes(before, "zone") == {node["name"]}

    def restart(self, client: Any, place: int) -> None:
        node, before = self._pick_node(place)
        self.call_api(client, "RestartCluster", body={"type": "node", "value": node["id"]})
        assert self.watch_task("REBOOTING", before)["status"] == "SUCCESS"
        assert self._find_changed_nodes(before, "process") == (
            set(before) if isinstance(client, OtcSdk) else {node["name"]}
        )
        assert not self._find_changed_nodes(before, "data")

    def abort(self, client: Any, _place: int) -> None:
        task, before = self._start_upgrade(client)
        self.call_api(client, "RetryUpgradeTask", action_id=task["id"], retry_mode="abort")
        task = self.watch_task("UPGRADING", before)
        assert (task["status"], task["completedNodes"]) == ("FAILED", "")
        assert not self._find_changed_nodes(before, "process")

    def refused(self, client: Any, _place: int) -> None:
        with pytest.raises(SdkRequestError) as caught:
            self.call_api(client, "RetryUpgradeTask", action_id="no-such-task")
        assert caught.value.args[:2] == (400, "CSS.0082")
        if isinstance(client, OtcSdk):
            return  # this client does not sign requests
        with pytest.raises(SdkRequestError) as caught:  # uses characters that must be encoded for signing
            self.call_api(client, "RetryUpgradeTask", action_id="no-such-task", retry_mode="a b+c/d~ü")
        assert caught.value.args[:2] == (400, "CSS.0001")

    def upgrade_with_retries(self) -> None:
        task, before = self._start_upgrade(self.clients[0])
        *others, last = task["totalNodes"].split(",")
        self._wait_for_host_preparation()
        with self.site.inject_upgrade_failure(last, len(self.clients)):
            for runs, client in enumerate(self.clients, 1):
                task = self.watch_task("UPGRADING", before, failed=True)
                assert (task["status"], task["executeTimes"], task["currentNodeName"]) == ("FAILED", str(runs), last)
                assert task["completedNodes"].split(",") == others
                if client is not self.clients[-1]:
                    self.call_api(client, "RetryUpgradeTask", action_id=task["id"])
        self.call_api(self.clients[-1], "RetryUpgradeTask", action_id=task["id"])
        assert self.watch_task("UPGRADING", before)["status"] == "SUCCESS"
        assert {member.version for member in self.site.fetch_members().values()} == {NEW}
        assert {
            snapshot["datastore"]["version"] for snapshot in self.call_api(self.clients[0], "ListSnapshots")["backups"]
        } == {OLD}

    def _start_upgrade(self, client: Any) -> tuple[dict[str, Any], Mapping[str, ActualNodeState]]:
        images = self.call_api(client, "ListImages", upgrade_type="cross")["imageInfoList"]
        image, (_, before) = (
            next(candidate for candidate in images if candidate["datastoreVersion"] == NEW),
            self._pick_node(0),
        )
        body = {"target_image_id": image["id"], "upgrade_type": "cross", "agency": AGENCY}
        body |= {"indices_backup_check": True, "cluster_load_check": False}
        self.call_api(client, "UpgradeCore", inst_type="all", body=body)
        task = self.call_api(client, "UpgradeDetail")["detailList"][0]
        assert (task["status"], task["agencyName"], task["imageInfo"]["id"]) == ("RUNNING", AGENCY, image["id"])
        return task, before

    def _wait_for_host_preparation(self) -> None:
        """Wait until the upgrade starts its first sub-step.

        On slow hosts, the request returns before they are prepared. The preparation would detect an injected fault, and
        fail the task before it upgrades any node.
        """
        for _ in self._poll_until_timeout():
            task = self.call_api(self.clients[0], "UpgradeDetail")["detailList"][0]
            if task["currentNodeDetail"][0]["status"] != "WAITING":
                return

    def _pick_node(self, index: int) -> tuple[dict[str, Any], Mapping[str, ActualNodeState]]:
        """Wait until the cluster is stable, then return one instance and the state of all nodes."""
        for _ in self._poll_until_timeout():
            if self.site.is_stable():
                break
        nodes = sorted(self.call_api(self.clients[0], "ShowClusterDetail")["instances"], key=lambda node: node["name"])
        return nodes[index % len(nodes)], self.site.fetch_members()

    def _find_changed_nodes(self, before: Mapping[str, ActualNodeState], attribute: str) -> set[str]:
        return {
            name
            for name, member in self.site.fetch_members().items()
            if getattr(member, attribute) != getattr(before[name], attribute)
        }

    # Response verification

    def watch_task(self, kind: str, before: Mapping[str, ActualNodeState], *, failed: bool = False) -> dict[str, Any]:
        """Compare every response with the actual cluster state until the task ends, and return the task."""
        completed: list[str] = []
        mode = {} if kind == "UPGRADING" else {"action_mode": kind}
        for _ in self._poll_until_timeout():
            for client in self.clients:
                assert self._check_cluster_detail(client)["actions"] in ([], [kind])
                if mode and "action_mode" in client.lacks:
                    continue
                first = self._poll_members()
                task = self.call_api(client, "UpgradeDetail", **mode)["detailList"][0]
                done = _check_task(task, kind, before, first, self._poll_members())
                assert set(done) >= set(completed), "completedNodes only grows"
                completed = done
                self.compared[client.name] += 1
            if task["status"] != "RUNNING":
                break
        self.assert_idle(task["id"] if failed else None)
        return task

    def assert_idle(self, failed: str | None = None) -> None:
        """Assert that each client reports the exact cluster state while no task is running.

        `failed`: the ID of a failed task that is waiting for a retry.
        """
        members = self.site.fetch_members()
        for client in self.clients:
            detail = self._check_cluster_detail(client)
            assert (detail["status"], detail["actions"], detail["actionProgress"]) == ("200", [], {})
            nodes = {node["name"]: (node["status"], node["azCode"], node["ip"]) for node in detail["instances"]}
            assert nodes == {name: ("200", member.zone, member.address) for name, member in members.items()}
            assert set(detail["endpoint"].split(",")) == {f"{member.address}:9200" for member in members.values()}
            assert detail["datastore"]["version"] == min(member.version for member in members.values())
            if not isinstance(client, OtcSdk):  # otcextensions does not read this field
                reason = (detail.get("failedReason") or {}).get("errorMsg", "")
                assert failed in reason if failed else not reason

    def _check_cluster_detail(self, client: Any) -> dict[str, Any]:
        self._poll_members()
        detail = self.call_api(client, "ShowClusterDetail")
        self._poll_members()
        recent = [members for _, members in self._recent_members]
        assert (detail["httpsEnable"], detail["authorityEnable"]) == (self.site.secured, self.site.secured)
        assert detail["status"] == "200" or None in recent, detail
        for node in detail["instances"]:
            seen = [(members or {}).get(node["name"]) for members in recent]
            states = {"303" if member is None else "200" for member in seen}
            assert node["status"] in states or None in recent, (client.name, node, detail.get("failedReason"), seen)
            assert node["volume"]["size"] in {member.disk_gib for member in seen if member} or not any(seen)
            self.states.add(node["status"])
        self.compared[client.name] += 1
        return detail

    def _poll_members(self) -> Mapping[str, ActualNodeState] | None:
        """Query the cluster directly for its nodes.

        `_recent_members` keeps the results within the allowed lag, and those just before it.
        """
        self._recent_members.append((time.monotonic(), self.site.fetch_members()))
        while (
            len(self._recent_members) > 2 and self._recent_members[2][0] < self._recent_members[-1][0] - self.site.lag_s
        ):
            self._recent_members.popleft()
        return self._recent_members[-1][1]

    def _poll_until_timeout(self) -> Iterator[None]:
        deadline_s = time.monotonic() + _TASK_TIMEOUT_S
        while time.monotonic() < deadline_s:
            yield
            time.sleep(self.site.pause_s)
        raise TimeoutError


def _check_task(
    task: dict[str, Any],
    kind: str,
    before: Mapping[str, ActualNodeState],
    earlier: Mapping[str, ActualNodeState] | None,
    later: Mapping[str, ActualNodeState] | None,
) -> list[str]:
    """Check a task against the node states just before and after the response. Return its completed nodes."""
    total, done, current = (
        [name for name in task[key].split(",") if name] for key in ("totalNodes", "completedNodes", "currentNodeName")
    )
    steps = task["currentNodeDetail"]
    assert [step["order"] for step in steps] == list(SubStep)
    assert not set(done) & set(current)
    assert current or task["status"] != "RUNNING", "a running task must report its current node"
    rejoined = current if steps[SubStep.CLUSTER_REJOIN]["status"] == "SUCCESS" else []
    for name in {*done, *rejoined} & {*(later or ())}:
        assert later[name].process != before[name].process, f"{name} is done, but was never stopped"
        assert later[name].version == (NEW if kind == "UPGRADING" else OLD)
    stopped = current if steps[SubStep.NODE_SHUTDOWN]["status"] != "WAITING" else []
    for name in before.keys() - {*done, *stopped} if earlier else ():
        assert name not in earlier or earlier[name] == before[name], f"{name} has changed before its turn"
    assert set(total) <= before.keys()
    return done


@contextmanager
def open_client_scenario(site: ClusterUnderTest, programs: Mapping[str, list[str]]) -> Iterator[ClientScenario]:
    with ExitStack() as stack:
        others = [
            stack.enter_context(run_sdk_client(name, program, site.environment)) for name, program in programs.items()
        ]
        instance = ClientScenario(site, [PythonSdk(site.environment), OtcSdk(site.environment), *others])
        yield instance
    assert instance.states == {"200", "303"}, "polling never observed a stopped node"
    print(f"responses compared: {dict(instance.compared)}")
