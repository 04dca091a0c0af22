"""The output of the owner's programs, which a task stores for the owner instead of quoting it."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from shardlift.messages.remedy import advise
from shardlift.model import SubStep
from shardlift.store.program_outputs import ProgramOutputStore


@dataclass(frozen=True, slots=True)
class StepOutput:
    """The output of the programs that one attempt at a sub-step has run."""

    store: ProgramOutputStore
    task_id: str
    node: str
    step: SubStep
    _lines: list[str] = field(default_factory=list, repr=False)

    async def add(self, lines: Sequence[str]) -> None:
        if lines:
            self._lines.extend(lines)
            await self.store.save(self.task_id, self.node, self.step, self._lines)

    def extend_remedy(self, remedy: str | None) -> str | None:
        """Return the remedy of a failure, preceded by the command that shows the output, if there is any."""
        if not self._lines:
            return remedy
        hint = advise("`shardlift task show {}` shows its output to the owner", self.task_id)
        return hint + "; " + remedy if remedy else hint
