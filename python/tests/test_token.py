"""The token of a CI pipeline, from the environment."""

from __future__ import annotations

from pathlib import Path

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
        file.write_text(f"{token}\n")
        assert sent("/jobs") == f"Bearer {token}"
    monkeypatch.setenv("CAPROCK_TOKEN", "third")
    assert sent("/jobs") == "Bearer third"
    assert sent("/jobs", Authorization="Basic YTpi") == "Basic YTpi"
    assert sent("/api/v1/executor") is None
