"""An upgrade followed by a rollback, with assertions after each."""

import re
from collections.abc import Callable

from tests.support.compose.examples import SECRET
from tests.support.compose.projects import NAME, SampleProject
from tests.support.engine.rollback_dataset import RollbackDataset


def upgrade_and_roll_back(
    project: SampleProject, old: str, new: str, check_old: Callable[[], None], check_new: Callable[[], None]
) -> dict[str, str]:
    """Upgrade the project, write to the new version, and roll back.

    Return the names and contents of the files that the upgrade changed.
    """
    with project.open_client() as client:
        RollbackDataset(client).populate()
        documents = RollbackDataset(client).fetch_documents()
    files = project.record_files()

    output = project.run("upgrade", NAME, "--to", new, "--downtime", "--watch")
    assert "rehearsing the start" in output
    assert not re.search(r"could not verify[^[]*\[target_starts]", output), "the rehearsal must be conclusive"
    assert project.list_versions() == [new]
    project.assert_compose_up_is_noop()
    changed = {
        name: record for name, record in project.record_files().items() if name in files and record != files[name]
    }
    assert all(record[1:] == files[name][1:] for name, record in changed.items()), (
        "the owner and mode must be preserved"
    )
    texts = {name: project.read(name) for name in changed}
    with project.open_client() as client:
        assert RollbackDataset(client).fetch_documents() == documents
        RollbackDataset(client).modify_data()
    check_new()

    output += project.run("task", "rollback", NAME, "--yes", "--watch")
    assert project.list_versions() == [old]
    assert project.record_files() == files
    project.assert_compose_up_is_noop()
    project.assert_no_leftovers()
    with project.open_client() as client:
        assert RollbackDataset(client).fetch_documents() == documents
    check_old()
    assert SECRET not in output
    assert [file for file in project.home.rglob("*") if file.is_file() and SECRET.encode() in file.read_bytes()] == []
    return texts
