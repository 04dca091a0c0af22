"""The shell commands with which an operator takes a rejected canary back to its old version. Pure."""

from __future__ import annotations

import re

from shardlift.model import Image, NodeSeen
from shardlift.planning.advice.by_hand import has_line, package_steps, saved_files
from shardlift.text.printed import command

_BOOTSTRAP = "cluster.initial_master_nodes or cluster.initial_cluster_manager_nodes"
_BOOTSTRAP_LINE = "^[^#]*initial_(master|cluster_manager)_nodes"
_ASIDE = ".rejected-"  # a data folder is often a disk, so the newer data stays in it
_FOLDER = re.compile(r"(?:/\w[\w.@-]{0,200}){1,30}/?", re.ASCII)  # the node says what it likes


def rejection_instruction(node: NodeSeen | None, old: Image, data: str) -> str:
    """Return what to do on the host, as `instruction` does. `data`: the node's data paths, separated by commas."""
    folders = data.split(",")
    if node is not None and has_line(node, old) and all(map(_FOLDER.fullmatch, folders)):
        line = _commands(node, old, folders)
        return (
            f"first remove {_BOOTSTRAP} from /etc/{old.engine}/{old.engine}.yml, if it is there; then run `{line}`. "
            f"Later you can delete {folders[0].rstrip('/')}/{_ASIDE}*"
        )
    return (
        f"download {old.reference} with its plugins, and only then stop the engine. Move everything out of its data "
        f"folder, install {old.reference} with the configuration and the keystore of before the upgrade, remove "
        f"{_BOOTSTRAP} from its settings, and start it"
    )


def _commands(node: NodeSeen, old: Image, folders: list[str]) -> str:
    """Return one line for a shell. It ends before the stop if the node would form a cluster of its own."""
    engine, (saved, files) = old.engine, saved_files(old.engine, node.version)
    checks = (
        f"ls {saved}/{files[-1]}",
        f'if grep -E "{_BOOTSTRAP_LINE}" /etc/{engine}/{engine}.yml; then echo "remove this setting first"; exit 1; fi',
    )
    # The engine's user can put links into its folders, so root does not work there.
    as_engine = f"runuser -u {engine} --"
    empty = (
        f"aside=$({as_engine} mktemp -d -p {folder} {_ASIDE}XXXXXX); {as_engine} find {folder} -mindepth 1 -maxdepth 1 "
        f'! -name lost+found ! -name "{_ASIDE}*" -exec mv -t "$aside" {{}} +'
        for folder in folders
    )
    stopped = (f"cp -a --remove-destination {saved}/* /etc/{engine}", "cd /", *empty)
    return command("sudo bash -ec {}", "; ".join((*checks, *package_steps(node, old, stopped), f"rm -r {saved}")))
