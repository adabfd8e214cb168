"""An executor on pymesos: each task is RUNNING and then FINISHED."""

import time

from pymesos import Executor, MesosExecutorDriver


class Quick(Executor):
    def launchTask(self, driver, task):
        for state in ("TASK_RUNNING", "TASK_FINISHED"):
            driver.sendStatusUpdate(
                {
                    "task_id": task["task_id"],
                    "state": state,
                    "timestamp": time.time(),
                }
            )


if __name__ == "__main__":
    MesosExecutorDriver(Quick(), use_addict=False).run()
