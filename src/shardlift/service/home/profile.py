"""The CLI profile: `credentials.toml` in the state directory, which holds the first project's access key."""

import asyncio
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
lazy import tomli_w

from shardlift.config.state_dir import write_private_file
from shardlift.config.text_files import parse_toml
from shardlift.errors import UsageError
from shardlift.messages.remedy import advise
from shardlift.model.requests import Credentials
from shardlift.model.values.addresses import build_url

if TYPE_CHECKING:  # The CLI reads the profile without the service, which is slow to import.
    from shardlift.service.service import Service

_FIRST_PROJECT = "default"

_log = structlog.get_logger(__name__)


def read_credentials(path: Path) -> Credentials:
    """Read a profile. Raises OSError if it is missing, and ValueError, KeyError or TypeError if it is corrupt."""
    return Credentials(**parse_toml(path.read_bytes())["default"])


def load_profile(path: Path) -> Credentials | None:
    """Return the profile, or None if it does not exist. Raises UsageError if the file is unreadable or invalid."""
    try:
        return read_credentials(path)
    except FileNotFoundError:
        return None
    except PermissionError:
        raise UsageError(
            f"you do not have permission to read {path}",
            remedy="run the command as the owner of the file, or set SHARDLIFT_HOME",
        ) from None
    except OSError, ValueError, KeyError, TypeError:
        raise UsageError(
            f"{path} has no usable [default] section",
            remedy=advise(
                "restore it from a backup; or move it elsewhere, then run `shardlift key create --project NAME`"
            ),
        ) from None


def write_credentials(path: Path, credentials: Credentials) -> None:
    """Write the profile atomically, readable only by its owner."""
    write_private_file(path, tomli_w.dumps({"default": asdict(credentials)}))


async def ensure_first_project(service: Service, url: str) -> None:
    """Create the default project and a profile with its keys, unless a project already exists.

    Several processes can call this concurrently, and can be killed at any point. The keys are written to a staging file
    before they are committed to the database. This process or the next one then renames that file to the profile.
    """
    path = service.settings.credentials_path
    staged = path.with_name(f"{path.name}.first")
    if not await service.list_projects():
        await service.keys.create_first_project(
            _FIRST_PROJECT, lambda credentials: write_credentials(staged, replace(credentials, url=url))
        )
    if staged.exists():
        await asyncio.to_thread(
            _install_staged_profile, staged, path, {project.id for project in await service.list_projects()}
        )


def _install_staged_profile(staged: Path, path: Path, projects: set[str]) -> None:
    with suppress(FileNotFoundError):  # Another process got there first.
        # If its project does not exist, the file was left by a process that was killed before it stored the keys.
        if path.exists() or read_credentials(staged).project_id not in projects:
            staged.unlink()
        else:
            staged.replace(path)


async def save_profile_secrets(service: Service, credentials: Credentials, *, first: bool) -> None:
    """Save new secrets to the profile if they belong to the profile's access key.

    If `first` is true and no profile exists, create one.
    """
    path = service.settings.credentials_path
    known = _try_load_profile(path)
    if first and not path.exists():
        with suppress(FileExistsError):  # Another process is creating the profile right now.
            await asyncio.to_thread(write_credentials, path, credentials)
    elif known is not None and known.ak == credentials.ak:
        await asyncio.to_thread(write_credentials, path, replace(credentials, url=known.url))


async def resolve_default_project(service: Service) -> str:
    """Return the ID of the profile's project, or of the only project. Create a project if there is none.

    Raises UsageError if there are several projects and no profile.
    """
    settings = service.settings
    profile = load_profile(settings.credentials_path)
    if profile is not None:
        return profile.project_id
    await ensure_first_project(service, build_url(settings.host, settings.port))
    projects = await service.list_projects()
    if len(projects) > 1:
        raise UsageError(
            "there are several projects, and this state directory has no profile that selects one",
            field="project",
            remedy=f"specify one of these projects: {', '.join(project.name for project in projects)}",
        )
    return projects[0].id


async def update_profile_url(service: Service, url: str) -> None:
    """Write the server's URL into the profile."""
    path = service.settings.credentials_path
    known = _try_load_profile(path)
    if known is not None and known.url != url:
        await asyncio.to_thread(write_credentials, path, replace(known, url=url))


def _try_load_profile(path: Path) -> Credentials | None:
    """Return the profile, or None if it is missing or corrupt.

    The server works without it, so errors are only logged.
    """
    try:
        return load_profile(path)
    except UsageError as error:
        _log.warning("profile_unusable", file=str(path), error=error.message)
        return None
