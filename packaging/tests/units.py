"""Runs at both boots of the machine of script/test-systemd, as root, in the directory /test.

The cluster is set up as in docs/operating/first-cluster.md, with one master.
"""

import os
import shutil
import sys
import time
from pathlib import Path

from harness.host import Host

FAILURES, REBOOTED = Path("failures"), Path("rebooted")
UNITS = ["master", "agent", "gateway"]
PAGE = r"printf 'GET / HTTP/1.0\r\n\r\n' | busybox nc -w 30 127.0.0.1 31080 | grep umask"

STEADY = """
name: steady
service: true
command: echo ready; exec sleep 7001
"""
WEB = """
name: web
image: tools
network: bridge
named_ports: {http: 31080}
container_ports: {http: 8080}
service: {health: {http: /, interval: 2s, timeout: 30s, failures: 3}}
command: |
  cd /tmp
  nice=$(cut -d' ' -f19 /proc/self/stat)
  echo "umask $(umask) nice $nice score $(cat /proc/self/oom_score_adj)" >index.html
  trap exit TERM
  httpd -f -p 8080 & wait
"""
LOOK = r"""
name: look
mem: 256
command: |
  echo "user $(id -un)," $(grep NoNewPrivs /proc/self/status),
  echo "other processes $(cat /proc/[0-9]*/cmdline | tr '\0' ' ' | grep -c 'sleep 700[1]'),"
  sandboxes='/var/lib/caprock/agent/slaves/*/frameworks/*/executors/steady*'
  echo "other files $(ls /tmp/of-the-machine $sandboxes 2>/dev/null | wc -l),"
  dd if=/dev/zero of=/dev/shm/large bs=1M count=100 2>/dev/null &&
    touch /tmp/of-the-task && echo "wrote"
"""
HOG = """
name: hog
mem: 32
command: cat /dev/zero >/dev/shm/all
"""
# The shell exits at SIGTERM, before the server does.
DATABASE = """
name: database
service: true
mem: 512
named_ports: {sql: 31432}
volumes: [{name: data, path: data, size: 256}]
command: |
  PATH=$PATH:$(echo /usr/lib/postgresql/*/bin)
  [ -e data/db ] || initdb --no-sync --auth=trust data/db
  postgres -D data/db -k /tmp -h 127.0.0.1 -p $PORT_SQL
  echo stopped
"""
SAVER = """
name: saver
image: tools
service: true
volumes: [{name: data, path: /data, size: 10}]
command: |
  trap 'sleep 1; echo stopping; echo saved >/data/state; exit' TERM
  echo "ready, $(cat /data/state)"
  sleep 7002 & wait
"""
BATCH = """
name: batch
command: |
  trap 'exit 0' TERM
  grep -q {boot} /proc/sys/kernel/random/boot_id || exec echo again
  echo ready
  sleep 7003 & wait
"""


class EmulatedMachine(Host):
    deadline_seconds = 300
    pause_seconds = 2


machine = EmulatedMachine()
began = time.monotonic()


def say(text: str) -> None:
    print(f"== {text} ({time.monotonic() - began:.0f} s)")


def expect(what: str, expected: object, found: object) -> None:
    """Records a failure and continues, because a run takes long."""
    if found != expected:
        line = f"systemd: {what}: expected {expected!r}, found {found!r}"
        print(line)
        with FAILURES.open("a") as file:
            print(line, file=file)


def append(path: str, *lines: str) -> None:
    with open(path, "a") as file:
        print(*lines, sep="\n", file=file)


def submit(team: str, job: str, *flags: str) -> None:
    machine.run(["caprock", "job", "submit", "--team", team, *flags, "-"], stdin=job)


def wait_for_log(job: str, text: str) -> None:
    # After the last attempt, the error shows the log and the status.
    machine.retry(f"""
        log=$(caprock job logs {job} 2>&1) && grep -q '{text}' <<<"$log" && exit
        echo "$log"; caprock job status {job}; exit 1""")


def main_process(unit: str) -> str:
    return machine.run(f"systemctl show --value --property=MainPID caprock-{unit}")


def sql(statement: str) -> list[str]:
    flags = ["--host=127.0.0.1", "--port=31432", "--username=shop", "--no-align", "--tuples-only"]
    return ["psql", *flags, f"--command={statement}", "postgres"]


def install_previous() -> None:
    say("The previous release is installed, and runs a service")
    found = machine.run("stat --file-system --format=%T /sys/fs/cgroup")
    expect("the cgroup file system", "cgroup2fs", found)
    machine.run("dpkg --install previous/*.deb; useradd --system shop; useradd --system blog")
    acls = '{"role_bindings": [{"role": "admin", "principals": ["ops"]}]}'
    append("/etc/caprock/acls.json", acls)
    append("/etc/caprock/agent.toml", 'docker-registry = "/srv/images"')
    # The default timers would take most of an emulated CPU.
    timers = (
        'heartbeat-interval = "1s"',
        'election-timeout-min = "3s"',
        'election-timeout-max = "6s"',
    )
    append("/etc/caprock/master.toml", *timers)
    machine.run("caprock-setup master --new-cluster 127.0.0.1")
    machine.retry("caprock login --name ops")
    machine.run("caprock-setup agent 127.0.0.1; caprock team create shop; caprock team create blog")
    submit("shop", STEADY)
    wait_for_log("steady@shop", "ready")


def upgrade() -> None:
    say("An upgrade restarts the servers, and keeps the tasks")
    search = ["pgrep", "--exact", "--full", "sleep 7001"]
    task = machine.run(search)
    machine.run("dpkg --force-confold --install current/*.deb")
    for unit in "master", "agent":
        found = os.readlink(f"/proc/{main_process(unit)}/exe")
        expect(f"the {unit}'s binary", "/usr/bin/caprock", found)
    machine.retry("caprock task exec steady@shop true")
    expect("the task's process", task, machine.attempt(search).stdout.strip())


def reload() -> None:
    say("A reload right after a start does not kill a server")
    machine.run("caprock-setup gateway 127.0.0.1")
    for unit in UNITS:
        machine.run(f"systemctl restart caprock-{unit}")
        pid = main_process(unit)
        machine.run(f"systemctl reload caprock-{unit}")
        machine.retry(f"ss --listening --tcp --numeric --processes | grep pid={pid},")
        expect(f"the {unit}'s process", pid, main_process(unit))


def confine() -> None:
    say("A team's tasks are confined, with and without an image")
    append("/tmp/of-the-machine", "of the machine")
    for name, flags in ("look", []), ("look-tools", ["--image=tools"]):
        submit("blog", LOOK, f"--name={name}", *flags)
        expect(f"the success of {name}", True, machine.succeeds(f"caprock job wait {name}@blog"))
        found = " ".join(machine.attempt(f"caprock job logs {name}@blog").stdout.split())
        expect(name, "user blog, NoNewPrivs: 1, other processes 0, other files 0, wrote", found)
        left = [it for it in ("/dev/shm/large", "/tmp/of-the-task") if os.path.exists(it)]
        expect(f"the files that {name} has left behind", [], left)

    say("Their limits survive a reload of systemd")
    machine.run("systemctl daemon-reload")
    submit("blog", HOG)
    expect("the success of hog", False, machine.succeeds("caprock job wait hog@blog"))
    status = machine.attempt("caprock job status hog@blog").stdout
    expect(f"a memory limit in {status}", True, "memory" in status.lower())


def start_database() -> None:
    say("A database runs while the machine reboots")
    submit("shop", DATABASE)
    submit("shop", SAVER)
    submit("shop", BATCH.format(boot=Path("/proc/sys/kernel/random/boot_id").read_text().strip()))
    wait_for_log("saver@shop", "ready")
    wait_for_log("batch@shop", "ready")
    # PostgreSQL empties an unlogged table after a crash.
    machine.retry(sql("create unlogged table orders as select generate_series(1, 1000)"))
    group = machine.run("cut -d: -f3 /proc/$(pgrep --oldest --exact postgres)/cgroup")
    limit = machine.attempt(["cat", f"/sys/fs/cgroup{group.removesuffix('/leaf')}/pids.max"]).stdout
    expect("a limit on the database's processes", True, limit.strip().isdigit())


def check_database() -> None:
    say("Tasks have saved their data, and the interrupted job runs again")
    machine.retry(sql("select 1"))
    expect("the rows", "1000", machine.run(sql("select count(*) from orders")))
    wait_for_log("saver@shop", "ready, saved")
    wait_for_log("batch@shop", "again")


def harden() -> None:
    say("The settings of the agent's unit do not reach tasks")
    # Under emulation, loading these on demand can take longer than a network plugin may.
    machine.run("""modprobe --all veth bridge nft_compat nft_chain_nat xt_MASQUERADE xt_addrtype \\
        xt_comment xt_conntrack xt_mark xt_multiport xt_nat xt_tcpudp""")
    overrides = "/run/systemd/system/caprock-agent.service.d"
    restart = "systemctl daemon-reload; systemctl restart caprock-agent"
    os.makedirs(overrides)
    settings = "UMask=0077", "Nice=-5", "OOMScoreAdjust=-900", "PrivateTmp=yes"
    append(f"{overrides}/test.conf", "[Service]", *settings)
    machine.run(restart)
    submit("blog", WEB)
    expect("the task's settings", "umask 0022 nice 0 score 0", machine.retry(PAGE))

    shutil.rmtree(overrides)
    machine.run(restart)
    machine.retry("caprock task exec web@blog true")
    expect("the task's network namespace", True, machine.succeeds("findmnt --types=nsfs"))
    machine.run(PAGE)


def run_agent_tests() -> None:
    say("The agent's tests of confinement and limits pass")
    machine.run("systemctl stop caprock-agent caprock-gateway caprock-master")
    command = "CAPROCK_TEST_CGROUPS=required ./agent-tests --test-threads=1 confinement:: limits::"
    print(machine.run(command, seconds=3600))


def first_boot() -> None:
    install_previous()
    upgrade()
    reload()
    confine()
    start_database()
    REBOOTED.touch()
    print("systemd: rebooting at", Path("/proc/uptime").read_text().split(".")[0])
    machine.run("systemctl --no-block reboot")


def second_boot() -> None:
    check_database()
    harden()
    run_agent_tests()
    if FAILURES.exists():
        sys.exit(FAILURES.read_text())
    print("systemd: all passed")
    machine.run("systemctl --force poweroff")


def main() -> None:
    os.environ["CAPROCK_TIMEOUT"] = "60s"
    try:
        if REBOOTED.exists():
            second_boot()
        else:
            first_boot()
    except Exception:
        print(machine.run("journalctl --output=short-monotonic --lines=40 --unit='caprock-*'"))
        raise


if __name__ == "__main__":
    main()
