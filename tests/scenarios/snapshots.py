"""A snapshot file of the cluster in `features.py`, with its key file and its workspaces."""

import shutil
import subprocess
from pathlib import Path

import features
import project
from cluster import PROGRAM, ROOT, VOTERS, Cluster, Json, address, only, require
from releases import COMMITS, REPOSITORY, Recording


def extensions(recording: Recording) -> list[str]:
    workspaces = ["snapshot.workspaces"] if recording.since("0.9.0") else []
    return ["snapshot", "snapshot.key", *workspaces]


def build(cluster: Cluster, recording: Recording, program: Path = PROGRAM) -> None:
    cluster.unpack(Recording(recording.commit, "features").file("tar.gz"))
    for member in VOTERS:
        cluster.start_voter(member)
    cluster.run("secret list")
    cluster.run("snapshot save snapshot", program)
    for extension in extensions(recording):
        shutil.copyfile(ROOT / extension, recording.file(extension))


def build_cover(cluster: Cluster, recording: Recording) -> None:
    """Saves the file with the CLI of 0.3.0, to which later masters send a cover."""
    # This namespace has no network, so run the same command beforehand to build that binary.
    command = [str(REPOSITORY / "script/release/program-of"), COMMITS["0.3.0"]]
    build(cluster, recording, Path(subprocess.check_output(command, text=True).strip()))
    files = recording.file("snapshot").read_bytes().count(b"caprock-snapshot")
    require(files == 2, "the file does not enclose another")


def observe(cluster: Cluster, recording: Recording) -> Json:
    """Restores the file to a single master, and lets a task on a new agent read the secret."""
    for extension in extensions(recording):
        shutil.copyfile(recording.file(extension), ROOT / extension)
    file = cluster.query("snapshot inspect snapshot")
    cluster.run(f"snapshot restore snapshot --data-dir master-1 --listen {address(1)}")
    cluster.start_single_master()
    ids = [job["id"] for job in cluster.query("job list --all")]
    specs = [cluster.query(f"job status {it}")["spec"] for it in ids]
    cluster.start_agent()
    cluster.submit(features.service("reader", "$PASSWORD", secrets={"PASSWORD": "password"}))
    answers: Json = {
        "file": only(file, "format cluster_id epoch term index digest digest_verified counts"),
        "specs": specs,
        "secret": cluster.result("reader"),
    }
    if recording.since("0.9.0"):
        answers["workspace"] = project.run_restored_job(cluster)
    return answers
