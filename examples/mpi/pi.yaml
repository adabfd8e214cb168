name: pi
gang: true
count: 3
one_per_agent: true
cpus: 0.5
mem: 256MB
ports: 1
retries: 2
fetch: {uri: "http://127.0.0.1:8000/pi", executable: true}
command: |
  host=${CAPROCK_GANG_HOSTS%%,*} port=${CAPROCK_GANG_PORTS%%,*}
  if [ "$CAPROCK_JOB_INDEX" = 0 ]; then
    # mpiexec starts nothing itself, and waits on this port for one proxy per rank.
    MPIR_CVAR_CH3_PORT_RANGE=$port:$port mpiexec.mpich -launcher manual -localhost "$host" \
      -disable-hostname-propagation -genvnone -wdir . \
      -hosts "$(seq -s, -f 'rank%g' "$CAPROCK_JOB_COUNT")" -n "$CAPROCK_JOB_COUNT" ./pi &
  fi
  until hydra_pmi_proxy --control-port "$host:$port" --proxy-id "$CAPROCK_JOB_INDEX" \
    --rmk user --launcher manual --demux poll --pgid 0 --usize -2; do
    # Status 5 means that mpiexec is not listening yet.
    [ $? = 5 ] && [ $((tries += 1)) -lt 60 ] || exit
    sleep 1
  done
  # The exit status of mpiexec is that of the whole program.
  [ "$CAPROCK_JOB_INDEX" != 0 ] || wait $!
