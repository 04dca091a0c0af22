"""Tests that the host agent distinguishes an apt repository outage from harmless errors and warnings.

The sample output comes from `apt-get update` 2.6.1 and 3.0.4, with repeated lines removed.
"""

import pytest

from tests.support.fake_hosts.agent_shell import open_agent_shell

FILE, HTTP = "file:/srv/flat", "http://127.0.0.1:8099/flat"
NO_KEY = (
    "The following signatures couldn't be verified because the public key is not available: NO_PUBKEY 7EF8122CD01602FD"
)
NO_KEY_3 = (
    "Sub-process /usr/bin/sqv returned an error code (1), error message is: Missing key"
    " B644BA7A819521ACD40369FF7EF8122CD01602FD, which is needed to verify signature."
)
OLD_INDEX = "Some index files failed to download. They have been ignored, or old ones used instead."
HEALTHY = {
    "apt 3, no translations": f"""Get:3 {FILE} ./ Packages
Err:4 {FILE} ./ Translation-en
  File not found - /srv/flat/./en.xz (2: No such file or directory)
Ign:4 {FILE} ./ Translation-en""",
    "apt 2, uncompressed index": f"""Err:3 {HTTP} ./ Packages
  404  File not found [IP: 127.0.0.1 8099]
Get:3 {HTTP} ./ Packages [95 B]""",
    "apt 2, key from apt-key": f"W: {HTTP}/./InRelease: Key is stored in legacy trusted.gpg keyring"
    " (/etc/apt/trusted.gpg), see the DEPRECATION section in apt-key(8) for details.",
    "apt 2, trusted=yes": f"W: GPG error: {FILE} ./ InRelease: {NO_KEY}",
    "apt 3, trusted=yes": f"W: OpenPGP signature verification failed: {FILE} ./ InRelease: {NO_KEY_3}",
}
BROKEN = {
    "apt 2, directory removed": (
        f"""Err:3 {FILE} ./ Packages
  File not found - /srv/flat/./Packages (2: No such file or directory)
E: Failed to fetch {FILE}/./Packages  File not found - /srv/flat/./Packages (2: No such file or directory)
E: {OLD_INDEX}""",
        f"cannot reach its package repository: Failed to fetch {FILE}/./Packages",
    ),
    "apt 3, server down and exit code 0": (
        f"""Err:1 {HTTP} ./ InRelease
  Could not connect to 127.0.0.1:8099 (127.0.0.1). - connect (111: Connection refused)
W: Failed to fetch {HTTP}/./InRelease  Unable to connect to 127.0.0.1:8099:
W: {OLD_INDEX}""",
        f"cannot reach its package repository: Failed to fetch {HTTP}/./InRelease",
    ),
    "apt 2, unknown key": (
        f"W: GPG error: {FILE} ./ InRelease: {NO_KEY}\nE: The repository '{FILE} ./ InRelease' is not signed.",
        "does not trust the signature of its package repository: NO_PUBKEY 7EF8122CD01602FD",
    ),
    "apt 3, unknown key": (
        (
            f"W: OpenPGP signature verification failed: {FILE} ./ InRelease: {NO_KEY_3}\n"
            f"E: The repository '{FILE} ./ InRelease' is not signed."
        ),
        "Missing key B644BA7A819521ACD40369FF7EF8122CD01602FD",
    ),
}


def inspect_apt_output(output: str) -> tuple[str, str]:
    """Return the available versions and the reported problem for the given `apt-get update` output."""
    with open_agent_shell() as host:
        host.write("update", f"{output}\n")
        host.stub_program("apt-get", 'cat "$HOST/update"')
        host.stub_program(
            "apt-cache", f"echo 'opensearch |      3.4.0 | {FILE if FILE in output else HTTP} ./ Packages'"
        )
        printed = host.run(
            'format=deb package=opensearch; deb_refresh; echo $(offered "$output"); source_problem "$output"'
        )
    versions, _, problem = printed.partition("\n")
    return versions, problem


@pytest.mark.parametrize("case", HEALTHY)
def test_healthy_repository_provides_versions(case: str) -> None:
    assert inspect_apt_output(HEALTHY[case]) == ("3.4.0", "")


@pytest.mark.parametrize("case", BROKEN)
def test_cached_index_of_broken_repository_is_ignored(case: str) -> None:
    output, cause = BROKEN[case]
    versions, problem = inspect_apt_output(output)
    assert not versions
    assert cause in problem


def test_full_disk_is_not_mistaken_for_another_package_manager() -> None:
    with open_agent_shell() as host:
        host.write(
            "update",
            "E: Could not open lock file /var/lib/apt/lists/lock - open (28: No space left on device)\n"
            "E: Unable to lock directory /var/lib/apt/lists/\n",
        )
        host.stub_program("apt-get", 'echo called >>"$HOST/calls"; cat "$HOST/update"; exit 100')
        host.run("LOCK_SECONDS=2; deb_refresh")
        assert (host.directory / "calls").read_text() == "called\n"
