"""The backend of one simulated cluster."""

from shardlift.config.settings import Settings
from shardlift.engine.logins import LoginThrottles
from shardlift.engine.protocol import Engine
from shardlift.errors import NotFoundError
from shardlift.execution.backend import ClusterBackend
from shardlift.hosts.protocol import Provisioner
from shardlift.load_balancers.protocol import LoadBalancer
from shardlift.messages.remedy import advise
from shardlift.model import Cluster, Image, TrafficHook
from shardlift.simulator.driver import SimDriver
from shardlift.simulator.engine import SimEngine
from shardlift.simulator.interceptors import Interceptor, NullInterceptor
from shardlift.simulator.load_balancer import SimulatedLoadBalancer
from shardlift.simulator.world import SimWorld


class SimBackend(ClusterBackend):
    """A backend for one simulated cluster and a fixed set of images. Every call goes through `interceptor`."""

    def __init__(
        self,
        world: SimWorld,
        images: tuple[Image, ...],
        interceptor: Interceptor | None = None,
        driver: SimDriver | None = None,
    ) -> None:
        self.world = world
        self._images = images
        self._logins = LoginThrottles(world.clock.elapsed_s)
        self._interceptor = interceptor or NullInterceptor()
        self._driver = driver or SimDriver(world, self._interceptor)

    def open_engine(self, cluster: Cluster) -> Engine:
        adopted = {node.name: node.address for node in cluster.nodes if node.rest_url is not None}
        return SimEngine(
            self.world, self._interceptor, adopted, logins=self._logins.get(cluster), credentials=cluster.access
        )

    def get_driver(self, name: str) -> Provisioner:
        del name
        return self._driver

    def get_load_balancer(self, cluster: Cluster, hook: TrafficHook, settings: Settings) -> LoadBalancer:
        del cluster, hook, settings
        return SimulatedLoadBalancer(self.world, self._interceptor)

    def list_images(self) -> tuple[Image, ...]:
        return self._images

    def list_releases(self, cluster: Cluster) -> tuple[Image, ...]:
        del cluster
        return self._images

    def get_target_image(self, cluster: Cluster, ref: str) -> Image:
        del cluster
        return self.get_image(ref)

    def get_image(self, ref: str) -> Image:
        for image in self._images:
            if ref in {image.id, image.reference, image.display_name}:
                return image
        remedy = advise("`shardlift image list` lists all images")
        raise NotFoundError(f"image {ref!r} not found", field="image", value=ref, remedy=remedy)
