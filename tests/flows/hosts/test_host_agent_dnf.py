"""Tests for the host agent's handling of dnf locks and of the dnf5 command line."""

import re
from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

SETUP = "format=rpm package=opensearch version=3.4.0 SOURCES=$HOST/none VERSION_LOCKS=$HOST/versionlock.toml\n"
# A fake dnf 4 with `exit_on_lock`. It fails while the `locks` file has lines, and removes one line per call.
LOCKED_DNF = r"""
if test -s "$HOST/locks"; then
    sed -i 1d "$HOST/locks"
    echo "metadata already locked by $PPID" >&2 && exit 200
fi
case "$*" in *repoquery*) echo 3.4.0 ;; esac
"""
# A fake dnf5, based on its source code. It rejects removed options, adds no newline to a query format, hides excluded
# and locked versions, and does not verify signatures when it downloads.
DNF5 = r"""
shown=2.19.4 format= to=.
for word; do
    case $word in
    --disableexcludes* | --downloaddir*) echo "Unknown argument \"$word\" for command \"dnf5\"." >&2 && exit 2 ;;
    '--setopt=disable_excludes=*') shown='2.19.4 3.4.0' ;;
    --destdir=*) to=${word#*=} ;;
    *'%{version}'*) format=$(printf %s "$word" | sed 's/%{version}/%s/') ;;
    esac
done
if test -e "$HOST/dead"; then
    echo 'Failed to download metadata (baseurl: "https://example/yum") for repository "opensearch": timeout' >&2
    exit 1
fi
case " $* " in
*' repoquery '*) printf "$format" $shown ;;
*' download '*) echo package >"$to/$word-1.x86_64.rpm" ;;
*' makecache '*) ;;
*) echo "this would change the host" >&2 && exit 1 ;;
esac
"""
LOCKS = """version = "1.0"

[[packages]]
name = "opensearch"
[[packages.conditions]]
key = "evr"
comparator = "="
value = "2.19.4-1"

[[packages]]
name = "opensearch-dashboards"
[[packages.conditions]]
key = "evr"
comparator = "="
value = "2.19.4-1"
"""


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        shell.stub_program("sleep", "true")
        shell.stub_program("sync", "true")
        shell.stub_program("rpm", "echo 8")
        shell.stub_program("df", "echo; echo disk 0 0 99999999 0 /")
        yield shell


@pytest.fixture
def fedora(host: AgentShell) -> AgentShell:
    host.stub_program("dnf5", DNF5)
    (host.directory / "bin/dnf").symlink_to("dnf5")
    return host


def test_agent_waits_for_dnf_lock(host: AgentShell) -> None:
    host.stub_program("dnf", LOCKED_DNF)
    host.write("locks", "1\n2\n")
    assert host.run(f"{SETUP} offered").split() == ["3.4.0"]


def test_dnf_lock_timeout_is_not_reported_as_repository_error(host: AgentShell, wording) -> None:
    host.stub_program("dnf", LOCKED_DNF)
    host.write("locks", "1\n2\n3\n")
    output = host.run(f'{SETUP} LOCK_SECONDS=0; rpm_refresh; source_problem "$output"')
    assert re.sub(r"\d+", "<pid>", output) == wording
    assert (host.directory / "locks").read_text() == "2\n3\n", "it waits only once"


@pytest.mark.slow
def test_dnf_downloads_currently_installed_version(host: AgentShell) -> None:
    """Recovery needs the installed version's package, but `install` and `downgrade` succeed without fetching it."""
    download = 'for word; do case $word in --downloaddir=*) echo rpm >"${word#*=}/opensearch-3.4.0.rpm" ;; esac; done'
    host.stub_program("dnf", f'case "$*" in *repoquery*) echo 3.4.0 ;; *reinstall*) {download} ;; esac')
    assert host.run(f"{SETUP} stage; staged") == "staged\trpm\n"


def test_dnf5_lists_all_available_versions(fedora: AgentShell, wording) -> None:
    assert fedora.run(f'{SETUP} rpm_refresh; source_problem "$output"; offered').split() == ["2.19.4", "3.4.0"]
    fedora.write("dead", "")
    assert fedora.run(f'{SETUP} rpm_refresh; source_problem "$output"') == wording(name="unreachable repository")


@pytest.mark.parametrize(
    ("verdict", "code", "staged"),
    [("digests signatures OK", 0, True), ("digests SIGNATURES NOT OK", 1, False), ("digests OK", 0, False)],
)
def test_dnf5_package_requires_trusted_signature(fedora: AgentShell, verdict: str, code: int, staged: bool) -> None:
    fedora.stub_program("rpmkeys", f'echo "$2: {verdict}"; exit {code}')
    output = fedora.run(f"{SETUP} (stage); staged")
    assert (output == "staged\trpm\n") is staged, output
    assert staged or "rpm --import" in output


def test_dnf5_version_lock_is_updated_on_upgrade(fedora: AgentShell) -> None:
    locks = fedora.write("versionlock.toml", LOCKS)
    assert fedora.run(f"{SETUP} rpm_is_held && rpm_move_hold 2.19.4 && echo held") == "held\n"
    assert locks.read_text() == LOCKS.replace("2.19.4", "3.4.0", 1)
    assert fedora.run(f"{SETUP} package=elasticsearch; rpm_is_held && echo held") == ""


def test_version_lock_of_other_package_is_no_hold(host: AgentShell) -> None:
    for package, expected in (("opensearch-dashboards", ""), ("opensearch", "held\n")):
        host.write("versionlock.toml", f"{package}-0:2.19.4-1.*\n")
        assert host.run(f"{SETUP} rpm_is_held && echo held") == expected
