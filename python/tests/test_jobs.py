"""The jobs API and service discovery against real clusters."""

import asyncio
import getpass
import sys
from pathlib import Path

import httpx
import pytest
from cluster import Cluster, wait_until

from caprock import (
    AsyncJobs,
    AsyncServices,
    CaprockError,
    Job,
    JobFailed,
    Jobs,
    Refused,
    Services,
    WaitTimeout,
    job_types,
)


def web(name: str) -> Job:
    return {
        "name": name,
        "command": f"exec {sys.executable} -m http.server $PORT_HTTP",
        "named_ports": {"admin": "auto", "http": "auto"},
        "service": {
            "health": {"http": "/", "port": "http", "interval": "200ms", "grace": "1m"},
            "min_healthy_time": "0s",
            "stop_delay": "0s",
        },
    }


def test_batch_jobs_succeed_fail_and_time_out(cluster: Cluster) -> None:
    with Jobs(cluster.masters) as jobs:
        jobs.set_secret("python/word", "größe")
        first, second, third = jobs.submit(
            {"name": "good", "command": 'test "$W" = größe', "secrets": {"W": "python/word"}},
            {"name": "bad", "command": "exit 3", "after": ["good"]},
            {"name": "huge", "command": "true", "cpus": 9999},
        )
        assert jobs.wait(first, 60)["tasks"]["succeeded"] == 1
        with pytest.raises(JobFailed, match="status 3") as failed:
            jobs.wait("bad", 60)
        assert failed.value.status["id"] == second
        with pytest.raises(WaitTimeout, match="large enough"):
            jobs.wait(third, 0)
        assert third in [job["id"] for job in jobs.summaries()]
        assert jobs.cancel("huge") == third
        assert first in [job["id"] for job in jobs.summaries(finished=True)]
        jobs.delete_secret("python/word")
        made = jobs.submit({"name": "make", "command": "touch out", "results": ["out"]})
        reader: Job = {"name": "read", "command": "test -e inputs/make/out"}
        (status,) = jobs.deploy({**reader, "after": [first], "inputs": made}, timeout_seconds=60)
        assert [it["job"] for it in status["inputs"]] == made
        with pytest.raises(Refused, match="number of CPUs"):
            jobs.submit({"name": "wrong", "command": "true", "cpus": "many"})
        with pytest.raises(CaprockError, match="invalid name"):
            jobs.status("")


def test_wait_for_a_large_array_reports_all_tasks(cluster: Cluster) -> None:
    with Jobs(cluster.masters) as jobs:
        (sweep,) = jobs.submit({"name": "wide", "command": "true", "count": 300, "cpus": 9999})
        with pytest.raises(WaitTimeout, match="large enough") as timeout:
            jobs.wait(sweep, 1)
        assert len(timeout.value.status["runs"]) == 300
        jobs.cancel(sweep)


def test_program_reads_the_exit_code_and_the_whole_output(cluster: Cluster) -> None:
    command = "yes größe | head -n 1000000; echo bad >&2; exit 75"
    with Jobs(cluster.masters) as jobs:
        (step,) = jobs.submit({"name": "step", "command": command, "labels": {"run": "a b"}})
        with pytest.raises(JobFailed) as failed:
            jobs.wait(step, 60)
        assert failed.value.status["runs"][0]["exit_code"] == 75
        assert jobs.logs("step") == "größe\n" * 1_000_000
        assert jobs.read_log(step, stream="stderr")["text"].endswith("bad\n")
        assert [it["id"] for it in jobs.summaries(labels={"run": "a b"}, state="failed")] == [step]
        assert step in [it["id"] for it in jobs.summaries(state="failed", mine=True)]


def test_hold_and_update_survive_a_failover(quorum: Cluster) -> None:
    masters = quorum.leader_first()
    with Jobs(masters) as jobs:
        (gate,) = jobs.submit({"name": "gate", "command": "sleep 600"})
        (job,) = jobs.submit({"name": "next", "command": "true", "after": ["gate:any"]})
        jobs.hold(job)
        quorum.kill(masters[0])
        jobs.update(job, priority=-2, time_limit="1m")
        jobs.cancel(gate)
        wait_until(lambda: jobs.status(job)["state"] == "queued", "the gate has finished")
        status = jobs.status(job)
        assert status["on_hold"] and status["priority"] == -2
        jobs.release(job)
        assert jobs.wait(job, 60)["spec"]["time_limit"] == "60secs"


def test_sweep_over_numbers_gives_up_and_its_retry_requeues_the_next_job(
    quorum: Cluster, tmp_path: Path
) -> None:
    repaired = tmp_path / "repaired"
    sweep: Job = {
        "name": "rates",
        "command": f'echo "rate $CAPROCK_JOB_VALUE"; test -e {repaired}',
        "values": [0.5, 1e-05, "0.10", True],
        "max_running": 1,
        "max_failures": 2,
    }
    report: Job = {"name": "report", "command": "true", "after": ["rates"]}
    with Jobs(quorum.leader_first()) as jobs:
        first, second = jobs.submit(sweep, report)
        with pytest.raises(JobFailed, match="gave up after 2 failures"):
            jobs.wait(first, 60)
        repaired.touch()
        jobs.retry(first)
        jobs.wait(second, 60)
        values = [run.get("value") for run in jobs.status(first)["runs"]]
        assert values == ["0.5", "1e-05", "0.10", "true"]
        assert "rate 0.10\n" in jobs.logs(first, index=2)


def test_tasks_are_cancelled_and_retried_across_a_failover(quorum: Cluster, tmp_path: Path) -> None:
    repaired = tmp_path / "repaired"
    faults = "case $CAPROCK_JOB_INDEX in 5) exit 1 ;; 9) sleep 600 ;; esac"
    command = f"echo index $CAPROCK_JOB_INDEX; [ -e {repaired} ] || {faults}"
    sweep: Job = {"name": "sweep", "command": command, "array": "1-9:4"}
    masters = quorum.leader_first()
    with Jobs(masters) as jobs:

        def states() -> dict[int, str]:
            return {run["index"]: run["state"] for run in jobs.status(job)["runs"]}

        (job,) = jobs.submit(sweep, idempotency_key="run-17")
        wait_until(lambda: states() == {1: "succeeded", 5: "failed", 9: "running"}, "they ran")
        assert "index 1\n" in jobs.logs(job) and "index 5\n" in jobs.logs(job, index=5)
        with pytest.raises(Refused, match="invalid indexes"):
            jobs.cancel(job, index=[])
        jobs.cancel(job, index=9)
        quorum.kill(masters[0])
        with pytest.raises(JobFailed, match="task 5"):
            jobs.wait(job, 60)
        repaired.touch()
        jobs.retry(job)
        with pytest.raises(JobFailed, match="task 9 was cancelled"):
            jobs.wait(job, 60)
        jobs.retry(job, index=[9])
        runs = jobs.wait(job, 60)["runs"]
        assert [len(run.get("attempts", [])) for run in runs] == [0, 1, 1]
    with Jobs(masters) as restarted:
        assert restarted.submit(sweep, idempotency_key="run-17") == [job]


def test_change_with_a_stale_revision_is_refused(cluster: Cluster) -> None:
    schedule: Job = {"name": "shared", "command": "true", "schedule": "@yearly"}
    with Jobs(cluster.masters) as jobs:
        jobs.submit(schedule)
        revision = jobs.status("shared")["revision"]
        jobs.pause("shared", if_revision=revision)
        with pytest.raises(Refused, match="answered 412: job") as refused:
            jobs.submit(schedule, if_revision=revision)
        assert refused.value.code == "precondition_failed"
        jobs.cancel("shared", if_revision=jobs.status("shared")["revision"])


def test_wait_reports_on_the_version_that_was_submitted(cluster: Cluster) -> None:
    def version(check: str) -> Job:
        return {
            "name": "mine",
            "command": "exec sleep 900",
            "service": {
                "health": {"command": check, "interval": "200ms", "grace": "5m"},
                "min_healthy_time": "0s",
            },
        }

    with Jobs(cluster.masters) as jobs, Jobs(cluster.masters) as colleague:
        nightly: Job = {"name": "nightly", "command": "true", "schedule": "@yearly"}
        statuses = jobs.deploy(version("true"), nightly, timeout_seconds=60)
        assert [each["state"] for each in statuses] == ["running", "scheduled"]
        jobs.submit(version("false"))
        colleague.rollback("mine")
        colleague.wait("mine", 60)
        with pytest.raises(JobFailed, match="was not deployed: version 2 was rolled back"):
            jobs.wait("mine", 60)
        assert jobs.wait("mine", 60)["version"] == 1
        update = version("test 1")
        update["after"] = ["migrate"]
        with pytest.raises(JobFailed, match=r"now: mine is at version 1 \(without the update"):
            jobs.deploy({"name": "migrate", "command": "exit 3"}, update, timeout_seconds=60)
        jobs.cancel("mine")
        jobs.cancel("nightly")


def test_deploy_waits_neither_for_a_promotion_nor_for_a_failure(cluster: Cluster) -> None:
    def stack(seconds: int) -> list[Job]:
        return [
            {"name": "smoke", "command": "true", "after": ["staged"]},
            {"name": "page", "command": "true", "after": ["smoke:failed"]},
            {
                "name": "staged",
                "command": f"exec sleep {seconds}",
                "service": {"canaries": 1, "min_healthy_time": "0s"},
            },
        ]

    with Jobs(cluster.masters) as jobs:
        first = jobs.deploy(*stack(900), timeout_seconds=60)
        assert [each["state"] for each in first] == ["succeeded", "cancelled", "running"]
        second = jobs.deploy(*stack(901), timeout_seconds=60)
        assert [each["state"] for each in second] == ["blocked", "blocked", "running"]
        for name in ("page", "smoke", "staged"):
            jobs.cancel(name)


def test_update_keeps_the_user_of_a_schedule(cluster: Cluster) -> None:
    with Jobs(cluster.masters) as jobs:
        schedule: Job = {"name": "theirs", "command": "true", "schedule": "@yearly"}
        jobs.submit({**schedule, "user": "daemon"})
        with pytest.warns(UserWarning, match="backoff: it has no effect"):
            jobs.submit({**schedule, "backoff": "1s"})
        assert jobs.status("theirs")["user"] == "daemon"
        jobs.cancel("theirs")


def test_renamed_volume_is_refused_unless_forced(cluster: Cluster) -> None:
    def store(volume: str) -> Job:
        return {
            "name": "store",
            "command": "exec sleep 900",
            "volumes": [{"name": volume, "path": "data", "size": 1}],
            "service": {"min_healthy_time": "1s"},
        }

    with Jobs(cluster.masters) as jobs:
        jobs.deploy(store("data"), timeout_seconds=60)
        with pytest.raises(Refused, match="keep the name 'data'"):
            jobs.submit(store("other"))
        jobs.deploy(store("other"), timeout_seconds=60, force=True)
        jobs.cancel("store")


def test_schedule_is_paused_and_run(cluster: Cluster) -> None:
    with Jobs(cluster.masters) as jobs:
        (schedule,) = jobs.submit({"name": "yearly", "command": "true", "schedule": "@yearly"})
        jobs.pause(schedule)
        assert jobs.status(schedule)["schedule"]["paused"]
        jobs.resume(schedule)
        assert jobs.wait(jobs.run(schedule), 60)["started_by"] == schedule
        with pytest.raises(CaprockError, match="is a schedule"):
            jobs.wait(schedule)
        jobs.cancel(schedule)


def test_service_is_found_by_a_task_and_across_a_failover(quorum: Cluster) -> None:
    masters = quorum.leader_first()
    with Jobs(masters) as jobs, Services(masters) as services:
        assert services.endpoints("web") == []
        jobs.submit(web("web"))
        jobs.wait("web", 60)
        # On a busy machine, a lookup may be answered from a follower's older state.
        lookup = "import caprock\nwhile not caprock.Services().endpoints('web'): pass"
        source = str(Path(job_types.__file__).parents[1])
        command = [sys.executable, "-c", lookup]
        jobs.submit({"name": "lookup", "command": command, "env": {"PYTHONPATH": source}})
        try:
            jobs.wait("lookup", 60)
        except JobFailed:
            pytest.fail(jobs.logs("lookup", stream="stderr"))
        quorum.kill(masters[0])
        ((host, port),) = services.endpoints("web", "http")
        assert httpx.get(f"http://{host}:{port}/", trust_env=False).status_code == 200
        jobs.scale("web", 2)
        assert jobs.wait("web", 60)["rollout"]["ready"] == 2
        assert [(each["name"], each["total"]) for each in services.summaries()] == [("web", 2)]
        jobs.cancel("web")
        with pytest.raises(JobFailed, match="cancelled"):
            jobs.wait("web", 60)


def test_update_with_asyncio(cluster: Cluster) -> None:
    async def update() -> None:
        async with AsyncJobs(cluster.masters) as jobs, AsyncServices(cluster.masters) as services:

            async def labels() -> list[str | None]:
                await jobs.wait("site", 60)
                return [each["labels"].get("tier") for each in await services.instances("site")]

            changed = web("site")
            changed["labels"] = {"tier": "new"}
            await jobs.submit(web("site"))
            assert await labels() == [None]
            assert [plan["action"] for plan in await jobs.plan(changed)] == ["update"]
            await jobs.submit(changed)
            assert "new" in await labels()
            await jobs.rollback("site")
            assert None in await labels()
            await jobs.cancel("site")

    asyncio.run(update())


def test_each_team_has_its_own_names(cluster: Cluster) -> None:
    user = getpass.getuser()
    team = {"name": "shop", "users": [user]}
    url = f"http://{cluster.masters[0]}/teams"
    httpx.post(url, json=team, timeout=60, trust_env=False).raise_for_status()
    with Jobs(cluster.masters) as default, Jobs(cluster.masters, team="shop") as shop:
        ids = [jobs.submit({"name": "shared", "command": "true"})[0] for jobs in (default, shop)]
        assert [jobs.wait("shared", 60)["id"] for jobs in (default, shop)] == ids
        assert [(job.get("team"), job["user"]) for job in shop.summaries(finished=True)] == [
            ("shop", user)
        ]
    with Jobs(cluster.masters, team="nobody") as unknown, pytest.raises(Refused, match="no team"):
        unknown.cancel("shared")
