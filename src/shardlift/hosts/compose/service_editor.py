"""Planning of edits to one service's environment and labels that affect no other service. Performs no I/O."""

from __future__ import annotations

from collections.abc import Sequence

from shardlift.hosts.compose.compose_file import ComposeFile
from shardlift.hosts.compose.file_edit import File, FileEdit
from shardlift.hosts.compose.image_edits import require_isolated_edit
from shardlift.hosts.compose.project import Sources, find_defining_file


class ServiceEditor:
    """A builder for a sequence of edits to one service, applied on top of the `earlier` edits.

    Change each entry only once, or the edits cannot be applied a second time. Methods raise DriverError on failure.
    """

    def __init__(self, sources: Sources, service: str, earlier: Sequence[FileEdit] = ()) -> None:
        self._sources = sources
        self._service = service
        self._files = {file.name: file for file in sources.files}
        for path, text in {edit.file.path: edit.after for edit in earlier}.items():
            self._files[path] = ComposeFile(path, text)
        self.edits: list[FileEdit] = []

    def set_entry(self, block: str, name: str, value: str | None) -> None:
        """Set an entry in a block. None unsets a variable, even one from an anchor, an `env_file` or another file."""
        file = self._ensure_own_block(block, name)
        self._record_edit(file, file.set_value(("services", self._service, block, name), value))

    def remove_variable(self, name: str) -> None:
        file = self._ensure_own_block("environment", name)
        self._record_edit(file, file.remove(("services", self._service, "environment", name)))

    def rename_variable(self, name: str, new_name: str, value: str) -> None:
        """Rename a variable, keeping its value as written because it may refer to other variables.

        `value`: the resolved value, used as a fallback.
        """
        file = self._ensure_own_block("environment", name)
        path = ("services", self._service, "environment", name)
        if text := file.rename(path, new_name):
            self._record_edit(file, text)
        else:
            self.set_entry("environment", new_name, file.resolve(*path) or value)
            self.remove_variable(name)

    def _ensure_own_block(self, block: str, name: str) -> ComposeFile:
        file = find_defining_file(list(self._files.values()), self._service, block, name)
        self._record_edit(file, file.ensure_own_block(self._service, block))
        return self._files[file.name]

    def _record_edit(self, file: ComposeFile, text: str) -> None:
        if text != file.text:
            require_isolated_edit(self._sources, file, self._service, text)
            self.edits.append(FileEdit(File(file.name), file.text, text))
            self._files[file.name] = ComposeFile(file.name, text)
