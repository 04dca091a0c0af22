"""Reading, writing and applying a project's Compose files.

Shardlift always runs Compose to resolve the files, so it gets the same result as the user.
"""

import hashlib
import json
import posixpath
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from shardlift.errors import DriverError
from shardlift.hosts.compose.compose_file import ComposeFile, list_includes
from shardlift.hosts.compose.docker import LONG_TIMEOUT_S, Docker, build_command_error
from shardlift.hosts.compose.file_edit import File, FileEdit
from shardlift.hosts.compose.invocation import (
    ALL_PROFILES,
    build_invocation,
    build_preview_invocation,
    make_mirror_path,
)
from shardlift.hosts.compose.variables import parse_env_file

Model = Mapping[str, Any]
"""The output of `docker compose config`. It contains passwords, and must never be logged."""

# Profiles that are not in use can lack their `env_file`, or be alternatives with the same `container_name`.
_PROFILE_ERROR = re.compile(r"(?i)env file|failed to load|container name")
_CHANGES_CONTAINER = re.compile(r"\b(Recreate|Stopping|Removing)\b")
_MISSING = 3
_INCLUDES_MAX = 200
# Root must not open files in another user's directory, so switch to that user.
_AS_OWNER = """script=$1 && shift
user=$(stat -L -c %u:%g -- "${1%/*}/") || exit 3
test "$(id -u)" != 0 || test "${user%:*}" = 0 ||
    exec env PATH="$PATH:/usr/sbin" chroot --userspec="$user" / sh -c "$script" sh "$@"
exec sh -c "$script" sh "$@"
"""
_READ = 'test -e "$1" || exit 3; cat -- "$1"'
_WRITABLE = 'test -w "$1"'
# A rename is atomic. A file is overwritten only if a rename would change its owner, or break a link or a mount.
# Both versions are then on disk beside it, where they remain after a power cut.
_WRITE = """trap '' HUP PIPE
export LC_ALL=C
file=$(readlink -f -- "$1") || exit
new=$(mktemp "${file%/*}/.shardlift.XXXXXX" 2>/dev/null || mktemp) || exit
trap 'rm -f "$new" "$new.old"' EXIT
digest() { sha256sum <"$1" | cut -c 1-64; }
cp --attributes-only --preserve=all -- "$file" "$new" 2>/dev/null
cat >"$new" && sync "$new" && test "$(digest "$new")" = "$3" || exit
case $(digest "$file") in
"$3") sync "$file" "${file%/*}/"; exit ;;
"$2") ;;
*) echo "it has just been edited" >&2 && exit 1 ;;
esac
identity() { stat -c %u:%g:%a:%h:%d -- "$1"; }
test "$(identity "$new")" != "$(identity "$file")" || ! mv -T -- "$new" "$file" 2>/dev/null || exec sync "${file%/*}/"
overwrite() { cat "$1" 1<>"$file" && truncate -r "$1" "$file" && sync "$file"; }
(umask 077 && cat "$file" >"$new.old") && sync "$new.old" "${new%/*}/" || exit
overwrite "$new" && exit
overwrite "$new.old" || { trap 'rm -f "$new"' EXIT && echo "its previous content is in $new.old" >&2; }
exit 1
"""


@dataclass(frozen=True, slots=True)
class Sources:
    """A snapshot of a project's files. `files` are in override order, and `env_files` are keyed by path."""

    model: Model = field(repr=False)
    files: tuple[ComposeFile, ...]
    env_files: Mapping[str, str] = field(repr=False)

    @property
    def services(self) -> Mapping[str, Any]:
        services: Mapping[str, Any] = self.model.get("services", {})
        return services


def find_defining_file(files: Sequence[ComposeFile], service: str, *path: str) -> ComposeFile:
    """Return the last Compose file that defines a service's setting.

    If no file does, return the last one that defines the enclosing section or, failing that, the service.
    """
    for wanted in (path, path[:-1], ()):
        for file in reversed(files):
            if file.find("services", service, *wanted) is not None:
                return file
    raise DriverError(
        f"none of the project's files defines the service {service}",
        remedy="restore its definition; an included file needs a plain path, without variables",
    )


class ProjectFiles:
    """The files of one project. `helper_image` is needed only for files inside a mount."""

    def __init__(self, docker: Docker, helper_image: str) -> None:
        self._docker = docker
        self._helper_image = helper_image

    async def load(self) -> Sources:
        project = self._docker.project
        model = await self.resolve()
        files = await self.read_compose_files()
        paths = project.env_files or (f"{project.directory}/.env",)
        return Sources(model, files, {path: text for path in paths if (text := await self.read(File(path)))})

    async def resolve(self) -> Model:
        return await self.preview()

    async def preview(self, *, undo: Sequence[FileEdit] = (), apply: Sequence[FileEdit] = ()) -> Model:
        """Return the model that Compose would resolve after these edits, without changing any file.

        If the profiles cannot all be resolved together, the model includes only those in use.
        """
        undo, apply = ([edit for edit in edits if not edit.file.volume] for edits in (undo, apply))
        texts = {file.path: after for file, before, after in await self._plan_rewrite(undo, apply) if after != before}
        return await self._run_with_profiles(partial(self._resolve, texts))

    async def recreate(self, service: str, *options: str, start: bool) -> None:
        """Update the service's container to match the files, keeping anonymous volumes.

        `options` are passed to `up`.
        """
        up = ("up", "--detach" if start else "--no-start", "--no-deps", "--no-build", "--pull", "missing", *options)

        async def run(profiles: Sequence[str]) -> None:
            invocation = build_invocation(self._docker.project, (*profiles, *up, service), detached=True)
            await self._docker.run_compose(invocation, action=f"recreate {service}", timeout_s=LONG_TIMEOUT_S)

        await self._run_with_profiles(run)

    async def needs_recreation(self, *services: str) -> bool:
        """Return whether `up -d` would replace or remove a container of these services.

        Uses a dry run, because `config --hash` is unreliable.
        """
        dry_run = ("--dry-run", "up", "--no-start", "--no-deps", "--no-build", "--pull", "never", *services)

        async def run(profiles: Sequence[str]) -> bool:
            invocation = build_invocation(self._docker.project, (*profiles, *dry_run))
            result = await self._docker.run_compose(invocation, action=f"check the files of {', '.join(services)}")
            return _CHANGES_CONTAINER.search(result.stdout.decode(errors="replace") + result.stderr) is not None

        return await self._run_with_profiles(run)

    async def _run_with_profiles[T](self, run: Callable[[Sequence[str]], Awaitable[T]]) -> T:
        """Call `run` with the Compose options that enable all profiles.

        If Compose rejects that combination, retry with only the profiles that are in use.
        """
        try:
            return await run([ALL_PROFILES])
        except DriverError as error:
            if not _PROFILE_ERROR.search(error.message):
                raise
        return await run([f"--profile={name}" for name in await self._list_used_profiles()])

    async def _list_used_profiles(self) -> set[str]:
        """Return one profile for each service in use, choosing the profile that enables the fewest unused services."""
        used = {container.service for container in await self._docker.list_services()}
        used |= {node.service for node in self._docker.project.nodes.values()}
        profiles: dict[str, list[str]] = {}
        for file in await self.read_compose_files():
            for service in file.resolve("services") or ():
                profiles.setdefault(service, []).extend(file.resolve("services", service, "profiles") or ())
        unused = Counter(name for service in profiles.keys() - used for name in profiles[service])
        return {min(names, key=lambda name: unused[name]) for service in used if (names := profiles.get(service))}

    async def _resolve(self, texts: Mapping[str, str], profiles: Sequence[str]) -> Model:
        project = self._docker.project
        mirror = make_mirror_path()
        arguments = (*profiles, "config", "--format", "json")
        if texts:
            texts = await self._redirect_includes(texts, mirror)
            invocation = build_preview_invocation(project, mirror, texts, arguments)
        else:
            invocation = build_invocation(project, arguments)
        action = "resolve the Compose files" + (" with the planned edits" if texts else "")
        result = await self._docker.run_compose(invocation, action=action)
        model: Model = json.loads(result.stdout.replace(mirror.encode(), b""))
        return model

    async def _redirect_includes(self, texts: Mapping[str, str], mirror: str) -> Mapping[str, str]:
        """Return `texts` with absolute include paths rewritten to point into the mirror directory."""
        redirected = dict(texts)
        if texts.keys() - {*self._docker.project.files}:
            for file in await self.read_compose_files():
                for path in set(filter(posixpath.isabs, list_includes(file))):
                    redirected[file.name] = redirected.get(file.name, file.text).replace(path, mirror + path)
        return redirected

    async def read_env_files(self, sources: Sources, service: str) -> dict[str, str]:
        """Return the service's own `env_file` files by path, except those that are missing or unreadable."""
        project = self._docker.project
        texts = {}
        for file in sources.files:
            entries = file.resolve("services", service, "env_file") or []
            directory = project.directory if file.name in project.files else posixpath.dirname(file.name)
            for entry in [entries] if isinstance(entries, str) else entries:
                path = posixpath.normpath(posixpath.join(directory, entry if isinstance(entry, str) else entry["path"]))
                result = await self._docker.run_unchecked(self._build_command(File(path), _READ))
                if not result.code:
                    texts[path] = result.stdout.decode(errors="replace")
        return texts

    async def locate_env_file_variables(self, sources: Sources, service: str) -> dict[str, str]:
        """Map each variable in the service's `env_file` files to the path of the last file that sets it.

        Variables that the service's `environment` overrides are included.
        """
        env_files = await self.read_env_files(sources, service)
        return {name: path for path, text in env_files.items() for name in parse_env_file(text)}

    async def locate_variables(self, sources: Sources, service: str) -> dict[str, str]:
        """Return the file that sets each variable of the service, where that is known."""
        locations = await self.locate_env_file_variables(sources, service)
        for file in sources.files:
            for name in sources.services.get(service, {}).get("environment", ()):
                if file.find("services", service, "environment", name) is not None:
                    locations[name] = file.name
        return locations

    async def read_compose_files(self) -> tuple[ComposeFile, ...]:
        """Return the project's Compose files, with included files first."""
        files: dict[str, ComposeFile] = {}
        pending = list(self._docker.project.files)
        while pending and len(files) < _INCLUDES_MAX:
            path = pending.pop()
            if path not in files and (text := await self.read(File(path))) is not None:
                files[path] = ComposeFile(path, text)
                included = (posixpath.join(posixpath.dirname(path), include) for include in list_includes(files[path]))
                pending[:0] = map(posixpath.normpath, included)
        return tuple(reversed(files.values()))

    async def read(self, file: File) -> str | None:
        """Return the text, or None if the file does not exist."""
        result = await self._docker.run_unchecked(self._build_command(file, _READ))
        if result.code == _MISSING:
            return None
        if result.code:
            raise build_command_error(f"cannot read {file}", result, host=self._docker.host.name)
        try:
            return result.stdout.decode()
        except UnicodeDecodeError:
            raise DriverError(f"{file} is not UTF-8", remedy="convert it to UTF-8, then try again") from None

    async def is_writable(self, file: File) -> bool:
        return (await self._docker.run_unchecked(self._build_command(file, _WRITABLE))).code == 0

    async def write(self, file: File, before: str, after: str) -> None:
        """Replace a file's content if it still equals `before`, preserving its owner, mode and links."""
        if after != before:
            digests = (hashlib.sha256(text.encode()).hexdigest() for text in (before, after))
            argv = (*self._build_command(file, _WRITE), *digests)
            await self._docker.run(*argv, action=f"write {file}", stdin=after.encode())

    async def rewrite(
        self, *, undo: Sequence[FileEdit] = (), apply: Sequence[FileEdit] = (), dry_run: bool = False
    ) -> None:
        """Undo and apply edits, writing each file once. Files with edits to apply are written first.

        Nothing is written if any edit conflicts.
        """
        changes = await self._plan_rewrite(undo, apply)
        for change in () if dry_run else changes:
            await self.write(*change)

    async def _plan_rewrite(self, undo: Sequence[FileEdit], apply: Sequence[FileEdit]) -> list[tuple[File, str, str]]:
        """Return each file with its current and its new text."""
        changes = []
        for file in dict.fromkeys(edit.file for edit in (*apply, *undo)):
            text = before = await self.read(file)
            if text is None or before is None:
                raise DriverError(f"{file} is missing", remedy="restore the file, then try again")
            for edit in reversed(undo):
                text = edit.undo(text) if edit.file == file else text
            for edit in apply:
                text = edit.apply(text) if edit.file == file else text
            changes.append((file, before, text))
        return changes

    def _build_command(self, file: File, script: str) -> tuple[str, ...]:
        if not file.volume:
            return "sh", "-c", _AS_OWNER, "file", script, file.path
        run = ("docker", "run", "--rm", "--interactive", "--network=none", "--user=0", "--security-opt=label=disable")
        path = posixpath.join("/mnt/config", file.path).rstrip("/")
        mount = f"--volume={file.volume}:/mnt/config"
        return *run, mount, self._helper_image, *self._build_command(File(path), script)
