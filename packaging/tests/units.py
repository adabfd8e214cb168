"""Runs at both boots of the machine of script/test-systemd, as root, in the directory /test.

The cluster is set up as in docs/operating/first-cluster.md, with one master.
"""

import json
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
# It saves its state over the network, and takes its time.
SENDER = """
name: sender
service: true
stop_grace: 40s
volumes: [{name: data, path: data, size: 10}]
command: |
  trap 'sleep 5; busybox nc -w 20 192.0.2.1 7 </dev/null >data/reply; exit' TERM
  echo "ready, $(cat data/reply)"
  sleep 7004 & wait
"""
# PID 1 ignores a signal that it does not handle.
DEAF = """
name: deaf
image: tools
service: true
stop_grace: 10mins
command: echo ready; exec sleep 7005
"""
# It stands for the network, and is stopped as that is: after the units that need it.
NETWORK = """
[Unit]
Before=network.target
Wants=network.target

[Service]
ExecStartPre=ip address add 192.0.2.1/32 dev lo
ExecStart=busybox nc -ll -p 7 -e echo answered
ExecStopPost=ip address delete 192.0.2.1/32 dev lo
"""
LEAK = """
name: leak
mem: 64
command: python3 -c 'kept = [b"x" * 2**20 for _ in range(200)]'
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
    say("An earlier release is installed, and runs a service")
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
    say("An upgrade that skips releases restarts the agent, and keeps the tasks")
    search = ["pgrep", "--exact", "--full", "sleep 7001"]
    task = machine.run(search)
    machine.run("""systemctl stop caprock-master
        dpkg --force-confold --install current/*.deb
        systemctl start caprock-master""")
    machine.retry("caprock job list")
    for unit in "master", "agent":
        found = os.readlink(f"/proc/{main_process(unit)}/exe")
        expect(f"the {unit}'s binary", "/usr/bin/caprock", found)
    expect("the unit of the tasks", True, machine.succeeds("systemctl is-active caprock-tasks"))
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


def stop_units() -> None:
    say("Stopping the units leaves the tasks running")
    search = ["pgrep", "--exact", "--full", "sleep 7001"]
    task = machine.run(search)
    machine.run("systemctl stop caprock-agent caprock-tasks")
    expect("the task's process", task, machine.attempt(search).stdout.strip())
    machine.run("systemctl start caprock-agent")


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


def doctor(check: str) -> dict[str, str]:
    """Returns one check of this machine. Others, such as round trips, depend on the emulator."""
    result = machine.attempt("caprock doctor agent --offline -o json", seconds=600)
    checks: list[dict[str, str]] = json.loads(result.stdout)["checks"]
    return next(it for it in checks if it["name"] == check)


def swap() -> None:
    say("An upgraded agent still allows swap, and a new one does not")
    machine.run("fallocate -l 512M /swap; chmod 600 /swap; mkswap /swap; swapon /swap")
    submit("blog", LEAK)
    expect("the success of leak", True, machine.succeeds("caprock job wait leak@blog"))
    check = doctor("swap")
    expect("doctor's verdict on swap", "ok", check["status"])
    expect("doctor's advice on swap", True, "cgroups-limit-swap" in check["advice"])

    machine.run("""systemctl stop caprock-agent
        dpkg-deb --extract current/*.deb package; cp package/etc/caprock/agent.toml /etc/caprock
        echo 'docker-registry = "/srv/images"' >>/etc/caprock/agent.toml
        caprock-setup agent 127.0.0.1""")
    submit("blog", LEAK, "--name=limited")
    expect("the success of limited", False, machine.succeeds("caprock job wait limited@blog"))
    status = machine.attempt("caprock job status limited@blog").stdout
    expect(f"a memory limit in {status}", True, "memory limit" in status.lower())
    machine.run("swapoff /swap")


def delegate() -> None:
    say("An agent without root limits memory in a unit that lacks the io controller")
    machine.run("""install -d -o blog /srv/own
        caprock token create --role agent >/srv/own/token
        systemd-run --unit=own --slice=own --uid=blog --property='Delegate=cpu memory pids' \\
            --property=OOMPolicy=continue caprock agent --masters 127.0.0.1:5050 \\
            --listen 127.0.0.1:5151 --hostname own --work-dir /srv/own/agent --tls require \\
            --join-token-file /srv/own/token --isolation cgroups/cpu,cgroups/mem \\
            --cgroups-root own.slice/own.service/tasks""")
    machine.retry("caprock agent list | grep -w own || ! journalctl --unit=own --lines=5")
    offered = Path("/sys/fs/cgroup/own.slice/own.service/cgroup.controllers").read_text()
    expect(f"io in {offered}", False, "io" in offered.split())
    machine.run("caprock job submit -", stdin=LEAK + "user: blog\nconstraints: hostname == own\n")
    machine.attempt("caprock job wait leak@default")
    status = machine.attempt("caprock job status leak@default").stdout
    expect(f"a memory limit in {status}", True, "memory limit" in status.lower())
    machine.run("systemctl stop own")


def start_database() -> None:
    say("A database runs while the machine reboots")
    submit("shop", DATABASE)
    submit("shop", SAVER)
    append("/run/systemd/system/link.service", NETWORK)
    machine.run("systemctl start link")
    submit("shop", SENDER)
    submit("shop", DEAF)
    submit("shop", BATCH.format(boot=Path("/proc/sys/kernel/random/boot_id").read_text().strip()))
    for job in "saver", "sender", "deaf", "batch":
        wait_for_log(f"{job}@shop", "ready")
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
    wait_for_log("sender@shop", "ready, answered")
    wait_for_log("batch@shop", "again")


def harden() -> None:
    say("The settings of the agent's unit do not reach tasks")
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


def block_ports() -> None:
    say("A firewall that blocks the bridge is reported, and the remedy opens it")
    machine.run("""ip netns add peer; ip link add v0 type veth peer name v1 netns peer
        ip address add 198.51.100.1/24 dev v0; ip link set v0 up
        ip -n peer address add 198.51.100.2/24 dev v1; ip -n peer link set v1 up
        ip route add default via 198.51.100.2""")
    page = "ip netns exec peer busybox wget -qO- http://198.51.100.1:31080"
    machine.retry(page)
    chain = "chain forward { type filter hook forward priority 0; policy drop; }"
    machine.run(["nft", f"flush ruleset; table inet filter {{ {chain}; }}"])
    report = machine.retry("(caprock status || true) | grep \"'inet filter forward'\"")
    for rule in report.split("`")[1:4:2]:
        machine.run(["nft", f"insert rule inet filter forward {rule}"])
    machine.retry(page)
    machine.run("nft delete table inet filter; ip link delete v0")


def run_agent_tests() -> None:
    say("The agent's tests of confinement and limits pass")
    machine.run("systemctl stop caprock-agent caprock-gateway caprock-master")
    command = "CAPROCK_TEST_CGROUPS=required ./agent-tests --test-threads=1 confinement:: limits::"
    print(machine.run(command, seconds=3600))


def first_boot() -> None:
    install_previous()
    upgrade()
    reload()
    stop_units()
    confine()
    swap()
    start_database()
    REBOOTED.touch()
    print("systemd: rebooting at", Path("/proc/uptime").read_text().split(".")[0])
    machine.run("systemctl --no-block reboot")


def second_boot() -> None:
    check_database()
    harden()
    block_ports()
    delegate()
    run_agent_tests()
    if FAILURES.exists():
        sys.exit(FAILURES.read_text())
    print("systemd: all passed")
    machine.run("systemctl --force poweroff")


def main() -> None:
    os.environ["CAPROCK_TIMEOUT"] = "60s"
    # Under emulation, loading these on demand can take longer than a network plugin may.
    machine.run("""modprobe --all veth bridge nft_compat nft_chain_nat xt_MASQUERADE xt_addrtype \\
        xt_comment xt_conntrack xt_mark xt_multiport xt_nat xt_tcpudp""")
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
