"""The invariants of a restore into a new cluster. They compare the two simulations, and use nothing of Shardlift's.

What Shardlift has told the operator is one text, so that no invariant depends on the field that has a name.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

from shardlift.model.cluster_objects import ILM_POLICY, Body, ObjectKind
from shardlift.simulator.entities import StepDetails
from shardlift.simulator.global_state import list_objects
from shardlift.simulator.world import SimWorld

Objects = Mapping[ObjectKind, Mapping[str, Body]]

_WORD = re.compile(r"[\w@.-]+")


def is_named(name: str, text: str) -> bool:
    return any(word.rstrip(".") == name for word in _WORD.findall(text))


@dataclass
class ClusterComparison:
    """Compares a restored cluster with the original. Create it when the target is empty, and has the repository.

    `persistent`, `transient`: the original's settings before any task.
    `objects`, `policies`: its objects, and the ILM policy of each index, in the snapshot.
    `is_recorded`: Shardlift has taken the snapshot, and so knows the original even without the global state.
    `result`: everything that the restores have reported, except for the objects that they have created.
    """

    target: SimWorld
    persistent: Mapping[str, str]
    transient: Mapping[str, str]
    objects: Objects
    policies: Mapping[str, str | None]
    is_recorded: bool
    result: str = ""
    _factory_objects: Objects = field(init=False)
    _shared_snapshots: set[str] = field(init=False)

    def __post_init__(self) -> None:
        self._factory_objects, self._shared_snapshots = list_objects(self.target), set(self.target.snapshots)

    def iter_differences(self, *, has_global_state: bool) -> Iterator[str]:
        """Yield the violations in the settings and objects."""
        for key, value in (self.target.persistent | self.target.transient).items():
            if value not in {self.persistent.get(key), self.transient.get(key)}:
                yield f"the restored cluster has {key}={value}, which only a task had set"
        if not (self.is_recorded or has_global_state):
            if "--global-state" not in self.result:
                yield "the result does not say how to get the settings and objects"
            return
        for key, value in {**self.persistent, **(self.transient if self.is_recorded else {})}.items():
            is_required = has_global_state and self.is_recorded and key in self.persistent
            if self.target.get_setting(key) != value and (is_required or not is_named(key, self.result)):
                yield f"the setting {key} is lost"
        restored = list_objects(self.target)
        for kind, bodies in self.objects.items():
            for name, body in bodies.items():
                if problem := self._compare_object(kind, name, body, restored.get(kind, {}).get(name)):
                    yield f"the {kind} {name} {problem}"

    def _compare_object(self, kind: ObjectKind, name: str, original: Body, restored: Body | None) -> str:
        if kind is ObjectKind.SLM_POLICY:  # the only repository is the original's
            return "" if is_named(name, self.result) else "cannot take backups, and the result does not say so"
        if restored == original:
            return ""
        if name in self._factory_objects.get(kind, {}):
            return "is built in, and has lost its edits"
        if restored is None and kind is ObjectKind.ILM_POLICY:
            return "was not created"
        return "" if is_named(name, self.result) else "differs, and the result does not say so"

    def iter_damage(self, status: str) -> Iterator[str]:
        """Yield the violations after a day. `status` is what Shardlift says about the cluster now."""
        for name in sorted(self.target.snapshots.keys() - self._shared_snapshots):
            if not self.target.snapshots[name].is_own:
                yield f"a policy has written {name} into the original's repository"
        for name, policy in self.policies.items():
            if name not in self.target.indices:
                yield f"{name} is gone a day after its restore"
            elif policy and (cause := self._find_obstacle(name)) and not is_named(name, f"{self.result} {status}"):
                yield f"{name} is not named, although {cause}"

    def list_failing_indices(self) -> list[str]:
        """Return the indices whose step has failed again after a retry, whichever step they show now."""
        details = self.target.surroundings.step_details
        return [name for name in self.policies if name in details and details[name].retries > 1]

    def _find_obstacle(self, name: str) -> str:
        """Return why an index cannot advance. A wait for a snapshot is covered by the notice that backups are off."""
        surroundings = self.target.surroundings
        details = surroundings.step_details.get(name, StepDetails())
        if self.target.indices[name].settings.get(ILM_POLICY) not in surroundings.policies:
            return "it has no policy"
        if details.idle_master:
            return f"ILM never starts its step {surroundings.steps[name].name}"
        return f"its step fails: {details.error['reason']}" if details.error else ""
