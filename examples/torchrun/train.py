"""Learns y = 3x + 2 with data-parallel training. Each rank has its own samples."""

import torch
from torch import distributed, nn

distributed.init_process_group("gloo")
torch.manual_seed(distributed.get_rank())
x = torch.randn(256, 1)

line = nn.Linear(1, 1)
model = nn.parallel.DistributedDataParallel(line)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
for _ in range(100):
    optimizer.zero_grad()
    nn.functional.mse_loss(model(x), 3 * x + 2).backward()
    optimizer.step()

ranks = distributed.get_world_size()
print(f"y = {line.weight.item():.2f}x + {line.bias.item():.2f}, learned by {ranks} ranks")
distributed.barrier()
distributed.destroy_process_group()
