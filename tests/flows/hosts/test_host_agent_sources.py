"""Tests that the host agent finds releases in all package repositories that are configured on the host."""

from collections.abc import Iterator

import pytest

from tests.support.fake_hosts.agent_shell import AgentShell, open_agent_shell

# Repository definitions as they appear in the vendors' manuals.
ELASTIC = """
[elasticsearch]
name=Elasticsearch repository for 9.x packages
baseurl=https://artifacts.example/packages/9.x/yum
gpgcheck=1
enabled=0
type=rpm-md
"""
MIRROR = "[mirror]\nbaseurl=https://mirror.example/opensearch/3.x/yum\nenabled = False\n"
OTHERS = "[base]\nbaseurl=https://linux.example/9\n\n[debug]\nbaseurl=https://linux.example/debug\nenabled=0\n"
ENABLED = "[opensearch-3.x]\nbaseurl=https://artifacts.example/opensearch\nenabled=1\n# enabled=0\n"

# A fake dnf that uses a disabled repository only if the command enables it. A `dead-NAME` file makes that repository
# unreachable.
DNF = r"""
sources= names=' '
for word; do
    case $word in
    --enablerepo=*) sources="$sources ${word#*=}" ;;
    --setopt=*.skip_if_unavailable=1) word=${word#*=} names="$names${word%.*} " ;;
    esac
    last=$word
done
for source in $sources; do
    if test -e "$HOST/dead-$source"; then
        case $names in *" $source "*) continue ;; esac
        echo "Error: Failed to download metadata for repo '$source'" && exit 1
    elif test "$last" = elasticsearch; then cat "$HOST/$source"
    fi
done
"""
SETUP = "format=rpm package=elasticsearch SOURCES=$HOST/sources\n"


@pytest.fixture
def host() -> Iterator[AgentShell]:
    with open_agent_shell() as shell:
        for name, text in {"elasticsearch": ELASTIC, "mirror": MIRROR, "linux": OTHERS, "opensearch": ENABLED}.items():
            shell.write(f"sources/{name}.repo", text)
        shell.stub_program("dnf", DNF)
        shell.write("elasticsearch", "9.2.4\n8.19.0\n")
        shell.write("mirror", "")
        yield shell


def test_disabled_vendor_repository_is_searched(host: AgentShell) -> None:
    assert host.run(f"{SETUP} offered").split() == ["8.19.0", "9.2.4"]
    assert host.run(f"{SETUP} disabled_sources").split() == ["elasticsearch", "mirror"]


def test_unreachable_disabled_repository_does_not_affect_others(host: AgentShell) -> None:
    host.write("dead-mirror", "")
    assert host.run(f"{SETUP} offered").split() == ["8.19.0", "9.2.4"]
    assert "repo 'mirror'" in host.run(f'{SETUP} rpm_refresh; source_problem "$output"'), (
        "the operator may need this repository"
    )


def test_host_without_repositories_has_no_releases(host: AgentShell) -> None:
    assert host.run(f"{SETUP} SOURCES=$HOST/none; offered; disabled_sources") == ""


APT = """
case $1 in
madison)
    echo ' opensearch |      3.4.0 | https://example/3.x/apt stable/main amd64 Packages'
    echo ' opensearch |     2.19.4 | https://example/2.x/apt stable/main amd64 Packages'
    ;;
esac
"""
REJECTED = """
W: OpenPGP signature verification failed: https://example/2.x/apt stable InRelease: Sub-process /usr/bin/sqv
E: The repository 'https://example/2.x/apt stable InRelease' is not signed.
"""


def test_untrusted_apt_repository_does_not_affect_others(host: AgentShell, wording) -> None:
    """Debian 13 rejects the key of an old repository, while the repository with the target version works."""
    host.stub_program("apt-cache", APT)
    setup = f'format=deb package=opensearch output="{REJECTED}"\n'
    assert host.run(f'{setup} offered "$output"').split() == ["3.4.0"]
    assert host.run(f'{setup} source_problem "$output"') == wording(name="untrusted signature")


def test_host_without_apt_or_dnf_is_reported(host: AgentShell, wording) -> None:
    """SUSE servers, for example, have neither package manager."""
    (host.directory / "bin/dnf").unlink()
    assert host.run(f'{SETUP} rpm_refresh; source_problem "$output"') == wording
