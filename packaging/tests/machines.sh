# shellcheck shell=bash
# Sourced by the tests that need several machines. Each machine is a network namespace, connected by
# a bridge in another namespace. They are isolated from the host, and removed on exit.

prefix="caprock-packages-$$"
dir=$(mktemp -d)
processes=()

say() { printf '== %s\n' "$*"; }
# A hook that writes additional diagnostics to $dir after a failure.
collect_logs() { :; }
fail() {
  collect_logs
  tail -n 15 "$dir"/*.log >&2
  echo "suites/packages: $*" >&2
  exit 1
}

# until_true SECONDS COMMAND...: waits for a condition, with a deadline.
until_true() {
  local deadline=$((SECONDS + $1)); shift
  until "$@"; do
    [ "$SECONDS" -lt "$deadline" ] || fail "gave up waiting for: $*"
    sleep 0.2
  done
}

# address NUMBER: prints a machine's address.
address() { echo "10.77.0.$1"; }
# masters [ID=]: prints the three addresses in the format of the flags.
masters() { echo "$(address 1):5050,$(address 2):5050,$(address 3):5050"; }

# make_network COUNT: creates the bridge and one network namespace for each machine.
make_network() {
  local number space
  ip netns add "$prefix-switch"
  ip -n "$prefix-switch" link add bridge up type bridge
  for number in $(seq "$1"); do
    space="$prefix-$number"
    ip netns add "$space"
    ip -n "$space" link set lo up
    ip -n "$space" link add eth0 type veth peer name "port$number" netns "$prefix-switch"
    ip -n "$prefix-switch" link set "port$number" up master bridge
    ip -n "$space" address add "$(address "$number")/24" dev eth0
    ip -n "$space" link set eth0 up
  done
}

# in_group NAME COMMAND...: runs a command in child cgroups of this process, so that they can be
# removed. Where systemd is running, it manages them.
in_group() {
  local controller path group
  while IFS=: read -r _ controller path; do
    case "$controller" in
      cpuset) continue ;; # has to be filled in first
      "") controller=unified ;;
    esac
    group="/sys/fs/cgroup/${controller#name=}$path/$prefix/$1"
    if [ -d /run/systemd/system ] || ! mkdir -p "$group" 2>/dev/null; then continue; fi
    echo "$BASHPID" >"$group/cgroup.procs"
  done </proc/self/cgroup
  shift
  exec "$@"
}

# Other tests create and remove cgroups meanwhile, so a search may fail although it has removed all of
# this test's. The kernel also keeps a cgroup busy for a moment after its last process has exited.
remove_groups() { find /sys/fs/cgroup -depth -path "*/$prefix*" -type d -exec rmdir {} + 2>"$dir/cgroups.log"; }

clean_up() {
  local space
  [ "${#processes[@]}" = 0 ] || kill "${processes[@]}" 2>/dev/null || true
  wait
  for space in $(ip netns list | cut -d' ' -f1 | grep -e "^$prefix-" || true); do
    ip netns del "$space"
  done
  until_true 10 remove_groups
  rm -rf --one-file-system "$dir"
}
trap clean_up EXIT
