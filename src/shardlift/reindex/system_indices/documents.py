"""Moves documents between an index and the encrypted store, and verifies each of them."""

from contextlib import aclosing
from dataclasses import dataclass

from shardlift.engine.protocol import IndicesApi, SystemIndicesApi
from shardlift.errors import EngineError, ShardliftError
from shardlift.messages.formatting import pluralize
from shardlift.model import IndexBody
from shardlift.model.system_indices import DocumentSet, SavedIndex
from shardlift.reindex.copier import ProgressCallback
from shardlift.reindex.precondition import DamagedCopyError
from shardlift.reindex.system_indices.definitions import has_nested_fields
from shardlift.store.saved_indices import SavedIndexJournal


@dataclass(frozen=True, slots=True)
class DocumentTransfer:
    """The document operations of a system index rebuild. All are safe to repeat."""

    indices: IndicesApi
    api: SystemIndicesApi
    journal: SavedIndexJournal
    report_progress: ProgressCallback

    async def save(self, index: IndexBody, saved: SavedIndex) -> DocumentSet:
        """Save the documents of a write-blocked index to the encrypted store, and verify them.

        The documents go into new pages, so the existing pages of `saved` are not overwritten. The document count is
        compared with the shard statistics. Each page is then decrypted and compared with the same documents fetched by
        ID.
        """
        total = await self.indices.count(index.name)
        first = max(saved.pages, default=0) + 1
        pages = list[int]()
        count = 0
        async with aclosing(self.api.scroll_documents(index.name)) as results:
            async for documents in results:
                pages.append(first + len(pages))
                await self.journal.save_page(saved.name, pages[-1], documents)
                count += len(documents)
        if count != total:  # a scroll skips a page if its request is repeated
            raise EngineError(f"a search of {index.name} returned {count} of {pluralize(total, 'document')}")
        stored = await self.indices.count_stored_documents(index.name, index.primaries)
        if not _is_complete(index, count, stored):
            raise ShardliftError(
                f"the shards of {index.name} store {pluralize(stored, 'document')}, but a search returned {count}",
                remedy="connect directly to the nodes with the admin certificate, then try again",
            )
        for page in pages:
            documents = await self.journal.load_page(saved.name, page)
            if await self.api.fetch_documents(index.name, documents) != documents:
                raise ShardliftError(
                    f"the saved documents differ from those in {index.name}",
                    remedy="try again, and do not modify the index until it has been rebuilt",
                )
        return DocumentSet(index.uuid, tuple(pages), count)

    async def restore_saved_documents(
        self, name: str, documents: DocumentSet, *, keeps_versions: bool = False
    ) -> dict[str, str]:
        """Create the documents that the index lacks. Return the error types of rejected documents, by ID."""
        rejected = dict[str, str]()
        done = 0
        for number in documents.pages:
            page = await self.journal.load_page(name, number)
            self.journal.lease.check()
            rejected |= await self.api.create_documents(name, page, keeps_versions=keeps_versions)
            done += len(page)
            self.report_progress(done, documents.count)
        return rejected

    async def list_differences(self, name: str, documents: DocumentSet, originals: DocumentSet) -> list[str]:
        """Return the IDs of the saved documents that are missing from the index or differ in it.

        Documents that a client has since updated are ignored. The `originals` were restored with their versions, and
        all others with the version 1.
        """
        versions = {
            document.id: document.version
            for number in originals.pages
            for document in await self.journal.load_page(name, number)
        }
        different = []
        for number in documents.pages:
            page = await self.journal.load_page(name, number)
            for expected, actual in zip(page, await self.api.fetch_documents(name, page), strict=True):
                if actual is None or (actual != expected and actual.version <= versions.get(actual.id, 1)):
                    different.append(expected.id)
        return different


@dataclass(frozen=True, slots=True)
class SavedCopy:
    """The copy of a system index: its documents, which are saved for the rebuild of the index `name`."""

    transfer: DocumentTransfer
    name: str
    documents: DocumentSet

    async def require_complete(self, original: IndexBody) -> None:
        indices, journal = self.transfer.indices, self.transfer.journal
        saved = sum([len(await journal.load_page(self.name, page)) for page in self.documents.pages])
        stored = await indices.count_stored_documents(original.name, original.primaries)
        if saved < await indices.count(original.name) or not _is_complete(original, saved, stored):
            shortage = f"Shardlift's database has only {pluralize(saved, 'document')} of {original.name}"
            raise DamagedCopyError(original.name, shortage, "try again")


def _is_complete(index: IndexBody, count: int, stored: int) -> bool:
    """Return whether a number of documents agrees with the shard statistics, which also count nested documents."""
    return stored == count or (0 < count < stored and has_nested_fields(index.mappings))
