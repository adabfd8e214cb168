import pytest

from caprock import BadAnswer
from caprock.recordio import Decoder


def test_records_are_found_wherever_the_bytes_are_cut() -> None:
    data = b'2\n{}0\n11\n{"a": "\n"}!'
    for cut in range(len(data) + 1):
        decoder = Decoder()
        records = [*decoder.feed(data[:cut]), *decoder.feed(data[cut:])]
        assert records == [b"{}", b"", b'{"a": "\n"}!']


@pytest.mark.parametrize("garbage", [b"<html>\n", b"-1\n", b"\n", b"99999999\n", b"no line at all"])
def test_invalid_recordio_is_rejected(garbage: bytes) -> None:
    with pytest.raises(BadAnswer):
        list(Decoder().feed(garbage))
