"""A scheduler and an executor for benchmarks, which use the Mesos v1 API.

The scheduler is greedy, as many are: it holds every offer and, as soon as it may launch, uses all
offers of an agent in one ACCEPT. It pipelines its calls on one connection, and receives events on
another. Its tasks run on `load.py executor`, one per agent.
"""

import base64
import getpass
import json
import os
import select
import socket
import ssl
import statistics
import sys
import time
from dataclasses import dataclass, field
from typing import Any
from uuid import uuid4

CPUS, MEMORY = 0.01, 1
EXECUTOR_MEMORY = 32
# The minimum interval between REVIVE calls of a framework that is short of offers.
REVIVE_PAUSE = 0.005
WAIT_TIMEOUT = 60
TERMINAL_STATES = {
    "TASK_FINISHED",
    "TASK_FAILED",
    "TASK_KILLED",
    "TASK_ERROR",
    "TASK_LOST",
    "TASK_DROPPED",
    "TASK_GONE",
}


Json = dict[str, Any]


@dataclass(frozen=True)
class Run:
    tasks_per_second: float
    accepts: int
    ms_to_running: float


@dataclass(frozen=True)
class Framework:
    """How a scheduler connects, and whose tasks it runs."""

    user: str = field(default_factory=getpass.getuser)
    role: str = "*"
    # This file, or a copy that the user can read.
    executor: str = os.path.abspath(__file__)
    tls: ssl.SSLContext | None = None
    headers: str = ""


def head(host: str, path: str, headers: str = "") -> str:
    return (
        f"POST {path} HTTP/1.1\r\nHost: {host}\r\nContent-Type: application/json\r\n"
        f"Accept: application/json\r\n{headers}Content-Length: "
    )


def connect(host: str, tls: ssl.SSLContext | None) -> socket.socket:
    name, port = host.rsplit(":", 1)
    connection = socket.create_connection((name, int(port)), WAIT_TIMEOUT)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return tls.wrap_socket(connection, server_hostname=name) if tls else connection


class Events:
    """The events of one subscription, read as records from a chunked response."""

    def __init__(
        self, host: str, path: str, body: str, headers: str = "", tls: ssl.SSLContext | None = None
    ) -> None:
        self.connection = connect(host, tls)
        self.connection.sendall(f"{head(host, path, headers)}{len(body)}\r\n\r\n{body}".encode())
        self.chunks, self.records = bytearray(), bytearray()
        while b"\r\n\r\n" not in self.chunks:
            self.read()
        begin, rest = bytes(self.chunks).split(b"\r\n\r\n", 1)
        self.chunks = bytearray(rest)
        lines = begin.decode().split("\r\n")
        if " 200" not in lines[0]:
            raise OSError(f"{host} answers SUBSCRIBE with {lines[0]} {rest.decode()}")
        pairs = (line.split(": ", 1) for line in lines[1:])
        self.headers = {name.lower(): value for name, value in pairs}

    def read(self) -> None:
        data = self.connection.recv(1 << 18)
        if not data:
            raise OSError("the stream of events has ended")
        self.chunks += data

    def take(self) -> list[Json]:
        """Returns all events that have arrived."""
        begin = 0
        while (end := self.chunks.find(b"\r\n", begin)) >= 0:
            size = int(self.chunks[begin:end], 16)
            if len(self.chunks) < end + size + 4:
                break
            self.records += self.chunks[end + 2 : end + 2 + size]
            begin = end + size + 4
        del self.chunks[:begin]
        events, begin = [], 0
        while (end := self.records.find(b"\n", begin)) >= 0:
            size = int(self.records[begin:end])
            if len(self.records) < end + 1 + size:
                break
            events.append(json.loads(self.records[end + 1 : end + 1 + size]))
            begin = end + 1 + size
        del self.records[:begin]
        return events


class Calls:
    """Pipelined calls on one connection, whose responses are only checked for success."""

    def __init__(
        self, host: str, path: str, headers: str = "", tls: ssl.SSLContext | None = None
    ) -> None:
        self.head = head(host, path, headers)
        self.connection, self.answers = connect(host, tls), b""
        self.waiting: list[str] = []
        self.has_sent = False

    def add(self, body: str) -> None:
        self.waiting.append(f"{self.head}{len(body)}\r\n\r\n{body}")

    def flush(self) -> None:
        if self.waiting:
            self.connection.sendall("".join(self.waiting).encode())
            self.waiting.clear()
            self.has_sent = True

    def check(self) -> None:
        self.answers += self.connection.recv(1 << 18)
        *whole, self.answers = self.answers.split(b"HTTP/1.1 ")
        bad = [text for text in whole if text and not text.startswith(b"202")]
        if bad:
            raise OSError("a call was refused: " + bad[0].decode())


def amount(offer: Json, name: str) -> float:
    return sum(float(one["scalar"]["value"]) for one in offer["resources"] if one["name"] == name)


def resources(cpus: float, memory: float) -> list[Json]:
    return [
        {"name": name, "type": "SCALAR", "scalar": {"value": value}}
        for name, value in (("cpus", cpus), ("mem", memory))
    ]


class Scheduler:
    """A framework that runs tasks which exit immediately, on our executor or as commands."""

    def __init__(
        self, host: str, command: str | None = None, framework: Framework | None = None
    ) -> None:
        framework = framework or Framework()
        self.command, self.executor = command, framework.executor
        self.offers: dict[str, str] = {}
        self.offered: dict[str, tuple[float, float]] = {}
        self.executors: set[str] = set()
        info = {
            "user": framework.user,
            "name": "load",
            "roles": [framework.role],
            "capabilities": [{"type": "MULTI_ROLE"}, {"type": "PARTITION_AWARE"}],
        }
        path = "/api/v1/scheduler"
        subscribe = {"type": "SUBSCRIBE", "subscribe": {"framework_info": info}}
        headers, tls = framework.headers, framework.tls
        self.events = Events(host, path, json.dumps(subscribe), headers, tls)
        stream = self.events.headers["mesos-stream-id"]
        self.calls = Calls(host, path, f"{headers}Mesos-Stream-Id: {stream}\r\n", tls)
        self.id: str | None = None
        self.early: list[Json] = []
        while self.id is None:
            self.early += self.next(WAIT_TIMEOUT)
            for event in self.early:
                if event["type"] == "SUBSCRIBED":
                    self.id = event["subscribed"]["framework_id"]["value"]

    def call(self, kind: str, **rest: Json) -> None:
        self.calls.add(json.dumps({"type": kind, "framework_id": {"value": self.id}, **rest}))

    def next(self, timeout: float) -> list[Json]:
        """Returns the next events, or none on timeout."""
        self.calls.flush()
        # Some events may have arrived together with the response headers.
        if waiting := self.events.take():
            return waiting
        connections = [self.events.connection]
        # A TLS session ticket makes a new connection readable, although a read would block.
        if self.calls.has_sent:
            connections.append(self.calls.connection)
        ready, _, _ = select.select(connections, [], [], timeout)
        if self.calls.connection in ready:
            self.calls.check()
        if self.events.connection in ready:
            self.events.read()
        return self.events.take()

    def capacity(self, agent: str) -> int:
        """Returns how many tasks fit into an agent's offers."""
        cpus, memory = self.offered.get(agent, (0, 0))
        if not self.command and agent not in self.executors:
            cpus, memory = cpus - CPUS, memory - EXECUTOR_MEMORY
        return max(0, int(min(cpus / CPUS, memory / MEMORY) + 0.001))

    def accept(self, agent: str, ids: list[str]) -> None:
        tasks = []
        for task in ids:
            info: Json = {
                "name": task,
                "task_id": {"value": task},
                "agent_id": {"value": agent},
                "resources": resources(CPUS, MEMORY),
            }
            if self.command:
                info["command"] = {"value": self.command}
            else:
                words = f"exec {sys.executable} {self.executor} executor"
                info["executor"] = {
                    "type": "CUSTOM",
                    "executor_id": {"value": "load"},
                    "command": {"value": words},
                    "resources": resources(CPUS, EXECUTOR_MEMORY),
                }
            tasks.append(info)
        self.executors.add(agent)
        offers = [{"value": offer} for offer, owner in self.offers.items() if owner == agent]
        for offer in offers:
            del self.offers[offer["value"]]
        del self.offered[agent]
        launch = {"type": "LAUNCH", "launch": {"task_infos": tasks}}
        self.call(
            "ACCEPT",
            accept={"offer_ids": offers, "operations": [launch], "filters": {"refuse_seconds": 0}},
        )
        self.calls.flush()

    def receive(self, event: Json) -> Json | None:
        """Processes an event, and returns its status if it is an update."""
        if event["type"] == "OFFERS":
            for offer in event["offers"]["offers"]:
                agent = offer["agent_id"]["value"]
                self.offers[offer["id"]["value"]] = agent
                cpus, memory = self.offered.get(agent, (0, 0))
                self.offered[agent] = cpus + amount(offer, "cpus"), memory + amount(offer, "mem")
        elif event["type"] == "RESCIND":
            # The agent's other offers may have been rescinded too, so request them again.
            agent = self.offers.get(event["rescind"]["offer_id"]["value"], "")
            self.offers = {offer: owner for offer, owner in self.offers.items() if owner != agent}
            self.offered.pop(agent, None)
        elif event["type"] == "ERROR":
            raise OSError(event["error"]["message"])
        elif event["type"] == "UPDATE":
            status: Json = event["update"]["status"]
            if "uuid" in status:
                # Formatted directly for speed, because there are two per task.
                agent, task = status["agent_id"]["value"], status["task_id"]["value"]
                self.calls.add(
                    f'{{"type":"ACKNOWLEDGE","framework_id":{{"value":"{self.id}"}},'
                    f'"acknowledge":{{"agent_id":{{"value":"{agent}"}},"task_id":{{"value":'
                    f'"{task}"}},"uuid":"{status["uuid"]}"}}}}'
                )
            return status
        return None

    def run(self, name: str, tasks: int, in_flight: int, agents: int = 1) -> Run:
        """Runs tasks until all of them have finished."""
        sent: dict[str, float] = {}
        running, accepts, launched, ended = [], 0, 0, 0
        revived = begun = last = time.perf_counter()
        while ended < tasks:
            events, self.early = self.early + self.next(0.02), []
            now = time.perf_counter()
            for status in filter(None, map(self.receive, events)):
                task, state = status["task_id"]["value"], status["state"]
                if task not in sent:
                    continue
                last = now
                if state == "TASK_RUNNING":
                    running.append((now - sent[task]) * 1000)
                elif state in TERMINAL_STATES:
                    if state != "TASK_FINISHED":
                        raise OSError(f"a task ended as {state}: {status.get('message')}")
                    del sent[task]
                    ended += 1
            free = min(in_flight - len(sent), tasks - launched)
            ready = [agent for agent in self.offered if self.capacity(agent)]
            if launched == 0 and len(ready) < agents:
                begun = now
                ready = []
            for place, agent in enumerate(ready):
                count = min(-(-free // (len(ready) - place)), self.capacity(agent))
                if count <= 0:
                    continue
                ids = [f"{name}-{number}" for number in range(launched, launched + count)]
                self.accept(agent, ids)
                sent.update(dict.fromkeys(ids, time.perf_counter()))
                launched, free, accepts = launched + count, free - count, accepts + 1
            if free > 0 and not self.offers and now - revived > REVIVE_PAUSE:
                self.call("REVIVE")
                revived = now
            if now - last > WAIT_TIMEOUT:
                raise OSError(f"{tasks - ended} tasks have not ended")
        rate = tasks / (last - begun)
        return Run(rate, accepts, statistics.median(running))

    def leave(self) -> None:
        self.call("TEARDOWN")
        self.calls.flush()
        self.calls.check()


def execute() -> None:
    """Reports every task as RUNNING and then FINISHED immediately."""
    host, path = os.environ["MESOS_AGENT_ENDPOINT"], "/api/v1/executor"
    framework, executor = os.environ["MESOS_FRAMEWORK_ID"], os.environ["MESOS_EXECUTOR_ID"]
    own = f'"framework_id":{{"value":"{framework}"}},"executor_id":{{"value":"{executor}"}}'
    events = Events(host, path, f'{{"type":"SUBSCRIBE",{own},"subscribe":{{}}}}')
    calls = Calls(host, path)
    while True:
        for event in events.take():
            if event["type"] == "SHUTDOWN":
                return
            if event["type"] != "LAUNCH":
                continue
            task = json.dumps(event["launch"]["task"]["task_id"])
            for state in "TASK_RUNNING", "TASK_FINISHED":
                uuid = base64.b64encode(uuid4().bytes).decode()
                calls.add(
                    f'{{"type":"UPDATE",{own},"update":{{"status":{{"task_id":{task},'
                    f'"state":"{state}","source":"SOURCE_EXECUTOR","uuid":"{uuid}",'
                    f'"timestamp":{time.time()}}}}}}}'
                )
        calls.flush()
        ready, _, _ = select.select([events.connection, calls.connection], [], [])
        if calls.connection in ready:
            calls.check()
        if events.connection in ready:
            events.read()


if __name__ == "__main__":
    execute()
