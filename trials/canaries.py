"""The invariant that no shard reaches a new version before an operator approves the canary."""

from collections.abc import Callable
from dataclasses import dataclass

from shardlift.model import Plan
from shardlift.simulator.world import SimWorld


@dataclass(slots=True)
class CanaryInvariant:
    """Watches the nodes that run the target of an unapproved upgrade, also after its task has ended.

    It relies on the simulated operator's word, and not on Shardlift's record of an approval.
    """

    world: SimWorld
    report_violation: Callable[[str], None]
    image_id: str | None = None

    def record_plan(self, plan: Plan) -> None:
        """Start watching, unless the plan has a spare node, which receives shards before the canary."""
        if plan.canary is not None and plan.canary.spare is None:
            self.image_id = plan.image_id

    def permit_shards(self) -> None:
        """Stop watching, because the operator sends an approval or another client removes the exclusion."""
        self.image_id = None

    def check(self) -> None:
        if self.image_id is None:
            return
        for node in self.world.nodes.values():
            if node.image_id == self.image_id and node.up and self.world.get_allocated_copies(node.name):
                self.report_violation(f"a shard reaches the new version on {node.name} without an approval")
