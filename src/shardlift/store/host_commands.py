"""Encrypted storage of host commands. A stored policy has only the program, and the ID of the whole command."""

import json
import uuid
from contextlib import suppress
from dataclasses import replace

from sqlalchemy import insert, select, true, update
from sqlalchemy.ext.asyncio import AsyncConnection

from shardlift.model import Policy
from shardlift.model.secret_arguments import hide_arguments
from shardlift.store.database import Database, StoreError, fetch_value
from shardlift.store.encryption import Encryption, EncryptionError, load_used_key_ids, parse_key_id
from shardlift.store.tables import host_command

_IS_PLAIN = host_command.c.argv.startswith("[")


class HostCommandStore:
    def __init__(self, database: Database, encryption: Encryption) -> None:
        self._database = database
        self._encryption = encryption

    async def seal(self, cluster_id: str, policy: Policy) -> Policy:
        """Store the policy's host command if it has arguments, and return the policy without them."""
        if policy.host_command_id or not policy.host_command[1:]:
            return policy
        command_id = uuid.uuid4().hex
        async with self._database.write() as connection:
            self._encryption.prepare(await connection.run_sync(load_used_key_ids))
            argv = self._encryption.encrypt(json.dumps(policy.host_command), _format_label(command_id))
            await connection.execute(insert(host_command).values(id=command_id, cluster_id=cluster_id, argv=argv))
        return replace(policy, host_command=hide_arguments(policy.host_command), host_command_id=command_id)

    async def read(self, policy: Policy) -> tuple[str, ...]:
        """Return the policy's host command with its arguments. Raises EncryptionError."""
        if not policy.host_command_id:
            return policy.host_command
        query = select(host_command.c.argv).where(host_command.c.id == policy.host_command_id)
        if (argv := await fetch_value(self._database, query)) is None:
            raise EncryptionError(
                f"the arguments of {policy.host_command[0]} were deleted together with the master key",
                remedy="abort the task, and start a new one",
            )
        return tuple(json.loads(_decrypt(self._encryption, policy.host_command_id, argv)))

    async def encrypt_migrated(self) -> None:
        """Encrypt the commands that a migration has moved here, because a migration has no master key."""
        if await fetch_value(self._database, select(true()).where(_IS_PLAIN).limit(1)) is None:
            return
        with suppress(EncryptionError, StoreError):  # the next start tries again
            async with self._database.write() as connection:
                self._encryption.prepare(await connection.run_sync(load_used_key_ids))
                await reencrypt_host_commands(connection, self._encryption)
            await self._database.purge(keep_backups=True)


async def reencrypt_host_commands(connection: AsyncConnection, encryption: Encryption) -> None:
    """Encrypt all host commands with the active master key."""
    for row in (await connection.execute(select(host_command))).all():
        argv = encryption.encrypt(_decrypt(encryption, row.id, row.argv), _format_label(row.id))
        await connection.execute(update(host_command).where(host_command.c.id == row.id).values(argv=argv))


def _decrypt(encryption: Encryption, command_id: str, argv: str) -> str:
    return argv if parse_key_id(argv) is None else encryption.decrypt(argv, _format_label(command_id))


def _format_label(command_id: str) -> str:
    return f"host_command/{command_id}"
