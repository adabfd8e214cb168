"""Three masters that stop in a joint configuration, while they remove member 2.

Member 3 is down, so the remaining voters 1 and 3 have no majority, and the change cannot finish.
"""

from cluster import VOTERS, WAIT_SECONDS, Cluster, Json, require
from releases import Recording


def build(cluster: Cluster, recording: Recording) -> None:
    for member in VOTERS:
        cluster.start_voter(member)
    cluster.run("weight set before 2")
    cluster.settled_members(3)
    cluster.kill("master-3")
    if not any(it["serving"] and it["member_id"] == 1 for it in cluster.query("quorum status")):
        cluster.run("quorum transfer-leader --to 1")
    cluster.run("weight set without-3 3")
    cluster.start("remove", "quorum", "remove", "2", "--force", "--yes")
    status = cluster.processes.pop("remove").wait(WAIT_SECONDS)
    cluster.kill("master-1", "master-2")
    uncommitted = cluster.query("quorum recover --data-dir master-1")["uncertain"]
    require(status != 0 and uncommitted, "the change has not been interrupted")
    cluster.pack(recording.file("tar.gz"), [f"master-{member}" for member in VOTERS])


def observe(cluster: Cluster, recording: Recording) -> Json:
    """Starts members 1 and 3, which are a majority of both the old and the new voters."""
    cluster.unpack(recording.file("tar.gz"))
    directories = cluster.read_masters()
    cluster.start_voter(1)
    cluster.start_voter(3)
    voters = [it["member_id"] for it in cluster.settled_members(2) if it["voter"]]
    cluster.run("weight set after 4")
    return {"directories": directories, "voters": voters, "weights": cluster.query("weight list")}
