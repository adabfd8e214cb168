"""Runs the tasks of chain.py with pymesos. The argument is the address of a gateway."""

import os
import sys

from chain import Chain
from pymesos import MesosSchedulerDriver, Scheduler


class Framework(Chain, Scheduler):
    def resourceOffers(self, driver, offers):
        for offer in offers:
            driver.launchTasks(offer["id"], *self.offered_as_json(offer))

    def statusUpdate(self, driver, status):
        if self.updated(status["task_id"]["value"], status["state"], status.get("reason")):
            driver.reviveOffers()

    def error(self, driver, message):
        self.fail(message)


login = {"principal": os.environ.get("PRINCIPAL"), "secret": os.environ.get("SECRET")}
MesosSchedulerDriver(Framework(), {"user": "root", "name": "pymesos"}, sys.argv[1], **login).run()
