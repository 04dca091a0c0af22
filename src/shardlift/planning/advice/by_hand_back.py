"""Shell commands and instructions for manually reverting a rejected canary to its old version."""

from __future__ import annotations

from shardlift.model import Image, NodeSeen
from shardlift.planning.advice.by_hand import has_line, package_steps, saved_files
from shardlift.planning.advice.data_paths import (
    ASIDE,
    BOOTSTRAP,
    mount_check,
    printable_paths,
    set_aside_commands,
    set_aside_instruction,
)
from shardlift.text.printed import command
from shardlift.text.remedy import advise

_BOOTSTRAP_LINE = "^[^#]*initial_(master|cluster_manager)_nodes"


def rejection_instruction(node: NodeSeen | None, old: Image, data: str) -> str:
    """Return the instructions for reverting a canary manually. `data` is a comma-separated list of its data paths."""
    if node is not None and has_line(node, old) and (paths := printable_paths(data)):
        line = _commands(node, old, paths)
        return advise(
            "first remove {} from /etc/{}/{}.yml, if it is there; then run `{}`. Later you can delete the {}* "
            "directory in each data path",
            BOOTSTRAP,
            old.engine,
            old.engine,
            line,
            ASIDE,
        )
    return (
        f"download {old.reference} with its plugins, and copy the current configuration directory. Then "
        f"{set_aside_instruction(data)}. Install {old.reference} with the configuration and keystore from before the "
        f"upgrade, remove {BOOTSTRAP} from its settings, and start it"
    )


def _commands(node: NodeSeen, old: Image, paths: tuple[str, ...]) -> str:
    """Build the shell command that reverts the node.

    The command exits before stopping the node if the node could bootstrap a new cluster, or if a mount is in the way.
    """
    engine, (saved, files) = old.engine, saved_files(old.engine, node.version)
    checks = (
        "cd /",
        f"ls {saved}/{files[-1]}",
        f'if grep -E "{_BOOTSTRAP_LINE}" /etc/{engine}/{engine}.yml; then echo "remove this setting first"; exit 1; fi',
        mount_check(engine, paths),
    )
    copies = f"{saved}/{{{','.join(files)}}}"
    stopped = (f"cp -a --backup=numbered {copies} /etc/{engine}", set_aside_commands(engine, paths))
    cleanup = (f"rm {copies}", f"rmdir --ignore-fail-on-non-empty {saved}")
    return command("sudo bash -ec {}", "; ".join((*checks, *package_steps(node, old, stopped), *cleanup)))
