"""Submits a job for each line of input, through a client that is already connected.

Each line is the name of a job, whose task writes the time of its start to /shared/NAME.
"""

import sys

import caprock

with caprock.Jobs() as jobs:
    for line in sys.stdin:
        name = line.strip()
        jobs.submit({"name": name, "command": f"date +%s.%N >/shared/{name}"})
