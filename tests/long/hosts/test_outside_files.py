"""Tests for the operator's edits of a package's files outside the home directory. Only the engine is fake."""

import json
import shlex
from pathlib import Path

import pytest

from shardlift.model.home_files import COPIES_DIR
from tests.support.cli_process import run_cli_command
from tests.support.diagnosis.terminal import open_interactive_shell
from tests.support.real_hosts.fake_cluster import TARGET, break_version, create_fake_cluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.package_files import UNITS
from tests.support.real_hosts.rack import Rack

UNIT = f"{UNITS}/opensearch.service"
ANALYZER = f"{UNITS}/opensearch-performance-analyzer.service"
UPGRADE = ("upgrade", "books", "--to", TARGET, "--no-rehearse", "--no-snapshot", "--watch")
_ADDED = r"""LimitMEMLOCK=65536
Restart=on-failure
Environment="NOTE=it's $HOME! `id` \\ %%  a;"
"""
# The package manager keeps the edited environment file, so the check must not report it.
_EDIT = rf"""
printf %s {shlex.quote(_ADDED)} >/tmp/added
sed -i -e '/^LimitAS=/r /tmp/added' -e 's/^TimeoutStartSec=.*/TimeoutStartSec=300/' -e 's/ --quiet$//' {UNIT}
echo '# mine' | tee -a /etc/sysconfig/opensearch {ANALYZER} /usr/lib/sysctl.d/opensearch.conf /etc/init.d/opensearch
systemctl daemon-reload
"""
# Each format keeps the file that the other one replaces.
_REPLACED_FILE = {"deb": "/usr/lib/sysctl.d/opensearch.conf", "rpm": "/etc/init.d/opensearch"}
_SHOW_SETTINGS = (
    "systemctl show opensearch -p LimitMEMLOCK,Restart,Environment,TimeoutStartUSec,ExecStart | sed 's/ ; ignore.*//'"
)


def edit_files(rack: Rack, host: str) -> None:
    rack.run(host, f"sudo sh -ec {shlex.quote(_EDIT)}")


def find_warnings(home: Path) -> list[dict]:
    report = json.loads(run_cli_command(home, "check", "books", "--to", TARGET, "--downtime", "--json"))
    return [finding for finding in report["findings"] if finding["rule"] == "engine_files_unchanged"]


@pytest.mark.parametrize("kind", ["deb", "rpm"])
def test_printed_drop_in_preserves_edits_of_unit(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path, kind, 1)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        assert not find_warnings(fast_home)
        edit_files(rack, "h1")
        edited, settings = rack.run("h1", f"cat {UNIT}"), rack.run("h1", _SHOW_SETTINGS)
        assert f"{UNIT} (changed)" in operator.run("cluster", "inspect", "books")
        assert UNIT in operator.run("check", "books", "--to", TARGET, "--downtime")
        screen = run_cli_command(fast_home, "check", "books", "--to", TARGET, "--downtime", "--rehearse")
        print(screen)
        script = screen[screen.index("sudo bash -ec '") :].partition("\n      '\n")[0] + "\n      '"
        with open_interactive_shell(rack, "h1") as shell:
            assert shell.paste(script)[0] == 0
        assert "before" not in {warning["timing"] for warning in find_warnings(fast_home)}
        operator.run(*UPGRADE, "--downtime")
    assert "LimitMEMLOCK" not in rack.run("h1", f"cat {UNIT}")
    assert rack.run("h1", f"sudo sh -c 'cat {COPIES_DIR}/*{UNIT}'") == edited
    assert rack.run("h1", _SHOW_SETTINGS) == settings
    assert " 65536 " in rack.run("h1", "grep locked /proc/$(systemctl show -p MainPID --value opensearch)/limits")


@pytest.mark.parametrize("kind", ["deb", "rpm"])
def test_revert_and_rollback_restore_edited_files(
    kind: str, rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path, kind)
    record = f"md5sum {UNITS}/opensearch* /usr/lib/*.d/opensearch.conf /etc/init.d/opensearch"
    for host in books.hosts:
        edit_files(rack, host)
    before = [rack.run(host, record) for host in books.hosts]
    break_version(books, TARGET)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        details = [detail for warning in find_warnings(fast_home) for detail in warning.get("details", ())]
        assert [detail.partition(":")[0] for detail in details] == [_REPLACED_FILE[kind]]
        assert "was reverted" in operator.run(*UPGRADE, code=1)
        assert [rack.run(host, record) for host in books.hosts] == before
        break_version(books, "")
        operator.run("task", "abort", "books", "--watch")
        operator.run(*UPGRADE, "--downtime")
        assert "mine" not in rack.run("h1", f"cat {ANALYZER} {_REPLACED_FILE[kind]}")
        rack.run("h1", f"sudo sh -ec 'grep mine {COPIES_DIR}/*{_REPLACED_FILE[kind]}; rm -r {COPIES_DIR}'")
        operator.run("task", "rollback", "books", "--yes", "--watch")
    assert [rack.run(host, record) for host in books.hosts] == before
