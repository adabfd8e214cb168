"""The rows of the matrix: each is a shell command that uses one client.

A column consists of rounds, and a client passes round N by printing `mark-N`. At the start of the
round, the tasks `$TASK N` finish, the job `log` prints the mark, and a service of that name is
submitted. A task `$TASK keeper` runs through all rounds.
"""

import re
from dataclasses import dataclass
from pathlib import Path

from testbed import DNS_PORT, GATEWAY, HOSTS

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Row:
    name: str
    title: str
    script: str
    # A command starts in each round and must succeed. `$SERVICE` is that of the previous round.
    is_command: bool = False
    # The client starts `$TASK N` before round N, or as a command during it.
    runs_tasks: bool = False
    # Each mark must appear exactly once.
    is_log: bool = False
    # The stream may end with its master, but must not hang.
    may_end: bool = False
    # The time in which the client passes a round depends on the masters.
    is_timed: bool = True
    # The client keeps a connection to the victim, which is checked before the fault.
    is_direct: bool = True


def command(name: str, title: str, script: str, runs_tasks: bool = False) -> Row:
    # A command that remembered the last master would avoid the victim.
    forget = 'rm -f "$XDG_CONFIG_HOME/caprock/members.json"'
    return Row(name, title, f"{forget}; {script}", is_command=True, runs_tasks=runs_tasks)


def python(name: str, title: str, runs_tasks: bool = True) -> Row:
    script = f'"$PYTHON" "$ROOT/tests/matrix/python_clients.py" {name}'
    return Row(f"python-{name}", f"Python `{title}`", script, runs_tasks=runs_tasks)


def lookup_of_the_manual() -> str:
    guide = (ROOT / "docs/guides/discovery.md").read_text()
    (loop,) = re.findall(r"^for limit in .*?done$", guide, re.M | re.S)
    loop = loop.replace("$url/db", "$url/$SERVICE")
    return f'CAPROCK_TOKENS=$TOKENS; {loop}; test -n "$db"'


CLIENTS = '"$ROOT"/tests/clients/matrix'
WAIT = """for n in $(seq 0 99); do
  caprock job submit --wait --name wait-$n --command "$TASK $n"; echo mark-$n
done"""
# Node.js looks for packages above the script.
CONSOLE = """cp -r "$ROOT"/master/console/{test,package.json} .
ln -s "$CAPROCK_TEST_CONSOLE/node_modules" .
caprock ui --no-open 2>&1 | node test/follow-log.js "$LOG_FRAMEWORK/$LOG_TASK"
"""
JAVA = f'java -XX:TieredStopAtLevel=1 -cp "$CAPROCK_TEST_MESOS_JAR" {CLIENTS}/Chain.java'
LIBMESOS = f"""cd "$CAPROCK_TEST_LIBMESOS"
export LD_LIBRARY_PATH=$PWD/lib PYTHONPATH=$PWD/site LIBPROCESS_IP=127.0.0.1
./python2 {CLIENTS}/libmesos_chain.py {GATEWAY}"""
PYMESOS = f'"$CAPROCK_TEST_PYTHON" {CLIENTS}/pymesos_chain.py {GATEWAY}'
SPARK = f'SPARK_LOCAL_IP=127.0.0.1 "$CAPROCK_TEST_SPARK" {CLIENTS}/spark_chain.py'
# Like a resolver, dig asks the next server after a timeout or SERVFAIL.
DIG = f"dig {' '.join(f'@{host}' for host in HOSTS)} -p {DNS_PORT} +nofail +tries=1"
QUERY = "$SERVICE.jobs.caprock | grep 'ANSWER: 1'"

ROWS = [
    Row("job-logs", "`job logs -f`", "caprock job logs -f log", is_log=True),
    Row("task-logs", "`task logs -f`", "caprock task logs -f $LOG_TASK", is_log=True),
    Row("events", "`cluster events -f`", "caprock cluster events -f"),
    Row("audit", "`cluster audit -f`", "caprock cluster audit -f"),
    Row("watch", "`job list --watch`", "caprock job list --watch", is_direct=False),
    Row("wait", "`job submit --wait`", WAIT, runs_tasks=True),
    Row("run", "`task run`", 'caprock task run --command "$TASK keeper & $TAIL"', is_log=True),
    Row("exec", "`task exec`", "caprock task exec $LOG_TASK -- $TAIL", is_log=True, may_end=True),
    Row("console", "console, a task's log", CONSOLE, is_log=True),
    Row("rust-scheduler", "Rust `Scheduler`", '"$CAPROCK_TEST_SDK" scheduler', runs_tasks=True),
    Row("rust-operator", "Rust `Operator`", '"$CAPROCK_TEST_SDK" operator'),
    python("scheduler", "Scheduler"),
    python("async-scheduler", "AsyncScheduler"),
    python("mesos", "MesosClient"),
    python("operator", "Operator", runs_tasks=False),
    python("jobs", "Jobs"),
    python("async-jobs", "AsyncJobs"),
    python("services", "Services", runs_tasks=False),
    Row("java", "Java library", JAVA, runs_tasks=True),
    Row("spark", "Spark on the Java library", SPARK, runs_tasks=True, is_timed=False),
    Row("pymesos", "pymesos with a gateway", PYMESOS, runs_tasks=True, is_direct=False),
    Row("libmesos", "libmesos with a gateway", LIBMESOS, runs_tasks=True, is_direct=False),
    command("list", "`job list`", "caprock job list | grep $SERVICE"),
    Row(
        "one-address",
        "`job list`, given one master",
        f"caprock job list --masters {HOSTS[0]}:5050 | grep $SERVICE",
        is_command=True,
    ),
    command("submit", "`job submit`", 'caprock job submit --command "$TASK $N"', runs_tasks=True),
    command("weight", "`weight set`", "caprock weight set matrix $((N + 1))"),
    command("files", "`task files`", "caprock task files $LOG_TASK | grep stdout"),
    # These two report the missing master with their exit status.
    command("status", "`status`", "caprock status >out || cat out; grep 'jobs .* running' out"),
    command("quorum", "`quorum status`", "(caprock quorum status || true) | grep follower"),
    command("resolve", "`service resolve`", "caprock service resolve $SERVICE | grep :"),
    command("http", "lookup with curl", lookup_of_the_manual()),
    command("dnsmasq", "lookup through dnsmasq", f"dig @127.0.0.1 {QUERY}"),
    command("dns", "lookup with dig alone", f"{DIG} {QUERY}"),
]
