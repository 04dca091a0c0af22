"""Validation of IDs, names and numbers in requests."""

import ipaddress
import re
from typing import Annotated

from pydantic import BeforeValidator, Field

from shardlift.model.values import match_keyword

_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_NAME = re.compile(r"[A-Za-z0-9._:-]{1,128}")
_IPV6_PREFIX_BITS = 64
_INTEGER = re.compile(r"-?[0-9]{1,30}")

UPGRADE_TYPES = {"same": "same", "cross": "cross", "cross-engine": "cross-engine", "crossEngine": "cross-engine"}


def normalize_upgrade_type(word: object) -> object:
    """Return the canonical spelling of an upgrade type, or the value unchanged if it is not recognized."""
    return UPGRADE_TYPES.get(match_keyword(word, UPGRADE_TYPES), word)


def is_uuid(text: str) -> bool:
    return _UUID.fullmatch(text) is not None


def is_valid_ref(text: str) -> bool:
    """Return whether the text is a well-formed ID or name. Malformed values need no database lookup."""
    return _NAME.fullmatch(text) is not None


def normalize_client_address(address: str) -> str:
    """Return the key that identifies a client: its IPv4 address, or the /64 network of its IPv6 address."""
    try:
        parsed = ipaddress.ip_address(address)
    except ValueError:
        return "unknown"
    if isinstance(parsed, ipaddress.IPv6Address):
        if parsed.ipv4_mapped is not None:
            return str(parsed.ipv4_mapped)
        return str(ipaddress.ip_network((parsed, _IPV6_PREFIX_BITS), strict=False))
    return str(parsed)


def _validate_integer(value: object) -> object:
    if isinstance(value, str) and not _INTEGER.fullmatch(value):
        raise ValueError("must be a whole number")
    return value


# By default, pydantic would accept "1.0", " 1 " and "1_0" as integers.
IntegerValidator = BeforeValidator(_validate_integer)
PageSize = Annotated[int, Field(ge=1, le=1000)]
StartIndex = Annotated[int, Field(ge=1, le=2**31 - 1)]
