"""The secret arguments and the output of the owner's programs, which only the owner's responses include."""

from collections.abc import Sequence
from contextlib import suppress

from shardlift.access.permissions import Permission, has_permission
from shardlift.model import Cluster, Task
from shardlift.server.native.schemas.clusters import TrafficHookDocument
from shardlift.server.native.schemas.tasks import StepDocument, TaskDocument
from shardlift.service.service import Service
from shardlift.store.encryption import EncryptionError


async def reveal_task_secrets[Document: TaskDocument](service: Service, task: Task, document: Document) -> Document:
    if task.policy.host_command_id and has_permission(Permission.NAME_PROGRAMS):
        with suppress(EncryptionError):
            document.policy.host_command = list(await service.read_host_command(task))
    await reveal_outputs(service, task, document.steps)
    return document


async def reveal_outputs(service: Service, task: Task, steps: Sequence[StepDocument]) -> None:
    if not has_permission(Permission.NAME_PROGRAMS):
        return
    outputs = await service.read_program_outputs(task)
    for step in steps:
        if lines := outputs.get((step.node, step.order)):
            step.evidence = {**step.evidence, "output": " ".join(lines), "output_lines": lines}


async def reveal_hook_command(service: Service, cluster: Cluster, document: TrafficHookDocument | None) -> None:
    if document is not None and document.command and has_permission(Permission.NAME_PROGRAMS):
        with suppress(EncryptionError):
            document.command = list(await service.read_hook_command(cluster))
