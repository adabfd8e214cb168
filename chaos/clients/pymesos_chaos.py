"""A scheduler on pymesos that launches a command each second and writes down what it sees.

    pymesos_chaos.py HOST:PORT HISTORY STARTS

HISTORY gets lines in the form of the other schedulers' history, STARTS one line per started
task. After SIGTERM it launches no more, waits for its open tasks, and ends.
"""

import getpass
import json
import os
import signal
import sys
import threading
import time

from pymesos import MesosSchedulerDriver, Scheduler

TERMINAL = ("TASK_FINISHED", "TASK_FAILED", "TASK_KILLED", "TASK_ERROR", "TASK_LOST")
ASK_AFTER = 25


class Chaos(Scheduler):
    def __init__(self, history, starts):
        self.history = open(history, "w", buffering=1)  # noqa: SIM115  # It stays open.
        self.starts = starts
        self.lock = threading.Lock()
        self.wanted, self.launched, self.finished = 0, 0, 0
        self.open = {}
        self.streams = 0
        self.calls = 0

    def note(self, **what):
        record = {"at": time.monotonic_ns(), "by": "pymesos"}
        record.update(what)
        with self.lock:
            self.history.write(json.dumps(record) + "\n")

    def call(self, function, *arguments):
        """The library raises what the master does not take, such as 503 without a leader."""
        try:
            function(*arguments)
        except Exception as error:  # whatever it is, the scheduler goes on
            print("a call failed:", str(error)[:300], flush=True)

    def resources(self):
        return [
            {"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.01}},
            {"name": "mem", "type": "SCALAR", "scalar": {"value": 2}},
        ]

    def registered(self, driver, framework_id, master_info):
        self.streams += 1
        self.note(type="opened", stream=self.streams, address=sys.argv[1])
        self.note(
            type="event", stream=self.streams, event="SUBSCRIBED", detail=framework_id["value"]
        )

    def reregistered(self, driver, master_info):
        self.registered(driver, {"value": "again"}, master_info)

    def disconnected(self, driver):
        self.note(type="closed", stream=self.streams, reason="disconnected")

    def error(self, driver, message):
        self.note(type="event", stream=self.streams, event="ERROR", detail=str(message))

    def resourceOffers(self, driver, offers):
        for offer in offers:
            with self.lock:
                launch = self.launched < self.wanted
                if launch:
                    self.launched += 1
                    name = f"pymesos-{self.launched}"
                    self.open[name] = time.monotonic()
            if not launch:
                self.call(driver.declineOffer, offer["id"], {"refuse_seconds": 0.3})
                continue
            self.note(type="wanted", task=name, kind="command")
            self.calls += 1
            # The library does not expose the master's response.
            self.note(type="invoke", call=10**15 + self.calls, op={"op": "accept", "tasks": [name]})
            self.call(
                driver.launchTasks,
                offer["id"],
                [
                    {
                        "name": name,
                        "task_id": {"value": name},
                        "agent_id": offer["agent_id"],
                        "command": {"value": f"echo {name} $$ >> {self.starts}; true"},
                        "resources": self.resources(),
                    }
                ],
                {"refuse_seconds": 0},
            )

    def statusUpdate(self, driver, status):
        name, state = status["task_id"]["value"], status["state"]
        update = {
            "task": name,
            "state": state,
            "reason": status.get("reason", ""),
            "source": status.get("source", ""),
        }
        if status.get("uuid"):
            update["uuid"] = str(status["uuid"])
        self.note(type="event", stream=self.streams, event="UPDATE", update=update)
        if status.get("uuid"):
            self.call(driver.acknowledgeStatusUpdate, status)
        with self.lock:
            if name in self.open:
                self.open[name] = time.monotonic()
            if state in TERMINAL and self.open.pop(name, None) is not None:
                self.finished += state == "TASK_FINISHED"

    def ask(self, driver):
        """Asks for tasks of which nothing was heard for long."""
        with self.lock:
            now = time.monotonic()
            old = [name for name, at in self.open.items() if now - at > ASK_AFTER]
            for name in old:
                self.open[name] = now
        if old:
            self.call(driver.reconcileTasks, [{"task_id": {"value": name}} for name in old])


def main(master, history, starts):
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    scheduler = Chaos(history, starts)
    framework = {
        "user": getpass.getuser(),
        "name": "pymesos",
        "checkpoint": True,
        "failover_timeout": 604800,
    }
    # Acknowledge explicitly, so that a 503 can be caught there too. The update is resent.
    driver = MesosSchedulerDriver(
        scheduler, framework, master, use_addict=False, implicit_acknowledgements=False
    )
    driver.start()
    while not stop.wait(1):
        scheduler.wanted = scheduler.launched + 1
        scheduler.ask(driver)
    scheduler.wanted = 0
    deadline = time.monotonic() + 75
    while scheduler.open and time.monotonic() < deadline:
        time.sleep(0.2)
        scheduler.ask(driver)
    left = sorted(scheduler.open)
    detail = f"open: {left[:5]}" if left else ""
    scheduler.note(
        type="final",
        fact={"fact": "client", "ok": not left, "finished": scheduler.finished, "detail": detail},
    )
    driver.stop()
    scheduler.history.flush()
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
