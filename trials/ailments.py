"""Slow nodes, nodes without a master, revoked credentials and a second operator, for trials of every kind."""

import asyncio
import random
from contextlib import suppress
from http import HTTPStatus

from shardlift.model import Cluster
from shardlift.model.claim import CLAIM_LAYER, CLAIM_PREFIX
from shardlift.service.service import Service
from shardlift.simulator import membership
from shardlift.store.access import replace_access
from trials.faults import FaultTarget

_FAILED_LOGINS_MAX = 10
_RIVAL_KEY = f"{CLAIM_PREFIX}rival"
_RIVAL_ATTEMPTS = 20


class AilmentInjector:
    """Injects two kinds of ailments, and acts as a second operator. With `mild`, no node leaves the cluster."""

    def __init__(self, trial: FaultTarget, service: Service, cluster: Cluster, seed: int, *, mild: bool) -> None:
        self._trial = trial
        self._service = service
        self._cluster = cluster
        self._mild = mild
        self._ailments = trial.world.ailments
        self._rng = random.Random(seed ^ 0x51C4)  # noqa: S311  (seeded for reproducibility)

    async def run(self) -> None:
        self._ailments.masterless_status = self._rng.choice((HTTPStatus.UNAUTHORIZED, HTTPStatus.SERVICE_UNAVAILABLE))
        self._trial.invariants.log_event(f"nodes without a master return {self._ailments.masterless_status}")
        kinds = [self._slow_down_node, self._revoke_credentials]
        kinds += [] if self._mild else [self._isolate_node]
        await asyncio.gather(self._run_rival_task(), *(inject() for inject in self._rng.sample(kinds, 2)))

    async def _wait(self, min_s: float, max_s: float) -> None:
        await self._trial.clock.sleep(self._rng.uniform(min_s, max_s))

    async def _slow_down_node(self) -> None:
        await self._wait(1, 50)
        name = self._rng.choice(self._cluster.nodes).name
        self._trial.invariants.log_fault(f"{name} responds slowly")
        self._ailments.slow.add(name)
        await self._wait(5, 70)
        self._trial.invariants.log_event(f"{name} responds in time again")
        self._ailments.slow.clear()

    async def _isolate_node(self) -> None:
        await self._wait(1, 80)
        world = self._trial.world
        invariants = self._trial.invariants
        name = self._rng.choice(self._cluster.nodes).name
        with suppress(KeyError):  # it is down
            world.hang_node(name)
            invariants.log_fault(f"{name} loses its master")
            invariants.faulted.add(name)
            self._ailments.isolated.add(name)
            membership.leave_cluster(world, world.nodes[name])
            await self._wait(3, 60)
            invariants.log_fault(f"{name} can reach the other nodes again")
            self._ailments.isolated.clear()
            world.unhang_node(name)

    async def _revoke_credentials(self) -> None:
        await self._wait(1, 60)
        invariants = self._trial.invariants
        invariants.log_event("FAULT the credentials are revoked")
        self._ailments.revoked.add(self._cluster.access)
        await self._wait(5, 70)
        if self._mild and self._ailments.failed_logins > _FAILED_LOGINS_MAX:
            invariants.report_violation(f"{self._ailments.failed_logins} failed logins lock the account")
        invariants.log_event("the operator replaces the credentials")
        await replace_access(self._service.store.database, self._cluster, "new credentials")

    async def _run_rival_task(self) -> None:
        """Act as another state directory, which starts a task as soon as it finds the cluster unclaimed."""
        world = self._trial.world
        invariants = self._trial.invariants
        for _ in range(_RIVAL_ATTEMPTS):
            await self._wait(1, 10)
            world.advance()
            is_up = world.elected is not None and all(node.is_active_member for node in world.nodes.values())
            if is_up and not any(key.startswith(CLAIM_PREFIX) for key in world.persistent):
                invariants.log_fault("another state directory starts a task")
                world.put_cluster_setting(CLAIM_LAYER, _RIVAL_KEY, "trial in state directory 0")
                invariants.has_rival = True
                await self._wait(10, 50)
                invariants.has_rival = False
                invariants.log_event("the task of the other state directory ends")
                world.put_cluster_setting(CLAIM_LAYER, _RIVAL_KEY, None)
                return
