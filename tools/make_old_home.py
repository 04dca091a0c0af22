"""Keep a home of an earlier release: `make_old_home.py COMMIT` makes `tests/data/homes/COMMIT.tar.xz`.

The home has a simulated cluster for each strategy, and its server was killed in the middle of all upgrades.
`tests/flows/test_earlier_homes.py` opens it with today's program. The clusters exist only in that file, so its keys
protect nothing.
"""

from __future__ import annotations

import os
import sqlite3
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import closing
from pathlib import Path

from earlier_release import python_of

ROOT = Path(__file__).parents[1]
FOLDER = ROOT / "tests" / "data" / "homes"
_STRATEGIES = ("auto", "in_place", "drain", "surge")
_STEPS = 26  # of one cluster: then the third of its nodes begins
_LIMIT_S = 300
_COUNT = "SELECT count(*) FROM step WHERE status = 'SUCCESS' GROUP BY task_id ORDER BY 1 DESC LIMIT 1"


def make(python: str, home: Path) -> None:
    """Let the program of this Python begin the upgrades, and kill it."""
    own = {name: value for name, value in os.environ.items() if not name.startswith("SHARDLIFT_")}
    environment = {**own, "SHARDLIFT_HOME": str(home)}
    program = (python, "-m", "shardlift")
    for strategy in _STRATEGIES:
        cluster = ("--driver", "sim", "--image", "opensearch:2.19.4", "--strategy", strategy, "--speed", "100")
        name = strategy.replace("_", "-")
        words = ("cluster", "create", name, *cluster, "--zones", "a,b,c", "--data", "100MiB")
        subprocess.run([*program, *words], env=environment, check=True, stdout=subprocess.DEVNULL)
        upgrade = ("upgrade", name, "--to", "opensearch:3.4.0")
        subprocess.run([*program, *upgrade], env=environment, check=True, stdout=subprocess.DEVNULL)
    with subprocess.Popen([*program, "serve", "--port", "0"], env=environment) as server:
        try:
            _wait(home / "shardlift.db")
        finally:
            server.kill()


def _wait(database: Path) -> None:
    end_s = time.monotonic() + _LIMIT_S
    with closing(sqlite3.connect(database)) as connection:
        while (connection.execute(_COUNT).fetchone() or (0,))[0] < _STEPS:
            if time.monotonic() > end_s:
                raise SystemExit(f"no upgrade has finished {_STEPS} sub-steps in {_LIMIT_S} s")
            time.sleep(0.01)


def main(commit: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder) / "home"
        make(python_of(commit), home)
        FOLDER.mkdir(parents=True, exist_ok=True)
        with tarfile.open(FOLDER / f"{commit}.tar.xz", "w:xz") as archive:
            archive.add(home, ".", filter=_anonymous)


def _anonymous(about: tarfile.TarInfo) -> tarfile.TarInfo:
    about.uid = about.gid = 0
    about.uname = about.gname = ""
    return about


if __name__ == "__main__":
    main(sys.argv[1])
