"""Certificates with OpenSSL's trust settings, as in the CA bundles of RHEL, in real TLS handshakes."""

import ssl
import subprocess
from contextlib import suppress

import pytest

from shardlift.config.settings import Settings
from shardlift.engine.access import create_tls_context
from shardlift.model import Access
from shardlift.tls.contexts import create_client_tls_context, create_server_tls_context, validate_tls_files
from tests.support import needs
from tests.support.fake_hosts.certificates import NOW, CertificateAuthority

pytestmark = pytest.mark.slow


def add_trust_settings(file, *options):
    needs.openssl()
    file.write_bytes(subprocess.check_output(["openssl", "x509", "-in", file, "-trustout", *options], timeout=60))


def is_accepted(client_context, server_context):
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context.wrap_bio(to_client, to_server, server_hostname="127.0.0.1")
    for side in (client, server_context.wrap_bio(to_server, to_client, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    try:
        client.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


@pytest.mark.parametrize(
    ("options", "accepted"),
    [
        ((), True),
        (("-addtrust", "serverAuth", "-setalias", "ours"), True),
        (("-addreject", "serverAuth"), False),
        (("-addtrust", "emailProtection"), False),
    ],
)
def test_trust_settings_of_ca_apply(tmp_path, options, accepted):
    ca = CertificateAuthority(tmp_path)
    files = ca.issue_certificate()
    add_trust_settings(files.cert, "-setalias", "server")
    add_trust_settings(ca.file, *options)
    validate_tls_files(files, "127.0.0.1", NOW)
    for client in (
        create_tls_context(Access(("https://127.0.0.1:9200",), ca_pem=ca.file.read_text())),
        create_client_tls_context(Settings(home=tmp_path, tls_ca_file=str(ca.file))),
    ):
        assert is_accepted(client, create_server_tls_context(files)) is accepted
