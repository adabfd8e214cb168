"""Runs the services of the compose file and the pods of the manifests from the container image."""

import re
import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from common import HERE, check_documents
from containers import Container, Engine
from harness import network
from harness.host import CHECKOUT, Host, wait_until
from harness.sandbox import sandbox, workspace

COMPOSE, MANIFESTS = HERE.with_name("compose.yaml"), HERE.with_name("kubernetes.yaml")


@dataclass(frozen=True)
class Image:
    archive: Path
    unpacked: Path
    name: str


@pytest.fixture(scope="module")
def image(package: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Image]:
    directory = tmp_path_factory.mktemp("image")
    index = Host().json(["tar", "--extract", "--to-stdout", "--file", package, "./index.json"])
    version = index["manifests"][0]["annotations"]["org.opencontainers.image.ref.name"]
    layout, unpacked = directory / "layout", directory / "unpacked"
    Host().run(["tar", "--extract", f"--one-top-level={layout}", "--file", package])
    Host().run(["umoci", "unpack", "--image", f"{layout}:{version}", unpacked])
    yield Image(package, unpacked, f"caprock:{version}")
    shutil.rmtree(directory)


@contextmanager
def engine_with(image: Image) -> Iterator[tuple[Engine, Path]]:
    with workspace() as directory, sandbox(directory) as running:
        (directory / "image.tar").symlink_to(image.archive)
        (directory / "unpacked").symlink_to(image.unpacked)
        yield Engine(running), directory


def check_task(client: Container, masters: str, agent: str, *variables: str) -> None:
    flags = [f"--masters={masters}", "--name=hello", "--user=nobody", "--deadline=60secs"]
    flags.append('--command=echo "$(id -un) on $(hostname)"')
    output = client.run(["env", *variables, "caprock", "run", *flags])
    assert f"nobody on {agent}" in output


def check_task_in_a_container(client: Container, image: Image) -> None:
    flags = ["--name=box", f"--image={image.name}", "--user=root"]
    client.run(["caprock", "job", "submit", *flags, '--command=echo "as $(cat /proc/1/comm)"'])
    client.run(["caprock", "job", "wait", "box", "--deadline=60secs"])
    assert "as sh" in client.run(["caprock", "job", "logs", "box"])


def check_unprivileged(engine: Engine, names: list[str]) -> None:
    for name in names:
        assert engine.container(name).run(["id", "-u"]) == "5050", f"{name} has another user"


def wait_for_replacement(client: Container, address: str) -> None:
    """Waits until member 4 has taken the place and the address of member 3."""

    def voters() -> dict[int, str]:
        rows = client.json(["caprock", "quorum", "status", "-o", "json"])
        return {it["member_id"]: it["address"] for it in rows if it["voter"] and it["ready"]}

    wait_until("member 4 to vote", lambda: voters().keys() == {1, 2, 4})
    assert voters()[4] == address


def test_image_has_its_documents_and_the_version_of_both_files(image: Image) -> None:
    check_documents(image.unpacked / "rootfs/usr")
    for file in COMPOSE, MANIFESTS:
        assert f"image: {image.name}\n" in file.read_text()


def test_services_of_the_compose_file_run_tasks(image: Image) -> None:
    with engine_with(image) as (engine, _):
        engine.create(COMPOSE)
        engine.start()
        agent = engine.container("agent")
        agent.retry(["caprock", "quorum", "status"])
        check_task(agent, "master-2:5050", "agent")
        credentials = engine.container("master-1").run(["cat", "/run/secrets/credentials"])
        name, secret = credentials.split()
        password = f"CAPROCK_PRINCIPAL={name}", f"CAPROCK_SECRET={secret}"
        check_task(agent, "gateway:5060", "agent", *password)
        check_task_in_a_container(agent, image)
        check_unprivileged(engine, ["master-1", "master-2", "master-3", "gateway"])
        assert engine.probe(2, "/health")
        assert not engine.probe(2, "/state"), "a master answers an anonymous client"

        engine.lose_volume("master-3", "master-3")
        assert not Host().succeeds(engine.command_of("admit")), "an empty token is stored"
        create = ["caprock", "token", "create", "--replace", "master-3"]
        token = engine.container("master-1").run(create)
        Host().run(engine.command_of("admit"), stdin=token)
        engine.remove("master-3")
        engine.start("master-3")
        wait_for_replacement(agent, "master-3:5050")


def test_pods_of_the_manifests_run_tasks(image: Image) -> None:
    with engine_with(image) as (engine, directory):
        programs = {
            "kubectl": [sys.executable, HERE / "containers.py", directory],
            "caprock": ["chroot", image.unpacked / "rootfs", "/usr/bin/caprock"],
        }
        (directory / "bin").mkdir()
        for name, command in programs.items():
            script = directory / "bin" / name
            script.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, command))} "$@"\n')
            script.chmod(0o755)
        variables = [
            f"PATH={directory}/bin:/usr/sbin:/usr/bin",
            f"PYTHONPATH={CHECKOUT}/tests/site",
        ]
        Host().run(
            ["env", *variables, HERE.with_name("kubernetes-install"), MANIFESTS], seconds=300
        )

        masters = [f"caprock-master-{number}" for number in (1, 2, 3)]
        client = engine.container(masters[0])
        client.retry(["caprock", "quorum", "status"])
        check_task(client, f"{network.address(2)}:5050", "caprock-agent")
        check_task_in_a_container(client, image)
        check_unprivileged(engine, masters)
        for number in 1, 2, 3:
            assert engine.probe(number, "/health"), f"the liveness probe of master {number} fails"
            assert not engine.probe(number, "/state"), f"master {number} answers anonymous clients"

        # A master that is down comes first, because the others are needed until it is back.
        engine.remove(masters[2])
        for name in masters:
            engine.outdated(name).touch()
        output = Host().run(["env", *variables, HERE.with_name("kubernetes-restart")], seconds=300)
        restarted = re.findall(r"^restarting (.*)", output, re.MULTILINE)
        assert restarted[0] == masters[2] and sorted(restarted) == masters

        engine.lose_volume(masters[2], f"{masters[2]}-data")
        admit = HERE.with_name("kubernetes-admit")
        Host().run(["env", *variables, admit, "--replace", masters[2]], seconds=300)
        wait_for_replacement(client, f"{masters[2]}.caprock-masters.caprock.svc:5050")
