"""The token of a CI pipeline, from the environment."""

import base64
import json
import time
from pathlib import Path

import certifi
import httpx
import pytest

from caprock import CaprockError, transport
from caprock.steps import Request


def sent(path: str, **headers: str) -> str | None:
    with httpx.Client() as client:
        request = transport.request(client, Request("GET", f"http://a:1{path}", headers, b""))
    return dict(request.headers).get("authorization")


def test_current_token_goes_to_masters_unless_there_is_a_password(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    file = tmp_path / "token"
    monkeypatch.delenv("CAPROCK_TOKEN", raising=False)
    monkeypatch.setenv("CAPROCK_TOKEN_FILE", str(file))
    with pytest.raises(CaprockError, match="CAPROCK_TOKEN_FILE"):
        sent("/jobs")
    for token in ["first", "second"]:
        file.write_text(f"{token}\r\n", encoding="utf-8-sig")
        assert sent("/jobs") == f"Bearer {token}"
    monkeypatch.setenv("CAPROCK_TOKEN", "third")
    assert sent("/jobs") == "Bearer third"
    assert sent("/jobs", Authorization="Basic YTpi") == "Basic YTpi"
    assert sent("/api/v1/executor") is None
    with httpx.Client() as client:
        probe = Request("GET", "http://a:1/ready", {}, b"", is_probe=True)
        assert "authorization" not in transport.request(client, probe).headers


@pytest.mark.parametrize(("valid_for", "runs"), [(3600, 1), (-1, 2)])
def test_token_command_runs_again_only_when_its_token_is_old(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, valid_for: int, runs: int
) -> None:
    claims = json.dumps({"exp": time.time() + valid_for}).encode()
    token = f"a.{base64.urlsafe_b64encode(claims).decode().rstrip('=')}.b"
    monkeypatch.setenv("CAPROCK_TOKEN_COMMAND", f"echo {token} | tee -a {tmp_path}/runs")
    assert [sent("/jobs"), sent("/jobs")] == [f"Bearer {token}"] * 2
    assert (tmp_path / "runs").read_text().count(token) == runs


@pytest.mark.parametrize(("command", "cause"), [("exit 3", "status 3"), ("echo null", "a JWT")])
def test_broken_token_command_is_reported(
    monkeypatch: pytest.MonkeyPatch, command: str, cause: str
) -> None:
    monkeypatch.setenv("CAPROCK_TOKEN_COMMAND", command)
    with pytest.raises(CaprockError, match=cause):
        sent("/jobs")


def test_token_travels_over_tls_if_the_environment_names_a_ca(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("CAPROCK_CA_FILE", certifi.where())
    assert transport.Tls().urls("a:1") == ["http://a:1"]
    monkeypatch.setenv("CAPROCK_TOKEN", "token")
    assert transport.Tls().urls("a:1") == ["https://a:1"]
