"""The token with which a task discovers services."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from caprock import Services


def test_current_token_goes_only_to_the_own_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen = []

    class Master(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            seen.append(self.headers["Authorization"])
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b'{"services": []}')

    with HTTPServer(("127.0.0.1", 0), Master) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"127.0.0.1:{server.server_port}"
        monkeypatch.delenv("CAPROCK_MASTERS", raising=False)
        monkeypatch.setenv("CAPROCK_DISCOVERY", f"http://{address}/services")
        monkeypatch.setenv("CAPROCK_TOKENS", str(tmp_path))
        with Services() as own, Services(address) as other:
            for token in ("first", "second"):
                (tmp_path / "token").write_text(token)
                own.summaries()
            other.summaries()
        server.shutdown()
    assert seen == ["Bearer first", "Bearer second", None]
