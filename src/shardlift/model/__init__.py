"""Immutable data types shared by all packages. This package does no file I/O and imports no other layer."""

from shardlift.model.access import Access, SshLogin
from shardlift.model.cluster import ADOPTED, SSH, Cluster, ClusterStatus, InstanceType, Node, Strategy
from shardlift.model.disk import WATERMARK_LOW, free_at_low, size_bytes, thresholds_enabled, watermark_low
from shardlift.model.dry_run import DiskPeak, Forecast, Inflow, NodeForecast, Stuck
from shardlift.model.finding import Finding, Severity
from shardlift.model.hooks import (
    PLACEHOLDERS,
    USUAL_TYPES,
    HookKind,
    Leftovers,
    TrafficAction,
    TrafficHook,
    filled,
    values_of,
)
from shardlift.model.host_report import HostReport, Installed, Rehearsal
from shardlift.model.image import EngineKind, Image, Version, java_words
from shardlift.model.kept import Kept
from shardlift.model.observation import (
    BackupSeen,
    ClusterSettings,
    CopyState,
    Decision,
    Explanation,
    Health,
    HealthSeen,
    IndexSeen,
    Move,
    MoveVerdict,
    NodeSeen,
    Observation,
    PluginSeen,
    Recovery,
    RetainedCopy,
    ShardCopy,
    VotingSeen,
)
from shardlift.model.plan import (
    ALLOCATION_ENABLE,
    AWARE_OF,
    AWARENESS,
    AZ_MIGRATE,
    BALANCE,
    EXCLUDE_ID,
    EXCLUDE_NAME,
    MULTI_AZ_CHANGE,
    OWN_ZONE_ATTRIBUTE,
    REBALANCE,
    RECOVERIES,
    FinalBalancing,
    ForcedZones,
    Leaving,
    NewHost,
    NodePlan,
    Plan,
    ZoneChange,
    forced_setting,
)
from shardlift.model.policy import Gates, OnBreach, Policy, Window, next_opening, open_at
from shardlift.model.readiness import Deprecation, HostSeen, Readiness, TemplateSeen
from shardlift.model.reindexing import WRITE_BLOCK, IndexBody, Rebuild, ReindexPlan, ReindexTask
from shardlift.model.simulation import SPEED, SPEED_MAX, Fault, FaultKind, Simulation
from shardlift.model.snapshot import (
    FREQUENCIES,
    RepositorySeen,
    Snapshot,
    SnapshotSeen,
    SnapshotSettings,
    SnapshotState,
    parse_period,
)
from shardlift.model.sub_step import AT_ONCE, SubStep
from shardlift.model.task import WORK_DONE_AT, StepRow, StepStatus, Task, TaskKind, TaskStatus, partial_account
from shardlift.model.upgrade_path import Hop, PlannedHop, UpgradePath, UpgradePathStatus
from shardlift.model.wait import Wait, WaitAction, WaitKind, commands_for, paused
