"""Replaces the directory in a job's `workspace` with the name of its uploaded tree."""

import functools
import json
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from .delivery import PROXY_TOO_LARGE
from .errors import CaprockError, Refused, Unreachable
from .job_types import Job
from .steps import FileBody, Steps, Work
from .workspace import Workspace, directory_of

CHUNK_BYTES = 2 << 20
CHUNKS_MAX = 116_000
# The workspace is over the limit, or the store is full.
TOO_LARGE = (413, 507)
# How often an upload is started if it takes longer than the client's timeout, and then breaks.
ROUNDS = 3

# Posts a body to a path, and returns the decoded response.
type Post = Callable[[str, bytes | FileBody], Steps[Any]]


def upload_all(jobs: list[Job], team: str | None, post: Post) -> Steps[list[Job]]:
    """Uploads each directory once for each owner, unless one of them is too large."""
    selected: dict[tuple[Path, frozenset[str]], Workspace] = {}
    uploads: dict[tuple[tuple[Path, frozenset[str]], str], list[int]] = {}
    for position, job in enumerate(jobs):
        if directory := directory_of(job):
            if directory not in selected:
                selected[directory] = yield Work(functools.partial(Workspace.select, *directory))
            selected[directory].check_inputs(job)
            owner = {"team": job.get("team") or team, "user": job.get("user")}
            query = urlencode({name: value for name, value in owner.items() if value})
            uploads.setdefault((directory, query), []).append(position)
    keeps_commits = True
    for directory, query in uploads:
        checked = _check(selected[directory], query, post)
        keeps_commits &= yield from _explained(selected[directory], checked)
    complete = list(jobs)
    for (directory, query), positions in uploads.items():
        workspace = selected[directory]
        name = yield from _explained(workspace, _upload(workspace, query, post))
        for position in positions:
            complete[position] = {**jobs[position], "workspace": name}
            job = complete[position]
            # Those of an earlier submission describe other files.
            job.pop("commit", None)
            job.pop("dirty", None)
            if keeps_commits and workspace.commit:
                job["commit"], job["dirty"] = workspace.commit, workspace.is_dirty
    return complete


def _check(workspace: Workspace, query: str, post: Post) -> Steps[bool]:
    """Refuses a workspace by its size. Returns whether the cluster keeps times and commits."""
    path = f"/trees/missing?{query}"
    terms = yield from post(path, b'{"chunks": []}')
    if workspace.size() > terms.get("max_size", 0):
        # The limit applies to the sum of the sizes of the chunks, whatever their digests are.
        whole, rest = divmod(workspace.size(), CHUNK_BYTES)
        sizes = [CHUNK_BYTES] * min(whole, CHUNKS_MAX) + [rest] * (rest > 0)
        chunks = [{"digest": f"{size:064x}", "size": size} for size in sizes]
        yield from post(path, json.dumps({"chunks": chunks}).encode())
    if workspace.size() > CHUNKS_MAX * CHUNK_BYTES:
        raise CaprockError(
            f"the workspace {workspace.directory} is larger than can be stored together: keep "
            f"the largest files in a volume. They are {workspace.largest()}"
        )
    return bool(terms.get("keeps_times"))


def _upload(workspace: Workspace, query: str, post: Post) -> Steps[str]:
    # Every attempt sends the same archive, even if the files change meanwhile.
    with tempfile.TemporaryFile() as file:
        yield Work(lambda: workspace.pack(file))
        for _ in range(ROUNDS - 1):
            body = FileBody(file)
            try:
                return str((yield from post(f"/trees?{query}", body))["workspace"])
            except Unreachable:
                if not body.was_read:
                    raise
        return str((yield from post(f"/trees?{query}", FileBody(file)))["workspace"])


def _explained[T](workspace: Workspace, steps: Steps[T]) -> Steps[T]:
    try:
        return (yield from steps)
    except Refused as error:
        if error.status in TOO_LARGE and error.text != PROXY_TOO_LARGE:
            error.text = (
                f"{error.text.rstrip('.')}. The largest files in {workspace.directory} are "
                f"{workspace.largest()}; .caprockignore leaves files out"
            )
            error.args = (error.text,)
        raise
