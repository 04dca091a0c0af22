"""Construction of the commands that run Compose with a project's own files and variables. Performs no I/O.

Compose never inherits Shardlift's environment variables, because a Shardlift server or a later rollback would run in a
different environment. Stored variables and file contents can be secret, so they are passed in a shell script on
standard input instead of on the command line.
"""

import json
import posixpath
import secrets
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import Any

from shardlift.model.access import DOCKER_CLIENT_VARIABLES, ComposeProject

INHERITED_VARIABLES = ("HOME", "USER", *DOCKER_CLIENT_VARIABLES)
# Containers do not record their profiles. Enabling all of them is safe, because commands that change containers always
# list their services.
ALL_PROFILES = "--profile=*"
_RUN_INPUT = 'eval "$(cat)"'
_CLEAR_ENVIRONMENT = rf"""for name in $(env | sed -n 's/^\([A-Za-z_][A-Za-z0-9_]*\)=.*/\1/p'); do
    case $name in {" | ".join(INHERITED_VARIABLES)}) ;; *) command unset "$name" 2>/dev/null ;; esac
done"""
# A .env file could otherwise hide the output of a dry run, or make `up` remove unrelated containers.
_FIXED_VARIABLES = {"COMPOSE_PROGRESS": "plain", "COMPOSE_REMOVE_ORPHANS": "false"}
_READ_ONLY_IN_BASH = frozenset({"UID", "EUID", "PPID"})
# Compose would die of SIGPIPE in the middle of a change if Shardlift were killed. The next change waits for the lock.
_DETACHED = """exec 9<. && flock 9 || exit
shardlift_output=$("$@" 2>&1 9<&-) || { printf '%s\\n' "$shardlift_output" >&2 && exit 1; }"""


@dataclass(frozen=True, slots=True)
class Invocation:
    argv: tuple[str, ...]
    stdin: bytes = field(repr=False)


def build_invocation(project: ComposeProject, arguments: Sequence[str], *, detached: bool = False) -> Invocation:
    """Build a Compose command for the project's files. A `detached` command finishes even if Shardlift is killed."""
    script = (
        _CLEAR_ENVIRONMENT,
        *_generate_setup_commands(project, project.directory),
        _DETACHED if detached else 'exec "$@"',
    )
    return _wrap_script(script, (*_list_options(project), *arguments))


def build_model_invocation(
    project: ComposeProject, name: str, model: Mapping[str, Any], arguments: Sequence[str]
) -> Invocation:
    """Build a Compose command that runs a resolved model under the project name `name`.

    The project's variables are passed too, because secrets refer to variables even in a resolved model.
    """
    model_project = ComposeProject(project.directory, name=name, files=("-",), env_files=project.env_files)
    script = (
        *_generate_setup_commands(project, project.directory),
        f'printf %s {shlex.quote(json.dumps(model))} | "$@"',
    )
    return _wrap_script(script, (*_list_options(model_project), *arguments))


def make_mirror_path() -> str:
    return f"/tmp/shardlift-preview-{secrets.token_hex(16)}"  # noqa: S108 - `mkdir` fails if it exists


def build_preview_invocation(
    project: ComposeProject, mirror: str, texts: Mapping[str, str], arguments: Sequence[str]
) -> Invocation:
    """Build a Compose command that reads `texts` in place of the real files, without modifying them.

    Compose runs in the private directory `mirror`, which contains the texts and symlinks to all neighboring files. As a
    result, `include`, `extends` and `env_file` resolve as they will after the edit.
    """
    texts = {posixpath.normpath(path): text for path, text in texts.items()}
    directories = sorted({str(parent) for path in texts for parent in PurePosixPath(path).parents})
    script = [
        _CLEAR_ENVIRONMENT,
        f"mkdir -m 700 {mirror} || exit",
        f"trap 'rm -rf {mirror}' EXIT; trap 'exit 1' HUP INT PIPE TERM",
        f"mkdir -p {shlex.join(mirror + directory for directory in directories)} || exit",
    ]
    # The texts come first, so that nothing is written through a link.
    script += [f"printf %s {shlex.quote(text)} >{shlex.quote(mirror + path)} || exit" for path, text in texts.items()]
    for directory in directories:
        source = shlex.quote(directory)
        target = shlex.quote(mirror + directory)
        script.append(f"find -H {source} -mindepth 1 -maxdepth 1 -exec ln -s -t {target} {{}} + 2>/dev/null")
    script += [*_generate_setup_commands(project, mirror + project.directory), '"$@"']
    return _wrap_script(script, (*_list_options(project, mirror), *arguments))


def _generate_setup_commands(project: ComposeProject, directory: str) -> Iterator[str]:
    yield f"cd -- {shlex.quote(directory)} || exit"
    if "HOME" in project.variables:  # it must not select a different Docker context
        yield 'export DOCKER_CONFIG="${DOCKER_CONFIG:-$HOME/.docker}"'
    for name, value in {**project.variables, **_FIXED_VARIABLES}.items():
        assignment = shlex.quote(f"{name}={value}")
        yield f'set -- env {assignment} "$@"' if name in _READ_ONLY_IN_BASH else f"export {assignment}"


def _list_options(project: ComposeProject, root: str = "") -> Iterator[str]:
    yield from ("--ansi", "never", "--project-name", project.name)
    yield from ("--project-directory", root + project.directory)
    for option, paths in (("--file", project.files), ("--env-file", project.env_files)):
        for path in paths:
            yield from (option, root + path if posixpath.isabs(path) else path)


def _wrap_script(script: Sequence[str], arguments: Sequence[str]) -> Invocation:
    """Build an invocation that runs a shell script from standard input.

    The script is wrapped in braces, so that truncated input causes a syntax error instead of running part of it.
    """
    text = "\n".join(("{", *script, "}"))
    return Invocation(("sh", "-c", _RUN_INPUT, "compose", "docker", "compose", *arguments), text.encode())
