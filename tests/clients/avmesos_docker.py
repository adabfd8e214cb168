"""A framework on avmesos that runs one container of the type DOCKER.

    avmesos_docker.py HOST:PORT IMAGE

Exits with 0 when the task has finished.
"""

import sys
import threading

from avmesos.client import MesosClient

master, image = sys.argv[1:]
client = MesosClient(mesos_urls=["http://" + master], frameworkName="avmesos", frameworkUser="root")
ended = threading.Event()
states = []
launched = []


def resource(name, amount):
    return {"name": name, "type": "SCALAR", "scalar": {"value": amount}}


def offers(received):
    for offer in received:
        if launched:
            offer.decline()
            continue
        launched.append(offer.get_offer()["id"]["value"])
        offer.accept(
            [
                {
                    "name": "hello",
                    "task_id": {"value": "hello"},
                    "agent_id": {"value": offer.get_offer()["agent_id"]["value"]},
                    "resources": [resource("cpus", 0.1), resource("mem", 32)],
                    "command": {
                        "shell": True,
                        "value": "grep -q root /etc/passwd && test ! -e /usr",
                    },
                    "container": {
                        "type": "DOCKER",
                        "docker": {"image": image, "network": "HOST", "force_pull_image": True},
                    },
                }
            ]
        )


def update(event):
    status = event["status"]
    states.append(status["state"])
    print(status["state"], status.get("message", ""), flush=True)
    if status["state"] not in ("TASK_STAGING", "TASK_STARTING", "TASK_RUNNING"):
        ended.set()


client.on(MesosClient.OFFERS, offers)
client.on(MesosClient.UPDATE, update)
threading.Thread(target=client.register, daemon=True).start()
ended.wait(60)
client.tearDown()
sys.exit(0 if states and states[-1] == "TASK_FINISHED" else 1)
