"""HPACK against another implementation of it, in both directions, and blocks that no client should send."""

from __future__ import annotations

import hpack
import pytest
from hpack.huffman_table import decode_huffman
from hypothesis import given
from hypothesis import strategies as st

from etcray.protocol.header_compression import (
    LIST_BYTES_MAX,
    TABLE_BYTES_MAX,
    HeaderDecoder,
    HeaderError,
    RequestEncoder,
    ResponseEncoder,
)

NAMES = st.sampled_from((":path", ":method", "te", "grpc-timeout", "user-agent", "x-" + "n" * 200))
VALUES = st.sampled_from((b"", b"POST", b"/a", b"4999857u")) | st.binary(max_size=300).map(
    lambda value: value.translate(None, b"\r\n\0")
)
BLOCKS = st.lists(st.lists(st.tuples(NAMES, VALUES), max_size=8), max_size=12)


@pytest.mark.slow
@given(blocks=BLOCKS, huffman=st.booleans(), sizes=st.lists(st.integers(0, TABLE_BYTES_MAX), max_size=12))
def test_requests_are_read_as_they_were_written(
    blocks: list[list[tuple[str, bytes]]], huffman: bool, sizes: list[int]
) -> None:
    encoder, decoder = hpack.Encoder(), HeaderDecoder()
    for number, fields in enumerate(blocks):
        if number < len(sizes):
            encoder.header_table_size = sizes[number]
        block = encoder.encode([(name.encode(), value) for name, value in fields], huffman=huffman)
        assert decoder.decode(block) == fields


@given(st.binary(max_size=40))
def test_any_bytes_mean_in_huffmans_code_what_they_mean_to_the_library(text: bytes) -> None:
    block = b"\x00\x01a" + bytes([0x80 | len(text)]) + text
    try:
        value = decode_huffman(text)
    except hpack.HPACKDecodingError:
        with pytest.raises(HeaderError):
            HeaderDecoder().decode(block)
    else:
        assert HeaderDecoder().decode(block) in ([("a", value)], [("", b"a" + value)])


def test_repeated_block_is_steady_until_the_table_changes() -> None:
    encoder, decoder = hpack.Encoder(), HeaderDecoder()
    fields = [(":path", b"/a"), ("te", b"trailers")]
    steady = []
    for _ in range(3):
        assert decoder.decode(encoder.encode(fields)) == fields
        steady.append(decoder.is_steady)
    assert steady == [False, True, True]


@pytest.mark.parametrize(
    "block",
    [
        b"\x80",  # field 0
        b"\xff\xff\xff\xff\xff\xff\xff\xff",  # a number without an end
        b"\xbe",  # a field that the table does not have
        b"\x40",  # a name is missing
        b"\x40\x05abc",  # ... is cut off
        b"\x40\x83\xff\xff\xff\x01a",  # ... is no Huffman code
        b"\x3f\xe2\x1f",  # a table larger than permitted
        b"\x88\x20",  # a change of its size behind a field
    ],
)
def test_broken_block_is_an_error(block: bytes) -> None:
    with pytest.raises(HeaderError):
        HeaderDecoder().decode(block)


@pytest.mark.parametrize("block", [b"\x40\x01A\x01a", b"\x40\x01a\x02\r\n", b"\x00\x01a\x01\0"])
def test_field_that_no_request_may_have_loses_its_name(block: bytes) -> None:
    assert HeaderDecoder().decode(block)[0][0] == ""


def test_small_block_that_means_very_much_is_cut_off() -> None:
    decoder = HeaderDecoder()
    value = b"x" * 3000
    decoder.decode(hpack.Encoder().encode([("a", value)], huffman=False))
    fields = decoder.decode(b"\xbe" * 10_000)
    assert decoder.is_too_large
    assert len(fields) * len(value) <= LIST_BYTES_MAX


@given(
    steps=st.lists(
        st.sampled_from(("head", "success", "other")) | st.sampled_from((0, 50, 141, 142, 4096, 2**31)),
        max_size=30,
    )
)
def test_responses_are_read_as_they_were_written(steps: list[str | int]) -> None:
    """The client may wish for another size of its table at any time."""
    encoder, decoder = ResponseEncoder(), hpack.Decoder()
    for step in steps:
        if isinstance(step, int):
            encoder.set_table_bytes(step)
            decoder.max_allowed_table_size = min(step, TABLE_BYTES_MAX)
            continue
        if step == "head":
            block = encoder.grpc_head()
            expected = [(":status", "200"), ("content-type", "application/grpc")]
        elif step == "success":
            block, expected = encoder.grpc_success(), [("grpc-status", "0")]
        else:
            expected = [("grpc-status", "13"), ("grpc-message", "m" * 300)]
            block = encoder.encode(expected, 404)
            expected = [(":status", "404"), *expected]
        decoded = decoder.decode(block, raw=True)
        assert [*decoded] == [(name.encode(), value.encode()) for name, value in expected]


TEXTS = st.sampled_from(("", "POST", "/a", "t" * 100, "t" * 3000, "t" * 5000)) | st.text(max_size=9)


@given(st.lists(st.lists(st.tuples(NAMES, TEXTS), max_size=6) | st.sampled_from((0, 50, 200, 4096, 2**31))))
def test_the_clients_requests_are_read_as_they_were_written(steps):
    """The server may set another size of its table at any time."""
    encoder, decoder = RequestEncoder(), hpack.Decoder()
    for step in steps:
        if isinstance(step, int):
            encoder.set_table_bytes(step)
            decoder.max_allowed_table_size = min(step, TABLE_BYTES_MAX)
            continue
        block = encoder.encode(step)
        for _ in range(1 + encoder.is_steady):
            assert decoder.decode(block) == step


def test_a_repeated_request_is_steady_at_both_ends():
    encoder, decoder = RequestEncoder(), HeaderDecoder()
    for is_repeated in (False, True):
        block = encoder.encode([(":method", "POST"), (":path", "/a"), ("token", "t" * 1000)])
        decoder.decode(block)
        assert encoder.is_steady == decoder.is_steady == is_repeated
    assert len(block) == 3


def test_usual_answer_is_three_bytes_of_header_fields() -> None:
    encoder = ResponseEncoder()
    encoder.grpc_head(), encoder.grpc_success()
    assert (encoder.grpc_head(), encoder.grpc_success()) == (b"\x88\xbf", b"\xbe")
