"""The subsystems of the service, and their dependencies on each other."""

from functools import cached_property, partial

from shardlift.access.agencies import AgencyService
from shardlift.access.audit import AuditLog
from shardlift.access.keys import KeyService
from shardlift.access.permissions import Permission, needs_permission
from shardlift.access.sessions import SessionService
from shardlift.config.settings import Settings
from shardlift.config.state_dir import load_state_dir_id
from shardlift.execution.backend import ClusterBackend
from shardlift.execution.claims import ClusterClaim
from shardlift.hosts.activity import Activities
from shardlift.model import (
    Task,
)
from shardlift.operations import Operations
from shardlift.polling.membership import MembershipCache
from shardlift.polling.monitor import Monitor
from shardlift.polling.runner_detection import RunnerDetector
from shardlift.polling.task_changes import TaskChangeFeed
from shardlift.service.clusters.adoption import Adoption
from shardlift.service.clusters.node_versions import NodeVersionTracker
from shardlift.service.tasks.rebuilds import Rebuilds
from shardlift.service.tasks.task_queue import TaskQueue
from shardlift.service.tasks.upgrade_paths import UpgradePaths
from shardlift.store.audit import AuditStore
from shardlift.store.database import Database
from shardlift.store.encryption import Encryption
from shardlift.store.hooks import HookStore
from shardlift.store.host_commands import HostCommandStore
from shardlift.store.jobs import JobStore
from shardlift.store.keys import KeyStore
from shardlift.store.leases import Lease, Leases
from shardlift.store.program_outputs import ProgramOutputStore
from shardlift.store.sessions import SessionStore
from shardlift.store.snapshot_objects import SnapshotObjectStore
from shardlift.store.snapshots import SnapshotStore
from shardlift.store.store import Store
from shardlift.timing.clock import Clock
lazy from shardlift.admission.admission import Admission
lazy from shardlift.reindex.service import ReindexService
lazy from shardlift.restores.recovery import RestoreRecovery
lazy from shardlift.restores.service import RestoreService
lazy from shardlift.service.clusters.creation import ClusterLifecycle
lazy from shardlift.service.clusters.diagnoses import DiagnosisService
lazy from shardlift.service.clusters.hooks import HookService
lazy from shardlift.service.clusters.repairs import Repairs
lazy from shardlift.service.clusters.spare_hosts import SpareHosts
lazy from shardlift.service.home.images import ImageFiles
lazy from shardlift.service.tasks.approval import Approvals
lazy from shardlift.service.tasks.comparisons import Comparisons
lazy from shardlift.service.tasks.control import Controls
lazy from shardlift.service.tasks.groups import Groups
lazy from shardlift.service.tasks.node_maintenance import NodeMaintenance
lazy from shardlift.service.tasks.rejection import RejectionService
lazy from shardlift.service.tasks.rollback import RollbackService
lazy from shardlift.service.tasks.upgrade_checks import UpgradeChecker
lazy from shardlift.service.tasks.upgrades import Upgrades
lazy from shardlift.snapshots.service import SnapshotService


class Subsystems:
    """The subsystems that handle requests.

    Imports take most of the time of a command that runs without a server. A subsystem that `status` does not need is
    therefore imported and built on first use.
    """

    def __init__(
        self, database: Database, backend: ClusterBackend, settings: Settings, clock: Clock, owner: str
    ) -> None:
        self.settings = settings
        self.store = Store(database)
        self.backend = backend
        self.clock = clock
        self._encryption = Encryption(settings.master_key_path)
        key_store = KeyStore(database, self._encryption)
        self.keys = KeyService(key_store, clock)
        self.agencies = AgencyService(key_store, clock)
        self.audit = AuditLog(
            AuditStore(database), clock, records_max=settings.audit_records_max, days=settings.audit_days
        )
        self.operations = Operations(self.audit, clock, self.store)
        self.activities = Activities()
        # If the database is not shared, all clusters belong to this state directory.
        self.sites = (settings.site, load_state_dir_id(settings.home)) if database.shared else None
        self.leases = Leases(
            database,
            clock,
            owner,
            settings.cluster_lease_s,
            renew_s=settings.cluster_lease_renew_s,
            project_max=settings.project_clusters_max,
            sites=self.sites,
            complete_restores=self._complete_restores,
        )
        self._create_claim = partial(ClusterClaim, self.store, backend, settings, clock)
        self._queue = TaskQueue(self.store, clock, settings.project_clusters_max)
        self.task_changes = TaskChangeFeed(database, self.store, clock, self._add_queue_position)
        self.sessions = SessionService(SessionStore(database), clock, settings)
        self.monitor = Monitor(backend, clock)
        self.memberships = MembershipCache(backend, clock)
        self.runner_detector = RunnerDetector()
        self.node_versions = NodeVersionTracker(self.store, backend, self._encryption)
        self.adoption = Adoption(self.store, backend, self._encryption, clock, settings, hold_lease=self.leases.hold)
        self._objects = SnapshotObjectStore(database, self._encryption)
        self._jobs = JobStore(database)
        self.host_commands = HostCommandStore(database, self._encryption)
        self.program_outputs = ProgramOutputStore(database, self._encryption)
        self.upgrade_paths = UpgradePaths(self.store, self._jobs, clock)
        self.rebuilds = Rebuilds(database, self._jobs)

    @needs_permission(Permission.INTERNAL)
    def build_subsystems(self) -> None:
        """Build all subsystems now, so that no import blocks the event loop while it has cluster leases to renew."""
        for name, member in vars(Subsystems).items():
            if isinstance(member, cached_property):
                getattr(self, name)

    async def _add_queue_position(self, task: Task) -> Task:
        return (await self._queue.add_queue_positions((task,)))[0]

    @cached_property
    def image_files(self) -> ImageFiles:
        return ImageFiles(self.settings)

    @cached_property
    def _hooks(self) -> HookService:
        return HookService(HookStore(self.store.database, self._encryption), self.store, self.backend, self.settings)

    @cached_property
    def _lifecycle(self) -> ClusterLifecycle:
        return ClusterLifecycle(
            self.store, self.leases, self.backend, self.settings, self.clock, site=self.sites[1] if self.sites else ""
        )

    @cached_property
    def diagnoses(self) -> DiagnosisService:
        return DiagnosisService(self.store, self.backend, self._encryption, self.clock, self.settings)

    @cached_property
    def admission(self) -> Admission:
        return Admission(self.store, self.leases, self.backend, self.settings, self.clock, self.activities)

    @cached_property
    def reindexing(self) -> ReindexService:
        return ReindexService(self.admission, self.snapshots)

    @cached_property
    def snapshots(self) -> SnapshotService:
        return SnapshotService(
            SnapshotStore(self.store.database),
            self._objects,
            self.store,
            self.backend,
            self.clock,
            leases=self.leases,
        )

    @needs_permission(Permission.INTERNAL)
    async def stop_snapshot_watches(self) -> None:
        """Cancel the snapshots that could fill a disk once this process has ended. Most commands have started none."""
        if "snapshots" in vars(self):
            await self.snapshots.close()

    async def _complete_restores(self, lease: Lease) -> None:
        await RestoreRecovery(self.store, self._objects, self.backend, self.clock).complete_all(lease)

    @cached_property
    def restores(self) -> RestoreService:
        return RestoreService(
            self.store, self._objects, self.snapshots, self.backend, self.clock, hold_lease=self.leases.hold
        )

    @cached_property
    def _checker(self) -> UpgradeChecker:
        return UpgradeChecker(self.admission)

    @cached_property
    def upgrades(self) -> Upgrades:
        return Upgrades(self.admission, self.node_versions, self._checker, self._jobs, self.audit, self.host_commands)

    @cached_property
    def spare_hosts(self) -> SpareHosts:
        return SpareHosts(self.store, self.backend, self._encryption, self.leases.hold)

    @cached_property
    def _node_work(self) -> NodeMaintenance:
        return NodeMaintenance(
            self.store,
            self.backend,
            self.settings,
            self.clock,
            self.node_versions,
            self.spare_hosts,
            self.admission,
            self.host_commands,
        )

    @cached_property
    def _approvals(self) -> Approvals:
        return Approvals(self.store, self.clock, lambda: self.snapshots)

    @cached_property
    def _controls(self) -> Controls:
        reject = self._rejections.reject_after_abort
        return Controls(self.store, self.clock, self.backend, self._create_claim, self.audit, self._approvals, reject)

    @cached_property
    def _rejections(self) -> RejectionService:
        return RejectionService(self.store, self.backend, self.clock, self._create_claim)

    @cached_property
    def rollbacks(self) -> RollbackService:
        return RollbackService(
            self.store, self.backend, self.clock, self.leases.hold, self.activities, self._create_claim
        )

    @cached_property
    def comparisons(self) -> Comparisons:
        return Comparisons(self.store, self.backend, self.clock, self.node_versions, self.leases.owner)

    @cached_property
    def repairs(self) -> Repairs:
        return Repairs(self.store, self.backend, self.leases.hold, self._create_claim)

    @cached_property
    def groups(self) -> Groups:
        return Groups(self.store, self._jobs)
