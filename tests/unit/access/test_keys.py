"""Tests for creating, rotating and revoking keys, and for the encryption of their secrets in the database."""

import asyncio
import shutil
import sqlite3
import stat
import time
from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest
from sqlalchemy import select, update
from sqlalchemy.exc import IntegrityError

from shardlift.access.keys import _Cache
from shardlift.errors import BusyError, NotFoundError, ShardliftError, UsageError
from shardlift.store.encryption import Encryption, EncryptionError, parse_key_id
from shardlift.store.keys import hash_token
from shardlift.store.tables import access_key
from tests.support.api.api_client import ApiClient, get_clusters_path, open_api
from tests.support.api.web_ui_client import sign_in_with_token

pytestmark = pytest.mark.databases


async def fetch_status_code(api: ApiClient, credentials, **more) -> int:
    return (await api.call(credentials, "GET", get_clusters_path(credentials), **more)).status_code


async def test_project_keys_are_listed_without_secrets(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        first = await api.service.create_project("one")
        second = await api.service.keys.create(first.project_id, "terraform")
        assert [
            await fetch_status_code(api, credentials, token=token)
            for credentials in (first, second)
            for token in (False, True)
        ] == [200] * 4
        rows = await api.service.keys.list(first.project_id)
        assert [(row.ak, row.name) for row in rows] == [(first.ak, ""), (second.ak, "terraform")]
        listed = await api.call(first, "GET", "/api/v1/keys")
        assert [key["ak"] for key in listed.json()["keys"]] == [first.ak, second.ak]
        for secret in (first.sk, first.token, second.sk, second.token):
            assert secret not in str(rows) + listed.text


@pytest.mark.sqlite
def test_cli_creates_read_only_key(shardlift, fast_home: Path) -> None:
    assert shardlift("project", "create", "one")[0] == 0
    (fast_home / "credentials.toml").unlink()
    key = shardlift("key", "create", "--viewer", "--json")[1]
    assert not (fast_home / "credentials.toml").exists(), "a read-only key is not saved as the default credentials"
    assert [entry["ak"] for entry in shardlift("key", "list", "--json")[1]["keys"] if entry["viewer"]] == [key["ak"]]
    assert " viewer " in shardlift("key", "list")[1]


async def test_read_only_key_stays_read_only_and_has_its_own_stored_format(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        keys, database = api.service.keys, api.service.store.database
        project_id = (await api.service.create_project("one")).project_id
        with pytest.raises(UsageError) as raised:
            await keys.create(project_id, administrator=True, viewer=True)
        assert raised.value.field == "viewer"
        first = await keys.create(project_id, viewer=True)
        second = await keys.rotate(first.ak)
        await keys.rotate_master_key()
        for credentials, token in product((first, second), (False, True)):
            assert await fetch_status_code(api, credentials, token=token) == 200
            assert (await api.call(credentials, "POST", "/api/v1/tasks/any/pause", token=token)).status_code == 403
            assert (await (await sign_in_with_token(api, credentials.token)).fetch_current_user()).endswith(", viewer")

        async with database.read() as connection:
            row = (await connection.execute(select(access_key).where(access_key.c.ak == first.ak))).one()
        encryption = Encryption(api.service.settings.master_key_path)
        known = {encryption.decrypt(secret, f"access_key/{row.ak}") for secret in (row.secret, row.previous_secret)}
        known |= {row.token_sha256, row.previous_token_sha256}
        assert not known & {
            secret for credentials in (first, second) for secret in (credentials.sk, hash_token(credentials.token))
        }
        legacy_rotation = update(access_key).where(access_key.c.ak == row.ak).values(token_sha256=hash_token("new"))
        with pytest.raises((IntegrityError, ShardliftError), match="ck_access_key_viewer"):
            async with database.write() as connection:
                await connection.execute(legacy_rotation)


@pytest.mark.sqlite
async def test_old_secret_is_valid_until_overlap_ends(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        old = await api.service.create_project("one")
        new = await api.service.keys.rotate(old.ak, 3600)
        assert (new.ak, new.project) == (old.ak, "one")
        assert {new.sk, new.token}.isdisjoint({old.sk, old.token})
        api.clock.advance(3599)
        assert [
            await fetch_status_code(api, credentials, token=token)
            for credentials in (old, new)
            for token in (False, True)
        ] == [200] * 4
        api.clock.advance(1)
        assert [await fetch_status_code(api, old), await fetch_status_code(api, old, token=True)] == [401, 401]
        assert [await fetch_status_code(api, new), await fetch_status_code(api, new, token=True)] == [200, 200]
        assert (await api.service.keys.list())[0].previous_until is None
        await api.service.keys.verify_master_key()  # as a server does at startup
        with sqlite3.connect(fast_home / "shardlift.db") as database:
            assert database.execute("SELECT previous_secret, previous_token_sha256 FROM access_key").fetchall() == [
                (None, None)
            ]


async def test_rotation_without_overlap_invalidates_all_old_secrets(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        first = await api.service.create_project("one")
        second = await api.service.keys.rotate(first.ak, 3600)
        third = await api.service.keys.rotate(first.ak.lower(), 0)
        assert [await fetch_status_code(api, credentials) for credentials in (first, second, third)] == [401, 401, 200]


@pytest.mark.parametrize("overlap_s", [-1, 30 * 24 * 3600 + 1])
async def test_out_of_range_rotation_overlap_is_rejected(fast_home: Path, overlap_s: int) -> None:
    async with open_api(fast_home) as api:
        key = await api.service.create_project("one")
        with pytest.raises(UsageError) as refused:
            await api.service.keys.rotate(key.ak, overlap_s)
        assert refused.value.field == "overlap_s"
        assert await fetch_status_code(api, key) == 200


async def test_revocation_takes_effect_immediately_in_all_processes(fast_home: Path) -> None:
    async with open_api(fast_home) as api, open_api(fast_home) as other:
        first = await api.service.create_project("one")
        second = await api.service.keys.create(first.project_id)
        assert [await fetch_status_code(other, second), await fetch_status_code(other, second, token=True)] == [
            200,
            200,
        ]
        await api.service.keys.revoke(second.ak)
        assert [await fetch_status_code(server, second) for server in (api, other)] == [401, 401]
        assert [await fetch_status_code(server, second, token=True) for server in (api, other)] == [401, 401]
        assert await fetch_status_code(other, first) == 200


async def test_revoking_last_key_requires_confirmation(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        key = await api.service.create_project("one")
        other = await api.service.create_project("two")
        with pytest.raises(UsageError) as raised:
            await api.service.keys.revoke(key.ak)
        assert (raised.value.field, raised.value.value) == ("ak", key.ak)
        assert "--last" in raised.value.remedy
        with pytest.raises(NotFoundError):  # the key belongs to a different project
            await api.service.keys.revoke(key.ak, other.project_id, last=True)
        assert await fetch_status_code(api, key) == 200
        await api.service.keys.revoke(key.ak, last=True)
        assert await fetch_status_code(api, key) == 401


async def test_last_used_time_is_updated_at_most_once_per_minute(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        key = await api.service.create_project("one")

        async def load_last_used_time() -> object:
            await api.service.keys.flush()
            return (await api.service.keys.list())[0].last_used_at

        assert await load_last_used_time() is None
        await api.call(replace(key, sk="wrong"), "GET", get_clusters_path(key))
        assert await load_last_used_time() is None, "a refused request does not count as a use"
        started = api.clock.now()
        for forward in (0, 30, 29):
            api.clock.advance(forward)
            await fetch_status_code(api, key)
            assert await load_last_used_time() == started
        api.clock.advance(1)
        await fetch_status_code(api, key)
        assert await load_last_used_time() == api.clock.now()


async def test_decrypted_secret_is_cached_until_keys_change(fast_home: Path, monkeypatch) -> None:
    async with open_api(fast_home) as api:
        key = await api.service.create_project("one")
        await fetch_status_code(api, key)
        await api.service.keys.flush()
        await fetch_status_code(api, key)
        opened: list[str] = []
        real = Encryption.decrypt
        monkeypatch.setattr(
            Encryption, "decrypt", lambda self, encrypted, row: opened.append(row) or real(self, encrypted, row)
        )
        for _ in range(5):
            assert await fetch_status_code(api, key) == 200
        assert opened == []
        await api.service.keys.create(key.project_id)  # invalidates the cache
        assert await fetch_status_code(api, key) == 200
        assert opened == [f"access_key/{key.ak}"]


def test_key_cache_enforces_size_limit_and_ttl() -> None:
    cache: _Cache[int] = _Cache()
    for number in range(2000):
        cache.put(str(number), number, mark=1, now_s=0)
    assert [cache.get(str(number), 1, 299) for number in (975, 976, 1999)] == [None, 976, 1999]
    assert cache.get("1999", 1, 300) is None
    assert cache.get("1998", 2, 0) is None


@pytest.mark.sqlite
async def test_encrypted_secret_cannot_be_copied_to_another_row(fast_home: Path, wording) -> None:
    async with open_api(fast_home) as api:
        credentials, other = await api.service.create_project("one"), await api.service.create_project("two")
        with sqlite3.connect(fast_home / "shardlift.db") as database:
            (encrypted,) = database.execute("SELECT secret FROM access_key WHERE ak = ?", [credentials.ak]).fetchone()
            database.execute("UPDATE access_key SET secret = ? WHERE ak = ?", [encrypted, other.ak])
        # An attacker who can write to the database cannot give a key the secret of another key.
        assert await fetch_status_code(api, replace(other, sk=credentials.sk)) == 401
        with pytest.raises(EncryptionError, match=f"access_key/{other.ak}") as raised:
            await api.service.keys.verify_master_key()
        assert raised.value.message.replace(other.ak, "<ak>") == wording


async def test_master_key_file_is_readable_only_by_owner(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        await api.service.keys.verify_master_key()
        assert stat.S_IMODE((fast_home / "master.key").stat().st_mode) == 0o600
    elsewhere = fast_home / "keys" / "mine.key"
    elsewhere.parent.mkdir()
    async with open_api(fast_home / "two", master_key_file=str(elsewhere)) as api:
        await api.service.create_project("one")
        assert elsewhere.exists()
        assert not (fast_home / "two" / "master.key").exists()


async def corrupt_master_key(home: Path, how: str) -> None:
    key = home / "master.key"
    if how == "missing":
        key.unlink()
    elif how == "another":
        key.unlink()
        Encryption(key).prepare()
    elif how == "not ours":
        key.write_text("-----BEGIN PRIVATE KEY-----\n")
    elif how == "open to all":
        key.chmod(0o644)
    else:
        key.write_bytes(b"\xff\xfe")


@pytest.mark.parametrize("how", ["missing", "another", "not ours", "open to all", "no text"])
async def test_invalid_master_key_is_reported_at_startup(fast_home: Path, how: str) -> None:
    async with open_api(fast_home) as api:
        key = await api.service.create_project("one")
    await asyncio.to_thread(shutil.copy, fast_home / "master.key", fast_home / "copy")
    await corrupt_master_key(fast_home, how)
    async with open_api(fast_home) as api:  # requests that need no secret still work
        assert [project.name for project in await api.service.list_projects()] == ["one"]
        with pytest.raises(EncryptionError) as raised:
            await api.service.keys.verify_master_key()
        assert raised.value.remedy
        assert str(fast_home / "master.key") in raised.value.message
        assert raised.value.exit_code == 2
        with pytest.raises(EncryptionError):  # nothing may be encrypted with a second master key
            await api.service.create_project("two")
        assert [project.name for project in await api.service.list_projects()] == ["one"]
        response = await api.call(key, "GET", get_clusters_path(key))
        assert response.status_code == 401
        assert str(fast_home) not in response.text
    (fast_home / "copy").replace(fast_home / "master.key")
    async with open_api(fast_home) as api:
        assert await fetch_status_code(api, key) == 200


@pytest.mark.sqlite
async def test_master_key_can_be_rotated_while_server_is_running(fast_home: Path) -> None:
    async with open_api(fast_home) as server, open_api(fast_home) as command_line:
        key = await server.service.create_project("one")
        rotated = await server.service.keys.rotate(key.ak, 3600)
        assert await fetch_status_code(server, key) == 200
        before = (fast_home / "master.key").read_text()
        old, new, count = await command_line.service.keys.rotate_master_key()
        assert (count, command_line.service.keys.list_master_key_ids()) == (1, (new,))
        assert before.splitlines()[-1] not in (fast_home / "master.key").read_text()
        assert [await fetch_status_code(server, credentials) for credentials in (key, rotated)] == [200, 200]
        # This process started with the old master key, and encrypts with the new one.
        later = await server.service.keys.create(key.project_id)
        with sqlite3.connect(fast_home / "shardlift.db") as database:
            encrypted = [
                secret for row in database.execute("SELECT secret, previous_secret FROM access_key") for secret in row
            ]
        assert {parse_key_id(secret) for secret in encrypted if secret} == {new}
        assert old != new
    async with open_api(fast_home) as api:
        assert [await fetch_status_code(api, credentials) for credentials in (key, rotated, later)] == [200, 200, 200]


async def test_concurrent_master_key_rotation_fails_fast(fast_home: Path) -> None:
    """A rotation must not block on the lock, because a blocked server cannot renew its cluster leases.

    The same server may also be running the rotation that holds the lock.
    """
    async with open_api(fast_home) as api:
        await api.service.create_project("one")
        # The lock library sleeps between its attempts, which would block the event loop.
        with Encryption(fast_home / "master.key").lock(), pytest.MonkeyPatch.context() as patch:
            patch.setattr(time, "sleep", lambda _seconds: pytest.fail("the rotation waits for the lock"))
            with pytest.raises(BusyError):
                await api.service.keys.rotate_master_key()


async def test_keys_survive_interrupted_master_key_rotation(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        key = await api.service.create_project("one")
        Encryption(fast_home / "master.key").begin_rotation()  # simulate a power failure at this point
        later = await api.service.keys.create(key.project_id)
    async with open_api(fast_home) as api:
        assert await api.service.keys.verify_master_key() == 2
        assert [await fetch_status_code(api, credentials) for credentials in (key, later)] == [200, 200]
        assert len(api.service.keys.list_master_key_ids()) == 2
        await api.service.keys.rotate_master_key()
        assert len(api.service.keys.list_master_key_ids()) == 1
        assert [await fetch_status_code(api, credentials) for credentials in (key, later)] == [200, 200]


async def test_repeatedly_failing_rotation_never_drops_master_key_in_use(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        key = await api.service.create_project("one")
        damaged = await api.service.keys.create(key.project_id)
        (master_key_id,) = api.service.keys.list_master_key_ids()
        async with api.service.store.database.write() as connection:
            await connection.execute(
                update(access_key).where(access_key.c.ak == damaged.ak).values(secret=f"v1.{master_key_id}.AAAA")
            )
        for _ in range(20):  # more than the number of keys that the file can hold
            with pytest.raises(EncryptionError):
                await api.service.keys.rotate_master_key()
        assert master_key_id in api.service.keys.list_master_key_ids()

        await api.service.keys.revoke(damaged.ak)
        await api.service.keys.rotate_master_key()
        assert master_key_id not in api.service.keys.list_master_key_ids()
        assert await fetch_status_code(api, key) == 200


def test_unwritable_master_key_path_raises_usage_error(fast_home: Path) -> None:
    with pytest.raises(UsageError) as raised:
        Encryption(fast_home / "nowhere" / "master.key").prepare()
    assert raised.value.field == "SHARDLIFT_MASTER_KEY_FILE"
    assert list(fast_home.iterdir()) == [], "a missing directory may be an unmounted disk"
