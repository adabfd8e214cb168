"""The clients against a cluster that requires TLS."""

import asyncio
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from cluster import running_cluster, wait_until
from frameworks import FRAMEWORK, is_subscribed

from caprock import (
    AsyncOperator,
    AsyncScheduler,
    CaprockError,
    Operator,
    Refused,
    Unreachable,
    settings,
    transport,
)
from mesos import MesosClient


class SecureCluster:
    def __init__(self, master: str, identity: Path) -> None:
        self.master = master
        self.ca = identity / "authorities.pem"
        self.cert = identity / "identity.pem"


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureCluster]:
    directory = tmp_path_factory.mktemp("tls")
    credentials = '{"credentials": [{"principal": "ann", "secret": "a"}]}'
    variables = {"CAPROCK_CREDENTIALS": credentials, "CAPROCK_ADMINISTRATORS": "ann"}
    with running_cluster(1, directory, "--tls", **variables) as cluster:
        yield SecureCluster(cluster.masters[0], directory / "data" / "master-1" / "tls")


def test_login_with_a_ca_file_and_a_password(secure: SecureCluster) -> None:
    with Operator(secure.master, ca_file=secure.ca, credentials=("ann", "a")) as operator:
        assert operator.get("GET_AGENTS")["get_agents"]["agents"]
        with operator.subscribe() as events:
            assert next(events)["type"] == "SUBSCRIBED"
    with Operator(secure.master, ca_file=secure.ca) as operator, pytest.raises(Refused) as refused:
        operator.get("GET_AGENTS")
    assert refused.value.status == 401


def test_login_with_a_client_certificate(secure: SecureCluster) -> None:
    async def agents() -> object:
        operator = AsyncOperator(secure.master, ca_file=secure.ca, cert_file=secure.cert)
        async with operator:
            return (await operator.get("GET_AGENTS"))["get_agents"]["agents"]

    assert asyncio.run(agents())


def test_mesos_client_runs_a_task(secure: SecureCluster) -> None:
    client = MesosClient(secure.master, ca_file=secure.ca, cert_file=secure.cert)
    client.register_framework("tls", "1")
    try:
        client.launch({"name": "t", "command": "true", "resources": {"cpus": 0.1, "mem": 32}})
        wait_until(lambda: client.get_tasks()[0]["state"] == "TASK_FINISHED", "it has finished")
    finally:
        client.close()


def test_schedulers_use_the_login_of_the_context(secure: SecureCluster, config: Path) -> None:
    context = f'masters = ["{secure.master}"]\nidentity = "{secure.ca.parent}"'
    (config / "contexts.toml").write_text(f'current = "lab"\n[contexts.lab]\n{context}')
    client = MesosClient(secure.master)
    assert client.register_framework("login", "1")
    client.close()

    async def subscribe() -> None:
        async with AsyncScheduler(None, FRAMEWORK) as scheduler:
            assert is_subscribed(await anext(scheduler.events))
            await scheduler.teardown()

    asyncio.run(subscribe())


def test_login_renews_itself_and_never_becomes_another(
    secure: SecureCluster, config: Path, tmp_path: Path
) -> None:
    def cli(*arguments: str) -> str:
        command = [os.environ["CAPROCK"], *arguments, f"--masters={secure.master}"]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout

    def principal(tls: transport.Tls) -> object:
        with transport.client(5, tls) as client:
            return client.get(f"https://{secure.master}/login").json()["principal"]

    def authorities() -> int:
        listed = cli("cert", "list", "--authorities", "-o", "json", of_master)
        return len(json.loads(listed))

    of_master, own = f"--identity={secure.ca.parent}", f"--identity={tmp_path}"
    log_in = ("login", own, f"--data-dir={secure.ca.parent.parent}")
    cli(*log_in, "--name=pat")
    context = f'masters = ["{secure.master}"]\nidentity = "{tmp_path}"'
    (config / "contexts.toml").write_text(f'current = "lab"\n[contexts.lab]\n{context}')
    first = (tmp_path / "identity.pem").read_bytes()
    tls = settings.find(None).tls
    assert principal(tls) == "pat"
    cli("cert", "rotate-ca", of_master)
    wait_until(lambda: authorities() == 1, "the old CA is retired", 60)
    assert (tmp_path / "identity.pem").read_bytes() != first
    assert principal(tls) == "pat"
    with Operator(None) as operator:
        assert operator.get("GET_AGENTS")
    cli(*log_in, "--name=eve")
    assert principal(tls) == "pat"


def test_ssl_cert_file_names_the_ca(secure: SecureCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def version() -> object:
        url = f"https://{secure.master}"
        with Operator(url, credentials=("ann", "a"), patience_seconds=1) as operator:
            return operator.get("GET_VERSION")

    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    with pytest.raises(Unreachable, match="CERTIFICATE_VERIFY_FAILED"):
        version()
    monkeypatch.setenv("SSL_CERT_FILE", str(secure.ca))
    assert version()


def test_error_names_the_unusable_file(tmp_path: Path) -> None:
    with pytest.raises(CaprockError, match=r"missing\.pem"):
        Operator("localhost:1", ca_file=tmp_path / "missing.pem")
    with pytest.raises(CaprockError, match="cert_file"):
        Operator("localhost:1", key_file=tmp_path / "key.pem")


@pytest.mark.parametrize(
    ("url", "headers", "scheme"),
    [
        ("http://192.0.2.7:5050/jobs", {"Authorization": "Bearer t"}, "https"),
        ("http://192.0.2.7:5050/jobs", {}, "http"),
        ("http://127.0.0.2:5050/jobs", {"Authorization": "Bearer t"}, "http"),
        ("http://[::1]:5050/jobs", {"Authorization": "Basic YTpi"}, "http"),
        ("http://192.0.2.7:5051/api/v1/executor", {"Authorization": "Bearer t"}, "http"),
    ],
)
def test_credentials_leave_the_machine_only_over_tls(
    url: str, headers: dict[str, str], scheme: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent = []

    def note(_: httpx.HTTPTransport, request: httpx.Request) -> httpx.Response:
        sent.append(request.url)
        return httpx.Response(200)

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", note)
    with transport.client(1, None) as client:
        client.get(url, headers=headers)
    assert sent == [httpx.URL(url).copy_with(scheme=scheme)]
