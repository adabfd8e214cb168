"""A master that has moved the files of `project.py` to a bucket. Its credentials are encrypted."""

import json

import project
import s3
from cluster import ROOT, Cluster, Json, eventually, require
from releases import Recording


def has_moved_its_files() -> None:
    """Only manifests stay on the disk."""
    stored = ROOT.glob("master-1/store/owner-*/*")
    files = [it for it in stored if not it.read_bytes().startswith(b"caprock tree")]
    require(not files and any(s3.DIRECTORY.glob("**/owner-*/*")), files)


def build(cluster: Cluster, recording: Recording) -> None:
    s3.serve()
    cluster.start_single_master()
    cluster.start_agent()
    keys = {"access_key_id": "id", "secret_access_key": "key", "region": "local"}
    (ROOT / "keys").write_text(json.dumps({"endpoint": f"http://127.0.0.1:{s3.PORT}", **keys}))
    cluster.run("settings set store-credentials keys")
    cluster.run(f"settings set store s3://{s3.BUCKET}/prefix")
    project.add(cluster)
    eventually(has_moved_its_files)
    cluster.kill("master-1")
    cluster.pack(recording.file("tar.gz"), ["master-1", s3.BUCKET])


def observe(cluster: Cluster, recording: Recording) -> Json:
    """Reads the stored result, and runs the waiting jobs on a new agent."""
    cluster.unpack(recording.file("tar.gz"))
    s3.serve()
    answers = {"directories": cluster.read_masters()}
    cluster.start_single_master()
    answers["stored result"] = project.stored_result(cluster)
    cluster.start_agent()
    return {**answers, "results": project.run_waiting_jobs(cluster)}
