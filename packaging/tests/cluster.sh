# shellcheck shell=bash
# Sourced by the tests that install on this machine. TEST_PORT selects other ports.

port=${TEST_PORT:-26050}
dir=$(mktemp -d)
cluster=""
clean_up() {
  [ -z "$cluster" ] || kill "$cluster" 2>/dev/null || true
  wait
  rm -rf --one-file-system "$dir"
}
trap clean_up EXIT

say() { printf '== %s\n' "$*"; }
fail() { tail -n 30 "$dir"/*.log >&2; echo "suites/packages: $*" >&2; exit 1; }

# run_cluster PROGRAM: starts three masters, an agent and a task, which run until the script exits.
run_cluster() {
  local deadline=$((SECONDS + 60))
  timeout 180 "$1" dev --port "$port" --data-dir "$dir/data" >"$dir/cluster.log" 2>&1 &
  cluster=$!
  until grep -q "The cluster is up" "$dir/cluster.log"; do
    [ "$SECONDS" -lt "$deadline" ] || fail "the cluster does not come up"
    sleep 0.2
  done
  "$1" run --masters "127.0.0.1:$port" --name hello --command 'echo "sum $((20 + 22))"' \
    >"$dir/hello.log" 2>&1 || fail "the task failed"
  grep -q "sum 42" "$dir/hello.log" || fail "the task printed something else"
}
