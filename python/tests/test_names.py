"""Host names, with a system resolver that the test operates."""

import asyncio
import contextlib
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cluster import Cluster, running_cluster, wait_until

from caprock import AsyncOperator, Operator, Unreachable, resolver, transport

Ask = Callable[..., object]


class NameServer:
    def __init__(self) -> None:
        self.records: dict[str, list[str]] = {}
        self.answers = threading.Event()
        self.answers.set()
        self.queries: list[str] = []

    def __call__(self, name: str) -> list[str]:
        self.queries.append(name)
        self.answers.wait()
        if name not in self.records:
            raise socket.gaierror("no such name")
        return self.records[name]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    server = NameServer()
    monkeypatch.setattr(resolver, "SHARED", resolver.Resolver(server))
    yield server
    server.answers.set()


@pytest.fixture(params=["blocking", "asyncio"])
def ask(request: pytest.FixtureRequest) -> Ask:
    """Makes a call with a new client, and so over a new connection."""

    def blocking(masters: str, patience_seconds: float = 30) -> object:
        with Operator(masters, patience_seconds=patience_seconds) as operator:
            return operator.get("GET_VERSION")

    async def nonblocking(masters: str, patience_seconds: float = 30) -> object:
        async with AsyncOperator(masters, patience_seconds=patience_seconds) as operator:
            return await operator.get("GET_VERSION")

    if request.param == "blocking":
        return blocking
    return lambda *arguments: asyncio.run(nonblocking(*arguments))


@pytest.fixture
def port(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> int:
    # A client that learned the master's own address would not need the name.
    monkeypatch.setattr("caprock.masters.Masters.learn", lambda *_: None)
    return int(cluster.masters[0].rpartition(":")[2])


def test_known_name_works_while_its_lookup_hangs_and_after_it_fails(
    names: NameServer, ask: Ask, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    names.records["m.localhost"] = ["127.0.0.1"]
    assert ask(f"m.localhost:{port}")
    monkeypatch.setattr(resolver, "REFRESH_SECONDS", 0)
    names.answers.clear()
    assert ask(f"m.localhost:{port}") and ask(f"m.localhost:{port}")
    assert names.queries == ["m.localhost"] * 2
    del names.records["m.localhost"]
    names.answers.set()
    wait_until(
        lambda: "no such name" in resolver.SHARED.error("m.localhost"), "the lookup has failed"
    )
    assert ask(f"m.localhost:{port}")


def test_lookup_is_outside_the_timeout_for_connecting(
    names: NameServer, ask: Ask, port: int
) -> None:
    names.records["m.localhost"] = ["127.0.0.1"]
    names.answers.clear()
    threading.Timer(transport.CONNECT_SECONDS + 0.5, names.answers.set).start()
    assert ask(f"m.localhost:{port}", 0)


def test_name_may_resolve_late_and_move(
    names: NameServer, ask: Ask, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Only a failed connection can start the lookup that finds the new address.
    monkeypatch.setattr(resolver, "REFRESH_SECONDS", 3600)
    monkeypatch.setattr(resolver, "RETRY_SECONDS", 0.1)
    with pytest.raises(Unreachable, match=r"cannot resolve m\.localhost: no such name"):
        ask(f"m.localhost:{port}", 0)
    names.records["m.localhost"] = ["127.0.0.75"]
    shared = resolver.SHARED
    wait_until(
        lambda: not shared.refresh("m.localhost") and bool(shared.addresses("m.localhost")),
        "the name has resolved",
    )
    names.records["m.localhost"] = ["127.0.0.1"]
    assert ask(f"m.localhost:{port}")


def test_each_address_of_a_name_counts_as_a_master(
    names: NameServer, ask: Ask, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "ANSWER_SECONDS", 3600)
    names.records["all.localhost"] = ["127.0.0.75", "127.0.0.1"]
    # The kernel accepts connections for a process that is frozen.
    with socket.create_server(("127.0.0.75", port)):
        assert ask(f"all.localhost:{port}")


def test_machine_is_reached_with_either_protocol(names: NameServer, ask: Ask, port: int) -> None:
    names.records["m.localhost"] = ["::1", "127.0.0.1"]
    assert ask(f"m.localhost:{port}", 0)
    assert resolver.SHARED.addresses("m.localhost")[0] == "127.0.0.1"


@contextlib.contextmanager
def dropping(address: str, port: int) -> Iterator[None]:
    """Drops attempts to connect, as a firewall does. The kernel does that if the queue is full."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    server = socket.create_server((address, port), family=family, backlog=0)
    with server, socket.create_connection((address, port)):
        yield


def test_protocol_that_is_dropped_does_not_delay_a_request(
    names: NameServer, ask: Ask, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "CONNECT_SECONDS", 3600)
    names.records["m.localhost"] = ["::1", "127.0.0.1"]
    with dropping("::1", port):
        assert ask(f"m.localhost:{port}")
        # The network has changed since IPv6 last worked.
        resolver.SHARED.prefer("m.localhost", "::1")
        monkeypatch.setattr(resolver, "REFRESH_SECONDS", 0)
        assert ask(f"m.localhost:{port}")


def test_name_is_unreachable_if_no_address_accepts(
    names: NameServer, ask: Ask, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "CONNECT_SECONDS", 0.1)
    names.records["m.localhost"] = ["::1", "127.0.0.75"]
    with pytest.raises(Unreachable, match="refused"):
        ask(f"m.localhost:{port}", 0)
    with dropping("::1", port), pytest.raises(Unreachable, match="timed out"):
        ask(f"m.localhost:{port}", 0)


@pytest.mark.parametrize(
    "call",
    ["Operator(masters).get('GET_VERSION')", "run(AsyncOperator(masters).get('GET_VERSION'))"],
)
def test_process_exits_while_a_lookup_hangs(cluster: Cluster, call: str) -> None:
    program = f"""
import socket, threading
from asyncio import run
from caprock import AsyncOperator, Operator
system = socket.getaddrinfo
def lookup(host, *more, **options):
    if host in ("dead.test", b"dead.test"):
        threading.Event().wait()
    return system(host, *more, **options)
socket.getaddrinfo = lookup
masters = "dead.test:5050,{cluster.masters[0]}"
{call}
"""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    subprocess.run([sys.executable, "-c", program], env=environment, check=True, timeout=60)


def test_tls_verifies_the_name_and_not_its_address(
    names: NameServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("caprock.masters.Masters.learn", lambda *_: None)
    credentials = '{"credentials": [{"principal": "ann", "secret": "a"}]}'
    identity = tmp_path / "data" / "master-1" / "tls"

    def version(name: str) -> object:
        masters = secure.masters[0].replace("127.0.0.1", name)
        ca, cert = identity / "authorities.pem", identity / "identity.pem"
        with Operator(masters, ca_file=ca, cert_file=cert, patience_seconds=1) as operator:
            return operator.get("GET_VERSION")

    # The certificate has 127.0.0.1 and localhost.
    names.records = {"localhost": ["127.0.0.75", "127.0.0.1"], "other.test": ["127.0.0.1"]}
    with running_cluster(1, tmp_path, "--tls", CAPROCK_CREDENTIALS=credentials) as secure:
        assert version("localhost")
        with pytest.raises(Unreachable, match="Hostname mismatch"):
            version("other.test")
