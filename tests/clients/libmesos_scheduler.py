"""A framework on the real driver of Mesos, for Python 2.7.

    libmesos_scheduler.py MASTER [id=ID] [secret=SECRET] [explicit=1] [role=ROLE] [master=1]

Prints a line for each callback, and takes a command from each line of its input. It holds its
offers until a task waits for one. With a role, it uses only that role's reservations.
"""

import sys
import threading

from mesos.interface import Scheduler, mesos_pb2
from mesos.scheduler import MesosSchedulerDriver

OPTIONS = dict(word.split("=", 1) for word in sys.argv[2:])
ROLE = OPTIONS.get("role", "*")


def say(*words):
    sys.stdout.write("> " + " ".join(words) + "\n")
    sys.stdout.flush()


def add_resources(resources):
    for name, amount in ("cpus", 0.1), ("mem", 64):
        resource = resources.add(name=name, type=mesos_pb2.Value.SCALAR, role=ROLE)
        resource.scalar.value = amount


class Framework(Scheduler):
    def __init__(self):
        self.lock = threading.Lock()
        self.offers, self.waiting, self.agent = set(), [], None

    def launch(self, driver):
        with self.lock:
            if not (self.offers and self.waiting):
                return
            offer, task = self.offers.pop(), self.waiting.pop(0)
        task.slave_id.CopyFrom(self.agent)
        filters = mesos_pb2.Filters(refuse_seconds=0)
        driver.launchTasks(mesos_pb2.OfferID(value=offer), [task], filters)

    def registered(self, driver, framework, master):
        say("registered", framework.value)
        if "master" in OPTIONS:
            say("master", master.pid)

    def reregistered(self, driver, master):
        say("reregistered")

    def disconnected(self, driver):
        with self.lock:
            self.offers.clear()
        say("disconnected")

    def resourceOffers(self, driver, offers):
        for offer in list(offers):
            if all(resource.role != ROLE for resource in offer.resources):
                driver.declineOffer(offer.id, mesos_pb2.Filters(refuse_seconds=600))
                offers.remove(offer)
        if not offers:
            return
        with self.lock:
            self.agent = offers[0].slave_id
            self.offers.update(offer.id.value for offer in offers)
        say("offers")
        self.launch(driver)

    def offerRescinded(self, driver, offer):
        with self.lock:
            self.offers.discard(offer.value)
        say("rescinded")

    def statusUpdate(self, driver, status):
        if "explicit" in OPTIONS:
            driver.acknowledgeStatusUpdate(status)
        reconciled = status.reason == mesos_pb2.TaskStatus.REASON_RECONCILIATION
        state = mesos_pb2.TaskState.Name(status.state)
        say("reconciled" if reconciled else "update", status.task_id.value, state)

    def frameworkMessage(self, driver, executor, agent, data):
        say("message", data)

    def executorLost(self, driver, executor, agent, status):
        say("executor-lost", executor.value)

    def slaveLost(self, driver, agent):
        say("agent-lost")

    def error(self, driver, message):
        say("error", message)


def obey(driver, framework, verb, name="", rest=""):
    if verb in ("run", "execute"):
        task = mesos_pb2.TaskInfo(name=name, task_id={"value": name})
        add_resources(task.resources)
        if verb == "run":
            task.command.value = rest
        else:
            task.executor.executor_id.value = name
            task.executor.command.value = rest
            add_resources(task.executor.resources)
        framework.waiting.append(task)
        framework.launch(driver)
    elif verb == "kill":
        driver.killTask(mesos_pb2.TaskID(value=name))
    elif verb == "reconcile":
        driver.reconcileTasks([])
    elif verb == "message":
        executor = mesos_pb2.ExecutorID(value=name)
        driver.sendFrameworkMessage(executor, framework.agent, rest)
    else:
        getattr(driver, verb)()


def main():
    info = mesos_pb2.FrameworkInfo(user="", name="old", checkpoint=True)
    info.failover_timeout = 600
    info.role = ROLE
    if "id" in OPTIONS:
        info.id.value = OPTIONS["id"]
    arguments = [info, sys.argv[1], "explicit" not in OPTIONS]
    if "secret" in OPTIONS:
        secret = OPTIONS["secret"]
        arguments.append(mesos_pb2.Credential(principal="alice", secret=secret))
    framework = Framework()
    driver = MesosSchedulerDriver(framework, *arguments)
    driver.start()
    for line in iter(sys.stdin.readline, ""):
        obey(driver, framework, *line.strip().split(" ", 2))


main()
