"""Planning of edits to one service's environment and labels that affect no other service. Performs no I/O."""

from collections.abc import Sequence

from shardlift.hosts.compose.compose_file import ComposeFile
from shardlift.hosts.compose.file_edit import File, FileEdit
from shardlift.hosts.compose.image_edits import require_isolated_edit
from shardlift.hosts.compose.project import Sources, find_defining_file


class ServiceEditor:
    """A builder for a sequence of file edits to one service.

    The new edits build on the ones passed in `earlier`. Callers must change each entry at most once, so that the
    sequence can be reapplied. Methods raise DriverError on failure.
    """

    def __init__(self, sources: Sources, service: str, earlier: Sequence[FileEdit] = ()) -> None:
        self._sources = sources
        self._service = service
        self._files = {file.name: file for file in sources.files}
        for path, text in {edit.file.path: edit.after for edit in earlier}.items():
            self._files[path] = ComposeFile(path, text)
        self.edits: list[FileEdit] = []

    def set_entry(self, block: str, name: str, value: str | None) -> None:
        """Set an entry in a section of the service, such as `environment` or `labels`.

        A value of None unsets a variable, even if it is inherited from a YAML anchor, an `env_file` or another file.
        """
        file = self._ensure_unshared_block(block, name)
        self._record_edit(file, file.set_value(("services", self._service, block, name), value))

    def remove_variable(self, name: str) -> None:
        file = self._ensure_unshared_block("environment", name)
        self._record_edit(file, file.remove(("services", self._service, "environment", name)))

    def rename_variable(self, name: str, new_name: str, value: str) -> None:
        """Rename an environment variable.

        The value is copied without interpolation, because it may refer to other variables. `value` is the resolved
        value, which is used only if the Compose file does not contain one.
        """
        file = self._ensure_unshared_block("environment", name)
        path = ("services", self._service, "environment", name)
        if text := file.rename(path, new_name):
            self._record_edit(file, text)
        else:
            self.set_entry("environment", new_name, file.resolve(*path) or value)
            self.remove_variable(name)

    def _ensure_unshared_block(self, block: str, name: str) -> ComposeFile:
        file = find_defining_file(list(self._files.values()), self._service, block, name)
        self._record_edit(file, file.ensure_unshared_block(self._service, block))
        return self._files[file.name]

    def _record_edit(self, file: ComposeFile, text: str) -> None:
        if text != file.text:
            require_isolated_edit(self._sources, file, self._service, text)
            self.edits.append(FileEdit(File(file.name), file.text, text))
            self._files[file.name] = ComposeFile(file.name, text)
