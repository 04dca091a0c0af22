"""A process pool that runs trials in parallel, one at a time per worker."""

from __future__ import annotations

import gc
import logging
import multiprocessing
import random
import warnings
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import structlog

from trials.paths.scenario import FIRST_SEED, draw_path
from trials.paths.trial import PathTrial
from trials.reverts import FIRST_REVERT_SEED, RevertTrial
from trials.scenario import draw
from trials.time import DeadlockError, run_virtual
from trials.trial import Trial, Verdict, make_template
from trials.way_back.scenario import draw_way_back, turns_round
from trials.way_back.trial import WayBackTrial

_AT_ONCE = 4
_GARBAGE = 50_000


def silence() -> None:
    """Turn off logs and warnings: the transcript has the same information."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    # Killed processes leave connections open, which both loggers would report.
    for name in ("asyncio", "sqlalchemy.pool"):
        logging.getLogger(name).setLevel(logging.CRITICAL + 1)
    warnings.filterwarnings("ignore", message="The garbage collector is trying to clean up non-checked-in connection")


def run_trial(seed: int, home: Path, template: Path) -> Verdict:
    """Run the scenario of one seed in virtual time. `template`: an empty database with the schema."""
    random.seed(seed)  # the runner's jitter uses the global generator

    async def inside() -> Verdict:
        if seed >= FIRST_REVERT_SEED:
            return await RevertTrial(seed, home, template).run()
        if turns_round(seed):
            return await WayBackTrial(draw_way_back(seed), home, template).run()
        if seed >= FIRST_SEED:
            return await PathTrial(draw_path(seed), home, template).run()
        return await Trial(draw(seed), home, template).run()

    try:
        return run_virtual(inside())
    except DeadlockError as error:
        return Verdict(seed, "broken", violations=(str(error),), virtual_s=0.0, kills=0, retries=0, transcript=())


def trials(seeds: Iterable[int], home: Path, jobs: int) -> Iterator[Verdict]:
    """Run one trial per seed and yield the results in seed order. Raises BrokenProcessPool if a worker dies."""
    template = make_template(home)
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(jobs, mp_context=context, initializer=_prepare) as pool:
        yield from pool.map(partial(run_trial, home=home, template=template), seeds, chunksize=_AT_ONCE)


def _prepare() -> None:
    silence()
    gc.freeze()
    gc.set_threshold(_GARBAGE)  # by default, garbage collection takes a tenth of a trial's time
