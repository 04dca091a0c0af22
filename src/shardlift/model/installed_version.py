"""The remedy for a node whose installed version differs from its running version."""

from shardlift.messages.remedy import advise
from shardlift.model.image import EngineKind, Version


def advise_reinstall_or_upgrade(
    cluster: str, engine: EngineKind, running: Version, installed: Version, *, downtime: bool = False
) -> str:
    """Return instructions to fix a version mismatch. An upgrade is offered only if the installed version is newer."""
    reinstall = f"reinstall {engine} {running} on the host"
    if installed < running:
        return reinstall
    upgrade = "shardlift upgrade {} --to {}" + (" --downtime" if downtime else "")
    return advise(f"{{}}; or complete the upgrade with `{upgrade}`", reinstall, cluster, f"{engine}:{installed}")
