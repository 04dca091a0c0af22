"""Tests for creating, rotating and revoking keys, and for the encryption of their secrets in the database."""

from __future__ import annotations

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
from shardlift.store.encryption import Encryption, EncryptionError, key_id_of
from shardlift.store.keys import token_digest
from shardlift.store.tables import access_key
from tests.support.api.api_client import ApiClient, clusters, open_api
from tests.support.api.page_client import with_token

pytestmark = pytest.mark.databases


async def status(api: ApiClient, who, **more) -> int:
    return (await api.call(who, "GET", clusters(who), **more)).status_code


async def test_a_project_has_several_keys_and_none_is_shown_again(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        first = await api.service.create_project("one")
        second = await api.service.keys.create(first.project_id, "terraform")
        assert [await status(api, who, token=token) for who in (first, second) for token in (False, True)] == [200] * 4
        rows = await api.service.keys.list(first.project_id)
        assert [(row.ak, row.name) for row in rows] == [(first.ak, ""), (second.ak, "terraform")]
        listed = await api.call(first, "GET", "/api/v1/keys")
        assert [key["ak"] for key in listed.json()["keys"]] == [first.ak, second.ak]
        for secret in (first.sk, first.token, second.sk, second.token):
            assert secret not in str(rows) + listed.text


@pytest.mark.sqlite
def test_a_command_makes_a_key_that_may_only_look(shardlift, fast_home: Path) -> None:
    assert shardlift("project", "create", "one")[0] == 0
    (fast_home / "credentials.toml").unlink()
    made = shardlift("key", "create", "--viewer", "--json")[1]
    assert not (fast_home / "credentials.toml").exists(), "it does not become the key of the home"
    assert [one["ak"] for one in shardlift("key", "list", "--json")[1]["keys"] if one["viewer"]] == [made["ak"]]
    assert " viewer " in shardlift("key", "list")[1]


async def test_a_viewer_stays_one_and_an_older_process_knows_none_of_its_secrets(fast_home: Path) -> None:
    """An older server must not be able to authenticate a read-only key.

    Older versions compare a token's digest with the stored digests, and use the stored secret as the SK.
    """
    async with open_api(fast_home) as api:
        keys, database = api.service.keys, api.service.store.database
        project_id = (await api.service.create_project("one")).project_id
        with pytest.raises(UsageError, match="cannot be an administrator key"):
            await keys.create(project_id, administrator=True, viewer=True)
        first = await keys.create(project_id, viewer=True)
        second = await keys.rotate(first.ak)
        await keys.rotate_master()
        for who, token in product((first, second), (False, True)):
            assert await status(api, who, token=token) == 200
            assert (await api.call(who, "POST", "/api/v1/tasks/any/pause", token=token)).status_code == 403
            assert (await (await with_token(api, who.token)).who()).endswith(", viewer")

        async with database.read() as connection:
            row = (await connection.execute(select(access_key).where(access_key.c.ak == first.ak))).one()
        encryption = Encryption(api.service.settings.master_key_path)
        known = {encryption.open(one, f"access_key/{row.ak}") for one in (row.secret, row.previous_secret)}
        known |= {row.token_sha256, row.previous_token_sha256}
        assert not known & {one for who in (first, second) for one in (who.sk, token_digest(who.token))}
        rotated_by_it = update(access_key).where(access_key.c.ak == row.ak).values(token_sha256=token_digest("new"))
        with pytest.raises((IntegrityError, ShardliftError), match="ck_access_key_viewer"):
            async with database.write() as connection:
                await connection.execute(rotated_by_it)


@pytest.mark.sqlite
async def test_an_old_secret_counts_to_the_end_of_its_overlap(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        old = await api.service.create_project("one")
        new = await api.service.keys.rotate(old.ak, 3600)
        assert (new.ak, new.project) == (old.ak, "one")
        assert {new.sk, new.token}.isdisjoint({old.sk, old.token})
        api.clock.forward(3599)
        assert [await status(api, who, token=token) for who in (old, new) for token in (False, True)] == [200] * 4
        api.clock.forward(1)
        assert [await status(api, old), await status(api, old, token=True)] == [401, 401]
        assert [await status(api, new), await status(api, new, token=True)] == [200, 200]
        assert (await api.service.keys.list())[0].previous_until is None
        await api.service.keys.check()  # as a server does at startup
        with sqlite3.connect(fast_home / "shardlift.db") as database:
            assert database.execute("SELECT previous_secret, previous_token_sha256 FROM access_key").fetchall() == [
                (None, None)
            ]


async def test_a_second_rotation_ends_what_the_first_one_left(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        first = await api.service.create_project("one")
        second = await api.service.keys.rotate(first.ak, 3600)
        third = await api.service.keys.rotate(first.ak.lower(), 0)
        assert [await status(api, who) for who in (first, second, third)] == [401, 401, 200]


@pytest.mark.parametrize("overlap_s", [-1, 30 * 24 * 3600 + 1])
async def test_an_overlap_has_limits(fast_home: Path, overlap_s: int) -> None:
    async with open_api(fast_home) as api:
        made = await api.service.create_project("one")
        with pytest.raises(UsageError) as refused:
            await api.service.keys.rotate(made.ak, overlap_s)
        assert refused.value.field == "overlap_s"
        assert await status(api, made) == 200


async def test_a_revoked_key_ends_at_once_in_every_process(fast_home: Path) -> None:
    async with open_api(fast_home) as api, open_api(fast_home) as other:
        first = await api.service.create_project("one")
        second = await api.service.keys.create(first.project_id)
        assert [await status(other, second), await status(other, second, token=True)] == [200, 200]
        await api.service.keys.revoke(second.ak)
        assert [await status(one, second) for one in (api, other)] == [401, 401]
        assert [await status(one, second, token=True) for one in (api, other)] == [401, 401]
        assert await status(other, first) == 200


async def test_the_last_key_needs_a_confirmation(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        made = await api.service.create_project("one")
        other = await api.service.create_project("two")
        with pytest.raises(UsageError, match="last key of project one"):
            await api.service.keys.revoke(made.ak)
        with pytest.raises(NotFoundError):  # the key belongs to a different project
            await api.service.keys.revoke(made.ak, other.project_id, last=True)
        assert await status(api, made) == 200
        await api.service.keys.revoke(made.ak, last=True)
        assert await status(api, made) == 401


async def test_shardlift_records_the_use_of_a_key_once_a_minute(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        made = await api.service.create_project("one")

        async def last_used() -> object:
            await api.service.keys.flush()
            return (await api.service.keys.list())[0].last_used_at

        assert await last_used() is None
        await api.call(replace(made, sk="wrong"), "GET", clusters(made))
        assert await last_used() is None, "a refused request is no use"
        began = api.clock.now()
        for forward in (0, 30, 29):
            api.clock.forward(forward)
            await status(api, made)
            assert await last_used() == began
        api.clock.forward(1)
        await status(api, made)
        assert await last_used() == api.clock.now()


async def test_no_request_reads_or_decrypts_what_has_not_changed(fast_home: Path, monkeypatch) -> None:
    async with open_api(fast_home) as api:
        made = await api.service.create_project("one")
        await status(api, made)
        await api.service.keys.flush()
        await status(api, made)
        opened: list[str] = []
        real = Encryption.open
        monkeypatch.setattr(
            Encryption, "open", lambda self, encrypted, row: opened.append(row) or real(self, encrypted, row)
        )
        for _ in range(5):
            assert await status(api, made) == 200
        assert opened == []
        await api.service.keys.create(made.project_id)  # invalidates the cache
        assert await status(api, made) == 200
        assert opened == [f"access_key/{made.ak}"]


def test_the_cache_of_keys_has_limits_in_number_and_time() -> None:
    kept: _Cache[int] = _Cache()
    for number in range(2000):
        kept.put(str(number), number, mark=1, now_s=0)
    assert [kept.get(str(number), 1, 299) for number in (975, 976, 1999)] == [None, 976, 1999]
    assert kept.get("1999", 1, 300) is None
    assert kept.get("1998", 2, 0) is None


@pytest.mark.sqlite
async def test_secrets_are_bound_to_their_row(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        mine, other = await api.service.create_project("one"), await api.service.create_project("two")
        with sqlite3.connect(fast_home / "shardlift.db") as database:
            (encrypted,) = database.execute("SELECT secret FROM access_key WHERE ak = ?", [mine.ak]).fetchone()
            database.execute("UPDATE access_key SET secret = ? WHERE ak = ?", [encrypted, other.ak])
        # An attacker who can write to the database cannot give a key the secret of another key.
        assert await status(api, replace(other, sk=mine.sk)) == 401
        with pytest.raises(EncryptionError, match=f"access_key/{other.ak} was modified in the database"):
            await api.service.keys.check()


async def test_only_the_owner_can_read_the_master_key(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        await api.service.keys.check()
        assert stat.S_IMODE((fast_home / "master.key").stat().st_mode) == 0o600
    elsewhere = fast_home / "keys" / "mine.key"
    elsewhere.parent.mkdir()
    async with open_api(fast_home / "two", master_key_file=str(elsewhere)) as api:
        await api.service.create_project("one")
        assert elsewhere.exists()
        assert not (fast_home / "two" / "master.key").exists()


async def damage(home: Path, how: str) -> None:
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
async def test_a_wrong_master_key_is_reported_at_the_start(fast_home: Path, how: str) -> None:
    async with open_api(fast_home) as api:
        made = await api.service.create_project("one")
    await asyncio.to_thread(shutil.copy, fast_home / "master.key", fast_home / "copy")
    await damage(fast_home, how)
    async with open_api(fast_home) as api:  # requests that need no secret still work
        assert [project.name for project in await api.service.projects()] == ["one"]
        with pytest.raises(EncryptionError) as raised:
            await api.service.keys.check()
        assert raised.value.remedy
        assert str(fast_home / "master.key") in raised.value.message
        assert raised.value.exit_code == 2
        with pytest.raises(EncryptionError):  # nothing may be encrypted with a second master key
            await api.service.create_project("two")
        assert [project.name for project in await api.service.projects()] == ["one"]
        answer = await api.call(made, "GET", clusters(made))
        assert answer.status_code == 401
        assert str(fast_home) not in answer.text
    (fast_home / "copy").replace(fast_home / "master.key")
    async with open_api(fast_home) as api:
        assert await status(api, made) == 200


@pytest.mark.sqlite
async def test_the_master_key_rotates_under_a_running_server(fast_home: Path) -> None:
    async with open_api(fast_home) as server, open_api(fast_home) as command_line:
        made = await server.service.create_project("one")
        rotated = await server.service.keys.rotate(made.ak, 3600)
        assert await status(server, made) == 200
        before = (fast_home / "master.key").read_text()
        old, new, count = await command_line.service.keys.rotate_master()
        assert (count, command_line.service.keys.master_ids()) == (1, (new,))
        assert before.splitlines()[-1] not in (fast_home / "master.key").read_text()
        assert [await status(server, who) for who in (made, rotated)] == [200, 200]
        # This process started with the old master key, and encrypts with the new one.
        later = await server.service.keys.create(made.project_id)
        with sqlite3.connect(fast_home / "shardlift.db") as database:
            encrypted = [
                one for row in database.execute("SELECT secret, previous_secret FROM access_key") for one in row
            ]
        assert {key_id_of(one) for one in encrypted if one} == {new}
        assert old != new
    async with open_api(fast_home) as api:
        assert [await status(api, who) for who in (made, rotated, later)] == [200, 200, 200]


async def test_a_rotation_does_not_stop_the_server_to_wait_for_another_one(fast_home: Path) -> None:
    """A rotation must not block on the lock, because a blocked server cannot renew its cluster leases.

    The same server may also be running the rotation that holds the lock.
    """
    async with open_api(fast_home) as api:
        await api.service.create_project("one")
        with Encryption(fast_home / "master.key").lock():
            began_s = time.monotonic()
            with pytest.raises(BusyError):
                await api.service.keys.rotate_master()
            assert time.monotonic() - began_s < api.service.settings.cluster_lease_s


async def test_a_rotation_that_was_cut_short_costs_nothing(fast_home: Path) -> None:
    async with open_api(fast_home) as api:
        made = await api.service.create_project("one")
        Encryption(fast_home / "master.key").begin_rotation()  # simulate a power failure at this point
        later = await api.service.keys.create(made.project_id)
    async with open_api(fast_home) as api:
        assert await api.service.keys.check() == 2
        assert [await status(api, who) for who in (made, later)] == [200, 200]
        assert len(api.service.keys.master_ids()) == 2
        await api.service.keys.rotate_master()
        assert len(api.service.keys.master_ids()) == 1
        assert [await status(api, who) for who in (made, later)] == [200, 200]


def test_a_master_key_that_cannot_be_written_is_named(fast_home: Path) -> None:
    with pytest.raises(UsageError) as raised:
        Encryption(fast_home / "nowhere" / "master.key").prepare()
    assert raised.value.field == "SHARDLIFT_MASTER_KEY_FILE"
    assert list(fast_home.iterdir()) == [], "a folder that is not there may be a disk that is not mounted"
