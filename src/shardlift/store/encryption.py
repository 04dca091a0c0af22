"""AES-256-GCM encryption of secrets in the database. The master key is stored in a separate file.

An encrypted value has the form `v1.KEYID.BASE64(nonce + ciphertext)`. The associated data identifies its row, so a
value copied to another row cannot be decrypted. The key ID is a digest of the key, so a wrong key file is detected
before decryption.

The file can contain several keys, one per line. The first one encrypts, and the others only decrypt. This makes
rotation crash-safe: the old key stays in the file until no secret needs it.
"""

import base64
import binascii
import hashlib
import os
import re
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from filelock import Timeout
from sqlalchemy import Connection, select

from shardlift.config.state_dir import create_file_lock, write_private_file
from shardlift.config.text_files import decode_text
from shardlift.errors import BusyError, ShardliftError, UsageError
from shardlift.messages.quoting import command
from shardlift.messages.remedy import advise
from shardlift.store.tables import access_key, cluster, host_command

_PREFIX = "v1."
_KEY_BYTES = 32
_NONCE_BYTES = 12
_LOCK_TIMEOUT_S = 10
_KEYS_MAX = 16
_LINE = re.compile(r"[A-Za-z0-9+/]{43}=")
_HEADER = (
    "# Shardlift master keys, base64. The first one encrypts, the others only decrypt.\n"
    "# Without this file no signature can be checked: keep a copy apart from the database's.\n"
)


class EncryptionError(ShardliftError):
    """The master key is missing, or does not decrypt the secrets in the database."""

    code = "master_key"
    exit_code = 2


class Encryption:
    """Encryption and decryption of secrets with the keys in a master key file, which is read on first use."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._keys: dict[str, AESGCM] = {}
        self._active_key_id = ""
        self._file_signature: tuple[int, int, int] | None = None

    def prepare(self, needed: frozenset[str] = frozenset()) -> str:
        """Load the master keys and return the active key's ID. Create a missing key file if no secret needs it.

        `needed` holds the IDs of the keys that existing secrets use. Raises EncryptionError if one of them is missing.
        """
        if not self.path.exists():
            if needed:
                raise self._build_error(
                    f"the master key {self.path} is missing, and the secrets in the database are encrypted with it",
                    remedy="restore the file from your copy, or set SHARDLIFT_MASTER_KEY_FILE to it; if it is lost, "
                    "see `shardlift docs production#lost-master-key`",
                )
            if not self.path.parent.is_dir():
                raise self._make_write_error("its directory does not exist")
            with self.lock():
                if not self.path.exists():
                    self._write_keys([AESGCM.generate_key(bit_length=_KEY_BYTES * 8)])
        self._reload_keys()
        missing = sorted(needed - self._keys.keys())
        if missing:
            raise self._build_error(
                f"{self.path} does not contain the master key {missing[0]}, which encrypts the secrets in the database",
                remedy="use the file that belongs to this state directory; always copy a state directory together "
                "with its master key",
            )
        return self._active_key_id

    def list_key_ids(self) -> tuple[str, ...]:
        """Return the IDs of all master keys, starting with the active one."""
        self._reload_keys()
        return tuple(self._keys)

    def encrypt(self, secret: str, row: str) -> str:
        """Encrypt a secret with the active master key, and bind it to the database row identified by `row`."""
        self._reload_keys()
        nonce = os.urandom(_NONCE_BYTES)
        encrypted = nonce + self._keys[self._active_key_id].encrypt(nonce, secret.encode(), row.encode())
        return f"{_PREFIX}{self._active_key_id}.{base64.b64encode(encrypted).decode()}"

    def decrypt(self, encrypted: str, row: str) -> str:
        """Decrypt a secret. Raises EncryptionError if the key is missing, or the ciphertext or row does not match."""
        key_id = parse_key_id(encrypted)
        if key_id is None:
            raise EncryptionError(
                f"the secret of {row} is not encrypted", remedy=advise("start `shardlift serve` once")
            )
        if key_id not in self._keys:
            self._reload_keys()  # another process may have rotated the master key since
        key = self._keys.get(key_id)
        if key is None:
            raise EncryptionError(
                f"{self.path} does not contain the master key {key_id}",
                remedy="use the file that belongs to this state directory",
            )
        try:
            raw = base64.b64decode(encrypted.rpartition(".")[2], validate=True)
            return key.decrypt(raw[:_NONCE_BYTES], raw[_NONCE_BYTES:], row.encode()).decode()
        except InvalidTag, binascii.Error, ValueError:
            raise EncryptionError(
                f"the secret of {row} was modified in the database: its master key cannot decrypt it",
                remedy="revoke that key and create a new one",
            ) from None

    def begin_rotation(self) -> tuple[str, str]:
        """Add a new active master key, and return the old and new key IDs.

        The caller must re-encrypt all secrets and then call `end_rotation`, holding `lock` throughout. If the process
        crashes in between, all secrets can still be decrypted, and that rotation must be finished before the next one.
        """
        before = self._read_keys()
        new = AESGCM.generate_key(bit_length=_KEY_BYTES * 8)
        self._write_keys([new, *before])
        self._reload_keys()
        return _compute_key_id(before[0]), _compute_key_id(new)

    def end_rotation(self) -> None:
        """Remove the old master keys from the file. Call this only when no secret needs them."""
        self._write_keys(self._read_keys()[:1])
        self._reload_keys()

    @contextmanager
    def lock(self, timeout_s: float = _LOCK_TIMEOUT_S) -> Iterator[None]:
        """Lock the file, so that only one process changes it at a time. Raises BusyError after `timeout_s`."""
        try:
            lock = create_file_lock(self.path.with_name(self.path.name + ".lock"))
            lock.acquire(timeout=timeout_s)
        except Timeout:
            raise BusyError(
                f"another process is changing the master key {self.path}",
                remedy="wait for it to finish, then try again",
            ) from None
        except OSError as error:
            raise self._make_write_error(error.strerror or str(error)) from None
        try:
            yield
        finally:
            lock.release()

    def _reload_keys(self) -> None:
        """Reload the key file if it has changed."""
        try:
            info = self.path.stat()
        except OSError as error:
            raise self._make_read_error(error.strerror or str(error)) from None
        signature = (info.st_ino, info.st_mtime_ns, info.st_size)
        if signature == self._file_signature:
            return
        if stat.S_IMODE(info.st_mode) & 0o027:
            raise self._build_error(
                f"other users can read or change the master key {self.path}",
                remedy=advise(
                    "run `{}`; if it may have been exposed, also run `shardlift masterkey rotate`",
                    command("chmod 600 {}", self.path),
                ),
            )
        keys = self._read_keys()
        self._keys = {_compute_key_id(key): AESGCM(key) for key in keys}
        self._active_key_id = _compute_key_id(keys[0])
        self._file_signature = signature

    def _read_keys(self) -> list[bytes]:
        try:
            text = decode_text(self.path.read_bytes(), "replace")  # a comment can be in any encoding
        except OSError as error:
            raise self._make_read_error(error.strerror or str(error)) from None
        except ValueError as error:
            raise self._make_read_error(str(error)) from None
        lines = [line.strip() for line in text.splitlines()]
        lines = [line for line in lines if line and not line.startswith("#")]
        if not 0 < len(lines) <= _KEYS_MAX or not all(_LINE.fullmatch(line) for line in lines):
            raise self._make_read_error("each line must contain 32 bytes in base64")
        return [base64.b64decode(line) for line in lines]

    def _write_keys(self, keys: list[bytes]) -> None:
        text = _HEADER + "".join(base64.b64encode(key).decode() + "\n" for key in keys)
        try:
            write_private_file(self.path, text)
        except OSError as error:
            raise self._make_write_error(error.strerror or str(error)) from None

    def _make_write_error(self, reason: str) -> UsageError:
        return UsageError(
            f"Shardlift cannot write the master key {self.path}: {reason}",
            field="SHARDLIFT_MASTER_KEY_FILE",
            value=str(self.path),
            remedy="set SHARDLIFT_MASTER_KEY_FILE to a file in a writable directory",
        )

    def _make_read_error(self, reason: str) -> EncryptionError:
        return self._build_error(
            f"Shardlift cannot use the master key {self.path}: {reason}",
            remedy="restore the file from your copy; see `shardlift docs production#lost-master-key`",
        )

    def _build_error(self, message: str, remedy: str) -> EncryptionError:
        return EncryptionError(message, field="SHARDLIFT_MASTER_KEY_FILE", value=str(self.path), remedy=remedy)


def parse_key_id(encrypted: str) -> str | None:
    """Return the ID of the master key that encrypted a value, or None if the value is not encrypted."""
    parts = encrypted.split(".")
    return parts[1] if encrypted.startswith(_PREFIX) and len(parts) == 3 else None  # noqa: PLR2004


def _compute_key_id(key: bytes) -> str:
    return hashlib.sha256(b"shardlift master key id\0" + key).hexdigest()[:16]


_ENCRYPTED = (
    access_key.c.secret,
    access_key.c.previous_secret,
    cluster.c.traffic_hook_sealed,
    cluster.c.access,
    host_command.c.argv,
)


def load_used_key_ids(connection: Connection) -> frozenset[str]:
    """Return the IDs of all master keys that the secrets in the database are encrypted with."""
    key_ids: set[str] = set()
    for column in _ENCRYPTED:
        for encrypted in connection.execute(select(column).where(column.is_not(None))).scalars():
            key_ids |= {key_id} if (key_id := parse_key_id(encrypted)) is not None else set()
    return frozenset(key_ids)
