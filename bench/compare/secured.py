"""Caprock as it runs in production: with `--tls require`, ACLs and a team."""

import base64
import itertools
import json
import os
import secrets
import shutil
import ssl
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import launches
import load
import quorum
from clusters import Login, request, running, wait_until
from report import Row
from systems import Caprock

ADMINISTRATOR, MEMBER, TEAM, USER = "ops", "ann", "shop", "nobody"
PROTECTIONS = ["privileges", "processes", "tmp", "files", "limits", "network"]


class LimitedCaprock(Caprock):
    """Its agents enforce CPU and memory limits, which is their default. A team always has those."""

    isolation = "auto"

    def relax_confinement(self) -> bool:
        # Only the tasks of teams are confined.
        return True

    def framework(self, executor: str) -> load.Framework:
        return load.Framework(executor=executor)


class SecuredCaprock(LimitedCaprock):
    """A member of the team runs the jobs and the framework, and an administrator does the rest."""

    def file(self, name: str, text: str) -> str:
        path = self.directory / name
        with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "w") as file:
            file.write(text)
        return str(path)

    def authorization(self, principal: str) -> str:
        return f"Basic {base64.b64encode(f'{principal}:{self.password}'.encode()).decode()}"

    def framework(self, executor: str) -> load.Framework:
        headers = f"Authorization: {self.authorization(MEMBER)}\r\n"
        return load.Framework(USER, TEAM, executor, self.tls, headers)

    def start(self, agents: int) -> None:
        # The team's tasks run as a user without privileges, who must reach its sandboxes.
        self.directory.chmod(0o755)
        self.password = secrets.token_hex()
        acls = {"role_bindings": [{"role": "admin", "principals": [ADMINISTRATOR]}]}
        common = ["--tls=require", f"--acls={self.file('acls.json', json.dumps(acls))}"]
        token = self.run([self.installation, "token", "create", "--new-cluster"])
        credentials = f"{ADMINISTRATOR} {self.password}\n{MEMBER} {self.password}\n"
        self.master_flags = [
            *common,
            f"--join-token-file={self.file('new-cluster', token)}",
            f"--credentials={self.file('credentials', credentials)}",
        ]
        self.agent_flags += (*common, f"--join-token-file={self.directory / 'agent-token'}")
        self.job_flags = [f"--team={TEAM}"]
        super().start(agents)

    def prepare_for_agents(self) -> None:
        data = self.directory / "master-1"
        masters = f"--masters={','.join(self.masters)}"
        login = [self.installation, "login", masters, f"--data-dir={data}"]
        wait_until("a login", lambda: [self.run([*login, f"--name={ADMINISTRATOR}"])])
        token = self.run([self.installation, "token", "create", "--role=agent", masters])
        self.file("agent-token", token)
        self.run([*login, f"--name={MEMBER}"])
        self.tls = ssl.create_default_context(cafile=data / "tls" / "authorities.pem")
        self.login = Login(self.tls, self.authorization(ADMINISTRATOR))
        address, team = self.masters[0], json.dumps({"name": TEAM, "users": [USER]})
        request(address, "/teams", team, login=self.login)
        request(address, f"/teams/{TEAM}/members/{MEMBER}", "{}", "PUT", login=self.login)

    def relax_confinement(self) -> bool:
        address = self.leader()
        # A baseline may be older than the confinement.
        if "relaxed" not in request(address, "/teams", login=self.login)["teams"][0]:
            return False
        settings = json.dumps({"users": [USER], "relaxed": ["processes", "tmp", "files"]})
        request(address, f"/teams/{TEAM}", settings, "PUT", login=self.login)
        return True


@contextmanager
def team_jobs(
    binary: str, scale: float, *, is_confined: bool = True
) -> Iterator[Callable[[], dict[Row, float]]]:
    """Starts a cluster, and yields a function that times one job on it.

    The cluster serves all rounds, because deleting its files would slow down the next job.
    """
    with running(SecuredCaprock(binary), 1) as cluster:
        if not is_confined:
            settings = json.dumps({"users": [USER], "relaxed": PROTECTIONS})
            request(cluster.leader(), f"/teams/{TEAM}", settings, "PUT", login=cluster.login)
        cluster.run_job("warm", 20)
        tasks = max(10, round(1000 * scale))
        row = Row(f"a job of {tasks} `true` commands", "tasks/s", True)
        numbers = itertools.count()
        yield lambda: {row: quorum.job_rate(cluster, f"measured-{next(numbers)}", tasks)}


def measure(create: Callable[[], LimitedCaprock], scale: float) -> dict[Row, float]:
    # The team's user may be unable to read this checkout, and does not see the machine's /tmp.
    with tempfile.TemporaryDirectory(dir="/run") as shared, running(create(), 1) as cluster:
        executor = shutil.copy(load.__file__, shared)
        for path in shared, executor:
            os.chmod(path, 0o755)
        scheduler = launches.warm(cluster.leader(), 1, framework=cluster.framework(executor))
        rate = scheduler.run("many", max(10, int(4000 * scale)), 64).tasks_per_second
        scheduler.leave()
    return {launches.ONE_AGENT: rate} | quorum.measure(create(), scale)
