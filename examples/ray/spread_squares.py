"""Adds up squares on two Ray nodes."""

import time

import ray


def square(number: int) -> tuple[int, str]:
    time.sleep(1)
    return number * number, ray.get_runtime_context().get_node_id()


ray.init()
while len(ray.nodes()) < 2:
    time.sleep(1)
print("both nodes have joined", flush=True)
remote_square = ray.remote(square).options(scheduling_strategy="SPREAD")
results = ray.get([remote_square.remote(number) for number in range(30)])
squares, nodes = zip(*results, strict=True)
print(f"the sum is {sum(squares)}, computed by {len(set(nodes))} nodes")
