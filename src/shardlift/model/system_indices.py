"""Data types for rebuilding OpenSearch's system and plugin indices under their own names."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field

from shardlift.model.reindexing import IndexBody

DEFAULT_INIT = "plugins.security.allow_default_init_securityindex"


@dataclass(frozen=True, slots=True)
class IndexDocument:
    """A document, whose source is JSON text and may contain secrets. Earlier releases saved every `version` as 1."""

    id: str
    source: str = field(repr=False, compare=False)
    routing: str | None = None
    version: int = field(default=1, compare=False)
    content: object = field(init=False, repr=False)

    def __post_init__(self) -> None:
        """Compare documents by their fields, with the text of each number."""
        content = json.loads(self.source, parse_float=_keep_text, parse_int=_keep_text)
        object.__setattr__(self, "content", content)


def _keep_text(number: str) -> tuple[str]:
    return (number,)


@dataclass(frozen=True, slots=True)
class DocumentSet:
    """A reference to the saved documents of one index.

    `uuid` identifies the index. The documents are stored in numbered pages, which `pages` lists.
    """

    uuid: str
    pages: tuple[int, ...]
    count: int


@dataclass(frozen=True, slots=True)
class SavedIndex:
    """The state of an unfinished system index rebuild. It is stored before the index is changed.

    `blocked`: whether an operator had blocked writes to the index before the rebuild.
    `documents`: the saved documents, or None until all are saved and verified. Once this is set, the original index may
    have been deleted.
    `interim`: the documents of indices that a plugin created while the original was missing, newest first.
    `replicated`: whether every shard had a started replica.
    `verified`: whether the new index has been verified to be complete.
    `conflicts`: the IDs of interim documents that are missing or different in the new index.
    `token`: the empty index that the latest delete request needs in order to succeed. It is empty before the first such
    request, and None if an earlier release saved this state, whose requests need no token.
    """

    definition: IndexBody
    blocked: bool
    documents: DocumentSet | None = None
    interim: tuple[DocumentSet, ...] = ()
    replicated: bool = False
    verified: bool = False
    conflicts: tuple[str, ...] = ()
    token: str | None = None

    @property
    def name(self) -> str:
        return self.definition.name

    @property
    def pages(self) -> tuple[int, ...]:
        return tuple(page for documents in (self.documents, *self.interim) if documents for page in documents.pages)


@dataclass(frozen=True, slots=True)
class StartupSettings:
    """The settings that a node is running with or would start with, including those that the REST API hides.

    `options`: the values of `-E` command-line options, which take precedence over the files.
    `files`: the settings in each variant of the settings file, such as the current file and the container image's
    default. Each key describes the variant.
    `edit_warning`: a message if the settings file may have changed since the process read it, or else empty.
    `unknown_reason`: the reason that the settings could not be determined reliably, or empty if they could.
    """

    options: Mapping[str, str] = field(default_factory=dict, repr=False)
    files: Mapping[str, Mapping[str, str]] = field(default_factory=dict, repr=False)
    edit_warning: str = ""
    unknown_reason: str = ""
