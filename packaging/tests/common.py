"""The checks that apply to more than one kind of package."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.host import CHECKOUT, Host, wait_until

HERE = CHECKOUT / "packaging/tests"


def check_documents(prefix: Path, notices: Path | None = None) -> None:
    """Checks the licence notices and the manual of a package that is installed at a prefix."""
    Host().run([HERE / "notices", prefix / "bin/caprock", notices or prefix / "share/doc/caprock"])
    Host().run([HERE / "manual", prefix])


@contextmanager
def local_cluster(program: Path, directory: Path) -> Iterator[str]:
    """Runs a task on `caprock dev`, and yields a master. TEST_PORT selects other ports."""
    port, log = os.environ.get("TEST_PORT", "26050"), directory / "cluster.log"
    # The time limit stops the cluster even if this process is killed.
    command: list[str | Path] = ["timeout", "300", program, "dev", f"--port={port}"]
    with Host().start([*command, f"--data-dir={directory}/data"], log) as cluster:
        try:
            wait_until("the cluster", lambda: "The cluster is up" in log.read_text())
            master = f"127.0.0.1:{port}"
            flags = [f"--masters={master}", "--name=hello", '--command=echo "sum $((20 + 22))"']
            assert "sum 42" in Host().run([program, "run", *flags])
            yield master
        finally:
            cluster.terminate()
