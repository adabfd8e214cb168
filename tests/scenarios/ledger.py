"""An agent that has died during a list of short tasks. One exit status is only in a ledger.

That task stops the agent, and then exits with `STATUS`. It would succeed if it ran again, so a
binary that cannot read the ledger reports another outcome.
"""

import json

from cluster import FOREVER, ROOT, Cluster, Json, eventually, only, require
from releases import Recording

STATUS = 7
# This file has the index and the container of the task that has stopped the agent.
CULPRIT = ROOT / "culprit"
# Lists form once some tasks have been fast, which can take a while on a busy machine.
COUNT = 500


def command(agent: int) -> str:
    """Uses only builtins, because a task that runs for 50 ms gets a run directory."""
    return f"""container=${{PWD##*/}}
        if [ -e {CULPRIT} ] || [ -e {ROOT}/agent/containers/$container ]; then exit 0; fi
        kill -STOP {agent}
        echo $CAPROCK_JOB_INDEX $container > {CULPRIT}
        exit {STATUS}"""


def culprit() -> tuple[int, str]:
    words = CULPRIT.read_text().split()
    require(len(words) == 2, words)
    return int(words[0]), words[1]


def has_exit_in_ledger() -> None:
    _, container = culprit()
    lines = [it for path in ROOT.glob("agent/launchers/*") for it in path.read_text().splitlines()]
    require(
        any(json.loads(it).get("exit", {}).get("container") == container for it in lines), lines
    )


def build(cluster: Cluster, recording: Recording) -> None:
    cluster.use_other_boot_id()
    cluster.start_single_master()
    cluster.start_agent()
    job = {"name": "array", "count": COUNT, "max_running": 1, "lost_after": FOREVER}
    cluster.submit({**job, "command": command(cluster.processes["agent"].pid)})
    try:
        eventually(has_exit_in_ledger)
        cluster.kill("master-1")
    finally:
        cluster.kill("agent")
    cluster.pack(recording.file("tar.gz"), ["master-1", "agent", CULPRIT.name])
    # The agent has to run at the end, to remove the cgroups of its launchers.
    cluster.start_single_master()
    cluster.start_agent()
    finished_run(cluster)


def finished_run(cluster: Cluster) -> Json:
    index, _ = culprit()

    def ask() -> Json:
        runs: list[Json] = cluster.query("job status array")["runs"]
        [run] = [it for it in runs if it["index"] == index]
        require(run["state"] in ("failed", "succeeded"), run)
        return run

    return eventually(ask)


def observe(cluster: Cluster, recording: Recording) -> Json:
    """Starts the master and the agent, and returns the outcome of that task."""
    cluster.unpack(recording.file("tar.gz"))
    directories = cluster.read_masters()
    cluster.start_single_master()
    cluster.start_agent()
    run = only(finished_run(cluster), "index id state failures exit_code")
    require(run.get("exit_code") == STATUS, run)
    return {"directories": directories, "run": run}
