"""Requests a cluster with one worker, as a program that uses tfmesos2 would.

    MESOS_MASTER=HOST:PORT DOCKER_IMAGE=IMAGE tfmesos_cluster.py PORT

Prints the task's address and port once the worker has reported them, and stops the framework.
"""

import sys
import time

from tfmesos2.scheduler import API, Job, TensorflowMesos

port = int(sys.argv[1])
scheduler = TensorflowMesos(
    [Job(name="worker", num=1, cpus=0.1, mem=64)],
    client_ip="127.0.0.1",
    port=port,
)
API(scheduler.tasks, port=port).start()
scheduler.daemon = True
scheduler.start()
deadline = time.monotonic() + 60
while not scheduler.cluster_def and time.monotonic() < deadline:
    time.sleep(0.1)
print("cluster:", scheduler.cluster_def, flush=True)
# The client's loop exits when it receives the next event.
scheduler.client.stop = True
sys.exit(0 if scheduler.cluster_def else 1)
