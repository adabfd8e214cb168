name: pi
gang: true
ends_with_rank_0: true
count: 3
one_per_agent: true
cpus: 0.5
mem: 256MB
ports: 1
retries: 2
lost_after: 30s
workspace: build
command: |
  set -e
  host=${CAPROCK_GANG_HOSTS%%,*} port=${CAPROCK_GANG_PORTS%%,*}
  if [ "$CAPROCK_JOB_INDEX" = 0 ]; then
    # mpiexec starts nothing itself. It prints one launch command for each rank, and waits.
    # Each rank stays in its own sandbox: `-wdir .` would name that of task 0, which is on another machine.
    mkfifo lines && mkdir launch
    mpiexec.hydra -launcher manual -localhost "$host" -disable-hostname-propagation -genvnone \
      -wdir /proc/self/cwd -hosts "$(seq -s, -f 'rank%g' "$CAPROCK_JOB_COUNT")" -n "$CAPROCK_JOB_COUNT" ./pi > lines &
    mpiexec=$!
    exec 3< lines
    for rank in $(seq 0 $((CAPROCK_JOB_COUNT - 1))); do
      read -r word command <&3
      [ "$word" = HYDRA_LAUNCH: ] || { echo "unexpected output of mpiexec: $word $command" >&2; exit 1; }
      echo "$command" > "launch/$rank"
    done
    grep --line-buffered -v '^HYDRA_LAUNCH_END' <&3 &
    output=$!
    python3 -m http.server --bind "$host" --directory launch "$port" > /dev/null 2>&1 &
  fi
  curl --silent --fail --noproxy '*' --retry 60 --retry-delay 1 --retry-connrefused --output proxy.sh \
    "http://$host:$port/$CAPROCK_JOB_INDEX" || { echo "cannot get the launch command from task 0" >&2; exit 1; }
  sh proxy.sh
  if [ "$CAPROCK_JOB_INDEX" = 0 ]; then
    # The exit status of mpiexec is that of the whole program.
    wait "$output" || true
    wait "$mpiexec"
  fi
