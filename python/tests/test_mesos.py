"""The module `mesos`."""

from pathlib import Path

import pytest
from cluster import Cluster, wait_until

from caprock import CaprockError, Operator, Unreachable
from mesos import MesosClient
from mesos.constants import TaskState

SMALL = {"cpus": 0.1, "mem": 32}


def state_of(client: MesosClient, task_id: str) -> str:
    return str(next(task["state"] for task in client.get_tasks() if task["task_id"] == task_id))


def test_tasks_wait_for_capacity_and_can_be_killed(cluster: Cluster) -> None:
    client = MesosClient(cluster.masters)
    client.register_framework("kills", "1")
    try:
        running = client.launch({"name": "r", "command": "sleep 600", "resources": SMALL})
        huge = {"cpus": 1_000_000, "mem": 32}
        waiting = client.launch({"name": "w", "command": "true", "resources": huge})
        failing = client.launch({"name": "f", "command": "exit 3", "resources": SMALL})
        wait_until(lambda: state_of(client, running) == TaskState.TASK_RUNNING, "it runs")
        wait_until(lambda: state_of(client, failing) == TaskState.TASK_FAILED, "it fails")
        assert state_of(client, waiting) == TaskState.TASK_STAGING
        client.kill(running)
        client.kill(waiting)
        wait_until(lambda: state_of(client, running) == TaskState.TASK_KILLED, "it is killed")
        assert state_of(client, waiting) == TaskState.TASK_KILLED
    finally:
        client.close()
    with pytest.raises(CaprockError, match="has ended"):
        client.get_tasks()


def test_tasks_keep_running_when_the_leader_dies(quorum: Cluster, tmp_path: Path) -> None:
    gate = tmp_path / "gate"
    masters = quorum.leader_first()
    client = MesosClient(masters)
    framework_id = client.register_framework("failover", "1")
    command = f"until [ -e {gate} ]; do sleep 0.1; done"
    before = client.launch({"name": "before", "command": command, "resources": SMALL})
    wait_until(lambda: state_of(client, before) == TaskState.TASK_RUNNING, "it runs")
    quorum.kill(masters[0])
    after = client.launch({"name": "after", "command": "true", "resources": SMALL})
    wait_until(lambda: state_of(client, after) == TaskState.TASK_FINISHED, "the next one ends")
    gate.touch()
    wait_until(lambda: state_of(client, before) == TaskState.TASK_FINISHED, "the first one ends")
    client.close()
    with Operator(masters) as operator:
        answer = operator.get("GET_FRAMEWORKS")["get_frameworks"]
    completed = [each["framework_info"]["id"]["value"] for each in answer["completed_frameworks"]]
    assert completed == [framework_id]


@pytest.mark.parametrize(
    "wrong",
    [
        {"name": "n", "command": "true"},
        {"name": "n", "command": "true", "resources": {}},
        {"name": "n", "command": "true", "resources": {"cpus": 0}},
        {"name": "n", "command": "true", "resources": SMALL, "image": "x"},
    ],
)
def test_invalid_task_is_rejected(cluster: Cluster, wrong: dict[str, object]) -> None:
    client = MesosClient(cluster.masters)
    with pytest.raises(CaprockError, match="register_framework first"):
        client.launch({"name": "n", "command": "true", "resources": SMALL})
    client.register_framework("wrong", "1")
    try:
        with pytest.raises(ValueError, match=r"name, command and resources|amounts above 0"):
            client.launch(wrong)
    finally:
        client.close()


def test_registering_can_be_tried_again() -> None:
    client = MesosClient("127.0.0.1:1", patience_seconds=0.3)  # where nothing listens
    for _ in range(2):
        with pytest.raises(Unreachable, match="cannot subscribe"):
            client.register_framework("nobody there", "1")
