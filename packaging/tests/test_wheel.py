"""Installs the Python wheel into empty environments."""

import sys
from pathlib import Path

from common import check_documents, local_cluster
from harness.host import Host
from harness.sandbox import workspace

SCHEDULER = """
import sys
from mesos import MesosClient
from mesos.constants import TaskState

client = MesosClient(sys.argv[1])
client.register_framework("hello", "1")
client.launch({"name": "hello", "command": "true", "resources": {"cpus": 0.1, "mem": 32}})
while not any(task["state"] == TaskState.TASK_FINISHED for task in client.get_tasks()):
    pass
client.close()
"""


def test_binary_runs_a_cluster_and_library_runs_a_task(package: Path) -> None:
    with workspace() as directory:
        venv = directory / "venv"
        Host().run([sys.executable, "-m", "venv", venv])
        Host().run([venv / "bin/pip", "install", package], seconds=600)
        (notices,) = venv.glob("lib/python*/site-packages/caprock-*.dist-info/licenses")
        check_documents(venv, notices)
        with local_cluster(venv / "bin/caprock", directory) as master:
            Host().run([venv / "bin/python", "-", f"http://{master}"], stdin=SCHEDULER)


def test_pipx_installs_it(package: Path) -> None:
    with workspace() as directory:
        places = {"PIPX_HOME": "pipx", "PIPX_BIN_DIR": "bin", "PIPX_MAN_DIR": "man"}
        variables = [f"{name}={directory / place}" for name, place in places.items()]
        Host().run(
            ["env", *variables, sys.executable, "-m", "pipx", "install", package], seconds=600
        )
        Host().run([directory / "bin/caprock", "--version"])
