"""Command-line entry point for `make sim`: run many seeds in parallel, or one seed with its transcript."""

import argparse
import hashlib
import os
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TextIO

from trials.pool import run_trial, run_trials, silence_logs
from trials.trial import TrialResult, create_template_database

_SHOWN_MAX = 10


def main(argv: list[str] | None = None) -> int:
    """Run the trials. The exit code is 0 on success, 1 if an invariant was violated, and 2 for invalid options."""
    options = _parse_arguments(argv)
    silence_logs()
    if options.seed is not None:
        return _run_single_seed(options.seed)
    seeds = range(options.first, options.first + options.seeds)
    with open(options.digests, "w", encoding="utf-8", buffering=1) as digests:  # noqa: PTH123
        return _run_seeds(seeds, options.jobs or os.cpu_count() or 1, digests)


def _parse_arguments(argv: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make sim", description="simulated upgrades under faults")
    parser.add_argument("--seeds", type=_parse_positive_int, default=200, help="how many trials, starting with --first")
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--seed", type=int, help="repeat this one trial, and print its transcript")
    parser.add_argument("--jobs", type=_parse_positive_int, help="processes; by default one per core")
    parser.add_argument("--digests", default=os.devnull, help="write each seed and the sha256 of its transcript here")
    return parser.parse_args(argv)


def _parse_positive_int(text: str) -> int:
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(f"{text} is not 1 or more")
    return number


@contextmanager
def _create_temp_dir() -> Iterator[Path]:
    """Yield a temporary directory, on an in-memory file system if available."""
    memory = Path("/dev/shm")  # noqa: S108  (a private directory is created in it)
    with tempfile.TemporaryDirectory(prefix="shardlift-sim-", dir=memory if memory.is_dir() else None) as state_dir:
        yield Path(state_dir)


def _run_single_seed(seed: int) -> int:
    with _create_temp_dir() as state_dir:
        result = run_trial(seed, state_dir, create_template_database(state_dir))
    print("\n".join(result.transcript))
    print(f"seed {seed}: {result.outcome} after {result.virtual_s:.0f} virtual s, {result.kills} crashes")
    for violation in result.violations:
        print(f"VIOLATED {violation}")
    return 1 if result.violations else 0


def _run_seeds(seeds: range, jobs: int, digests: TextIO) -> int:
    start_s = time.monotonic()
    outcomes: Counter[str] = Counter()
    failed: list[TrialResult] = []
    virtual_s = 0.0
    kills = 0
    with _create_temp_dir() as state_dir:
        for result in run_trials(seeds, state_dir, jobs):
            transcript = "\n".join(result.transcript)
            print(result.seed, hashlib.sha256(transcript.encode()).hexdigest(), file=digests)
            outcomes[result.outcome] += 1
            virtual_s += result.virtual_s
            kills += result.kills
            if result.violations:
                failed.append(result)
                if len(failed) <= _SHOWN_MAX:
                    print(f"seed {result.seed}: {result.violations[0]}", flush=True)
    counts = ", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common())
    print(
        f"sim: {len(seeds)} trials ({counts}), {kills} crashes, {virtual_s / 3600:.0f} virtual hours in "
        f"{time.monotonic() - start_s:.0f} s; {len(failed)} with a violated invariant"
    )
    for result in sorted(failed, key=lambda item: item.seed)[:_SHOWN_MAX]:
        print(f"repeat with: make sim SEED={result.seed}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
