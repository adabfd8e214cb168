"""Local Mesos and Caprock clusters: one or three masters, and agents, each in its own process."""
import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import urllib.request

HERE = os.path.dirname(os.path.abspath(__file__))
RESOURCES = 'cpus:1000;mem:1000000;disk:1000000;ports:[20000-60000]'
WAIT_TIMEOUT = 60


def free_ports(count):
    """Returns unused ports below the system's ephemeral range."""
    ports, port = [], 5200 + os.getpid() % 1000 * 20
    while len(ports) < count:
        port += 1
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if probe.connect_ex(('127.0.0.1', port)):
                ports.append(port)
    return ports


def resident_pages(pid):
    """Returns a process's resident memory: the total, and the part that is not file-backed."""
    with open(f'/proc/{pid}/statm') as file:
        resident, of_files = map(int, file.read().split()[1:3])
    return resident, resident - of_files


def children(pid):
    for number in filter(str.isdigit, os.listdir('/proc')):
        try:
            with open(f'/proc/{number}/stat') as file:
                if int(file.read().rsplit(')', 1)[1].split()[1]) == pid:
                    yield number
        except OSError:
            continue  # It has ended meanwhile.


class Cluster:
    """The base of both cluster types, which report readiness through the same API."""

    def __init__(self, agents):
        self.dir = tempfile.mkdtemp(prefix='compare-')
        self.processes = []
        try:
            self.start(agents)
            self.wait_for(agents)
        except BaseException:
            self.stop()
            raise

    def run(self, name, words, variables=()):
        with open(f'{self.dir}/{name}.log', 'ab') as log:
            environment = dict(os.environ, **dict(variables))
            self.processes.append(subprocess.Popen(
                words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment,
                start_new_session=True))

    def wait_for(self, agents):
        deadline = time.monotonic() + WAIT_TIMEOUT
        while True:
            try:
                url = f'http://{self.masters[0]}/slaves'
                with urllib.request.urlopen(url, timeout=2) as answer:
                    known = json.load(answer)['slaves']
                if sum(agent['active'] for agent in known) == agents:
                    return
            except (OSError, ValueError, KeyError):
                pass
            if time.monotonic() > deadline:
                raise OSError(f'the cluster is not ready; its logs are in {self.dir}')
            time.sleep(0.1)

    def leader(self):
        """Returns the leader's address."""
        connection = socket.create_connection(self.masters[0].split(':'), WAIT_TIMEOUT)
        with connection, connection.makefile('rb') as answer:
            connection.sendall(b'GET /redirect HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n')
            for line in answer:
                if line.lower().startswith(b'location:'):
                    return line.split(b'//')[1].split(b'/')[0].strip().decode()
        raise OSError('nobody leads')

    def follower(self):
        """Returns a follower, if there is one. The leader is identified by its hostname."""
        port = self.leader().rsplit(':', 1)[1]
        return next((one for one in self.masters if not one.endswith(f':{port}')), None)

    def cpu_seconds(self):
        """Returns the CPU time that the masters and agents have used so far."""
        total = 0.0
        for process in self.processes:
            with open(f'/proc/{process.pid}/stat') as file:
                fields = file.read().rsplit(')', 1)[1].split()
            total += (int(fields[11]) + int(fields[12])) / os.sysconf('SC_CLK_TCK')
        return total

    def master_megabytes(self):
        """Returns the resident memory of the largest master: total, and not file-backed.

        A leader's watchdog counts towards the latter, because it runs the same binary.
        """
        pages = 0, 0
        for process in self.processes[:len(self.masters)]:
            resident, own = resident_pages(process.pid)
            beside = sum(resident_pages(child)[1] for child in children(process.pid))
            pages = max(pages, (resident + beside, own + beside))
        return [count * os.sysconf('SC_PAGE_SIZE') / (1 << 20) for count in pages]

    def stop(self):
        for process in self.processes:
            process.kill()
            process.wait()
        # Executors and tasks run in their own sessions, but their sandbox path identifies them.
        mark = f'MESOS_SANDBOX={self.dir}/'.encode()
        for number in filter(str.isdigit, os.listdir('/proc')):
            try:
                with open(f'/proc/{number}/environ', 'rb') as file:
                    if mark in file.read():
                        os.kill(int(number), signal.SIGKILL)
            except OSError:
                continue
        shutil.rmtree(self.dir, ignore_errors=True)


class Mesos(Cluster):
    """One Mesos master with its registry on disk. It does not store tasks there."""
    folder = None

    def start(self, agents):
        ports = free_ports(agents + 1)
        self.masters = [f'127.0.0.1:{ports[0]}']
        replicated = os.path.exists(f'{self.folder}/svn')
        for number, port in enumerate(ports):
            role = 'agent' if number else 'master'
            work = f'{self.dir}/{number}'
            os.mkdir(work)
            words = [f'{self.folder}/python2', f'{HERE}/node.py', role, self.folder]
            words += self.masters if number else []
            registry = 'replicated_log' if replicated and not number else 'in_memory'
            self.run(f'{role}-{number}', words, {
                'LD_LIBRARY_PATH': f'{self.folder}/lib', 'PYTHONPATH': f'{self.folder}/site',
                'LIBPROCESS_IP': '127.0.0.1', 'LIBPROCESS_PORT': str(port),
                'MESOS_HOSTNAME': '127.0.0.1', 'MESOS_WORK_DIR': work, 'MESOS_REGISTRY': registry,
                'MESOS_RESOURCES': RESOURCES, 'MESOS_CONTAINERIZERS': 'mesos',
                'MESOS_LAUNCHER': 'posix', 'MESOS_ISOLATION': 'posix/cpu,posix/mem',
                'MESOS_LAUNCHER_DIR': HERE, 'MESOS_SYSTEMD_ENABLE_SUPPORT': 'false',
                'MESOS_APPC_STORE_DIR': f'{work}/appc', 'MESOS_DOCKER_STORE_DIR': f'{work}/docker'})
            if not number:
                self.wait_for(0)


class Caprock(Cluster):
    """Three Caprock masters, each of which syncs every entry to its own directory."""
    program = None

    def start(self, agents):
        ports = free_ports(agents + 3)
        self.masters = [f'127.0.0.1:{port}' for port in ports[:3]]
        quorum = ','.join(f'{number + 1}={one}' for number, one in enumerate(self.masters))
        for number, address in enumerate(self.masters, 1):
            self.run(f'master-{number}', [
                self.program, 'master', '--id', str(number), '--listen', address,
                '--quorum', quorum, '--data-dir', f'{self.dir}/master-{number}'])
        for number, port in enumerate(ports[3:], 1):
            self.run(f'agent-{number}', [
                self.program, 'agent', '--masters', ','.join(self.masters),
                '--listen', f'127.0.0.1:{port}', '--hostname', '127.0.0.1',
                '--work-dir', f'{self.dir}/agent-{number}', '--resources', RESOURCES,
                '--launcher', 'posix'])
