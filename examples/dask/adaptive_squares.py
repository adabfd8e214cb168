"""Adds up squares on as many workers as Dask finds useful."""

import time

from caprock_cluster import caprock_cluster
from distributed import Client


def square(number: int) -> int:
    time.sleep(1)
    return number * number


with caprock_cluster("127.0.0.1") as cluster, Client(cluster) as client:
    cluster.adapt(minimum=0, maximum=3, wait_count=5)
    total = sum(client.gather(client.map(square, range(60))))
    print(f"the sum is {total}", flush=True)
    while cluster.workers:
        time.sleep(1)
    print("the idle workers have been stopped")
