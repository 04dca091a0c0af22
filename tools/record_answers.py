"""Record the responses of real nodes to Shardlift's requests in tests/data/answers, for `make test` to replay.

Run this as root after changing a request in `engine/` or a scene in `tests/support/answers/`. Each release takes a few
minutes.

Usage: PYTHONPATH=. .venv/bin/python tools/record_answers.py [opensearch:2.19.4 ...] [SCENE ...]
"""

import asyncio
import os
import sys

from tests.support.answers.nodes import PLAIN, SECURED, run_recording_cluster
from tests.support.answers.recording import save_recordings
from tests.support.answers.scenes import SCENES, record_scenes


async def record_release(reference: str, names: list[str]) -> None:
    async with run_recording_cluster(reference) as cluster:
        scenes = await record_scenes(cluster, names or SCENES)
    save_recordings(cluster.facts, scenes, whole=not names)
    print(f"{reference}: {sum(map(len, scenes.values()))} answers")


def main(words: list[str]) -> int:
    names = [arg for arg in words if arg in SCENES]
    references = [arg for arg in words if arg not in SCENES]
    known = (*SECURED, *PLAIN)
    if unknown := sorted(set(references) - set(known)):
        print(f"{unknown[0]} is not recorded; give scenes, or some of {', '.join(known)}", file=sys.stderr)
        return 2
    os.environ.setdefault("SHARDLIFT_JVM_OPTIONS", "-XX:TieredStopAtLevel=1 -XX:-AlwaysPreTouch")
    for reference in references or known:
        asyncio.run(record_release(reference, names))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
