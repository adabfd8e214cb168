"""Runs the services of a compose file or the pods of Kubernetes manifests in a sandbox, with runc.

As a program, it stands in for the subcommands of kubectl that the scripts in packaging/ use:
containers.py SANDBOX_DIRECTORY --namespace NAME SUBCOMMAND...
"""

import json
import shutil
import sys
from pathlib import Path

import yaml  # type: ignore[import-untyped]

import bundles
import services
from harness import network
from harness.host import Host, wait_until
from harness.sandbox import Sandbox


class Container(Host):
    """Runs commands like `docker compose exec`."""

    def __init__(self, sandbox: Sandbox, name: str) -> None:
        self.name = name
        self._sandbox = sandbox

    def entry(self) -> list[str]:
        return [*self._sandbox.entry(), "runc", "exec", self.name]


class Engine:
    """The sandbox's directory has links to the image: `image.tar`, and `unpacked` from umoci."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        self._directory = sandbox.directory
        self._cgroup = sandbox.cgroup.child("engine")
        self.volumes = sandbox.directory / "volumes"

    def _services(self) -> list[services.Service]:
        addresses = [network.address(number) for number in range(1, 10)]
        return services.read(self._directory / "services.yaml", addresses)

    def create(self, file: Path) -> None:
        """Creates the containers of a file, each with a network namespace of its own."""
        shutil.copy(file, self._directory / "services.yaml")
        found = self._services()
        for number, _ in enumerate(found, 1):
            self._sandbox.switch.add_port(number)
        bundles.make_all(found, self._directory / "unpacked", self._directory)
        self._cgroup.create()

    def start(self, prefix: str = "") -> None:
        """Starts the containers whose names have this prefix, in the order of the file."""
        for service in self._services():
            name = service.name
            if service.is_manual or not name.startswith(prefix):
                continue
            if name.endswith("agent"):
                self._provide_image(name)
            process = Host().start(self.command_of(name), self._directory / f"{name}.log")
            if service.entrypoint:
                assert process.wait(Host.deadline_seconds) == 0, f"{name} has failed"

    def command_of(self, name: str) -> list[str]:
        """Returns the command that runs a container in the foreground."""
        command = ["runc", "run", f"--bundle={self._directory / name}", name]
        return [*self._cgroup.entry(), *self._sandbox.entry(), *command]

    def remove(self, name: str) -> None:
        """Kills a container if it runs, and keeps its volumes."""
        self._sandbox.attempt(["runc", "kill", name, "KILL"])
        wait_until(f"{name} to exit", lambda: not self._sandbox.succeeds(["runc", "state", name]))

    def lose_volume(self, name: str, volume: str) -> None:
        """Empties a volume, and starts its container again, as its restart policy would."""
        self.remove(name)
        for directory in (self.volumes / volume).iterdir():
            shutil.rmtree(directory)
        self.start(name)

    def _provide_image(self, agent: str) -> None:
        """Makes the agent's own image available to its tasks."""
        shutil.copy(self._directory / "image.tar", self.volumes / f"{agent}-tmp")
        file = self._directory / agent / "config.json"
        config = json.loads(file.read_text())
        config["process"]["env"].append("CAPROCK_DOCKER_REGISTRY=/tmp")
        file.write_text(json.dumps(config))

    def container(self, name: str) -> Container:
        return Container(self._sandbox, name)

    def probe(self, number: int, path: str) -> bool:
        """Probes a master like the kubelet, which does not verify certificates."""
        flags = ["--silent", "--fail", "--insecure", "--noproxy", "*", "--max-time", "30"]
        url = f"https://{network.address(number)}:5050{path}"
        return self._sandbox.succeeds(["curl", *flags, "--output", "/dev/null", url])

    def outdated(self, pod: str) -> Path:
        """Returns the file that marks a pod as older than its template."""
        return self._directory / f"{pod}.outdated"

    def stateful_set(self) -> object:
        resources = yaml.safe_load_all((self._directory / "services.yaml").read_text())
        (masters,) = [it for it in resources if it["kind"] == "StatefulSet"]
        status = {"observedGeneration": 1, "updateRevision": "new"}
        return {"metadata": {"generation": 1}, "spec": masters["spec"], "status": status}

    def pod(self, number: int) -> object:
        """Describes a master as the API of Kubernetes does."""
        name = f"caprock-master-{number}"
        revision = "old" if self.outdated(name).exists() else "new"
        state = "running" if self._sandbox.succeeds(["runc", "state", name]) else "waiting"
        return {
            "metadata": {"name": name, "labels": {"controller-revision-hash": revision}},
            "status": {
                "conditions": [{"type": "Ready", "status": str(self.probe(number, "/ready"))}],
                "containerStatuses": [{"name": "master", "state": {state: {}}}],
            },
        }


def kubectl(engine: Engine, arguments: list[str]) -> None:
    """Pods start as soon as their Secret exists."""
    match arguments:
        case ["apply", "--filename", file]:
            engine.create(Path(file))
        case ["get", "secret", secret, *_]:
            for key in (engine.volumes / secret).iterdir():
                print(key.name)
        case ["create", "secret", "generic", secret, *flags]:
            for name, source in (flag.split("=") for flag in flags if flag != "--from-file"):
                (engine.volumes / secret / name).write_text(Path(source).read_text())
            engine.start(secret.removesuffix("s"))
        case ["get", "statefulset", *_]:
            print(json.dumps(engine.stateful_set()))
        case ["get", "pods", *_]:
            print(json.dumps({"items": [engine.pod(it) for it in (1, 2, 3)]}))
        case ["patch", "secret", secret, "--patch-file", file]:
            for name, value in json.loads(Path(file).read_text())["stringData"].items():
                (engine.volumes / secret / name).write_text(value)
        case ["delete", "pod", pod, *_]:
            engine.remove(pod)
            engine.outdated(pod).unlink(missing_ok=True)
            engine.start(pod)
        case ["exec", "service/caprock", "--", *command]:
            ready = next(it for it in (1, 2, 3) if engine.probe(it, "/ready"))
            print(engine.container(f"caprock-master-{ready}").run(command))
        case ["exec", pod, "--", *command]:
            print(engine.container(pod).run(command))
        case _:
            sys.exit(f"unexpected command: kubectl {' '.join(arguments)}")


if __name__ == "__main__":
    kubectl(Engine(Sandbox(Path(sys.argv[1]))), sys.argv[4:])
