"""Runs packaging/kubernetes-restart against a model of a StatefulSet and its quorum."""

import json
import runpy
import subprocess
import time
from dataclasses import dataclass
from typing import Any

import pytest
import yaml  # type: ignore[import-untyped]

from common import HERE


@dataclass
class Master:
    revision: str = "old"
    is_running: bool = True
    # What Kubernetes reports, which lags behind what the leader knows.
    is_ready: bool = True
    is_usable: bool = True
    is_voter: bool = True
    is_terminating: bool = False


def down(revision: str = "old") -> Master:
    return Master(revision, is_running=False, is_ready=False, is_usable=False)


class Cluster:
    """Answers the commands of kubectl. Master 1 leads, and the template has the revision `new`."""

    def __init__(self, *masters: Master) -> None:
        self.masters = dict(enumerate(masters, 1))
        manifest = yaml.safe_load_all(HERE.with_name("kubernetes.yaml").read_text())
        (self.spec,) = [it["spec"] for it in manifest if it["kind"] == "StatefulSet"]
        self.deleted: list[int] = []
        # The masters whose new pod does not start.
        self.failing: set[int] = set()
        self.accepts_login = True
        self.logins: set[str] = set()

    def tolerance(self) -> int:
        voters = [it for it in self.masters.values() if it.is_voter]
        return sum(it.is_usable for it in voters) - (len(voters) // 2 + 1)

    def pod(self, number: int) -> Any:
        master = self.masters[number]
        state = "running" if master.is_running else "waiting"
        return {
            "metadata": {
                "name": f"caprock-master-{number}",
                "labels": {"controller-revision-hash": master.revision},
                **({"deletionTimestamp": "now"} if master.is_terminating else {}),
            },
            "status": {
                "conditions": [{"type": "Ready", "status": str(master.is_ready)}],
                "containerStatuses": [{"name": "master", "state": {state: {}}}],
            },
        }

    def member(self, number: int) -> Any:
        return {
            "address": f"caprock-master-{number}.caprock-masters.caprock.svc:5050",
            "voter": self.masters[number].is_voter,
            "vote_changes": False,
            "usable": self.masters[number].is_usable,
            "serving": number == 1,
            "failure_tolerance": self.tolerance() if number == 1 else None,
        }

    def answer(self, arguments: list[str]) -> Any:
        """Returns the output, or None if the command fails."""
        match arguments:
            case ["get", "statefulset", *_]:
                return {
                    "metadata": {"generation": 2},
                    "spec": {**self.spec, "replicas": len(self.masters)},
                    "status": {"observedGeneration": 2, "updateRevision": "new"},
                }
            case ["get", "pods", *_]:
                return {"items": [self.pod(it) for it in self.masters]}
            case ["exec", pod, "--", "caprock", "login", *_] if self.accepts_login:
                self.logins.add(pod)
                return ""
            case ["exec", pod, "--", "caprock", "quorum", "status", *_] if pod in self.logins:
                return [self.member(it) for it in self.masters] if self.tolerance() >= 0 else None
            case ["delete", "pod", pod, *_]:
                number = int(pod.rpartition("-")[2])
                old = self.masters[number]
                assert self.tolerance() > 0 or not (old.is_voter and old.is_usable), "quorum lost"
                self.deleted.append(number)
                self.masters[number] = down("new") if number in self.failing else Master("new")
                self.masters[number].is_voter = old.is_voter
                return ""
        return None

    def restart(self) -> str | None:
        """Runs the script, and returns its error."""
        clock = [0.0]

        def run(command: list[str], **_: object) -> subprocess.CompletedProcess[str]:
            output = self.answer(command[3:])
            return subprocess.CompletedProcess(command, output is None, json.dumps(output), "")

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(subprocess, "run", run)
            patch.setattr(time, "monotonic", lambda: clock[-1])
            patch.setattr(time, "sleep", lambda seconds: clock.append(clock[-1] + seconds))
            patch.setattr("sys.argv", ["kubernetes-restart"])
            try:
                runpy.run_path(str(HERE.with_name("kubernetes-restart")), run_name="__main__")
            except SystemExit as error:
                return str(error)
        return None


def test_masters_are_restarted_once_and_the_leader_last() -> None:
    cluster = Cluster(Master(), Master(), Master(), Master(is_voter=False))
    assert cluster.restart() is None
    assert cluster.restart() is None
    assert cluster.deleted == [2, 3, 4, 1]


@pytest.mark.parametrize(
    ("third", "reason"),
    [
        (down("new"), "caprock-master-3 is not ready"),
        (Master(is_terminating=True), "caprock-master-3 is terminating"),
        (Master(is_usable=False), "the failure tolerance is 0"),
    ],
)
def test_no_second_master_is_stopped(third: Master, reason: str) -> None:
    cluster = Cluster(Master(), Master(), third)
    assert reason in str(cluster.restart())
    assert cluster.deleted == []


def test_master_that_the_quorum_needs_is_kept_although_its_pod_is_not_ready() -> None:
    cluster = Cluster(Master(), Master(is_ready=False), Master(is_usable=False))
    assert "the quorum needs caprock-master-2" in str(cluster.restart())


@pytest.mark.parametrize("third", [down(), Master(is_ready=False, is_usable=False)])
def test_failed_master_is_restarted_first(third: Master) -> None:
    cluster = Cluster(Master(), Master(), third)
    assert cluster.restart() is None
    assert cluster.deleted == [3, 2, 1]


def test_wrong_image_reaches_one_of_five_masters_and_is_taken_back() -> None:
    cluster = Cluster(*(Master() for _ in range(5)))
    cluster.failing = set(cluster.masters)
    assert "caprock-master-2 is not ready" in str(cluster.restart())
    cluster.failing.clear()
    for number, master in cluster.masters.items():
        master.revision = "wrong" if number == 2 else "new"
    assert cluster.restart() is None
    assert cluster.deleted == [2, 2]


def test_masters_that_have_never_started_are_replaced_without_a_quorum() -> None:
    cluster = Cluster(down(), down(), down())
    assert cluster.restart() is None
    assert cluster.deleted == [1, 2, 3]


def test_nothing_is_stopped_while_the_tolerance_is_unknown() -> None:
    cluster = Cluster(Master(), Master(), Master())
    cluster.accepts_login = False
    assert "the failure tolerance is unknown" in str(cluster.restart())
    assert cluster.deleted == []


def test_rolling_update_of_an_older_manifest_is_refused() -> None:
    cluster = Cluster(Master(), Master(), Master())
    cluster.spec["updateStrategy"] = {"type": "RollingUpdate"}
    assert "OnDelete" in str(cluster.restart())
    assert cluster.deleted == []
