"""One procedure for each mode of a task. The executor delegates to it wherever the modes differ."""

from shardlift.execution.procedures.full_restart import FullRestartProcedure, RollbackProcedure
from shardlift.execution.procedures.procedure import Procedure
from shardlift.execution.procedures.rolling import RejectionProcedure, RollingProcedure
from shardlift.execution.task_run import TaskRun
from shardlift.model.task import Mode

_PROCEDURES: dict[Mode, type[Procedure]] = {
    Mode.ROLLING: RollingProcedure,
    Mode.FULL_RESTART: FullRestartProcedure,
    Mode.ROLLBACK: RollbackProcedure,
    Mode.REJECTION: RejectionProcedure,
}


def create_procedure(run: TaskRun) -> Procedure:
    return _PROCEDURES[run.task.mode](run)
