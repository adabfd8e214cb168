"""A cluster with every kind of object that its release has, whose machines then lose power.

| Since | Objects |
|---|---|
| 0.3.0 | a secret, a service with a persistent volume, a stored image |
| 0.4.0 | a route, sidecars, a gang |
| 0.5.0 | a team with a member, a secret and a service |
| 0.6.0 | a queued batch script with its environment |
| 0.8.0 | a spare |
| 0.9.0 | settings, an opening, a logout, a reusable token, `project.py`, a stopped array |

Member 1 has these objects in a snapshot, and the others in their logs. Each task writes what it
has received to `RESULTS`, so the results show that the data is still usable.
"""

import json
import urllib.request

import project
import registry
from cluster import (
    FOREVER,
    RESULTS,
    ROOT,
    VOTERS,
    Cluster,
    Json,
    address,
    eventually,
    only,
    require,
)
from releases import Recording

SPARE = 4
SECRET = "sesame"
SCRIPT = f"""#!/bin/sh
#SBATCH --job-name=script
#SBATCH --array=3-3
#SBATCH --mem=32M
#SBATCH --time=10
echo "$1 $INHERITED $SLURM_JOB_NAME $SLURM_ARRAY_TASK_ID" > {RESULTS}/script
"""
# The volume gets a random value only while it is empty.
READ_VOLUME = "$(test -e data/id || cat /proc/sys/kernel/random/uuid > data/id; cat data/id)"
VOLUME = {"name": "data", "path": "data", "size": 16}
# The other fields of a job's status are computed, and depend on the agent's connection or the time.
STORED_OF_JOB = (
    "id kind state user team submitted_at after version spec history deployments volumes"
)
STORED_OF_RUN = "index id agent started_at failures version ports named_ports"
ROLLOUT = {"min_healthy_time": "1s"}


def reporting(name: str, text: str, **fields: object) -> Json:
    """Returns a job or sidecar that writes this text to its result, and keeps running."""
    return {"name": name, "command": f'echo "{text}" > {RESULTS}/{name}; exec sleep 9999', **fields}


def service(name: str, text: str, **fields: object) -> Json:
    defaults = {"service": ROLLOUT, "lost_after": FOREVER, "stop_grace": "100ms"}
    return reporting(name, text, **{**defaults, **fields})


def set_secret(cluster: Cluster, value: str, flags: str = "") -> None:
    (ROOT / "value").write_text(value)
    cluster.run(f"secret set password --file value {flags}")


def add_settings_and_access(cluster: Cluster) -> None:
    cluster.run("settings set cluster recorded")
    cluster.run("cluster open 10.2.0.5 --for frameworks,read --as spark")
    cluster.environment["CAPROCK_IDENTITY"] = str(ROOT / "login")
    cluster.run("login --name ops --data-dir master-1")
    cluster.run("logout")
    del cluster.environment["CAPROCK_IDENTITY"]


def add_objects(cluster: Cluster, recording: Recording) -> None:
    secrets = {"PASSWORD": "password"}
    set_secret(cluster, SECRET)
    files = {"key": {"secret": "password"}, "note": "plain"}
    mounts = [
        {"host_path": "/bin/busybox", "path": "/bin/sh", "read_only": True},
        {"host_path": "/bin/busybox", "path": "/bin/sleep", "read_only": True},
        {"host_path": str(RESULTS), "path": str(RESULTS)},
    ]
    layer = "$(read text < /greeting; echo $text)"
    cluster.submit(
        service("secret", "$PASSWORD $(cat key) $(cat note)", secrets=secrets, files=files),
        service("volume", READ_VOLUME, volumes=[VOLUME]),
        service("image", f"{layer} $GREETING", image=registry.IMAGE, volumes=mounts),
    )
    if recording.since("0.4.0"):
        routes = [{"host": "shop.example.com", "path": "/cart", "port": "http"}]
        sidecars = [
            {"name": "prepare", "init": True, "command": "echo prepared > shared/file"},
            reporting("sidecar", "$(cat shared/file) $PASSWORD", secrets=secrets),
        ]
        rank = "$CAPROCK_JOB_INDEX of $CAPROCK_JOB_COUNT on $CAPROCK_GANG_HOSTS"
        gang = reporting("gang-$CAPROCK_JOB_INDEX", rank, gang=True, count=2, lost_after=FOREVER)
        cluster.submit(
            service(
                "routed", "up", named_ports={"http": 31080}, service={**ROLLOUT, "routes": routes}
            ),
            service("pod", "$(cat shared/file)", sidecars=sidecars, volumes=[{"path": "shared"}]),
            {**gang, "name": "gang", "retries": 1, "backoff": "100ms"},
        )
    if recording.since("0.5.0"):
        cluster.run("team create shop --users nobody")
        cluster.run("team add shop ann --as admin")
        set_secret(cluster, "of-the-team", "--team shop")
        text = f"$(id -un) $PASSWORD {READ_VOLUME}"
        cluster.submit(service("team", text, team="shop", secrets=secrets, volumes=[VOLUME]))
    if recording.since("0.6.0"):
        cluster.submit({"name": "gate", "command": "true", "cpus": 64})
        (ROOT / "script.sh").write_text(SCRIPT)
        cluster.environment["INHERITED"] = "inherited"
        cluster.run("job submit --after gate:any script.sh argument")
        del cluster.environment["INHERITED"]
    if recording.since("0.9.0"):
        add_settings_and_access(cluster)
        project.add(cluster)
        limits = {"max_running": 1, "max_failures": 1}
        cluster.submit({"name": "sweep", "command": "exit 3", "values": ["a", "b c"], **limits})
        eventually(lambda: require(cluster.query("job status sweep")["state"] == "failed", "sweep"))


def running_results(cluster: Cluster, recording: Recording) -> dict[str, str]:
    """Waits for the results of the jobs that run until the cluster stops."""
    names = ["secret", "volume", "image"]
    if recording.since("0.4.0"):
        names += ["routed", "pod", "sidecar", "gang-0", "gang-1"]
    if recording.since("0.5.0"):
        names += ["team"]
    return {name: cluster.result(name) for name in names}


def has_spare(recording: Recording) -> bool:
    return recording.since("0.8.0") and recording.name != "pinned"


def wait_until_running(cluster: Cluster) -> None:
    for job in cluster.query("job list"):
        if job["kind"] == "service":
            cluster.run(f"job wait {job['id']}")
        elif job["name"] == "gang":
            runs = cluster.query(f"job status {job['id']}")["runs"]
            require(runs and all(run["state"] == "running" for run in runs), runs)


def wait_until_layers_are_synced() -> None:
    """An agent discards a layer after a reboot if it still has the ID of the previous boot."""
    layers = [json.loads(it.read_text()) for it in ROOT.glob("agent/**/layers/*.json")]
    require(layers and not any("boot" in layer for layer in layers), layers)


def build(cluster: Cluster, recording: Recording, *flags: str) -> None:
    cluster.use_other_boot_id()
    registry.serve()
    for member in VOTERS:
        cluster.start_voter(member, *flags)
    cluster.start_agent()
    if has_spare(recording):
        uses = "--uses 2" if recording.since("0.9.0") else ""
        (ROOT / "token").write_text(cluster.run(f"token create --spare {uses}"))
        cluster.start_master(SPARE, f"--join={address(1)}", "--join-token-file=token")
        status = ROOT / f"master-{SPARE}/join-status"
        eventually(lambda: require(status.read_text().startswith("done"), status.read_text()))
    add_objects(cluster, recording)
    running_results(cluster, recording)
    eventually(lambda: wait_until_running(cluster))
    eventually(wait_until_layers_are_synced)
    masters = [name for name in cluster.processes if name != "agent"]
    cluster.settled_members(len(masters))
    cluster.run(f"snapshot save snapshot --stale --masters {address(1)}")

    cluster.kill(*masters, "agent")
    cluster.pack(recording.file("tar.gz"), [*masters, "agent"])
    # The agent has to run at the end, to remove the cgroups of its tasks.
    for member in VOTERS:
        cluster.start_voter(member, *flags)
    cluster.start_agent()
    cluster.submit(service("last", "up"))
    cluster.result("last")


def build_pinned(cluster: Cluster, recording: Recording) -> None:
    build(cluster, recording, "--pin-revision=8")


def stored_objects(cluster: Cluster, recording: Recording) -> Json:
    """Returns what the leader reports about the objects, while no agent is connected."""
    lines = ["secret list", "volume list"]
    objects = {line: cluster.query(line) for line in lines}
    if recording.since("0.5.0"):
        team = cluster.query("team show shop")
        objects["team"] = only(team, "name roles users members allocated")
        objects["secrets of the team"] = cluster.query("secret list --team shop")
    if recording.since("0.9.0"):
        settings = cluster.query("settings show")
        objects["settings"] = {it["name"]: it for it in settings if it["source"] == "command"}
        objects["openings"] = cluster.query("cluster openings")["openings"]
        logins = [it for it in cluster.query("cert list") if it["role"] == "operator"]
        objects["logins"] = [only(it, "id revoked_ms") for it in logins]
        objects["stored result"] = project.stored_result(cluster)
    for job in cluster.query("job list --all"):
        status = cluster.query(f"job status {job['id']}")
        runs = [only(run, STORED_OF_RUN) for run in status["runs"]]
        objects[f"job {job['name']}"] = {**only(status, STORED_OF_JOB), "runs": runs}
    return objects


def routers() -> Json:
    """Returns the routes as a proxy receives them."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{address(1)}/services?format=traefik", timeout=60) as response:
        found: Json = json.load(response).get("http", {}).get("routers", {})
    require("shop.example.com" in json.dumps(found), found)
    return found


def observe(cluster: Cluster, recording: Recording) -> Json:
    """Starts the cluster without member 3 and without the registry, and lets every job run."""
    cluster.unpack(recording.file("tar.gz"))
    answers = {"directories": cluster.read_masters()}
    cluster.start_voter(1)
    cluster.start_voter(2)
    answers["objects"] = stored_objects(cluster, recording)

    cluster.start_agent()
    results = running_results(cluster, recording)
    if recording.since("0.4.0"):
        answers["routers"] = eventually(routers)
    if recording.since("0.6.0"):
        cluster.run("job cancel gate")
        results["script"] = cluster.result("script")
    if recording.since("0.9.0"):
        results |= project.run_waiting_jobs(cluster)

    cluster.start_voter(3)
    if has_spare(recording):
        cluster.start_master(SPARE, f"--join={address(1)}")
    members = cluster.settled_members(len(answers["directories"]))
    return {**answers, "results": results, "members": members}
