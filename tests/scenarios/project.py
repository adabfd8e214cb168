"""Jobs whose files are in the store: a finished one with a result, and two that wait.

Their directory is not recorded, so only the store can provide the workspace. No file expires,
because a waiting job needs each.
"""

from cluster import RESULTS, ROOT, Cluster, Json

WORKSPACE = "project"


def add(cluster: Cluster) -> None:
    directory = ROOT / WORKSPACE
    (directory / "bin").mkdir(parents=True)
    (directory / "text").write_text("from-the-workspace\n")
    (directory / "link").symlink_to("text")
    (directory / "bin/show").write_text("#!/bin/sh\ncat link\n")
    (directory / "bin/show").chmod(0o755)
    produce = "mkdir out; echo from-the-result > out/model; echo produced"
    consume = f"echo $(bin/show) $(cat inputs/producer/out/model) > {RESULTS}/consumer"
    waiting = {"workspace": WORKSPACE, "after": ["barrier:any"]}
    cluster.submit(
        {"name": "producer", "command": produce, "results": ["out"]},
        {"name": "barrier", "command": "true", "cpus": 64},
        {"name": "consumer", "command": consume, "inputs": ["producer"], **waiting},
        {"name": "viewer", "command": f"bin/show > {RESULTS}/viewer", **waiting},
    )
    cluster.run("job wait producer")


def stored_result(cluster: Cluster) -> Json:
    """Reads the result and the log of the finished job. No agent may be running."""
    cluster.run("job cp producer out copied")
    return {"file": (ROOT / "copied/model").read_text(), "log": cluster.run("job logs producer")}


def run_waiting_jobs(cluster: Cluster) -> dict[str, str]:
    """Returns what the waiting jobs find in their workspace and their input."""
    cluster.run("job cancel barrier")
    return {name: cluster.result(name) for name in ("consumer", "viewer")}


def run_restored_job(cluster: Cluster) -> str:
    """Runs the waiting job that needs no result, because a backup has only workspaces."""
    barrier, viewer = (cluster.query(f"job status {it}")["id"] for it in ("barrier", "viewer"))
    cluster.run(f"restore resolve job/{viewer} --yes")
    cluster.run(f"restore resolve job/{barrier} --discard --yes")
    return cluster.result("viewer")
