name: ray
workspace: .
gang: true
ends_with_rank_0: true
count: 2
cpus: 1
mem: 2GB
ports: 1
lost_after: 30s
secrets: {RAY_AUTH_TOKEN: ray-token}
env: {RAY_AUTH_MODE: token, RAY_USAGE_STATS_ENABLED: 0}
# Without this file in $HOME, Ray queries the metadata addresses of cloud providers.
files: {ray_bootstrap_config.yaml: "provider: {type: local}\n"}
command: |
  set -e
  export HOME="$MESOS_SANDBOX" RAY_ADDRESS="${CAPROCK_GANG_HOSTS%%,*}:${CAPROCK_GANG_PORTS%%,*}"
  own=$(echo "$CAPROCK_GANG_HOSTS" | cut -d, -f$((CAPROCK_JOB_INDEX + 1)))
  set -- --disable-usage-stats --node-ip-address="$own" --num-cpus=1 --object-store-memory=80000000
  if [ "$CAPROCK_JOB_INDEX" = 0 ]; then
    ray start "$@" --head --port="$PORT0" --include-dashboard=false
    python spread_squares.py
  else
    until ray health-check --address="$RAY_ADDRESS" 2> /dev/null; do sleep 1; done
    ray start "$@" --address="$RAY_ADDRESS" --block
  fi
