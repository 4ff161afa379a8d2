"""Keys of variables and their encoding.

A key is ``None``, a bool, an int, a float, a str, bytes, or a tuple of these. As in a dict, ``1``,
``1.0`` and ``True`` are the same key, while ``'x'`` and ``b'x'`` are different ones.

The encoding is the same in all client libraries. Equal keys have equal bytes, and the order of the
bytes is that of the keys: None, then numbers by value, strs by code points, bytes, and tuples by
their items.

Each part is encoded as a tag and its content. Strs, bytes and tuples end in a zero byte, and a zero
byte inside a str or bytes is followed by 0xff. Tags are neither 0 nor 0xff, so a shorter key sorts
before a longer one that begins with it.
"""

from __future__ import annotations

import math
import operator
from dataclasses import dataclass
from typing import Union

KEY_BYTES_MAX = 1024
"""The longest encoded key, in bytes: the cluster's limit for names."""
DEPTH_MAX = 64
"""The deepest nesting of tuples: more than keys need, and shallow enough for every stack."""
INT_BITS_MAX = 8192
"""The largest int in bits. Most ints are too long for a key from about 7,100 bits on."""

_NONE = 0x01
_NEGATIVE_INFINITY = 0x10
_NEGATIVE = 0x11
_ZERO = 0x12
_POSITIVE = 0x13
_INFINITY = 0x14
_TEXT = 0x20
_BYTES = 0x21
_TUPLE = 0x30
_TEXT_TAG = bytes([_TEXT])
# Ends texts, byte strings and tuples.
_END = b"\x00"
# Follows a zero byte that is data, not a terminator.
_ESCAPE = b"\xff"

# Added to exponents, so that they sort correctly as unsigned numbers.
_BIAS = 0x8000
# Mantissa bits per byte, after the leading 1. A byte's lowest bit says whether more follow.
_GROUP_BITS = 7
# Bits of a float's mantissa, including the leading 1.
_FLOAT_BITS = 53
# Exponent of the lowest bit that a float can have.
_FLOAT_LOWEST = -1074


@dataclass(frozen=True, order=True)
class RawKey:
    """A key from another program whose bytes are not a valid encoding."""

    encoded: bytes

    def __repr__(self) -> str:
        return f"<hex {self.encoded.hex()}>"


Part = Union[None, bool, int, float, str, bytes, tuple["Part", ...]]
"""The value of a key.

Different values can be the same key: a bool equals the int 0 or 1, and a float without a fraction
equals an int.
"""
Key = Union[Part, RawKey]
"""The name of a variable."""


def encode(key: Key) -> bytes:
    """Encodes a key.

    Raises:
        TypeError: the key, or a part of it, has a type that keys cannot have.
        ValueError: the key contains NaN or an int above 8,192 bits, is nested more than 64 levels
            deep, or is longer than 1,024 bytes.
    """
    if isinstance(key, RawKey):
        return key.encoded
    encoded: list[bytes] = []
    _encode_part(key, 0, encoded)
    return _checked(b"".join(encoded))


def encode_prefix(part: Part) -> bytes:
    """Returns the common prefix of all encoded keys that start with this one.

    These are the strs that start with a str, the bytes that start with the same bytes, and the
    tuples that start with the same items. For None and numbers, it is only the key itself. Raises
    TypeError or ValueError for an invalid key.
    """
    encoded = encode(part)
    return encoded[:-1] if isinstance(part, (str, bytes, tuple)) else encoded


def decode(encoded: bytes) -> Key:
    """Decodes a key. Whole numbers become ints, and invalid bytes a :class:`RawKey`."""
    try:
        if encoded[:1] == _TEXT_TAG and encoded.find(_END) == len(encoded) - 1:
            return encoded[1:-1].decode("utf-8", "surrogatepass")  # the usual key, in one step
        return decode_part(encoded)
    except ValueError:
        return RawKey(encoded)


def decode_part(encoded: bytes) -> Part:
    """As :func:`decode`, but raises ValueError for invalid bytes."""
    part, at = _decode_part(encoded, 0, 0)
    if at != len(encoded):
        raise ValueError("not an encoded key: it has extra bytes at the end")
    return part


def _checked(encoded: bytes) -> bytes:
    actual = len(encoded)
    if actual > KEY_BYTES_MAX:
        raise ValueError(f"the key is {actual:,} bytes; the limit is {KEY_BYTES_MAX:,}")
    return encoded


def _encode_part(part: object, depth: int, out: list[bytes]) -> None:
    if part is None:
        out.append(bytes([_NONE]))
    elif isinstance(part, int):
        out.append(_encode_int(operator.index(part)))
    elif isinstance(part, float):
        out.append(_encode_float(part))
    elif isinstance(part, str):
        out += [_TEXT_TAG, _escaped(part.encode("utf-8", "surrogatepass")), _END]
    elif isinstance(part, bytes):
        out += [bytes([_BYTES]), _escaped(part), _END]
    elif isinstance(part, tuple):
        if depth == DEPTH_MAX:
            raise ValueError(f"tuples in a key are nested more than {DEPTH_MAX} levels deep")
        out.append(bytes([_TUPLE]))
        for inner in part:
            _encode_part(inner, depth + 1, out)
        out.append(_END)
    else:
        raise TypeError(
            "a key must be None, a bool, an int, a float, a str, bytes, or a tuple of these, "
            f"not {type(part).__name__}: {part!r:.100}"
        )


def _escaped(data: bytes) -> bytes:
    return data.replace(_END, _END + _ESCAPE)


def _encode_int(number: int) -> bytes:
    bits = number.bit_length()
    if bits > INT_BITS_MAX:
        raise ValueError(f"an int in a key has {bits:,} bits; the limit is {INT_BITS_MAX:,}")
    return _encode_number(number, 0)


def _encode_float(number: float) -> bytes:
    if math.isnan(number):
        raise ValueError("NaN cannot be a key or part of a key")
    if math.isinf(number):
        return bytes([_INFINITY if number > 0 else _NEGATIVE_INFINITY])
    numerator, denominator = number.as_integer_ratio()
    return _encode_number(numerator, 1 - denominator.bit_length())


def _encode_number(signed: int, lowest: int) -> bytes:
    """Encodes ``signed * 2**lowest``.

    The encoding is a sign tag, the exponent of the highest bit, and the lower bits without trailing
    zeros. For a negative number, everything after the tag is complemented.
    """
    if signed == 0:
        return bytes([_ZERO])
    mantissa = abs(signed)
    highest = mantissa.bit_length() - 1
    exponent = highest + lowest
    zeros = (mantissa & -mantissa).bit_length() - 1
    bits = highest - zeros
    groups = max(1, -(-bits // _GROUP_BITS))
    below = ((mantissa >> zeros) ^ (1 << bits)) << (groups * _GROUP_BITS - bits)
    body = bytearray((exponent + _BIAS).to_bytes(2, "big"))
    for later in range(groups - 1, -1, -1):
        group = (below >> (later * _GROUP_BITS)) & 0x7F
        body.append(group << 1 | (later > 0))
    if signed > 0:
        return bytes([_POSITIVE]) + body
    return bytes([_NEGATIVE]) + bytes(0xFF ^ byte for byte in body)


def _byte(encoded: bytes, at: int) -> int:
    if at >= len(encoded):
        raise ValueError("not an encoded key: it is truncated")
    return encoded[at]


def _decode_part(encoded: bytes, at: int, depth: int) -> tuple[Part, int]:
    """The part that begins at ``at``, and where it ends."""
    tag, at = _byte(encoded, at), at + 1
    if tag in _SIMPLE:
        return _SIMPLE[tag], at
    if tag in (_POSITIVE, _NEGATIVE):
        return _decode_number(encoded, at, tag == _NEGATIVE)
    if tag == _TEXT:
        data, at = _unescaped(encoded, at)
        try:
            return data.decode("utf-8", "surrogatepass"), at
        except UnicodeDecodeError as error:
            raise ValueError(f"not an encoded key: a text is not valid UTF-8: {error}") from None
    if tag == _BYTES:
        return _unescaped(encoded, at)
    if tag == _TUPLE and depth < DEPTH_MAX:
        parts: list[Part] = []
        while _byte(encoded, at) != _END[0]:
            part, at = _decode_part(encoded, at, depth + 1)
            parts.append(part)
        return tuple(parts), at + 1
    what = "it is nested too deeply" if tag == _TUPLE else "it has an unknown tag"
    raise ValueError(f"not an encoded key: {what}")


_SIMPLE = {_NONE: None, _NEGATIVE_INFINITY: -math.inf, _ZERO: 0, _INFINITY: math.inf}


def _unescaped(encoded: bytes, at: int) -> tuple[bytes, int]:
    """Unescapes bytes up to their terminator. Returns them and the position after it."""
    pieces: list[bytes] = []
    while True:
        end = encoded.find(_END, at)
        if end < 0:
            raise ValueError("not an encoded key: it is truncated")
        pieces.append(encoded[at:end])
        if encoded[end + 1 : end + 2] != _ESCAPE:
            return _END.join(pieces), end + 1
        at = end + 2


def _decode_number(encoded: bytes, at: int, is_negative: bool) -> tuple[Part, int]:
    flip = 0xFF if is_negative else 0
    exponent = ((_byte(encoded, at) ^ flip) << 8 | (_byte(encoded, at + 1) ^ flip)) - _BIAS
    first = at = at + 2
    mantissa = 1
    while True:
        group, at = _byte(encoded, at) ^ flip, at + 1
        mantissa = mantissa << _GROUP_BITS | group >> 1
        if not group & 1:
            break
    if group == 0 and at - first > 1:
        raise ValueError("not an encoded key: a mantissa ends in zeros")
    mantissa >>= (mantissa & -mantissa).bit_length() - 1
    lowest = exponent - (mantissa.bit_length() - 1)
    sign = -1 if is_negative else 1
    if lowest >= 0:
        if exponent >= INT_BITS_MAX:
            raise ValueError("not an encoded key: an int is too large")
        return sign * (mantissa << lowest), at
    if mantissa.bit_length() > _FLOAT_BITS or lowest < _FLOAT_LOWEST:
        raise ValueError("not an encoded key: a number is neither whole nor a float")
    return sign * math.ldexp(mantissa, lowest), at
