"""A snapshot file of the cluster in `features.py`, with its key file."""

import shutil
import subprocess
from pathlib import Path

import features
from cluster import PROGRAM, ROOT, VOTERS, Cluster, Json, address, only, require
from releases import COMMITS, REPOSITORY, Recording

EXTENSIONS = ("snapshot", "snapshot.key")


def build(cluster: Cluster, recording: Recording, program: Path = PROGRAM) -> None:
    cluster.unpack(Recording(recording.commit, "features").file("tar.gz"))
    for member in VOTERS:
        cluster.start_voter(member)
    cluster.run("secret list")
    cluster.run("snapshot save snapshot", program)
    for extension in EXTENSIONS:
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
    for extension in EXTENSIONS:
        shutil.copyfile(recording.file(extension), ROOT / extension)
    file = cluster.query("snapshot inspect snapshot")
    cluster.run(f"snapshot restore snapshot --data-dir master-1 --listen {address(1)}")
    cluster.environment["CAPROCK_MASTERS"] = address(1)
    cluster.start_master(1)
    ids = [job["id"] for job in cluster.query("job list --all")]
    specs = [cluster.query(f"job status {it}")["spec"] for it in ids]
    cluster.start_agent()
    cluster.submit(features.service("reader", "$PASSWORD", secrets={"PASSWORD": "password"}))
    return {
        "file": only(file, "format cluster_id epoch term index digest digest_verified counts"),
        "specs": specs,
        "secret": cluster.result("reader"),
    }
