"""Tests with the real dnf and a repository whose metadata is signed, like that of OpenSearch 3."""

from pathlib import Path

import pytest

from tests.support.real_hosts.fake_cluster import TARGET, create_fake_cluster
from tests.support.real_hosts.operators import start_operator_session
from tests.support.real_hosts.rack import Rack

# skip_if_unavailable=0 is the default of dnf itself. Debian's dnf.conf overrides it.
_SIGN_REPOSITORY = r"""
export GNUPGHOME=$(mktemp -d)
sudo install -d -o $(id -u) /srv/signed
cp -r $releases/repodata /srv/signed
gpg --batch --passphrase '' --quick-generate-key vendor rsa2048
gpg --armor --export vendor >/srv/signed/key.asc
gpg --armor --detach-sign /srv/signed/repodata/repomd.xml
printf '%s\n' [signed] name=signed baseurl=file:///srv/signed repo_gpgcheck=1 gpgkey=file:///srv/signed/key.asc \
    skip_if_unavailable=0 | sudo tee /etc/yum.repos.d/local.repo
"""


def test_key_of_new_repository_is_accepted_and_bad_signature_is_reported(
    rack: Rack, tmp_path: Path, fast_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    books = create_fake_cluster(rack, tmp_path, "rpm", 1, prepare=_SIGN_REPOSITORY)
    with start_operator_session(books, fast_home, monkeypatch) as operator:
        assert TARGET in operator.run("cluster", "inspect", "books")
        rack.run("h1", "echo >>/srv/signed/repodata/repomd.xml; sudo dnf -q clean all")
        assert "does not trust the signature" in operator.run("cluster", "inspect", "books")
