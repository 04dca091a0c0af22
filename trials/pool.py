"""A process pool that runs trials in parallel, one at a time per worker."""

import gc
import logging
import multiprocessing
import random
import warnings
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

import structlog

from trials.controls.trial import FIRST_CONTROL_SEED, ControlTrial
from trials.groups import FIRST_GROUP_SEED, GroupTrial
from trials.paths.scenario import FIRST_SEED, generate_path_scenario
from trials.paths.trial import PathTrial
from trials.rebuilds.scenario import FIRST_REBUILD_SEED, generate_rebuild_scenario
from trials.rebuilds.trial import RebuildTrial
from trials.recovery.scenario import generate_recovery_scenario, is_recovery_seed
from trials.recovery.trial import RecoveryTrial
from trials.repositories import FIRST_REPOSITORY_SEED, RepositoryTrial
from trials.restores.new_cluster import FIRST_NEW_CLUSTER_SEED, NewClusterTrial
from trials.restores.trial import FIRST_RESTORE_SEED, RestoreTrial
from trials.reverts import FIRST_REVERT_SEED, RevertTrial
from trials.scenario import generate_scenario, has_only_returning_node
from trials.summaries.trial import FIRST_SUMMARY_SEED, create_summary_trial
from trials.trial import Trial, TrialResult, create_template_database
from trials.virtual_time import DeadlockError, run_in_virtual_time
from trials.ways_back.trial import FIRST_WAY_BACK_SEED, WayBackTrial

_CHUNK_SIZE = 4
_GC_THRESHOLD = 50_000
_KINDS: tuple[tuple[int, Callable[[int, Path, Path], Trial]], ...] = (
    (FIRST_CONTROL_SEED, ControlTrial),
    (FIRST_REPOSITORY_SEED, RepositoryTrial),
    (FIRST_NEW_CLUSTER_SEED, NewClusterTrial),
    (FIRST_RESTORE_SEED, RestoreTrial),
    (FIRST_WAY_BACK_SEED, WayBackTrial),
    (FIRST_GROUP_SEED, GroupTrial),
)


def silence_logs() -> None:
    """Turn off logs and warnings: the transcript has the same information."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    # Killed processes leave connections open, which both loggers would report.
    for name in ("asyncio", "sqlalchemy.pool"):
        logging.getLogger(name).setLevel(logging.CRITICAL + 1)
    warnings.filterwarnings("ignore", message="The garbage collector is trying to clean up non-checked-in connection")


def run_trial(seed: int, home: Path, template: Path) -> TrialResult:
    """Run the scenario of one seed in virtual time. `template`: an empty database with the schema."""
    random.seed(seed)  # the runner's jitter uses the global generator

    async def create_and_run() -> TrialResult:
        return await _create_trial(seed, home, template).run()

    try:
        return run_in_virtual_time(create_and_run())
    except DeadlockError as error:
        return TrialResult(seed, "broken", violations=(str(error),), virtual_s=0.0, kills=0, retries=0, transcript=())


def _create_trial(seed: int, home: Path, template: Path) -> Trial:
    trial: Trial
    if create := next((create for first, create in _KINDS if seed >= first), None):
        trial = create(seed, home, template)
    elif seed >= FIRST_REBUILD_SEED:
        trial = RebuildTrial(generate_rebuild_scenario(seed), home, template)
    elif seed >= FIRST_SUMMARY_SEED:
        trial = create_summary_trial(seed, home, template)
    elif seed >= FIRST_REVERT_SEED:
        trial = RevertTrial(seed, home, template)
    elif is_recovery_seed(seed) and not has_only_returning_node(seed):
        trial = RecoveryTrial(generate_recovery_scenario(seed), home, template)
    elif seed >= FIRST_SEED:
        trial = PathTrial(generate_path_scenario(seed), home, template)
    else:
        trial = Trial(generate_scenario(seed), home, template)
    return trial


def run_trials(seeds: Iterable[int], state_dir: Path, jobs: int) -> Iterator[TrialResult]:
    """Run one trial per seed and yield the results in seed order. Raises BrokenProcessPool if a worker dies."""
    template = create_template_database(state_dir)
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(jobs, mp_context=context, initializer=_init_worker) as pool:
        yield from pool.map(partial(run_trial, home=state_dir, template=template), seeds, chunksize=_CHUNK_SIZE)


def _init_worker() -> None:
    silence_logs()
    gc.freeze()
    gc.set_threshold(_GC_THRESHOLD)  # by default, garbage collection takes a tenth of a trial's time
