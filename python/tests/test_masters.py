from pathlib import Path

import pytest

from caprock import BadAddress, BadAnswer, settings
from caprock.masters import Masters, redirect_target
from caprock.steps import Answer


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


def discovery(cluster: str, members: str, client: str = "10.0.0.9:7") -> Answer:
    header = f"cluster={cluster}; members={members}; client={client}; server=10.0.0.1:1; new=1"
    return Answer(200, {"caprock-members": header}, ends=("10.0.0.9:7", "10.0.0.1:1"))


@pytest.mark.parametrize(
    ("given", "client", "learned"),
    [
        ("https://a:1", "192.0.2.1:3", ["https://b:1"]),
        ("http://alias:1", "10.0.0.9:7", ["http://a:1", "http://b:1"]),
        ("http://balancer:1", "192.0.2.1:3", []),
    ],
)
def test_members_are_learned_only_on_a_direct_connection(
    given: str, client: str, learned: list[str]
) -> None:
    masters = Masters(given)
    masters.learn(given, discovery("c", "a:1,b:1", client))
    assert masters.urls == [given, *learned]


def test_next_process_knows_the_members_and_starts_at_a_given_one() -> None:
    found = settings.find("a:1,b:1")
    masters = found.masters()
    masters.learn("http://a:1", discovery("c", "a:1,b:1,c:1"))
    masters.prefer("http://b:1")
    assert found.masters().urls == ["http://b:1", "http://a:1", "http://c:1"]
    masters.prefer("http://c:1")
    assert found.masters().urls == ["http://a:1", "http://b:1", "http://c:1"]
    masters.learn("http://a:1", discovery("rebuilt", "a:1,b:1"))
    assert found.masters().urls == ["http://a:1", "http://b:1"]


@pytest.mark.parametrize(
    "text", [b"", b"\xff", b"[]", b'{"a:1": 3}', b'{"a:1": {"cluster_id": 1, "members": [2, "/"]}}']
)
def test_damaged_members_file_is_replaced(config: Path, text: bytes) -> None:
    (config / "members.json").write_bytes(text)
    masters = settings.find("a:1").masters()
    assert masters.urls == ["http://a:1"]
    masters.learn("http://a:1", discovery("c", "a:1,b:1"))
    assert settings.find("a:1").masters().urls == ["http://a:1", "http://b:1"]
