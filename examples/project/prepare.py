"""Writes noisy samples of y = 3x + 2 into a directory."""

import json
import random
import sys
from pathlib import Path

noise = random.Random(1)
samples = [(x, 3 * x + 2 + noise.gauss(0, 0.01)) for x in range(-500, 500)]

out = Path(sys.argv[1])
out.mkdir(exist_ok=True)
(out / "samples.json").write_text(json.dumps(samples))
print(f"wrote {len(samples)} samples")
