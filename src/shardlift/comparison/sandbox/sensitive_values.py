"""Document and query values used in comparisons, which are kept only in this process's memory."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field

from shardlift.model.comparison import Example, Query

_EXAMPLES_TTL_S = 600.0  # after the job ends, for the command that requested the values
_QUERIES_TTL_S = 12 * 3600.0  # longer than any comparison; if another process runs the job, this one never sees it end


@dataclass(slots=True)
class SensitiveValues:
    """The sensitive data of one comparison.

    `queries`: the queries from the operator's file.
    `wants_examples`: whether the operator requested examples.
    `examples`: one example for each finding.
    """

    queries: tuple[Query, ...] = ()
    wants_examples: bool = False
    examples: tuple[Example, ...] | None = None


@dataclass(slots=True)
class SensitiveValueCache:
    """An in-memory store for the sensitive data of comparisons, keyed by job ID."""

    by_job: dict[str, SensitiveValues] = field(default_factory=dict)

    def register_job(self, job_id: str, queries: Sequence[Query], *, wants_examples: bool) -> None:
        """Store the queries for a job, and whether the operator wants examples.

        If the job is already registered, its queries are kept. A repeated call can enable examples but not disable
        them.
        """
        self.by_job.setdefault(job_id, SensitiveValues(tuple(queries))).wants_examples |= wants_examples
        asyncio.get_running_loop().call_later(_QUERIES_TTL_S, self.by_job.pop, job_id, None)

    def finish_job(self, job_id: str, examples: tuple[Example, ...] | None = None) -> None:
        """Discard a job's queries immediately, and keep any requested examples for ten minutes."""
        values = self.by_job.pop(job_id, None)
        if values is not None and values.wants_examples and examples is not None:
            self.by_job[job_id] = SensitiveValues(examples=examples)
            asyncio.get_running_loop().call_later(_EXAMPLES_TTL_S, self.by_job.pop, job_id, None)
