"""A small application with a database, a migration, a web server and a client.

    python3 guestbook.py db|migrate|web|client

Every part finds the others by name. It uses only the standard library.
"""

import hmac
import itertools
import json
import os
import random
import sqlite3
import sys
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.request import ProxyHandler, Request, build_opener

# Less than the stop_delay of the services, so a cached address still works.
CACHE_SECONDS = 0.5
TIMEOUT_SECONDS = 20
cache: dict[str, tuple[float, list[str]]] = {}


def request(url: str, body: bytes | None = None, password: str = "") -> str:
    headers = {"X-Password": password} if password else {}
    direct = build_opener(ProxyHandler({}))
    with direct.open(Request(url, body, headers), timeout=TIMEOUT_SECONDS) as response:
        return str(response.read().decode())


def lookup(name: str) -> list[str]:
    """Returns ADDRESS:PORT of the healthy instances, from the first master that knows any."""
    errors = []
    for url in os.environ["CAPROCK_DISCOVERY"].split():
        try:
            return request(f"{url}/{name}?format=text").split()
        except OSError as error:
            errors.append(f"{url}: {error}")
    raise OSError(f"cannot find the service '{name}': {'; '.join(errors)}")


def find(name: str) -> str:
    """Returns the URL of one instance."""
    if name not in cache or cache[name][0] < time.monotonic():
        cache[name] = (time.monotonic() + CACHE_SECONDS, lookup(name))
    return f"http://{random.choice(cache[name][1])}/"


def sql(statement: str, *parameters: str) -> Any:
    body = json.dumps([statement, parameters]).encode()
    return json.loads(request(find("db"), body, os.environ["DB_PASSWORD"]))


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        """The health check."""
        self.respond(200, "ok")

    def body(self) -> str:
        return self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()

    def respond(self, status: int, text: str) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode() + b"\n")


class Database(Handler):
    """Runs SQL on a file in the persistent volume."""

    def do_POST(self) -> None:
        statement, parameters = json.loads(self.body())
        given, expected = self.headers.get("X-Password", ""), os.environ["DB_PASSWORD"]
        if not hmac.compare_digest(given.encode(), expected.encode()):
            return self.respond(403, "wrong password")
        with closing(sqlite3.connect("data/guestbook.db", TIMEOUT_SECONDS)) as database, database:
            rows = database.execute(statement, parameters).fetchall()
        self.respond(200, json.dumps(rows))


class Web(Handler):
    """Adds an entry to the guestbook."""

    def do_POST(self) -> None:
        [[number]] = sql("INSERT INTO entries (text) VALUES (?) RETURNING id", self.body())
        self.respond(200, f"{os.environ['GREETING']}, guest {number}")


def migrate() -> None:
    sql("CREATE TABLE IF NOT EXISTS entries (id INTEGER PRIMARY KEY, text TEXT)")


def client() -> None:
    """Signs the guestbook until it is interrupted. It never retries, so every failure shows."""
    for number in itertools.count(1):
        try:
            print(request(find("web"), f"visit {number}".encode()), end="", flush=True)
        except OSError as error:
            print(f"FAILED: {error}", flush=True)
        time.sleep(0.05)


def serve(handler: type[Handler]) -> None:
    ThreadingHTTPServer(("", int(os.environ["PORT_HTTP"])), handler).serve_forever()


if __name__ == "__main__":
    part = sys.argv[1] if len(sys.argv) == 2 else None
    if part in ("db", "web"):
        serve(Database if part == "db" else Web)
    elif part == "migrate":
        migrate()
    elif part == "client":
        client()
    else:
        sys.exit(__doc__)
