"""A registry with one image, which has a text file and no program.

A program would make each recording a megabyte larger, and tie it to one architecture. Containers
mount the machine's busybox instead.
"""

import gzip
import hashlib
import io
import json
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PORT = 5000
IMAGE = f"127.0.0.1:{PORT}/shop/app:1"
OCI = "application/vnd.oci.image"


def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def describe(kind: str, data: bytes) -> dict[str, str | int]:
    return {"mediaType": f"{OCI}.{kind}", "digest": digest(data), "size": len(data)}


def contents() -> dict[str, bytes]:
    """Returns the manifest and the blobs by the last part of their URLs."""
    text, archive = b"from-the-layer\n", io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        entry = tarfile.TarInfo("greeting")
        entry.size = len(text)
        tar.addfile(entry, io.BytesIO(text))
    layer = gzip.compress(archive.getvalue())
    rootfs = {"type": "layers", "diff_ids": [digest(archive.getvalue())]}
    settings = {"Env": ["GREETING=from-the-config"]}
    config = json.dumps({"os": "linux", "config": settings, "rootfs": rootfs}).encode()
    manifest = {
        "schemaVersion": 2,
        "mediaType": f"{OCI}.manifest.v1+json",
        "config": describe("config.v1+json", config),
        "layers": [describe("layer.v1.tar+gzip", layer)],
    }
    return {"1": json.dumps(manifest).encode(), digest(config): config, digest(layer): layer}


def serve() -> None:
    """Serves the image until this process exits."""
    files = contents()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = files.get(self.path.rpartition("/")[2], b"")
            self.send_response(200 if body or self.path == "/v2/" else 404)
            self.send_header("Content-Type", f"{OCI}.manifest.v1+json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *args: object) -> None:
            """Keeps requests out of the output."""

    server = ThreadingHTTPServer(("127.0.0.1", PORT), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
