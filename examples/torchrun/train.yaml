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
  ADDRESS: {template: "{{ address }}"}
  MASTER_ADDR: {template: "{{ gang.hosts.0 }}"}
  MASTER_PORT: {template: "{{ gang.ports.0 }}"}
workspace: .
command: |
  # By default, Gloo listens on the address of the host name, which is 127.0.1.1 on Debian and Ubuntu.
  export GLOO_SOCKET_IFNAME="$(ip -o address show to "$ADDRESS" | awk '{ print $2; exit }')"
  exec torchrun --nnodes "$CAPROCK_JOB_COUNT" --node-rank "$CAPROCK_JOB_INDEX" \
    --master-addr "$MASTER_ADDR" --master-port "$MASTER_PORT" train.py
