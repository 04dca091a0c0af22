"""Paginated upgrade details. Clients poll them constantly, so each task's JSON is cached per revision."""

from typing import TYPE_CHECKING

from shardlift.cache import Cache
from shardlift.errors import NotFoundError
from shardlift.model import Image, TaskKind, TaskStatus
from shardlift.releases.references import parse_release_reference
from shardlift.server.css.documents import UpgradeDetailInfo

if TYPE_CHECKING:
    from shardlift.service.service import Service

_CACHED_MAX_BYTES = 64 << 20


class UpgradeDetailCache:
    """A cache of serialized upgrade details.

    Each request reads the task revisions from the database, so responses are never stale.
    """

    def __init__(self, service: Service) -> None:
        self._service = service
        self._images: tuple[Image, ...] = ()
        self._cached: Cache[tuple[str, int], bytes] = Cache(_CACHED_MAX_BYTES)  # by task ID and revision

    async def render_page(
        self, project_id: str, cluster_id: str, kind: TaskKind = TaskKind.UPGRADING, start: int = 1, limit: int = 10
    ) -> bytes:
        """Return a JSON page of at most `limit` tasks, newest first, from the 1-based index `start`.

        Raises NotFoundError if the project has no such cluster.
        """
        page = await self._service.store.load_task_revisions(project_id, cluster_id, kind, start, limit)
        if page is None:
            raise NotFoundError(f"cluster {cluster_id!r} not found", field="cluster", value=cluster_id)
        images = self._service.backend.list_images()
        if images != self._images:  # a task's JSON includes its image
            self._images, self._cached = images, Cache(_CACHED_MAX_BYTES)
        total, revisions = page
        rendered = {task_id: self._cached.get((task_id, revision)) for task_id, revision in revisions.items()}
        missing = [task_id for task_id, json in rendered.items() if json is None]
        for stored in await self._service.store.load_tasks_by_id(missing):
            # A task's queue position depends on other tasks, so it cannot be cached.
            may_queue = stored.status is TaskStatus.RUNNING and stored.at_rest and not stored.paused
            task = await self._service.load_task(stored.id) if may_queue else stored
            detail = UpgradeDetailInfo.from_task(task, find_catalog_image(self._service, task.image_id))
            rendered[task.id] = json = detail.model_dump_json(by_alias=True, exclude_none=True).encode()
            if not may_queue:
                self._cached.put((task.id, task.revision), json, len(json))
        return b'{"totalSize":%d,"detailList":[%b]}' % (total, b",".join(filter(None, rendered.values())))


def find_catalog_image(service: Service, image_id: str) -> Image | None:
    """Return the image with this ID, or None if it is neither in the catalog nor a release reference."""
    try:
        return service.backend.get_image(image_id)
    except NotFoundError:
        return parse_release_reference(image_id)
