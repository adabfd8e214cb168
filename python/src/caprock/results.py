"""Reads the result of a job, or of one of its deployments, from its status."""

from .errors import CaprockError, JobFailed
from .job_types import JobStatus

OPEN = ("waiting", "progressing", "canary")


def open_deployment(status: JobStatus) -> int | None:
    """Returns the number of the newest deployment, unless that has its result."""
    newest = status.get("deployments", [])[-1:]
    return next((each["number"] for each in newest if each["state"] in OPEN), None)


def awaits_promotion(status: JobStatus, deployment: int | None) -> bool:
    own = [each for each in status.get("deployments", []) if each["number"] == deployment]
    return any(each["state"] == "canary" for each in own)


def is_waiting(status: JobStatus, deployment: int | None) -> bool:
    """Returns whether the job or its deployment waits for other jobs."""
    own = [each for each in status.get("deployments", []) if each["number"] == deployment]
    return status["state"] == "blocked" or any(each["state"] == "waiting" for each in own)


def is_finished(status: JobStatus) -> bool:
    return status["state"] in ("succeeded", "failed", "cancelled") or bool(status.get("unneeded"))


def has_succeeded(status: JobStatus, deployment: int | None) -> bool:
    """Raises an error if the deployment, or without one the job, can no longer succeed."""
    if status.get("unneeded"):
        return True
    # A finished job loses its deployments with its other details.
    if deployment is None or status.get("details_expired"):
        return _job_has_succeeded(status)
    job = f"job {status['id']} ({status['name']})"
    for each in status.get("deployments", []):
        if each["number"] != deployment:
            continue
        if each["state"] == "cancelled":
            raise JobFailed(status)
        if each["state"] in ("failed", "replaced"):
            words = "failed" if each["state"] == "failed" else "was not deployed"
            raise JobFailed(status, f"{job} {words}: {each.get('reason', '')}")
        return each["state"] in ("ready", "canary")
    raise JobFailed(status, f"{job} has no known result: many later requests have changed it")


def standing(status: JobStatus, deployment: int) -> str:
    """Says what a service or a schedule runs, compared with what a deployment has asked for."""
    name = status["name"]
    own = [each for each in status.get("deployments", []) if each["number"] == deployment]
    if status["state"] in ("blocked", "cancelling", "cancelled", "failed"):
        return f"{name} is not deployed"
    if status["kind"] == "scheduled":
        has = "has" if any(each["state"] == "ready" for each in own) else "does not have"
        return f"{name} {has} the new definition"
    is_requested = any(each.get("version") == status["version"] for each in own)
    which = "the requested version" if is_requested else "without the update"
    return f"{name} is at version {status['version']} ({which})"


def _job_has_succeeded(status: JobStatus) -> bool:
    if status["state"] == "cancelling":
        return False
    rollout = status["rollout"]["state"] if "rollout" in status else None
    if status["state"] in ("failed", "cancelled") or rollout == "failed":
        raise JobFailed(status)
    if status["kind"] == "scheduled":
        raise CaprockError(f"job {status['name']} is a schedule: wait for one of its runs")
    return status["state"] == "succeeded" or rollout in ("complete", "canary")
