"""The 13 sub-steps that every node goes through."""

from enum import IntEnum
from typing import Self

STOPPING = "stopping"
"""The progress key that sub-step 6 sets when Shardlift starts to stop the node."""
SERVING = "serving"
"""The progress key that sub-step 11 sets if a restarted cluster serves clients, except for some primaries."""


class SubStep(IntEnum):
    """The sub-steps performed for each node, in execution order.

    The value is the `order` in the API and the database, so it must never change. `title` and `desc` are shown to
    users, and the CSS API prescribes them for the first and last sub-steps.
    """

    title: str
    desc: str

    def __new__(cls, order: int, title: str = "", desc: str = "") -> Self:  # the defaults allow SubStep(6)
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


# These sub-steps run in parallel for all nodes in a batch. They do not change any cluster setting.
PARALLEL_SUB_STEPS = frozenset({SubStep.NODE_SHUTDOWN, SubStep.NODE_START})
