"""Tests that a saved repository definition has no secrets."""

import pytest

from shardlift.model.cluster_origin import RepositoryDefinition


@pytest.mark.parametrize(
    ("settings", "kept", "omitted"),
    [
        ({"bucket": "b", "access_key": "S", "secret_key": "S"}, {"bucket": "b"}, ("access_key", "secret_key")),
        ({"session_token": "S", "accountKey": "S", "sas": "S"}, {}, ("session_token", "accountKey", "sas")),
        ({"proxy": {"host": "h", "password": "S"}}, {"proxy": {"host": "h"}}, ("proxy.password",)),
        ({"conf.fs.s3a.secret.key": "S"}, {}, ("conf.fs.s3a.secret.key",)),
        ({"url": "https://me:S/@S@host/path"}, {"url": "https://host/path"}, ("url",)),
        ({"endpoints": ["https://host/path?sig=S"]}, {"endpoints": ["https://host/path"]}, ("endpoints",)),
    ],
)
def test_secrets_are_omitted(settings: dict[str, object], kept: dict[str, object], omitted: tuple[str, ...]) -> None:
    definition = RepositoryDefinition.without_secrets({"type": "s3", "settings": settings})
    assert definition == RepositoryDefinition({"type": "s3", "settings": kept}, omitted)


def test_other_settings_are_unchanged() -> None:
    settings = {"base_path": "keys/a@b", "endpoint": "https://s3:9000", "server_side_encryption_kms_key_id": "arn"}
    body = {"type": "s3", "settings": settings, "crypto_settings": {"key_provider_name": "kms"}}
    assert RepositoryDefinition.without_secrets(body) == RepositoryDefinition(body)
