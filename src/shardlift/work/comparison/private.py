"""What comparisons have of values of documents and queries. It stays in the memory of this process."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field

from shardlift.model.comparison import Example, Query

_KEPT_S = 600.0  # after the end, for the command that has asked for the values
_UNDER_WAY_S = (
    12 * 3600.0
)  # longer than any comparison; another process may do it, and this one never learns of its end


@dataclass(slots=True)
class Values:
    """`queries`: of the operator's file. `wanted`: the operator has asked for `examples`, one for each finding."""

    queries: tuple[Query, ...] = ()
    wanted: bool = False
    examples: tuple[Example, ...] | None = None


@dataclass(slots=True)
class Private:
    """The values by the id of their job."""

    of_job: dict[str, Values] = field(default_factory=dict)

    def begun(self, job_id: str, queries: Sequence[Query], *, wanted: bool) -> None:
        """Keep the queries for a job. A second request for the same one can add the wish for values."""
        self.of_job.setdefault(job_id, Values(tuple(queries))).wanted |= wanted
        asyncio.get_running_loop().call_later(_UNDER_WAY_S, self.of_job.pop, job_id, None)

    def ended(self, job_id: str, examples: tuple[Example, ...] | None = None) -> None:
        """Forget the queries at once, and the examples soon."""
        values = self.of_job.pop(job_id, None)
        if values is not None and values.wanted and examples is not None:
            self.of_job[job_id] = Values(examples=examples)
            asyncio.get_running_loop().call_later(_KEPT_S, self.of_job.pop, job_id, None)
