"""The canary of an upgrade that ended before an operator had approved or reverted it."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class HeldCanary:
    """A canary that stays excluded from shard allocation and client traffic, although its upgrade has ended.

    Only an approval, a successful rejection, a retry or an upgrade that repairs it ends this state.

    `task_id`: the ID of the upgrade.
    `old_image_id`: the image that a rejection restores. It is None if the upgrade never tried to start the new version.
    Such a node can be partially installed, and cannot be rejected.
    """

    node: str
    task_id: str
    old_image_id: str | None

    @property
    def is_rejectable(self) -> bool:
        return self.old_image_id is not None
