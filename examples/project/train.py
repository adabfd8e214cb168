"""Fits a line to the samples in one directory, and writes it into another."""

import json
import statistics
import sys
from pathlib import Path

data, model = Path(sys.argv[1]), Path(sys.argv[2])
samples = json.loads((data / "samples.json").read_text())
slope, offset = statistics.linear_regression([x for x, _ in samples], [y for _, y in samples])

model.mkdir(exist_ok=True)
(model / "line.txt").write_text(f"y = {slope:.2f}x + {offset:.2f}\n")
print(f"fitted {len(samples)} samples")
