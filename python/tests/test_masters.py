from __future__ import annotations

import pytest

from caprock import BadAddress, BadAnswer
from caprock.masters import Masters, redirect_target


def test_a_list_is_text_or_a_sequence() -> None:
    urls = ["http://a:1", "https://b:2"]
    assert Masters("a:1, https://b:2/,").urls == urls
    assert Masters(["http://a:1", "https://b:2"]).urls == urls


@pytest.mark.parametrize("bad", ["", ",", "a", "a:", ":5050", "a:99999", "a:1,b", "zk://a:1/mesos"])
def test_invalid_address_is_rejected(bad: str) -> None:
    with pytest.raises(BadAddress):
        Masters(bad)


def test_a_redirect_may_leave_out_the_scheme() -> None:
    assert redirect_target("https://a:1", "//b:2/api/v1") == "https://b:2"
    assert redirect_target("https://a:1", "http://b:2") == "http://b:2"
    with pytest.raises(BadAnswer):
        redirect_target("http://a:1", "/api/v1")
