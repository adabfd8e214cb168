"""An S3 server with one bucket, whose objects are the files in `DIRECTORY`. It checks no keys."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, unquote, urlsplit

from cluster import ROOT

PORT = 9000
BUCKET = "bucket"
DIRECTORY = ROOT / BUCKET


def listing(prefix: str) -> bytes:
    files = {str(it.relative_to(DIRECTORY)): it for it in DIRECTORY.rglob("*") if it.is_file()}
    objects = "".join(
        f"<Contents><Key>{key}</Key><Size>{file.stat().st_size}</Size>"
        "<LastModified>2027-01-01T00:00:00Z</LastModified></Contents>"
        for key, file in sorted(files.items())
        if key.startswith(prefix)
    )
    return f"<ListBucketResult>{objects}</ListBucketResult>".encode()


class Handler(BaseHTTPRequestHandler):
    def file(self) -> Path:
        return DIRECTORY / unquote(urlsplit(self.path).path).removeprefix(f"/{BUCKET}").lstrip("/")

    def respond(self, status: int, body: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Fri, 01 Jan 2027 00:00:00 GMT")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def do_GET(self) -> None:
        query = parse_qs(urlsplit(self.path).query)
        if "list-type" in query:
            self.respond(200, listing(query.get("prefix", [""])[0]))
        elif self.file().is_file():
            self.respond(200, self.file().read_bytes())
        else:
            self.respond(404)

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_PUT(self) -> None:
        self.file().parent.mkdir(parents=True, exist_ok=True)
        # A concurrent request must not find half an object.
        partial = ROOT / f"upload-{threading.get_ident()}"
        partial.write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        partial.replace(self.file())
        self.respond(200)

    def do_DELETE(self) -> None:
        self.file().unlink(missing_ok=True)
        self.respond(204)

    def log_message(self, format: str, *args: object) -> None:
        """Keeps requests out of the output."""


def serve() -> None:
    """Serves the bucket until this process exits."""
    DIRECTORY.mkdir(exist_ok=True)
    server = ThreadingHTTPServer(("127.0.0.1", PORT), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
