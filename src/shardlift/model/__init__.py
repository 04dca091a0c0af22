"""The immutable data types that all packages share.

This package does no file I/O.
"""

from shardlift.model.access import Access, SshAccess
from shardlift.model.cluster import ADOPTED, SSH, Cluster, ClusterStatus, InstanceType, Node, Strategy
from shardlift.model.cluster_settings import ClusterSettings
from shardlift.model.disk import (
    WATERMARK_LOW,
    get_low_watermark,
    get_low_watermark_headroom,
    is_disk_threshold_enabled,
    parse_size_setting,
)
from shardlift.model.dry_run import DiskPeak, Forecast, Inflow, NodeForecast, StuckCopies
from shardlift.model.finding import Finding, Severity
from shardlift.model.hooks import (
    DEFAULT_HOOK_TYPES,
    PLACEHOLDERS,
    HookKind,
    Leftovers,
    TrafficAction,
    TrafficHook,
    fill_placeholders,
    get_placeholder_values,
)
from shardlift.model.host_report import HostReport, InstalledPackage, Rehearsal
from shardlift.model.image import EngineKind, Image, Version, format_java_requirement
from shardlift.model.observation import (
    CopyState,
    Decision,
    Explanation,
    Health,
    Move,
    MoveVerdict,
    Observation,
    ObservedBackup,
    ObservedHealth,
    ObservedIndex,
    ObservedNode,
    ObservedPlugin,
    RetentionLease,
    ShardCopy,
    ShardRecovery,
    VotingConfig,
)
from shardlift.model.plan import (
    ALLOCATION_ENABLE,
    AWARENESS,
    AWARENESS_ATTRIBUTES,
    AZ_MIGRATE,
    BALANCE,
    DEFAULT_ZONE_ATTRIBUTE,
    EXCLUDE_ID,
    EXCLUDE_NAME,
    MULTI_AZ_CHANGE,
    REBALANCE,
    RECOVERIES,
    FinalBalancing,
    ForcedZones,
    NewHost,
    NodePlan,
    OutgoingCopies,
    Plan,
    ZoneChange,
    get_forced_awareness_key,
)
from shardlift.model.policy import BreachAction, Gates, Policy, Window, get_next_window_start, is_window_open
from shardlift.model.readiness import Deprecation, ObservedHost, ObservedTemplate, Readiness
from shardlift.model.reindexing import WRITE_BLOCK, IndexBody, Rebuild, ReindexPlan, ReindexTask
from shardlift.model.rollback_data import RollbackData
from shardlift.model.simulation import SPEED, SPEED_MAX, Fault, FaultKind, Simulation
from shardlift.model.snapshot import (
    FREQUENCIES,
    ObservedRepository,
    ObservedSnapshot,
    Snapshot,
    SnapshotSettings,
    SnapshotState,
    parse_period,
)
from shardlift.model.sub_step import PARALLEL_SUB_STEPS, SubStep
from shardlift.model.task import (
    WORK_DONE_AT,
    StepRow,
    StepStatus,
    Task,
    TaskKind,
    TaskStatus,
    describe_partial_progress,
)
from shardlift.model.upgrade_path import Hop, PlannedHop, UpgradePath, UpgradePathStatus
from shardlift.model.wait import Wait, WaitAction, WaitKind, build_wait_commands, make_pause_wait
