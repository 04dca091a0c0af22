"""Tests for the parsers of the engines' binary files, with real files and with mutations of them."""

import random
import zlib
from functools import partial

import pytest

from shardlift.diagnosis.byte_reader import ByteReader, FormatError
from shardlift.diagnosis.metadata_files import parse_commit, parse_index_state, parse_keystore_header, parse_node_state
from shardlift.diagnosis.smile import decode_smile
from tests.support.diagnosis.recordings import list_recorded_files

PARSERS = {
    "segments_": parse_commit,
    "node-": parse_node_state,
    "state-": parse_index_state,
    "elasticsearch.keystore": partial(parse_keystore_header, name="elasticsearch.keystore"),
}


def decode(body):
    return decode_smile(ByteReader(b":)\n\x05" + body))


@pytest.mark.parametrize("prefix", PARSERS)
def test_mutated_files_are_parsed_or_rejected_cleanly(prefix):
    generator = random.Random(prefix)
    files = list_recorded_files(prefix)
    outcomes = set()
    for _ in range(5000):
        content = bytearray(generator.choice(files)[:-8])
        for _ in range(generator.randint(1, 3)):
            start = generator.randrange(len(content) + 1)
            content[start : start + generator.choice((0, 1, 1, 2, 300))] = generator.randbytes(generator.randint(0, 2))
        try:  # a correct checksum lets the mutation reach the rest of the parser
            PARSERS[prefix](bytes(content) + zlib.crc32(content).to_bytes(8))
            outcomes.add("parsed")
        except FormatError:
            outcomes.add("rejected")
    assert outcomes == {"parsed", "rejected"}


def test_corrupt_or_truncated_lucene_commit_is_rejected():
    commit = next(content for content in list_recorded_files("segments_") if b"node_version" in content)
    assert parse_commit(commit).written_by
    for position, byte in enumerate(commit):
        for damaged in (commit[:position], commit[:position] + bytes([byte ^ 1]) + commit[position + 1 :]):
            with pytest.raises(FormatError):
                parse_commit(damaged)


def test_smile_decoder_resets_shared_key_table_after_1024_entries():
    keys = b"".join(b"\x83%04d\xc0" % number for number in range(1025))
    assert decode(b"\xf8\xfa" + keys + b"\xfb\xfa\x40\xc1\xfb\xf9")[1] == {"1024": -1}
    assert decode(b"\xf8\xfa" + keys[:-6] + b"\xfb\xfa\x33\xff\x23\xfb\xf9")[1] == {"1023": True}


@pytest.mark.parametrize(
    "body", [b"\xf8" * 100_000, b"\x24" + b"\x7f" * 100_000, b"\xe0abc", b"\xfa\x40\xc0\xfb"], ids=len
)
def test_smile_decoder_rejects_oversized_or_malformed_input(body):
    with pytest.raises(FormatError):
        decode(body)
