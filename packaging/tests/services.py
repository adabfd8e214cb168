"""The containers that the compose file or the Kubernetes manifests describe."""

import dataclasses
import pathlib
import re
from collections.abc import Iterator
from typing import Any

import yaml  # type: ignore[import-untyped]


@dataclasses.dataclass
class Service:
    name: str
    # Additional host names of the service.
    aliases: list[str]
    arguments: list[str]
    environment: dict[str, str]
    # None selects the image's user.
    user: int | None
    privileged: bool
    # Mount points with the names of their volumes, which services can share.
    volumes: dict[str, str]
    read_only: set[str]
    # Replaces the entrypoint of the image. Such a service runs once, before the following ones.
    entrypoint: list[str] | None = None
    # It starts only with `docker compose run`.
    is_manual: bool = False


def read(path: pathlib.Path, addresses: list[str]) -> list[Service]:
    documents = list(yaml.safe_load_all(path.read_text()))
    if "services" in documents[0]:
        return list(of_compose(documents[0]["services"]))
    return list(of_kubernetes(documents, iter(addresses)))


def of_compose(services: dict[str, Any]) -> Iterator[Service]:
    for name, service in services.items():
        volumes = [volume.split(":") for volume in service.get("volumes", [])]
        user = service.get("user")
        yield Service(
            name=name,
            aliases=[],
            arguments=service["command"],
            environment=service["environment"],
            user=int(user.split(":")[0]) if user else None,
            privileged=service.get("privileged", False),
            volumes={target: source for source, target, *_ in volumes},
            read_only={target for _, target, *options in volumes if "ro" in options},
            entrypoint=service.get("entrypoint"),
            is_manual="profiles" in service,
        )


def of_kubernetes(resources: list[Any], addresses: Iterator[str]) -> Iterator[Service]:
    """Every pod of the StatefulSet, and one of the DaemonSet."""
    maps = [it["data"] for it in resources if it["kind"] == "ConfigMap"]
    settings = {key: value for data in maps for key, value in data.items()}
    for resource in resources:
        name, spec = resource["metadata"]["name"], resource.get("spec", {})
        if resource["kind"] == "StatefulSet":
            first = spec["ordinals"]["start"]
            domain = f"{spec['serviceName']}.{resource['metadata']['namespace']}.svc"
            for ordinal in range(first, first + spec["replicas"]):
                pod = f"{name}-{ordinal}"
                next(addresses)
                fields = {**settings, "metadata.name": pod}
                yield of_pod(pod, [f"{pod}.{domain}"], spec["template"]["spec"], fields)
        elif resource["kind"] == "DaemonSet":
            fields = {"status.hostIP": next(addresses), "spec.nodeName": "node"}
            yield of_pod(name, [], spec["template"]["spec"], fields)


def source_of(value_from: dict[str, dict[str, str]]) -> str:
    """The pod's field, or the key of a ConfigMap, that a variable refers to."""
    if "configMapKeyRef" in value_from:
        return value_from["configMapKeyRef"]["key"]
    return value_from["fieldRef"]["fieldPath"]


def of_pod(name: str, aliases: list[str], pod: dict[str, Any], fields: dict[str, str]) -> Service:
    (container,) = pod["containers"]
    security = {**pod.get("securityContext", {}), **container["securityContext"]}
    secrets = {it["name"]: it["secret"]["secretName"] for it in pod["volumes"] if "secret" in it}
    mounts = container["volumeMounts"]
    environment: dict[str, str] = {}
    for variable in container["env"]:
        value = variable.get("value") or fields[source_of(variable["valueFrom"])]
        # A value may refer to earlier variables.
        environment[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda it: environment[it[1]], value)
    return Service(
        name=name,
        aliases=aliases,
        arguments=container["args"],
        environment=environment,
        user=security["runAsUser"],
        privileged=security.get("privileged", False),
        volumes={it["mountPath"]: secrets.get(it["name"], f"{name}-{it['name']}") for it in mounts},
        read_only={it["mountPath"] for it in mounts if it.get("readOnly")},
    )
