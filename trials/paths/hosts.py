"""Simulated hosts on which downloads and rehearsals take minutes and can fail, as they do over SSH."""

from collections.abc import Collection, Mapping

from shardlift.errors import DriverError
from shardlift.hosts.activity import track_activity
from shardlift.model import HostReport, Image, InstalledPackage, Node, Rehearsal
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.interceptors import Interceptor
from shardlift.simulator.world import SimWorld
from trials.paths.scenario import PreparationScenario

DOWNLOAD = "host.download"
REHEARSE = "host.rehearse"


class HostStagingState:
    """The download and rehearsal state of the hosts, shared by all processes.

    `arrives_s`: the time at which each download finishes, keyed by (node name, image ID). A download continues even if
    the process that started it dies.
    `broken`: the preparation step that fails, keyed by image ID.
    `rehearsed`: the IDs of the images whose rehearsal has succeeded for all nodes.
    """

    def __init__(self, world: SimWorld, preparations: Mapping[str, PreparationScenario]) -> None:
        self.world = world
        self.preparations = preparations
        self.broken = {image_id: preparation.fails for image_id, preparation in preparations.items()}
        self.arrives_s: dict[tuple[str, str], float] = {}
        self.rehearsed: set[str] = set()

    def find_nodes_missing_image(self, image_id: str) -> list[str]:
        """Return the nodes that neither run the image nor have it on their host."""
        if image_id not in self.preparations:  # the first release, which a rejection needs
            return []
        now_s = self.world.clock.elapsed_s()
        return [
            name
            for name, node in self.world.nodes.items()
            if node.image_id != image_id and self.arrives_s.get((name, image_id), now_s + 1) > now_s
        ]

    def repair_host(self, message: str) -> bool:
        """Repair the host failure that an error message refers to. Return whether a broken host caused the error."""
        image_id = next((candidate for candidate in self.broken if _format_failure_cause(candidate) in message), None)
        if image_id is not None:
            self.broken[image_id] = ""
        return image_id is not None


def _format_failure_cause(image_id: str) -> str:
    return f"the host is not ready for {image_id}"


class SlowStagingDriver(SimDriver):
    """A per-process driver with slow downloads and rehearsals. The last host is the slowest."""

    inspects = True
    prepares_at_once = False

    def __init__(self, staging: HostStagingState, interceptor: Interceptor) -> None:
        super().__init__(staging.world, interceptor)
        self._staging = staging

    async def prepare_image(self, image: Image) -> None:
        staging = self._staging
        clock = self._world.clock
        missing = staging.find_nodes_missing_image(image.id)
        if not missing:
            return
        await self._interceptor.before_call(DOWNLOAD, image.reference, effect=True)
        fails = staging.broken[image.id] == "download"
        now_s = clock.elapsed_s()
        each_s = staging.preparations[image.id].download_s / len(missing)
        ends_s = [
            staging.arrives_s.setdefault((name, image.id), now_s + number * each_s)
            for number, name in enumerate(missing[:-1] if fails else missing, 1)
        ]
        await self._interceptor.after_call(DOWNLOAD, image.reference, effect=True)
        with track_activity(missing[-1], f"gets {image.reference}"):
            await clock.sleep(max([now_s, *ends_s]) - now_s + 1)
        if fails:
            raise DriverError(
                f"the download on {missing[-1]} failed: {_format_failure_cause(image.id)}", remedy="repair it"
            )

    async def is_image_ready(self, image: Image, node: Node | None = None) -> bool:
        missing = self._staging.find_nodes_missing_image(image.id)
        return not missing if node is None else node.name not in missing

    async def inspect_hosts(self, nodes: Collection[Node], rehearse: Image | None = None) -> Mapping[str, HostReport]:
        rehearsal = None if rehearse is None else await self._run_rehearsal(rehearse)
        installed = InstalledPackage("archive", "", "", "installed")
        return {node.name: HostReport(installed, enabled=True, rehearsal=rehearsal) for node in nodes}

    async def _run_rehearsal(self, image: Image) -> Rehearsal:
        staging = self._staging
        if image.id in staging.rehearsed:
            return Rehearsal(starts=True, is_cached=True)
        if missing := staging.find_nodes_missing_image(image.id):
            raise DriverError(f"{missing[0]} does not have {image.reference}", remedy="try again")
        await self._interceptor.before_call(REHEARSE, image.reference, effect=True)
        await self._interceptor.after_call(REHEARSE, image.reference, effect=True)
        await self._world.clock.sleep(staging.preparations[image.id].rehearsal_s)
        if staging.broken[image.id] == "rehearsal":
            return Rehearsal(starts=False, cause=_format_failure_cause(image.id))
        staging.rehearsed.add(image.id)
        return Rehearsal(starts=True)

    async def clean_up(self, *, task_id: str, hosts: Collection[str] = ()) -> None:
        del task_id, hosts
        await self._interceptor.before_call("host.tidy", "", effect=True)
        self._staging.arrives_s.clear()
        await self._interceptor.after_call("host.tidy", "", effect=True)
