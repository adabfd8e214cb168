"""RecordIO: each record is preceded by its length in decimal digits and a line feed."""

from collections.abc import Iterator

from .errors import BadAnswer

# The maximum size of a record. A longer one means that the stream is not RecordIO.
RECORD_BYTES_MAX = 64 * 1024 * 1024
_LENGTH_DIGITS_MAX = len(str(RECORD_BYTES_MAX))


class Decoder:
    """Splits a byte stream into records, regardless of how it is chunked."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Returns the records that these bytes complete."""
        self._buffer += data
        while True:
            end = self._buffer.find(b"\n", 0, _LENGTH_DIGITS_MAX + 1)
            if end < 0:
                if len(self._buffer) > _LENGTH_DIGITS_MAX:
                    raise BadAnswer(f"not a RecordIO stream: {bytes(self._buffer[:20])!r}")
                return
            digits = bytes(self._buffer[:end])
            if not digits.isdigit() or int(digits) > RECORD_BYTES_MAX:
                raise BadAnswer(f"not the length of a RecordIO record: {digits!r}")
            start, stop = end + 1, end + 1 + int(digits)
            if len(self._buffer) < stop:
                return
            record = bytes(self._buffer[start:stop])
            del self._buffer[:stop]
            yield record
