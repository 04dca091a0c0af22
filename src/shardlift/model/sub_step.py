"""The 13 sub-steps that every node goes through."""

from __future__ import annotations

from enum import IntEnum
from typing import Self

STOPPING = "stopping"
"""Key in the progress of sub-step 6, from the moment in which Shardlift stops the node."""


class SubStep(IntEnum):
    """One sub-step, in the order in which a node goes through them.

    The number is its `order` in the API and in the database, so it never changes. `title` and `desc` are what people
    read. The CSS API prescribes those of the first and the last sub-step.
    """

    title: str
    desc: str

    def __new__(cls, order: int, title: str = "", desc: str = "") -> Self:  # defaults: SubStep(6) finds a member
        member = int.__new__(cls, order)
        member._value_ = order
        member.title = title
        member.desc = desc
        return member

    DATA_MIGRATION = (
        0,
        "Data migration",
        "Data is migrated from a node to other nodes in the cluster by running the exclude command.",
    )
    SAFETY_CHECK = 1, "Safety check", "Shardlift checks again what can have changed, right before it could do harm."
    MASTER_HANDOVER = (
        2,
        "Master handover",
        "If the node is the elected master, the cluster elects another one before the node stops.",
    )
    TRAFFIC_REMOVAL = (
        3,
        "Traffic removal",
        "The load balancer stops sending clients to the node, and Shardlift waits for open requests.",
    )
    ALLOCATION_HOLD = 4, "Allocation hold", "Replicas wait for the node instead of being rebuilt on other nodes."
    CONFIGURATION_BACKUP = (
        5,
        "Configuration backup",
        "Shardlift copies the configuration, keystore, certificates and plugin list off the node.",
    )
    NODE_SHUTDOWN = 6, "Node shutdown", "Shardlift stops the engine process and waits for its end."
    NODE_REPLACEMENT = 7, "Node replacement", "The node gets the engine of the target image."
    CONFIGURATION_RESTORATION = (
        8,
        "Configuration restoration",
        "Shardlift restores the configuration, translated to the target version.",
    )
    PLUGIN_INSTALLATION = 9, "Plugin installation", "The node gets plugins of exactly the target version."
    NODE_START = 10, "Node start", "The engine starts, and the node keeps its name."
    CLUSTER_REJOIN = 11, "Cluster rejoin", "The node joins with the target version, and the cluster becomes stable."
    TASK_STATUS_UPDATE = (
        12,
        "Task status update",
        (
            "The cluster task status is refreshed. If there are no nodes to be replaced, the task is marked as "
            "completed. Otherwise, another node starts to be replaced."
        ),
    )


# In a batch, all nodes go through these sub-steps at the same time. They change no cluster setting.
AT_ONCE = frozenset({SubStep.NODE_SHUTDOWN, SubStep.NODE_START})
