"""Records scenarios with the binary of a release, and opens the recordings with a later one.

    main.py record COMMIT            called by script/release/make-fixtures
    main.py check SCENARIO DIRECTORY called by tests/end_to_end/fixtures.rs

`CAPROCK` names the binary. Both commands need root. A recording is in `tests/fixtures/COMMIT`:

| Files | Content |
|---|---|
| `features.tar.gz` | masters and an agent with every kind of object; see `features.py` |
| `pinned.tar.gz` | the same, of 0.8.0 with `--pin-revision=8` |
| `joint.tar.gz` | three masters that stopped during a change of voters |
| `bucket.tar.gz` | a master whose files are in a bucket, and that bucket |
| `ledger.tar.gz` | a master, and an agent that died before it read a launcher's ledger |
| `restored.snapshot`, `.key`, `.workspaces` | a snapshot file of the first cluster |
| `cover.snapshot`, `.key` | the same, as the CLI of 0.3.0 saves it |
| `NAME.json` | what the release itself answered when it opened these files |

The same function, `observe`, opens the files with the release and with a later binary. The later
answers may have more fields, but must contain the recorded ones.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import bucket
import features
import joint
import ledger
import snapshots
from cluster import Cluster, Json
from releases import FIXTURES, Recording


@dataclass(frozen=True)
class Scenario:
    """A state of a cluster that is worth keeping."""

    test: str
    """The argument of `check` that selects it."""
    applies_to: Callable[[Recording], bool]
    build: Callable[[Cluster, Recording], None]
    observe: Callable[[Cluster, Recording], Json]


# The snapshots come last, because they are taken of the recording `features`.
SCENARIOS = {
    "features": Scenario(
        "features", lambda it: it.since("0.3.0"), features.build, features.observe
    ),
    "pinned": Scenario(
        "features", lambda it: it.is_of("0.8.0"), features.build_pinned, features.observe
    ),
    "joint": Scenario("joint", lambda it: it.since("0.3.0"), joint.build, joint.observe),
    "bucket": Scenario("bucket", lambda it: it.since("0.9.0"), bucket.build, bucket.observe),
    "ledger": Scenario("ledger", lambda it: it.since("0.9.0"), ledger.build, ledger.observe),
    "restored": Scenario(
        "snapshot", lambda it: it.since("0.3.0"), snapshots.build, snapshots.observe
    ),
    # These are the first and the last release that write covers.
    "cover": Scenario(
        "snapshot", lambda it: it.is_of("0.4.0", "0.8.0"), snapshots.build_cover, snapshots.observe
    ),
}


def run_isolated(stage: str, recording: Recording, directory: Path) -> None:
    """Runs a stage in its own namespaces, in which ports and paths are always the same."""
    directory.mkdir()
    namespaces = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    # The shell is PID 1, and reaps orphans.
    init = ["sh", "-c", '"$@"; exit $?', "init"]
    script = [sys.executable, "-B", __file__, stage, recording.commit, recording.name, directory]
    if subprocess.run(["unshare", *namespaces, *init, *map(str, script)]).returncode != 0:
        sys.exit(f"{recording} has failed; its logs are in {directory}")


def run_stage(stage: str, recording: Recording, directory: Path) -> None:
    scenario = SCENARIOS[recording.name]
    with Cluster(Path(os.environ["CAPROCK"]), directory) as cluster:
        if stage == "build":
            scenario.build(cluster, recording)
        else:
            answers = scenario.observe(cluster, recording)
            (directory / "answers.json").write_text(json.dumps(answers) + "\n")


def observe(recording: Recording, directory: Path) -> str:
    run_isolated("observe", recording, directory)
    return (directory / "answers.json").read_text()


def record(commit: str) -> None:
    """Records each scenario that the release supports, unless it has been recorded before."""
    for name, scenario in SCENARIOS.items():
        recording = Recording(commit, name)
        if recording.file("json").exists() or not scenario.applies_to(recording):
            continue
        print(f"recording {recording}", flush=True)
        recording.file("json").parent.mkdir(exist_ok=True)
        # The directory is kept after a failure.
        directory = Path(tempfile.mkdtemp(prefix="caprock-scenario-"))
        run_isolated("build", recording, directory / "build")
        recording.file("json").write_text(observe(recording, directory / "observe"))
        subprocess.run(["rm", "-rf", "--one-file-system", directory], check=True)


def missing(old: Any, new: Any, at: str = "") -> Iterator[str]:
    """Yields the parts of an old answer that are missing or different in a new one."""
    if isinstance(old, dict) and isinstance(new, dict):
        for name, value in old.items():
            yield from missing(value, new.get(name), f"{at}/{name}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for place, pair in enumerate(zip(old, new, strict=True)):
            yield from missing(*pair, at=f"{at}/{place}")
    elif old != new:
        yield f"{at}: {json.dumps(old)} is {json.dumps(new)} now"


def check(test: str, directory: Path) -> None:
    names = [name for name, scenario in SCENARIOS.items() if scenario.test == test]
    files = [file for name in names for file in sorted(FIXTURES.glob(f"*/{name}.json"))]
    if not files:
        sys.exit(f"{FIXTURES} has no recording for '{test}'")
    problems = []
    for file in files:
        recording = Recording(file.parent.name, file.stem)
        new = json.loads(observe(recording, directory / f"{recording.commit}-{recording.name}"))
        problems += [f"{recording}: {it}" for it in missing(json.loads(file.read_text()), new)]
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["record", commit]:
            record(commit)
        case ["check", test, directory]:
            check(test, Path(directory).resolve())
        case [("build" | "observe") as stage, commit, name, directory]:
            run_stage(stage, Recording(commit, name), Path(directory))
        case _:
            sys.exit(__doc__)
