"""Checks compose.yaml against the schema of compose, and the flags in both files.

manifests.py CAPROCK
"""

import importlib.resources
import json
import pathlib
import re
import subprocess
import sys

import jsonschema
import yaml  # type: ignore[import-untyped]

import services

COMPOSE, KUBERNETES = pathlib.Path("compose.yaml"), pathlib.Path("kubernetes.yaml")
ADMINISTRATOR = {"role": "admin", "principals": ["admin"]}


def flags_of(caprock: str, command: str) -> set[str]:
    shown = subprocess.run(
        [caprock, command, "--help"], check=True, capture_output=True, text=True
    ).stdout
    return {word for word in shown.split() if word.startswith("--")}


def check_task_ports() -> None:
    """kube-proxy redirects the NodePorts, which include the default ports of tasks."""
    pods = services.read(KUBERNETES, ["10.77.0.1"] * 9)
    (agent,) = [pod for pod in pods if pod.arguments[:1] == ["agent"]]
    ports = re.search(r"ports:\[(.*?)\]", agent.environment.get("CAPROCK_RESOURCES", ""))
    for span in (ports[1] if ports else "31000-32000").split(","):
        first, last = map(int, span.split("-"))
        if first <= 32767 and last >= 30000:
            sys.exit(f"{KUBERNETES}: the task ports {span} overlap with the NodePorts")


def main(caprock: str) -> None:
    check_task_ports()
    schema = importlib.resources.files("compose").joinpath("config/compose_spec.json").read_text()
    jsonschema.validate(yaml.safe_load(COMPOSE.read_text()), json.loads(schema))

    flags = {command: flags_of(caprock, command) for command in ("master", "agent", "gateway")}
    # All services of a file may have the same variables.
    known = {
        "CAPROCK_" + flag[2:].replace("-", "_").upper() for flag in set().union(*flags.values())
    }
    known |= {"CAPROCK_IDENTITY", "POD"}
    for service in yaml.safe_load(COMPOSE.read_text())["services"].values():
        for port in service.get("ports", []):
            if not port.startswith("127.0.0.1:"):
                sys.exit(f"{COMPOSE}: port {port} is published on all interfaces")
    for path in (COMPOSE, KUBERNETES):
        for service in services.read(path, ["10.77.0.1"] * 9):
            if service.entrypoint:
                continue
            command, *arguments = service.arguments
            tls = service.environment.get("CAPROCK_TLS")
            if tls != "require" and "--tls=require" not in arguments:
                sys.exit(f"{path}: {service.name} does not require TLS")
            # A master of an installation without ACLs would not start after an upgrade.
            acls = json.loads(service.environment.get("CAPROCK_ACLS", "{}"))
            if command == "master" and ADMINISTRATOR not in acls.get("role_bindings", []):
                sys.exit(f"{path}: {service.name} does not make admin an administrator")
            for argument in arguments:
                if argument.split("=")[0] not in flags[command]:
                    sys.exit(f"{path}: caprock {command} has no flag {argument}")
            for variable in service.environment:
                if variable not in known:
                    sys.exit(f"{path}: no flag belongs to {variable}")
    print("compose.yaml and the flags in both files are right")


if __name__ == "__main__":
    main(*sys.argv[1:])
