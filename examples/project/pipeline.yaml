# yaml-language-server: $schema=../../docs/reference/job.schema.json
name: prepare
workspace: .
command: python3 prepare.py out
results: [out]
---
name: train
workspace: .
inputs: [prepare]
command: python3 train.py inputs/prepare/out model
results: [model]
