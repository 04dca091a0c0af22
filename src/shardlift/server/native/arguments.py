"""The secret arguments of hooks and host commands, which only the owner's responses include."""

from contextlib import suppress

from shardlift.access.permissions import Permission, has_permission
from shardlift.model import Cluster, Task
from shardlift.server.native.schemas.clusters import TrafficHookDocument
from shardlift.server.native.schemas.tasks import TaskHead
from shardlift.service.service import Service
from shardlift.store.encryption import EncryptionError


async def reveal_host_command[Document: TaskHead](service: Service, task: Task, document: Document) -> Document:
    if task.policy.host_command_id and has_permission(Permission.NAME_PROGRAMS):
        with suppress(EncryptionError):
            document.policy.host_command = list(await service.read_host_command(task))
    return document


async def reveal_hook_command(service: Service, cluster: Cluster, document: TrafficHookDocument | None) -> None:
    if document is not None and document.command and has_permission(Permission.NAME_PROGRAMS):
        with suppress(EncryptionError):
            document.command = list(await service.read_hook_command(cluster))
