"""Example clusters in every state that the web UI can show, for tests and screenshots."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any

from tests.support.browser.site import WebUiServer

TARGET = "opensearch:3.4.0"
_TIMEOUT_S = 300


def wait_for_condition(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + _TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline_s, "timed out waiting for the condition"
        time.sleep(0.2)


def make_closed_window() -> str:
    return f"{datetime.now(UTC) + timedelta(days=3):%a} 01:00-02:00 UTC".lower()


def format_node_name(cluster: str, number: int) -> str:
    return f"{cluster}-ess-esn-{number}-1"


class Gallery:
    """A factory for example clusters.

    Each state has a method of the same name, which creates a cluster in that state and returns its web UI path.
    """

    def __init__(self, site: WebUiServer, speed: float = 60) -> None:
        self._site, self._speed = site, speed

    def create_states(self, *states: str) -> dict[str, str]:
        with ThreadPoolExecutor(4) as pool:
            return dict(zip(states, pool.map(lambda state: getattr(self, state)(), states), strict=True))

    def _create_cluster(
        self, name: str, nodes: int = 3, image: str = "opensearch:2.19.4", **simulation: object
    ) -> None:
        self._site.add_cluster(name, image, nodes, {"speed": self._speed, **simulation})

    def _upgrade_until(self, name: str, reached: Callable[[dict[str, Any]], object], **body: object) -> str:
        task = self._site.call_api("POST", f"clusters/{name}/upgrade", {"image": TARGET, **body})["task_id"]
        self._wait_for_task(task, reached)
        return f"/tasks/{task}"

    def _wait_for_task(self, task: str, reached: Callable[[dict[str, Any]], object]) -> None:
        wait_for_condition(lambda: reached(self._site.call_api("GET", f"tasks/{task}")))

    def _inject_fault(self, name: str, kind: str, number: int) -> None:
        self._site.call_api("POST", "faults", {"cluster": name, "kind": kind, "node": format_node_name(name, number)})

    def well(self) -> str:
        self._create_cluster("crm-customers", 6)
        return "/clusters/crm-customers"

    def ready(self) -> str:
        self._create_cluster("reviews", 6)
        return "/clusters/reviews/upgrade?canary=yes"

    def blocked(self) -> str:
        self._create_cluster("geo-index")
        self._inject_fault("geo-index", "disk-full", 2)
        return "/clusters/geo-index/upgrade?chosen=yes&backup_check=yes"

    def silent(self) -> str:
        self._create_cluster("shop")
        for number in (1, 2, 3):
            self._inject_fault("shop", "dies", number)
        return "/clusters/shop"

    def red(self) -> str:
        self._create_cluster("invoices", replicas=0)
        self._inject_fault("invoices", "dies", 3)
        return "/clusters/invoices"

    def running(self, nodes: int = 12, done: int = 0) -> str:
        self._create_cluster("search-prod", nodes, speed=1, data_bytes=4 * 2**30, indices=nodes)
        return self._upgrade_until("search-prod", lambda task: task["nodes_completed"] >= done, strategy="drain")

    def hundred(self, done: int = 0) -> str:
        self._create_cluster("warehouse", 100, speed=3, indices=20)
        return self._upgrade_until("warehouse", lambda task: task["nodes_completed"] >= done)

    def approval(self) -> str:
        self._create_cluster("logs-eu", 6)
        return self._upgrade_until("logs-eu", _make_wait_predicate("approval"), policy={"canary": True})

    def by_hand(self) -> str:
        self._create_cluster("prod-eu")
        return self._upgrade_until("prod-eu", _make_wait_predicate("host"), policy={"by_hand": True})

    def window(self) -> str:
        self._create_cluster("sessions")
        return self._upgrade_until(
            "sessions", _make_wait_predicate("window"), policy={"windows": [make_closed_window()]}
        )

    def paused(self) -> str:
        self._create_cluster("metrics", 6, speed=5)
        path = self._upgrade_until("metrics", lambda task: task["nodes_completed"])
        self._site.call_api("POST", f"{path[1:]}/pause")
        self._wait_for_task(path.rpartition("/")[2], _make_wait_predicate("pause"))
        return path

    def failed(self, name: str = "audit-log") -> str:
        self._create_cluster(name, 6)
        self._inject_fault(name, "no-start", 3)
        return self._upgrade_until(name, lambda task: task["status"] == "FAILED")

    def aborted(self) -> str:
        path = self.failed("orders")
        self._site.call_api("POST", f"{path[1:]}/abort")
        return path

    def done(self) -> str:
        self._create_cluster("books", 6)
        return self._upgrade_until("books", lambda task: task["status"] == "SUCCESS", strategy="drain")

    def old_indices(self) -> str:
        self._create_cluster("mail-archive", image="elasticsearch:7.17.28")
        self._site.call_api("POST", "clusters/mail-archive/route", {"image": "elasticsearch:9.2.8"})
        wait_for_condition(
            lambda: _make_wait_predicate("hop_blocked")(self._site.call_api("GET", "clusters/mail-archive/route"))
        )
        return "/clusters/mail-archive"


def _make_wait_predicate(kind: str) -> Callable[[dict[str, Any]], bool]:
    return lambda task: (task["waits"] or {}).get("kind") == kind
