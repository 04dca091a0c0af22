"""The imports and setup that the fork server of `cli_process.py` does once for all commands."""

import gc
from importlib import import_module

from shardlift.background.loops import import_slow_libraries
from shardlift.cli.main import COMMANDS, load_command
from shardlift.server.app import _build_routes

for module in (
    "aiosqlite",
    "alembic.command",
    "shardlift.cli.connection.in_process",
    "tests.support.cli_process",
    "tests.support.engine.crashing_serve",
):
    import_module(module)
for name in COMMANDS:
    load_command(name)
import_slow_libraries()
_build_routes()
gc.freeze()  # otherwise, each child's collections copy the pages that it shares with the fork server
