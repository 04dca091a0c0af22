"""Data types for rebuilding OpenSearch's system and plugin indices under their own names."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from shardlift.model.reindexing import IndexBody

DEFAULT_INIT = "plugins.security.allow_default_init_securityindex"
DELETE_TIMEOUT_S = 30.0
"""The time after which the master has either run a delete request or dropped it."""


@dataclass(frozen=True, slots=True)
class IndexDocument:
    """A document, whose source may contain secrets. A `version` above 1 means that it was updated."""

    id: str
    source: Mapping[str, Any] = field(repr=False)
    routing: str | None = None
    version: int = field(default=1, compare=False)


@dataclass(frozen=True, slots=True)
class DocumentSet:
    """The saved documents of the index with this `uuid`. `pages` lists their page numbers in the store."""

    uuid: str
    pages: tuple[int, ...]
    count: int


@dataclass(frozen=True, slots=True)
class SavedIndex:
    """The state of an unfinished system index rebuild. It is stored before the index is changed.

    `blocked`: an operator had blocked writes.
    `documents`: None until all are saved and verified. Once this is set, the index may have been deleted.
    `interim`: the documents of indices that a plugin created while this one was missing, newest first.
    `replicated`: every shard had a started replica.
    `verified`: the new index was found complete.
    `conflicts`: the IDs of interim documents that the new index did not take.
    """

    definition: IndexBody
    blocked: bool
    documents: DocumentSet | None = None
    interim: tuple[DocumentSet, ...] = ()
    replicated: bool = False
    verified: bool = False
    conflicts: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return self.definition.name

    @property
    def pages(self) -> tuple[int, ...]:
        return tuple(page for documents in (self.documents, *self.interim) if documents for page in documents.pages)


@dataclass(frozen=True, slots=True)
class StartupSettings:
    """The settings that a node is running with or would start with, including those that the REST API hides.

    `options`: the values of `-E` options, which take precedence over the files.
    `files`: the settings in each version of the settings file, by a description of that version.
    `edited`: why the running process may have read a different settings file, or empty.
    `unknown`: why any setting may have a different value, or empty.
    """

    options: Mapping[str, str] = field(default_factory=dict, repr=False)
    files: Mapping[str, Mapping[str, str]] = field(default_factory=dict, repr=False)
    edited: str = ""
    unknown: str = ""
