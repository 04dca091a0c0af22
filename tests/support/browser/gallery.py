"""Example clusters in every state that the web UI can show, for tests and screenshots."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from typing import Any

from tests.support.browser.site import Site

TARGET = "opensearch:3.4.0"
_PATIENCE_S = 300


def until(ask: Callable[[], object]) -> None:
    end_s = time.monotonic() + _PATIENCE_S
    while not ask():
        assert time.monotonic() < end_s, "it did not come about"
        time.sleep(0.2)


def closed_window() -> str:
    return f"{datetime.now(UTC) + timedelta(days=3):%a} 01:00-02:00 UTC".lower()


def node(cluster: str, number: int) -> str:
    return f"{cluster}-ess-esn-{number}-1"


class Gallery:
    """A factory for example clusters.

    Each state has a method of the same name, which creates a cluster in that state and returns its web UI path.
    """

    def __init__(self, site: Site, speed: float = 60) -> None:
        self._site, self._speed = site, speed

    def make(self, *states: str) -> dict[str, str]:
        with ThreadPoolExecutor(4) as pool:
            return dict(zip(states, pool.map(lambda state: getattr(self, state)(), states), strict=True))

    def _create(self, name: str, nodes: int = 3, image: str = "opensearch:2.19.4", **simulation: object) -> None:
        self._site.add(name, image, nodes, {"speed": self._speed, **simulation})

    def _upgrade(self, name: str, reached: Callable[[dict[str, Any]], object], **body: object) -> str:
        task = self._site.ask("POST", f"clusters/{name}/upgrade", {"image": TARGET, **body})["task_id"]
        self._wait(task, reached)
        return f"/tasks/{task}"

    def _wait(self, task: str, reached: Callable[[dict[str, Any]], object]) -> None:
        until(lambda: reached(self._site.ask("GET", f"tasks/{task}")))

    def _fault(self, name: str, kind: str, number: int) -> None:
        self._site.ask("POST", "faults", {"cluster": name, "kind": kind, "node": node(name, number)})

    def well(self) -> str:
        self._create("crm-customers", 6)
        return "/clusters/crm-customers"

    def ready(self) -> str:
        self._create("reviews", 6)
        return "/clusters/reviews/upgrade?canary=yes"

    def blocked(self) -> str:
        self._create("geo-index")
        self._fault("geo-index", "disk-full", 2)
        return "/clusters/geo-index/upgrade?chosen=yes&backup_check=yes"

    def silent(self) -> str:
        self._create("shop")
        for number in (1, 2, 3):
            self._fault("shop", "dies", number)
        return "/clusters/shop"

    def red(self) -> str:
        self._create("invoices", replicas=0)
        self._fault("invoices", "dies", 3)
        return "/clusters/invoices"

    def running(self, nodes: int = 12, done: int = 0) -> str:
        self._create("search-prod", nodes, speed=1, data_bytes=4 * 2**30, indices=nodes)
        return self._upgrade("search-prod", lambda task: task["nodes_completed"] >= done, strategy="drain")

    def hundred(self, done: int = 0) -> str:
        self._create("warehouse", 100, speed=3, indices=20)
        return self._upgrade("warehouse", lambda task: task["nodes_completed"] >= done)

    def approval(self) -> str:
        self._create("logs-eu", 6)
        return self._upgrade("logs-eu", _waits_for("approval"), policy={"canary": True})

    def by_hand(self) -> str:
        self._create("prod-eu")
        return self._upgrade("prod-eu", _waits_for("host"), policy={"by_hand": True})

    def window(self) -> str:
        self._create("sessions")
        return self._upgrade("sessions", _waits_for("window"), policy={"windows": [closed_window()]})

    def paused(self) -> str:
        self._create("metrics", 6, speed=5)
        path = self._upgrade("metrics", lambda task: task["nodes_completed"])
        self._site.ask("POST", f"{path[1:]}/pause")
        self._wait(path.rpartition("/")[2], _waits_for("pause"))
        return path

    def failed(self, name: str = "audit-log") -> str:
        self._create(name, 6)
        self._fault(name, "no-start", 3)
        return self._upgrade(name, lambda task: task["status"] == "FAILED")

    def aborted(self) -> str:
        path = self.failed("orders")
        self._site.ask("POST", f"{path[1:]}/abort")
        return path

    def done(self) -> str:
        self._create("books", 6)
        return self._upgrade("books", lambda task: task["status"] == "SUCCESS", strategy="drain")

    def old_indices(self) -> str:
        self._create("mail-archive", image="elasticsearch:7.17.28")
        self._site.ask("POST", "clusters/mail-archive/route", {"image": "elasticsearch:9.2.8"})
        until(lambda: _waits_for("hop_blocked")(self._site.ask("GET", "clusters/mail-archive/route")))
        return "/clusters/mail-archive"


def _waits_for(kind: str) -> Callable[[dict[str, Any]], bool]:
    return lambda found: (found["waits"] or {}).get("kind") == kind
