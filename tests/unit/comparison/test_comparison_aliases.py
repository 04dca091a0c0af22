"""Tests for the note about alias definitions that a comparison cannot read."""

from unittest.mock import AsyncMock, Mock

import pytest

from shardlift.comparison.sandbox.run import ComparisonRun
from shardlift.engine.cluster_objects import RestObjects
from shardlift.errors import EngineError
from shardlift.model import EngineKind
from shardlift.model.cluster_objects import ClusterObjects


@pytest.mark.parametrize("status", [403, 503])
async def test_note_suggests_role_only_if_permission_is_missing(status: int) -> None:
    results = [ClusterObjects(aliases={"books": {"shelf": None}}), EngineError("refused", status=status)]
    objects = RestObjects(AsyncMock(side_effect=results), AsyncMock(return_value=True))
    run = Mock(engine=Mock(objects=objects), target=Mock(engine=EngineKind.ELASTICSEARCH), _notes=[])
    await ComparisonRun._read_objects(run, Mock(names={"books": {"books"}, "shelf": set()}))
    (note,) = run._notes
    assert ("cluster role" in note, "refused" in note) == (status == 403, status == 503)
