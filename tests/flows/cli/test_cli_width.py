"""Tests that command output fits the terminal width, except for lines that are meant to be copied."""

import re
import shlex
from pprint import pformat

import pytest
from rich.text import Text

from tests.support.clusters.adopted_nodes import start  # noqa: F401 - a fixture
from tests.support.clusters.rest_cluster import RestCluster, RestNode, serve_cluster
from tests.support.terminal import find_overlong_lines
from tests.support.tool_loader import load_tool

NAME = "orders-of-the-western-warehouses"  # the maximum name length
SIMULATED = "--driver sim --data 1MiB --indices 2 --speed 5000"
# Each line has the expected exit code and a command. NAME, URL, LARGE, AK and TMPDIR are placeholders.
SCRIPTS = {
    "tasks": f"""
        0 cluster create NAME --image opensearch:2.19.4 --zones west-1a,west-1b,west-1c {SIMULATED}
        0 check NAME
        3 check NAME --to 3.4 --backup-check
        3 upgrade NAME --to 3.4 --backup-check
        2 upgrade NAME
        0 upgrade NAME --to 3.4 --commands
        0 restart NAME --check
        0 replace NAME NAME-ess-esn-1-1 --check
        0 migrate NAME --from west-1a --to west-1d --check
        0 snapshot create NAME --name before-the-upgrade-of-the-warehouses
        3 snapshot restore NAME before-the-upgrade-of-the-warehouses
        0 snapshot restore NAME before-the-upgrade-of-the-warehouses --rename as-it-was-before-the-upgrade-*
        0 snapshot list NAME
        0 snapshot rotate NAME
        0 snapshot delete NAME before-the-upgrade-of-the-warehouses
        0 upgrade NAME --to 3.4 --canary --gate heap_percent=95
        0 fault add NAME no-start --node 3
        0 fault list NAME
        0 task pause NAME
        0 task policy NAME --gate heap_percent=99
        0 task resume NAME
        0 task policy NAME --no-canary
        1 task watch NAME
        0 task show NAME
        0 task show NAME --verbose
        0 status
        0 status NAME
        0 cluster list
        0 cluster show NAME
        0 fault clear NAME --all
        0 task retry NAME --watch
        0 task report NAME TMPDIR/report.html
        0 restart NAME --canary
        3 task reject NAME
        0 task approve NAME
        0 task abort NAME
        0 task list NAME
        0 audit list
        0 audit verify
        0 cluster delete NAME --yes
    """,
    "rollback": f"""
        0 cluster create NAME --image opensearch:2.19.4 --nodes 2 {SIMULATED}
        0 upgrade NAME --to 3.4 --downtime --watch
        0 status NAME
        2 task rollback NAME
        0 task rollback NAME --yes --watch
        0 fault add NAME step --order 9
        1 upgrade NAME --to 3.4 --downtime --watch
        0 status
        0 task list NAME
        3 task finalize NAME
    """,
    "paths": f"""
        0 cluster create NAME --image opensearch:1.3.20 {SIMULATED}
        3 check NAME --to 3.4
        3 upgrade NAME --to 3.4
        1 upgrade NAME --to 3.4 --yes
        1 route watch NAME
        0 route show NAME
        0 status NAME
        0 reindex NAME --for 3.4 --check
        0 reindex NAME --for 3.4 --yes
        0 route resume NAME
        0 route abort NAME
    """,
    "existing clusters": """
        0 check LARGE
        0 cluster adopt NAME URL
        0 cluster hook NAME --command '/bin/true {action} {node}'
        0 cluster show NAME
        2 cluster inspect NAME
        2 diagnose NAME
        2 compare NAME --to 3.4
        0 host add NAME spare-host-1.western-warehouses.example --zone west-1c
        0 host list NAME
        0 host remove NAME spare-host-1.western-warehouses.example
        0 host sudoers
        0 cluster forget NAME
        4 status NAME
    """,
    "administration": """
        0 project create NAME
        0 project list
        0 credentials
        0 key create --name 'the dashboard of the night shift' --viewer
        0 key list
        0 key rotate AK
        0 key revoke AK
        0 masterkey show
        0 masterkey rotate
        0 agency create NAME --allow az_migrate --allow upgrade
        0 agency list
        0 agency delete NAME
        0 image list
        4 image pull opensearch:9.9.9
        2 image add TMPDIR/opensearch-3.8.0-linux-x64.tar.gz
        0 backup TMPDIR/home.backup
        2 restore TMPDIR/home.backup
        2 home copy --to postgresql
        2 open
        2 worker
        0 docs
        0 docs control
        0 docs commands
    """,
}
EXCLUDED_COMMANDS = {
    "host agent": "prints a program",
    "cluster role": "prints requests to copy",
    "image refresh": "asks a repository, and prints only releases",
    "service install": "needs systemd; has only remarks, or the unit's file",
    "service remove": "needs systemd; has only remarks",
    "serve": "does not end; has only remarks and its log",
    "emulate": "does not end; has only remarks, its log and lines for a shell",
    "demo": "needs real nodes; has only remarks and a table of Rich",
}


@pytest.fixture
def large():
    with serve_cluster(RestCluster(tuple(RestNode(f"{NAME}-{at}", zone=f"z{at % 3}") for at in range(100)))) as url:
        yield url


def test_output_width_scenarios_cover_every_command(monkeypatch):
    used = "".join(SCRIPTS.values())
    missing = {
        name
        for name in load_tool("reference", monkeypatch).list_leaf_commands()
        if not re.search(rf"\d {name}\b", used)
    }
    assert missing == EXCLUDED_COMMANDS.keys()


@pytest.mark.long_cases("paths", "rollback", "tasks")
@pytest.mark.slow
@pytest.mark.parametrize("script", SCRIPTS)
def test_output_fits_80_columns_without_internal_terms(*, script, shardlift, start, large, tmp_path, monkeypatch):  # noqa: F811
    monkeypatch.setenv("FORCE_COLOR", "1")  # makes Rich treat the output as a terminal
    monkeypatch.setenv("COLUMNS", "80")
    values = {"NAME": NAME, "TMPDIR": str(tmp_path), "URL": start().url, "AK": "", "LARGE": large}
    failures = {}
    for line in SCRIPTS[script].strip().splitlines():
        expected, *args = shlex.split(re.sub("|".join(values), lambda match: values[match[0]], line))
        code, out, err = shardlift(*args)
        shown = re.sub(r"\r?\x1b\[(?:1A|2K|\?25[hl])", "\n", out + err)
        if "key create" in line:
            values["AK"] = re.search(r"^ak +(\w+)", Text.from_ansi(out).plain, re.MULTILINE)[1]
        quoted = args[0] == "docs" or "--verbose" in args  # the manual, and the journal in CSS format
        internal_terms = [] if quoted else re.findall(r"\bNone\b|UPGRADING|_1\.0\.0_|\b1 (?:indices|nodes)", shown)
        if problems := [
            *find_overlong_lines(shown, 80),
            *internal_terms,
            *([(code, err)] if code != int(expected) else []),
        ]:
            failures[line.strip()] = sorted(set(map(str, problems)))
    assert not failures, pformat(failures, width=200)
