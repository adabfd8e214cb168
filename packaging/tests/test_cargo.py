"""Installs the last commit with `cargo install --git`, as in docs/operating/installing.md."""

from common import local_cluster
from harness.host import CHECKOUT, Host
from harness.sandbox import workspace


def test_cargo_installs_a_binary_that_runs_a_cluster() -> None:
    commit = Host().run(["git", "-C", CHECKOUT, "rev-parse", "--short=7", "HEAD"])
    with workspace() as directory:
        # A user has neither this checkout's .cargo/config.toml nor its compiled libraries.
        command = ["env", f"--chdir={directory}", "-u", "CARGO_TARGET_DIR", "-u", "ROCKSDB_LIB_DIR"]
        command += [f"CARGO_INSTALL_ROOT={directory}/root", "cargo", "install", "--locked"]
        command += ["--git", CHECKOUT.as_uri(), "caprock"]
        assert Host().start(command, directory / "install.log").wait() == 0
        program = directory / "root/bin/caprock"
        assert f"\ncommit {commit}" in Host().run([program, "version"])
        with local_cluster(program, directory):
            pass
