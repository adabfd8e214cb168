"""The rows of the Python package. The argument selects the client; rows.py has the protocol."""

import asyncio
import os
import subprocess
import sys
from itertools import count
from typing import Any

import caprock
from mesos import MesosClient

from chain import Chain

MASTERS, TASK = os.environ["MASTERS"], os.environ["TASK"]
CREDENTIALS = (os.environ["PRINCIPAL"], os.environ["SECRET"]) if "SECRET" in os.environ else None
FRAMEWORK = {"user": "root", "name": f"python-{sys.argv[1]}"}


def calls(chain: Chain, event: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns a scheduler's calls in response to an event."""
    result: list[dict[str, Any]] = []
    if event["type"] == "OFFERS":
        for offer in event["offers"]["offers"]:
            tasks, filters = chain.offered_as_json(offer)
            launches = [{"type": "LAUNCH", "launch": {"task_infos": [task]}} for task in tasks]
            accept = {"offer_ids": [offer["id"]], "operations": launches, "filters": filters}
            result.append({"type": "ACCEPT", "accept": accept})
    elif event["type"] == "UPDATE":
        status = event["update"]["status"]
        if chain.updated(status["task_id"]["value"], status["state"], status.get("reason")):
            result.append({"type": "REVIVE"})
        if "uuid" in status:
            fields = {key: status[key] for key in ("agent_id", "task_id", "uuid")}
            result.append({"type": "ACKNOWLEDGE", "acknowledge": fields})
    return result


def scheduler() -> None:
    chain = Chain()
    with caprock.Scheduler(MASTERS, FRAMEWORK, credentials=CREDENTIALS) as client:
        for event in client.events:
            for call in calls(chain, event):
                client.call(call)


async def async_scheduler() -> None:
    chain = Chain()
    async with caprock.AsyncScheduler(MASTERS, FRAMEWORK, credentials=CREDENTIALS) as client:
        async for event in client.events:
            for call in calls(chain, event):
                await client.call(call)


def mesos() -> None:
    client = MesosClient(MASTERS, credentials=CREDENTIALS)
    client.register_framework(FRAMEWORK["name"], "1")
    task = {"name": "chain", "resources": {"cpus": 0.1, "mem": 32}}
    client.launch(task | {"command": f"{TASK} keeper"})
    for number in count():
        finished = client.launch(task | {"command": f"{TASK} {number}"}), "TASK_FINISHED"
        # Each call waits for an update.
        while finished not in [(it["task_id"], it["state"]) for it in client.get_tasks()]:
            pass
        print(f"mark-{number}")


def operator() -> None:
    with caprock.Operator(MASTERS, credentials=CREDENTIALS) as client:
        for event in client.subscribe():
            print(event)


def jobs() -> None:
    with caprock.Jobs() as client:
        for number in count():
            client.deploy({"name": f"python-{number}", "command": f"{TASK} {number}"})
            print(f"mark-{number}")


async def async_jobs() -> None:
    async with caprock.AsyncJobs() as client:
        for number in count():
            await client.deploy({"name": f"asyncio-{number}", "command": f"{TASK} {number}"})
            print(f"mark-{number}")


def services() -> None:
    with caprock.Services() as client:
        for number in count():
            # Run here, the task only waits for the round.
            subprocess.run(f"{TASK} {number}", shell=True, check=True)
            if not client.endpoints(f"mark-{number - 1}" if number else "log"):
                sys.exit("the answer is stale: it lacks the service of the previous round")
            print(f"mark-{number}")


if __name__ == "__main__":
    if coroutine := globals()[sys.argv[1].replace("-", "_")]():
        asyncio.run(coroutine)
