"""Runs the tasks of chain.py with libmesos. The argument is the address of a gateway."""

import os
import sys

from chain import Chain
from mesos.interface import Scheduler, mesos_pb2
from mesos.scheduler import MesosSchedulerDriver


class Framework(Chain, Scheduler):
    def resourceOffers(self, driver, offers):
        for offer in offers:
            amounts = {it.name: it.scalar.value for it in offer.resources}
            tasks, filters = self.offered(amounts, slave_id=offer.slave_id)
            tasks = [mesos_pb2.TaskInfo(**task) for task in tasks]
            driver.launchTasks(offer.id, tasks, mesos_pb2.Filters(**filters))

    def statusUpdate(self, driver, status):
        state = mesos_pb2.TaskState.Name(status.state)
        reason = mesos_pb2.TaskStatus.Reason.Name(status.reason)
        if self.updated(status.task_id.value, state, reason):
            driver.reviveOffers()

    def error(self, driver, message):
        self.fail(message)


arguments = [mesos_pb2.FrameworkInfo(user="", name="libmesos"), sys.argv[1], True]
if "SECRET" in os.environ:
    principal, secret = os.environ["PRINCIPAL"], os.environ["SECRET"]
    arguments.append(mesos_pb2.Credential(principal=principal, secret=secret))
framework = Framework()
driver = MesosSchedulerDriver(framework, *arguments)
driver.run()
