"""Makes an OCI bundle of each service in a file, to run it without an engine or Kubernetes."""

import copy
import json
import os
import pathlib
import subprocess
from typing import Any

import services
from harness import network


def make_privileged(config: dict[str, Any]) -> None:
    """Grants the container this process's privileges, as a container engine does."""
    dump = subprocess.run(["setpriv", "--dump"], check=True, capture_output=True, text=True).stdout
    line = next(line for line in dump.splitlines() if line.startswith("Capability bounding set"))
    names = [f"CAP_{name.upper()}" for name in line.split(": ")[1].split(",")]
    config["process"]["capabilities"] = dict.fromkeys(("bounding", "effective", "permitted"), names)
    config["process"]["noNewPrivileges"] = False
    for mount in config["mounts"]:
        mount["options"] = [option for option in mount.get("options", []) if option != "ro"]
    config["linux"]["maskedPaths"] = config["linux"]["readonlyPaths"] = []
    config["linux"]["resources"]["devices"] = [{"allow": True, "access": "rwm"}]


def bind(config: dict[str, Any], source: pathlib.Path, target: str, mode: str = "rw") -> None:
    options = ["bind", mode]
    mount = {"destination": target, "type": "bind", "source": str(source), "options": options}
    config["mounts"].append(mount)


def bundle(image: dict[str, Any], service: services.Service, dir: pathlib.Path) -> dict[str, Any]:
    config = copy.deepcopy(image)
    process = config["process"]
    # `umoci unpack` has appended the image's own command.
    program = process["args"][: process["args"].index("/usr/bin/caprock") + 1]
    process["args"] = (service.entrypoint or program) + service.arguments
    process["env"] += [f"{name}={value}" for name, value in service.environment.items()]
    process["terminal"] = False
    process["capabilities"] = {}
    if service.user is not None:
        process["user"] = {"uid": service.user, "gid": service.user}
    if service.user == 0:
        # These are among the default capabilities of a container engine.
        names = ["CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_FOWNER"]
        process["capabilities"] = dict.fromkeys(("bounding", "effective", "permitted"), names)
    if service.privileged:
        make_privileged(config)

    # All services share the image's files, and write to their own directories.
    config["root"]["readonly"] = True
    volumes = {"/tmp": f"{service.name}-tmp", "/run": f"{service.name}-run", **service.volumes}
    config["mounts"] = [mount for mount in config["mounts"] if mount["destination"] not in volumes]
    for target, name in volumes.items():
        source = dir / name
        if not source.exists():
            source.mkdir(parents=True)
            os.chown(source, process["user"]["uid"], process["user"]["gid"])
        bind(config, source, target, "ro" if target in service.read_only else "rw")
    return config


def make_all(found: list[services.Service], unpacked: pathlib.Path, out: pathlib.Path) -> None:
    """Writes the bundles to OUT/NAME, and their volumes to OUT/volumes.

    `unpacked` is what `umoci unpack` has made of the image. Each service has the port of the switch
    that matches its place in the list.
    """
    image = json.loads((unpacked / "config.json").read_text())
    # An engine creates missing mount points before it makes the root filesystem read-only.
    (unpacked / "rootfs/etc/caprock").mkdir(exist_ok=True)
    hosts = out / "hosts"
    with hosts.open("w") as file:
        for number, service in enumerate(found, 1):
            print(network.address(number), service.name, *service.aliases, file=file)
    for number, service in enumerate(found, 1):
        config = bundle(image, service, out / "volumes")
        config["hostname"] = service.name
        config["root"]["path"] = str((unpacked / "rootfs").resolve())
        bind(config, hosts, "/etc/hosts")
        for namespace in config["linux"]["namespaces"]:
            if namespace["type"] == "network":
                namespace["path"] = network.namespace(number)
        # A relative path keeps the container within the cgroup of the sandbox.
        config["linux"]["cgroupsPath"] = service.name
        (out / service.name).mkdir()
        (out / service.name / "config.json").write_text(json.dumps(config))
