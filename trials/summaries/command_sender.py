"""Translation of a printed `shardlift` command into the request that the CLI sends for it."""

import shlex
from dataclasses import dataclass, replace

from shardlift.errors import NotFoundError, UsageError
from shardlift.model import Cluster, Task, UpgradePathStatus
from shardlift.model.requests import Control, PolicyChange, UpgradeRequest
from shardlift.service.service import Service
from trials.path_controls import control_path

_VALUED_OPTIONS = {"--to", "--for", "--strategy", "--batch-size", "--gate", "--window", "--ignore-rule", "--via"}
_READ_ONLY = (
    ("status",), ("docs",), ("diagnose",), ("image", "list"), ("cluster", "show"), ("cluster", "role"),
    ("task", "list"), ("snapshot", "list"),
)  # fmt: skip
_OUTSIDE_THE_TRIAL = (("cluster", "adopt"), ("image", "add"))  # these need a URL or a file from the operator


@dataclass(frozen=True)
class CommandSender:
    """Sends commands for one cluster. `request` supplies the target if a command has none, or only a placeholder."""

    service: Service
    cluster: Cluster
    request: UpgradeRequest

    async def send(self, command: str) -> None:
        """Send the command's request. Raises the service's refusal, or UsageError for a command that is unknown."""
        words, options = _parse_command(command)
        if any(tuple(words[: len(prefix)]) == prefix for prefix in (*_READ_ONLY, *_OUTSIDE_THE_TRIAL)):
            return
        service, cluster = self.service, self.cluster
        image = options.get("--to") or options.get("--for") or ""
        request = replace(self.request, image=image if image and not image.isupper() else self.request.image)
        request = replace(request, snapshot=False if "--no-snapshot" in options else "--snapshot" in options or None)
        match words:
            case ["task", action, ref]:
                await self._send_task_command(action, ref, options)
            case ["route", "show" | "watch", _]:
                await service.upgrade_paths.load_latest(cluster)
            case ["route", "resume" | "abort" as action, _]:
                await control_path(service, Control(action), cluster)
            case ["check", _]:
                await service.upgrades.check(request)
                await service.upgrades.check(replace(request, rehearse=True))  # any check may be given --rehearse
            case ["upgrade", _]:
                await service.upgrades.start(replace(request, reindex="--reindex" in options))
            case ["reindex", _]:
                await service.reindexing.plan(cluster, service.backend.get_target_image(cluster, request.image))
            case ["snapshot", action, _, *names]:
                await getattr(service.snapshots, action)(cluster, *(["printed"] if action == "create" else names))
            case _:
                raise UsageError("the command is incomplete, or the trials do not know it")

    async def _send_task_command(self, action: str, ref: str, options: dict[str, str]) -> None:
        service = self.service
        if action in Control:
            gates: dict[str, object] | None = {} if "--no-gates" in options else None
            change = PolicyChange(gates=gates, windows=() if gates is None else None)
            await service.control(Control(action), ref, change=change)
            return
        if (
            action in {"watch", "show"}
            and ref in {self.cluster.name, self.cluster.id}
            and await self._is_upgrade_pending()
        ):
            return
        task = await self._resolve_task(action, ref)
        if action in {"rollback", "finalize"}:
            await getattr(service.rollbacks, action)(task)
        elif action == "approve":
            await service.approve(task.id, force="--force" in options)
        elif action == "reject":
            await service.reject(task.id)

    async def _resolve_task(self, action: str, ref: str) -> Task:
        if action in {"rollback", "finalize"} and ref == self.cluster.name and self.cluster.kept is not None:
            ref = self.cluster.kept.task_id
        return await self.service.resolve_task(ref)

    async def _is_upgrade_pending(self) -> bool:
        try:
            path = await self.service.upgrade_paths.load_latest(self.cluster)
        except NotFoundError:
            return False
        return path.status is UpgradePathStatus.RUNNING and not path.begun


def _parse_command(command: str) -> tuple[list[str], dict[str, str]]:
    """Return a command's words after `shardlift`, and its options."""
    words, options = [], {}
    remaining = iter(shlex.split(command)[1:])
    for word in remaining:
        if word.startswith("--"):
            options[word] = next(remaining, "") if word in _VALUED_OPTIONS else ""
        else:
            words.append(word)
    return words, options
