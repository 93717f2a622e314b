"""The part of Protobuf's wire format that etcd's API uses: unsigned integers and bytes."""

from collections.abc import Mapping, Sequence

VARINT, LENGTH_DELIMITED = 0, 2


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def encode(fields: Mapping[int, int | bytes | Sequence[bytes] | None]) -> bytes:
    """Encodes values by field number. A sequence is a repeated field, and None is left out."""
    parts: list[bytes] = []
    for number, value in fields.items():
        if isinstance(value, int):
            parts += varint(number << 3 | VARINT), varint(value)
        elif value is not None:
            for item in [value] if isinstance(value, bytes) else value:
                parts += varint(number << 3 | LENGTH_DELIMITED), varint(len(item)), item
    return b"".join(parts)


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Returns the number, and the position after it."""
    number = shift = 0
    while data[at] & 0x80:
        number |= (data[at] & 0x7F) << shift
        at, shift = at + 1, shift + 7
    return number | data[at] << shift, at + 1


class Message:
    """The fields of one message, by number. A missing field has its default."""

    def __init__(self, data: bytes) -> None:
        self._integers: dict[int, int] = {}
        self._items: dict[int, list[bytes]] = {}
        at = 0
        while at < len(data):
            tag, at = read_varint(data, at)
            value, at = read_varint(data, at)
            if tag & 7 == LENGTH_DELIMITED:
                self._items.setdefault(tag >> 3, []).append(data[at : at + value])
                at += value
            else:
                self._integers[tag >> 3] = value

    def integer(self, number: int) -> int:
        return self._integers.get(number, 0)

    def repeated(self, number: int) -> list[bytes]:
        return self._items.get(number, [])

    def data(self, number: int) -> bytes:
        return self._items.get(number, [b""])[-1]

    def message(self, number: int) -> Message:
        return Message(self.data(number))
