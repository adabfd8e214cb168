name: train
gang: true
count: 2
one_per_agent: true
cpus: 1
mem: 1GB
ports: 1
retries: 2
lost_after: 30s
env:
  OMP_NUM_THREADS: 1
fetch: http://127.0.0.1:8000/train.py
command: >
  torchrun --nnodes "$CAPROCK_JOB_COUNT" --node-rank "$CAPROCK_JOB_INDEX"
  --master-addr "${CAPROCK_GANG_HOSTS%%,*}" --master-port "${CAPROCK_GANG_PORTS%%,*}" train.py
