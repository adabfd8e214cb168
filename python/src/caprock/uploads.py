"""Replaces the directory in a job's `workspace` with the name of its uploaded tree."""

import functools
import json
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from .delivery import PROXY_TOO_LARGE
from .errors import Refused, Unreachable
from .job_types import Job
from .steps import FileBody, Steps, Work
from .workspace import Workspace, directory_of

CHUNK_BYTES = 2 << 20
CHUNKS_MAX = 100_000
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
    for directory, query in uploads:
        yield from _explained(selected[directory], _check(selected[directory], query, post))
    complete = list(jobs)
    for (directory, query), positions in uploads.items():
        name = yield from _explained(selected[directory], _upload(selected[directory], query, post))
        for position in positions:
            complete[position] = {**jobs[position], "workspace": name}
    return complete


def _check(workspace: Workspace, query: str, post: Post) -> Steps[None]:
    """The limit applies to the sum of the sizes of a list of chunks, whatever their digests are."""
    whole, rest = divmod(workspace.size(), CHUNK_BYTES)
    sizes = [CHUNK_BYTES] * min(whole, CHUNKS_MAX) + [rest] * (rest > 0)
    chunks = [{"digest": f"{size:064x}", "size": size} for size in sizes]
    yield from post(f"/trees/missing?{query}", json.dumps({"chunks": chunks}).encode())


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
