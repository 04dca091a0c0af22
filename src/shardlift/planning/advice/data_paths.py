"""Commands and instructions that move a node's data aside without touching anything else in its data paths."""

import re
from collections.abc import Iterator, Sequence

from shardlift.messages.scripts import comment
from shardlift.releases.data_entries import DATA_ENTRIES

SET_ASIDE_PREFIX = ".rejected-"  # a data path is often a mount point, so the data stays inside it
_PATH = re.compile(r"(?:/\w[\w.@ -]{0,200}){1,30}/?", re.ASCII)
_EACH_ENTRY = f"for name in {' '.join(DATA_ENTRIES)}; do"


def parse_safe_data_paths(reported: str) -> tuple[str, ...]:
    """Split a node's `path.data` value into paths that are safe to use in a shell command.

    Returns an empty tuple if any path is unsafe inside double quotes. Consecutive spaces also count as unsafe, because
    a terminal or browser may collapse them when it displays the command.
    """
    paths = tuple(reported.split(","))
    return paths if all(map(_PATH.fullmatch, paths)) and "  " not in reported else ()


def describe_data_move(reported: str) -> str:
    """Return the instructions for checking mounts and moving the node's data aside.

    The text is meant to continue a sentence that the caller begins.
    """
    where = " and ".join(f'"{path}"' for path in parse_safe_data_paths(reported))
    where = where or "each data path of the node (GET _nodes/stats/fs lists them while it is running)"
    return (
        f"find these entries in {where}: {', '.join(DATA_ENTRIES)}. Check with findmnt that nothing is mounted on or "
        "inside them. Stop the node, and move only those entries into a new subdirectory; leave everything else, such "
        "as a snapshot repository"
    )


def iter_mount_check(paths: Sequence[str]) -> Iterator[str]:
    """Yield commands that exit if a data path is missing, or if anything is mounted on or inside the engine's files."""
    yield comment("A mount inside the data would move with it.")
    yield 'mounts=$(LC_ALL=C.UTF-8 findmnt -lno TARGET | sed "s|.*|mounted: &/|")'
    yield _format_path_loop(paths)
    yield 'real=$(as_engine realpath -e "$data")'
    yield _EACH_ENTRY
    yield '! grep -F "mounted: $real/$name/" <<<"$mounts" || fail "unmount this first"'
    yield from ("done", "done")


def iter_data_move_commands(paths: Sequence[str]) -> Iterator[str]:
    """Yield commands for `EngineService.build_script` that move the engine's files into a subdirectory of each path."""
    yield comment("Set the data aside, because the old version cannot open it.")
    yield _format_path_loop(paths)
    yield f'aside=$(as_engine mktemp -d -p "$data" {SET_ASIDE_PREFIX}XXXXXX)'
    yield _EACH_ENTRY
    yield 'as_engine find "$data/" -mindepth 1 -maxdepth 1 -name $name -exec mv -t "$aside" {} +'
    yield from ("done", "done")


def _format_path_loop(paths: Sequence[str]) -> str:
    quoted = " ".join(f'"{path}"' for path in paths)
    return f"for data in {quoted}; do"
