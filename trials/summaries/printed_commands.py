"""Extraction of the `shardlift` commands that a text tells an operator to run now."""

import re
from collections.abc import Iterator

from shardlift.errors import RefusedError, ShardliftError
from shardlift.model import Finding
from shardlift.summary.cluster_state import ClusterState
from shardlift.summary.data import Step, Summary
from trials.summaries.statements import list_offered_actions

_COMMAND = re.compile(r"`(shardlift [^`]+)`")
_SENTENCE_END = re.compile(r"\. |; or ")
_EARLIER_STEP = re.compile(r"\b(then|once|after|afterward|when)\b", re.IGNORECASE)


def iter_commands(text: str) -> Iterator[str]:
    """Yield the commands in a text, except those whose sentence or alternative first names another step."""
    for match in _COMMAND.finditer(text):
        if not _EARLIER_STEP.search(_SENTENCE_END.split(text[: match.start()])[-1]):
            yield match[1]


def iter_summary_commands(state: ClusterState, summary: Summary) -> Iterator[str]:
    """Yield the commands of a summary, of its prompts, and of the waits and warnings that are printed with it."""
    texts = [summary.sentence, summary.detail, *(f"{fact.answer}. {fact.why}" for fact in summary.facts)]
    texts += (action.confirmation for action in list_offered_actions(summary))
    texts += (f"`{action.command}`" for action in summary.actions)
    last_resort = filter(None, [summary.last_resort])
    texts += map(_read_step, (*summary.steps, *summary.way_back, *last_resort))
    texts += (way_back.text for way_back in summary.ways_back)
    if state.is_idle:  # at an approval, these steps follow the last node
        texts += map(_read_step, summary.afterward)
    if state.path is not None and state.path.waiting_for:
        texts.append(state.path.waiting_for)
    if (task := state.task) is not None and not state.is_idle:
        texts += (task.waiting_for or "", *task.warnings)
        texts += (finding.evidence for finding in task.plan.findings)
    for text in texts:
        yield from iter_commands(text)


def iter_error_commands(error: ShardliftError) -> Iterator[str]:
    findings: tuple[Finding, ...] = error.findings if isinstance(error, RefusedError) else ()
    for text in (error.message, error.remedy or "", *(finding.remedy for finding in findings)):
        yield from iter_commands(text)


def _read_step(step: Step) -> str:
    commands = (step.command, *(action.command for action in step.actions))
    return f"{step.title}: {step.text} {' '.join(f'`{command}`' for command in commands)}"
