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
    SAFETY_CHECK = (
        1,
        "Safety check",
        "Shardlift repeats the checks whose result may have changed, just before the node stops.",
    )
    MASTER_HANDOVER = (
        2,
        "Master handover",
        "If the node is the elected master, the cluster elects a different one before the node stops.",
    )
    TRAFFIC_REMOVAL = (
        3,
        "Traffic removal",
        "The load balancer stops sending traffic to the node, and Shardlift waits for in-flight requests.",
    )
    ALLOCATION_HOLD = 4, "Allocation hold", "Replicas wait for the node instead of being rebuilt on other nodes."
    CONFIGURATION_BACKUP = (
        5,
        "Configuration backup",
        "Shardlift copies the configuration, keystore, certificates and plugin list off the node.",
    )
    NODE_SHUTDOWN = 6, "Node shutdown", "Shardlift stops the engine process and waits for it to exit."
    NODE_REPLACEMENT = 7, "Node replacement", "Shardlift installs the engine of the target image."
    CONFIGURATION_RESTORATION = (
        8,
        "Configuration restoration",
        "Shardlift restores the configuration, translated to the target version.",
    )
    PLUGIN_INSTALLATION = 9, "Plugin installation", "Shardlift installs the plugins for the exact target version."
    NODE_START = 10, "Node start", "The engine starts with the same node name."
    CLUSTER_REJOIN = 11, "Cluster rejoin", "The node joins with the target version, and the cluster stabilizes."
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
