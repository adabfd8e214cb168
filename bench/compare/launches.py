"""Measures both clusters in turn and prints their medians side by side.

script/compare-with-mesos runs it."""
import argparse
import os
import statistics
import sys
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import clusters
import load

# Each row has a name, a unit, and whether higher is better.
ROWS = {
    'latency': ('one task at a time, ACCEPT to RUNNING, p50', 'ms', False),
    'one': ('64 tasks in flight, 1 agent', 'tasks/s', True),
    'accepts': ('the same: ACCEPTs for 1,000 tasks', '', False),
    'cpu': ('the same: CPU of masters and agent for a task', 'ms', False),
    'reads': ('the same while /state is read without a pause', 'tasks/s', True),
    'follower': ('the same through a follower, which only Caprock has', 'tasks/s', True),
    'state': ('/state with 1,000 ended tasks, 1 reader', 'MB/s', True),
    'states': ('the same, 4 readers', 'MB/s', True),
    'three': ('512 tasks in flight, 3 agents', 'tasks/s', True),
    'commands': ('command `true`, 16 in flight', 'tasks/s', True),
    'small': ('frameworks that run one command and leave, 8 at a time', '1/s', True),
    'memory': ('memory of an idle master', 'MB', False),
    'heap': ('the same without its program and libraries', 'MB', False),
}


def warm(host, agents, command=None):
    """Returns a scheduler whose executors are running."""
    scheduler = load.Scheduler(host, command)
    scheduler.run('warm', 50 * agents, 10 * agents, agents)
    return scheduler


def read_state(host, done):
    """Reads continuously, and returns the number of bytes read."""
    total = 0
    while not done.is_set():
        with urllib.request.urlopen(f'http://{host}/state') as answer:
            while piece := answer.read(1 << 18):
                total += len(piece)
    return total


def state_rate(host, readers, seconds=2):
    done, begun = threading.Event(), time.perf_counter()
    threading.Timer(seconds, done.set).start()
    with ThreadPoolExecutor(readers) as pool:
        total = sum(pool.map(read_state, [host] * readers, [done] * readers))
    return total / 1e6 / (time.perf_counter() - begun)


def small_frameworks(host, count, at_a_time):
    left, failures, lock = list(range(count)), [], threading.Lock()

    def work():
        try:
            while True:
                with lock:
                    if not left or failures:
                        return
                    number = left.pop()
                scheduler = load.Scheduler(host, 'true')
                scheduler.run(f'small-{number}', 1, 1)
                scheduler.leave()
        except OSError as error:
            failures.append(error)

    begun = time.perf_counter()
    workers = [threading.Thread(target=work) for _ in range(at_a_time)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    if failures:
        raise failures[0]
    return count / (time.perf_counter() - begun)


def measure(kind, scale):
    """Measures all rows for one type of cluster."""
    def tasks(count):
        return max(10, int(count * scale))

    found = {}
    cluster = kind(1)
    try:
        host = cluster.leader()
        found['memory'], found['heap'] = cluster.master_megabytes()
        scheduler = warm(host, 1)
        found['latency'] = scheduler.run('single', tasks(200), 1)['running']
        cpu, count = cluster.cpu_seconds(), tasks(4000)
        many = scheduler.run('many', count, 64)
        found['cpu'] = (cluster.cpu_seconds() - cpu) * 1000 / count
        found['one'], found['accepts'] = many['rate'], many['accepts'] * 1000 / count
        done = threading.Event()
        reader = threading.Thread(target=read_state, args=(host, done))
        reader.start()
        try:
            found['reads'] = scheduler.run('read', tasks(1000), 64)['rate']
        finally:
            done.set()
            reader.join()
        found['state'], found['states'] = state_rate(host, 1), state_rate(host, 4)
        scheduler.leave()
        scheduler = warm(cluster.follower() or host, 1)
        found['follower'] = scheduler.run('far', tasks(1000), 64)['rate']
        scheduler.leave()
        scheduler = warm(host, 1, 'true')
        found['commands'] = scheduler.run('command', tasks(100), 16)['rate']
        scheduler.leave()
        found['small'] = small_frameworks(host, tasks(40), 8)
    finally:
        cluster.stop()
    cluster = kind(3)
    try:
        found['three'] = warm(cluster.leader(), 3).run('three', tasks(4000), 512, 3)['rate']
    finally:
        cluster.stop()
    return found


def table(results):
    """Formats the medians, with the range of the per-round ratios."""
    yield '| | Mesos 1.11.0 | Caprock, 3 masters | Ratio |'
    yield '|---|---|---|---|'
    for key, (name, unit, more_is_better) in ROWS.items():
        mesos, caprock = ([found[key] for found in side] for side in results)
        ratios = [b / a if more_is_better else a / b for a, b in zip(mesos, caprock)]
        texts = [f'{statistics.median(side):,.{1 if side[0] < 100 else 0}f} {unit}'.strip()
                 for side in (mesos, caprock)]
        ratio = f'{statistics.median(ratios):.1f} ({min(ratios):.1f}–{max(ratios):.1f})'
        yield f'| {name} | {texts[0]} | {texts[1]} | {ratio} |'


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument('--mesos', required=True, help='the folder that `fetch` has printed')
    parser.add_argument('--caprock', required=True, help='the program')
    parser.add_argument('--rounds', type=int, default=3, help='how often each is measured')
    parser.add_argument('--scale', type=float, default=1,
                        help='so many times as many tasks; 0.01 for a try')
    arguments = parser.parse_args()
    clusters.Mesos.folder, clusters.Caprock.program = arguments.mesos, arguments.caprock
    results = [], []
    for number in range(arguments.rounds):
        for kind, side in zip((clusters.Mesos, clusters.Caprock), results):
            side.append(measure(kind, arguments.scale))
            told = ', '.join(f'{key} {value:.1f}' for key, value in side[-1].items())
            print(f'round {number + 1}, {kind.__name__}: {told}', file=sys.stderr)
    print(f'{os.cpu_count()} cores, {arguments.rounds} rounds in turn; a ratio above 1 speaks for '
          'Caprock')
    print('\n'.join(table(results)))


if __name__ == '__main__':
    main()
