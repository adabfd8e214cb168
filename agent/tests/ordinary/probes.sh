# shellcheck shell=bash disable=SC2016,SC2034
# Runs programs and shell idioms beside a second copy, and writes TOPIC|PROBE|RESULT for each.
#   bash probes.sh SHARED_DIRECTORY 0|1 PID_OF_A_LOGIN_SHELL
# A topic is a row of the manual's table of differences. Any other topic must behave as on the machine.
shared=$1 me=$2 other=$((1 - $2))
export login=$3 name=${1##*/} LC_ALL=C PATH
PATH=/usr/bin:/usr/sbin:$(printf '%s:' /usr/lib/postgresql/*/bin)/bin
cd "${MESOS_SANDBOX:-.}" || exit

probe() {
  local result status
  result=$(eval "$2")
  status=$?
  echo "$1|${2//$'\n'/ }|status $status ${result//$'\n'/ }" >>"$shared/results.$me"
}

await() {
  until [ -e "$shared/$1" ]; do
    [ -d "$shared" ] && [ "$SECONDS" -lt 300 ] || exit
    sleep 0.1
  done
}

meet() { touch "$shared/$1.$me"; await "$1.$other"; }

# Each copy leaves something for the other to find.
echo "$me" >>"$shared/scratch.$$"
echo $$ >"$shared/pid.$me"
exec 7>"$shared/lock.$me" && flock 7
mkdir {/tmp,/var/tmp,/dev/shm}/"$name.$me"
ipcmk -M $((7000 + me)) | tr -dc 0-9 >"$shared/segment.$me"
mkfifo "$shared/fifo.$me" && exec 8<>"$shared/fifo.$me"
server=(pg_ctl --silent --timeout 200 -D "$shared/db" -l server.log -o "-h '' -k $shared -p 543$me")
if [ "$me" = 0 ]; then
  probe Programs 'initdb --no-sync -A trust "$shared/db" >&2 && "${server[@]}" start'
  # This moves the server's PID, which is in its lock file, away from those of the other copy.
  probe Programs '"${server[@]}" stop && for _ in {1..200}; do (:); done && "${server[@]}" start'
fi
meet started
await mounted

probe 'Process IDs' '[ "$(cat "$shared/scratch.$$")" = "$me" ]'
topic="Processes of the team's other tasks"
probe "$topic" 'grep -qa "$name.$other" "/proc/$(cat "$shared/pid.$other")/cmdline"'
probe "$topic" 'pkill -0 -f "probes.sh $shared $other"'
probe "$topic" '"${server[@]}" status >&2'
probe 'Other processes of the user' 'grep -qa 987654 "/proc/$login/cmdline"'
probe 'Parent process' '[ "$PPID" != 0 ]'
for dir in /tmp /var/tmp /dev/shm; do
  probe 'Temporary directories' "[ -d $dir/\$name.\$other ]"
  probe Files "rm \"\$(mktemp -p $dir)\""
done
probe 'System V IPC' 'ipcs -m -i "$(cat "$shared/segment.$other")" | grep -q "bytes=700$other"'
probe 'Renames and hard links' 'touch a && ln a "$shared/linked.$me"'
probe 'Renames and hard links' 'touch b && python3 -c "import os; os.rename(\"b\", \"$shared/b.$me\")"'
probe 'Set-user-ID programs' '"$shared/id" -u'
probe 'Home directory' 'echo "$HOME"'
probe Devices 'ls /dev | cksum'
probe 'User namespaces' 'unshare --user --map-root-user id -u'
probe '`/sys`' 'findmnt -no VFS-OPTIONS /sys | tail -n 1 | cut -c 1-2; ls -d /sys/fs/cgroup/{,*/}release_agent | wc -l'
probe 'Later mounts' 'cat "$shared/read-only/late/file"'
probe 'Later mounts below a writable host path' 'cat "$shared/writable/late/file"'

probe User 'id -un && id -G'
probe Locks '! flock -n "$shared/lock.$other" true'
probe Locks 'for _ in {1..20}; do flock "$shared/sum" sh -c "echo \$((\$(wc -l <$shared/sum) + 1)) >>$shared/sum"; done
  meet counted; tail -n 1 "$shared/sum"'
probe Files 'echo text >c && mv c "$shared/c.$me" && stat -c "%U %s" "$shared/c.$me"'
probe Files 'mkdir d && seq 999 >d/e && tar cz d | tar xzO | sort -S 1K -r | sha256sum'
probe Files 'echo "from $me" >"$shared/fifo.$other" && head -n 1 <&8'
probe Files 'printf "#!/bin/sh\necho run" >"/tmp/$name.$me/f" && chmod +x "/tmp/$name.$me/f" && "/tmp/$name.$me/f"'
probe Shell 'diff <(seq 3) /dev/stdin <<<"$(seq 3)" && head -c 9 /dev/urandom | wc -c'
probe Shell 'yes | head -n 1; echo "${PIPESTATUS[@]}"'
probe Shell 'timeout 0.1 sleep 100; echo $?'
probe Shell 'seq 8 | xargs -P 4 -n 1 echo | sort'
probe Shell 'setsid -f sh -c "touch $shared/daemon.$me"; await "daemon.$me"'
probe Shell 'ps -o comm= -p $$'
probe Programs 'SHELL=/bin/sh script -qec "test -t 0" /dev/null </dev/null'
probe Programs 'python3 -c "import multiprocessing as m; print(m.Pool(2).map(abs, [-1, -2]))"'
probe Programs 'python3 -c "import sqlite3; sqlite3.connect(\"$shared/sqlite\", 200).execute(\"create table t$me (a)\")"'
probe Programs 'psql -h "$shared" -p 5430 -Atc "select count(*) from generate_series(1, 99)" postgres'

meet probed
[ "$me" = 1 ] || probe Programs '"${server[@]}" stop'
rm -r {/tmp,/var/tmp,/dev/shm}/"$name.$me"
ipcrm -m "$(cat "$shared/segment.$me")"
probe 'Stop signal' true
touch "$shared/done.$me"
kill -TERM $$
probe 'Stop signal' 'echo survived'
