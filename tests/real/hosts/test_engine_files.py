"""Tests that an upgrade keeps the operator's engine files and certificates. Only the engine is fake."""

from pathlib import Path

import pytest

from shardlift.model.home_files import COPIES_DIR
from tests.support.cli_process import run_cli_command
from tests.support.real_hosts.books import VERSION
from tests.support.real_hosts.bundled_jdks import PATCH
from tests.support.real_hosts.changed_homes import add_archives, create_changed_homes
from tests.support.real_hosts.fake_release import PLUGIN, pack_plugin
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import Rack

_DELETED = f"lib/opensearch-core-{VERSION}.jar"
_DICTIONARY = f"plugins/{PLUGIN}/config/brands.dic"
_ADD_HISTORY = f"""
rm {_DELETED}
mkdir -p plugins/{PLUGIN}/config
echo acme >{_DICTIONARY}
cd plugins/{PLUGIN}
printf '%s\\n' name={PLUGIN} version={VERSION}.0 opensearch.version={VERSION} >plugin-descriptor.properties
"""


@pytest.mark.parametrize("kind", ["deb", "rpm", "archive"])
@pytest.mark.long
def test_upgrade_carries_certificate_and_rollback_restores_files(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    homes = create_changed_homes(rack, tmp_path, kind)
    homes.run(_ADD_HISTORY)
    pack_plugin(PATCH, tmp_path)
    before = homes.record_files()
    with start_operator_session(homes.books, fast_home, monkeypatch) as operator:
        add_archives(fast_home, kind, VERSION, PATCH)
        run_cli_command(fast_home, "image", "add", str(tmp_path / f"{PLUGIN}-{PATCH}.zip"))
        listed = (
            f"files {_DELETED} (deleted), jdk/lib/security/cacerts (changed), {_DICTIONARY} (plugin), "
            "bin/opensearch-env (changed), lib/my own.jar (added) "
        )
        assert listed in operator.run("cluster", "inspect", "books")
        upgrade = ("upgrade", "books", "--to", PATCH, "--downtime", "--no-rehearse", "--watch")
        assert f"Evidence: {_DICTIONARY}" in operator.run(*upgrade, code=3)
        operator.run(*upgrade, "--ignore-rule", "engine_files_unchanged")
        assert homes.list_aliases() == {"private", f"vendor-{PATCH}"}
        assert homes.run(f"tail -n 1 {COPIES_DIR}/*{homes.path}/bin/opensearch-env") == "# mine\n"
        assert homes.run(f"cat {COPIES_DIR}/*{homes.path}/{_DICTIONARY}") == "acme\n"
        homes.run(f"rm -r {COPIES_DIR}")  # the rollback has its own copy
        operator.run("task", "rollback", "books", "--yes", "--watch")
    assert homes.record_files() == before
