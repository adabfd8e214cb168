"""Clients find the cluster and the login of the CLI."""

import json
import os
import time
from pathlib import Path

import pytest

from caprock import BadAddress, CaprockError, settings

CONTEXTS = """
current = "lab"
[contexts.lab]
masters = ["a:1", "b:1"]
team = "shop"
[contexts.prod]
masters = ["c:1"]
principal = "ann"
"""


@pytest.fixture(autouse=True)
def plain_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("CAPROCK_")]:
        monkeypatch.delenv(name)


def login(token: str, refresh_in: int, expires_in: int, program: Path | None = None) -> str:
    now = int(time.time())
    times = {"refresh_at": now + refresh_in, "expires_at": now + expires_in}
    cluster = {"masters": ["a:1", "b:1"], "authorities": [], "program": program and str(program)}
    return json.dumps({"principal": "oidc:ann", "token": token, **times, **cluster})


def store(config: Path, text: str) -> Path:
    (config / "contexts.toml").write_text(CONTEXTS)
    (directory := config / "contexts/lab").mkdir(parents=True)
    (directory / "login.json").write_text(text)
    return directory


def test_context_and_login_apply_only_to_their_own_masters(config: Path) -> None:
    with pytest.raises(BadAddress, match="caprock context use"):
        settings.find(None)
    store(config, login("first", 60, 600))
    for masters, expected in [
        (None, (["http://a:1", "http://b:1"], "shop", "first")),
        ("b:1", (["http://b:1"], "shop", "first")),
        ("b:1,other:1", (["http://b:1", "http://other:1"], None, None)),
    ]:
        found = settings.find(masters)
        assert (found.urls, found.team, found.tls.token()) == expected
    assert settings.find(None, ("ben", "secret")).tls.token() is None


def test_named_context_gives_its_password_only_to_its_masters(
    config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (config / "contexts.toml").write_text(CONTEXTS)
    for name, value in [("CONTEXT", "prod"), ("MASTERS", "a:1"), ("SECRET", "secret")]:
        monkeypatch.setenv(f"CAPROCK_{name}", value)
    found = settings.find(None)
    assert (found.urls, found.credentials) == (["http://c:1"], ("ann", "secret"))
    assert settings.find("other:1").credentials is None
    monkeypatch.setenv("CAPROCK_CONTEXT", "typo")
    with pytest.raises(CaprockError, match="unknown context 'typo'"):
        settings.find(None)


@pytest.mark.parametrize("expires_in", [600, -1])
def test_cli_refreshes_a_due_login_and_its_failure_matters_only_after_the_expiry(
    config: Path, tmp_path: Path, expires_in: int
) -> None:
    program = tmp_path / "caprock"
    directory = store(config, login("first", -5, expires_in, program))
    program.write_text("#!/bin/sh\necho the provider is down >&2")
    program.chmod(0o755)
    if expires_in > 0:
        assert settings.find(None).tls.token() == "first"
    else:
        with pytest.raises(CaprockError, match=r"expired.*the provider is down"):
            settings.find(None).tls.token()
    program.write_text(f"#!/bin/sh\necho '{login('second', 60, 600)}' > {directory}/login.json")
    assert settings.find(None).tls.token() == "second"


def test_task_sends_its_current_token(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CAPROCK_DISCOVERY", "http://a:1/services/@shop")
    monkeypatch.setenv("CAPROCK_TOKENS", str(tmp_path))
    found = settings.find(None)
    for token in ("first", "second"):
        (tmp_path / "token").write_text(token)
        assert found.tls.token() == token
    monkeypatch.setenv("CAPROCK_MASTERS", "other:1")
    assert settings.find(None).tls.token() is None


def test_agent_of_a_task_is_for_lookups_and_is_no_master(monkeypatch: pytest.MonkeyPatch) -> None:
    urls = "http://n:2/task-lookup/t/services/@shop https://a:1/services/@shop"
    monkeypatch.setenv("CAPROCK_DISCOVERY", urls)
    assert settings.find(None).addresses == ["https://a:1"]
    agent = settings.agent_lookup()
    assert agent is not None
    assert (agent.netloc, agent.path) == ("n:2", "/task-lookup/t/services/@shop")
    monkeypatch.setenv("CAPROCK_MASTERS", "other:1")
    assert settings.agent_lookup() is None
