"""Test scenarios for the requests that rebuild a system index."""

from dataclasses import replace

import pytest

from shardlift.errors import EngineError
from shardlift.model import IndexBody
from shardlift.model.system_indices import IndexDocument
from shardlift.reindex.system_indices.definitions import (
    build_ingest_blocked_index,
    build_token_index,
    demote_write_aliases,
)
from tests.support.answers.scene_context import SceneContext

_INDEX = ".plugin-config"


async def scene_system_indices(stage: SceneContext) -> None:
    """Fill a guarded index and read it back. The long tests cover the admin certificate."""
    if stage.facts.reference != "opensearch:2.19.4":
        return
    api = stage.admin.system_indices
    assert not await api.is_unrestricted()
    mappings = {"properties": {"page": {"type": "long"}}}
    index = build_ingest_blocked_index(IndexBody(_INDEX, {}, mappings, {"config": {"is_write_index": True}}))
    await api.create_with_aliases(index)
    await stage.wait_until_stable()
    for conflicting, kind in (
        (index, "resource_already_exists_exception"),
        (IndexBody(".other", aliases={_INDEX: {}}), "invalid_alias_name_exception"),
        (IndexBody("config"), "invalid_index_name_exception"),
    ):
        with pytest.raises(EngineError) as refusal:
            await api.create_with_aliases(conflicting)
        assert refusal.value.types == {kind}
    with pytest.raises(EngineError) as refusal:
        await api.create_with_aliases(second := replace(index, name=".second"))
    await api.create_with_aliases(demote_write_aliases(second, refusal.value.message))

    valid, invalid = (
        IndexDocument("valid", '{"page": 1,\n"n": 2}', "team"),
        IndexDocument("invalid", '{"page": "secret"}'),
    )
    assert await api.create_documents(_INDEX, [valid, invalid]) == {"invalid": "mapper_parsing_exception"}
    assert await api.create_documents(_INDEX, [replace(valid, source='{"page": 2}')]) == {}
    assert await api.create_documents(_INDEX, [replace(valid, version=7)], keeps_versions=True) == {}
    await stage.admin.indices.flush(_INDEX)
    assert await stage.admin.indices.count(_INDEX) == 1
    ((found,),) = [page async for page in api.scroll_documents(_INDEX)]
    assert (found, found.version) == (valid, 7)
    assert await api.fetch_documents(_INDEX, [valid, invalid]) == [valid, None]
    await api.reload_security([stage.a, stage.b])
    token = replace(build_token_index(), name=".token")
    with pytest.raises(EngineError, match="index_not_found"):
        await api.delete_with_token(_INDEX, token.name)
    await api.create_with_aliases(token)
    await api.delete_with_token(_INDEX, token.name)
    assert await stage.admin.indices.fetch_index(token.name) is None
    with pytest.raises(EngineError):
        await api.fetch_documents(_INDEX, [valid])
