# Stands in for `srun` and `scontrol show hostnames` in a job on one agent. It is POSIX shell, so
# that it also works in images. Its variables begin with '_', because the tasks inherit any that
# the script has exported.
set +eu
[ -z "$BASH_VERSION" ] || command set +p 2>/dev/null
_me=${0##*/} _dir=${0%/bin/*}
_fail() { printf '%s: error: %s\n' "$_me" "$1" >&2; exit 1; }
_whole() { case $2 in ''|0*|*[!0-9]*) _fail "$1: '$2' is not a positive number";; esac; }
_pause() { command -p sleep 0.2 2>/dev/null || command -p sleep 1; }
# MPICH's mpiexec closes the standard input, which could then not be passed to a task.
{ true 8<&0; } 2>/dev/null || exec </dev/null
true 8>&2 || exec 2>/dev/null
# Restores what the script has removed from its environment.
while IFS= read -r _line; do
  case ${_line%%=*} in ''|*[!A-Z_]*) continue;; esac
  eval "_value=\$${_line%%=*}"
  [ -n "$_value" ] || [ -z "${_line#*=}" ] || export "$_line"
done <"$_dir/job"

if [ "$_me" = scontrol ]; then
  case "$1 $2" in
    'show hostname'|'show hostnames') _hosts=${3:-$SLURM_JOB_NODELIST};;
    *) _fail "Caprock supports only 'show hostnames': use 'caprock job' instead";;
  esac
  case $_hosts in *[[,]*) _fail "'$_hosts' is not the name of one node";; esac
  echo "$_hosts"
  exit
fi

_tasks= _per_node= _cpus=$SRUN_CPUS_PER_TASK _gpus=$SLURM_GPUS_PER_TASK
_out= _err= _in= _mode= _label= _kill=$SLURM_KILL_BAD_EXIT _waits= _overlap= _overcommit= _chdir=
_mpi=$SLURM_MPI_TYPE _export=ALL _name=$SLURM_JOB_NAME _own_cpus=1 _own_gpus= _step_gpus=0
while [ $# -gt 0 ]; do
  case $1 in
    --) shift; break;;
    --*=*) _option=${1%%=*} _value=${1#*=} _has=1; shift;;
    --*|-?) _option=$1 _value= _has=; shift;;
    -[lsuvEOQX]?*)
      _rest=${1#-?} _option=${1%"${1#-?}"} _value= _has=
      shift; set -- "-$_rest" "$@";;
    -?*) _value=${1#-?} _option=${1%"${1#-?}"} _has=1; shift;;
    *) break;;
  esac
  case $_option in
    -l|--label) _label=1; continue;;
    -K|--kill-on-bad-exit) _kill=${_value:-1}; continue;;
    -O|--overcommit) _overcommit=1; continue;;
    --exclusive|--exact) _waits=1; continue;;
    --overlap) _overlap=1; continue;;
    -V|--version) echo "srun of Caprock"; exit;;
    -[ksuvEIQX]|--unbuffered|--verbose|--quiet|--preserve-env|--oversubscribe|--no-kill|--whole|\
    --immediate|--disable-status|--external-launcher|--propagate|--resv-ports|--nice|--pty|\
    --quit-on-interrupt|--contiguous|--spread-job|--use-min-nodes|--bcast|--compress) continue;;
    -[ncNoeiDJAqpCGmrtwxBTW]|--ntasks|--ntasks-per-*|--tasks-per-node|--cpus-per-*|--nodes|\
    --output|--error|--input|--open-mode|--chdir|--job-name|--mpi|--export|--gpus|--gpus-per-*|\
    --gres*|--account|--qos|--partition|--constraint|--distribution|--relative|--time|--wait|\
    --nodelist|--exclude|--mem|--mem-per-*|--*[-_]bind|--hint|--threads-per-core|--jobid|--*-freq|\
    --cores-per-socket|--sockets-per-node|--comment|--mail-*|--network|--profile|--reservation) ;;
    *) _fail "Caprock does not support the option $_option: remove it";;
  esac
  if [ -z "$_has" ]; then
    [ $# -gt 0 ] || _fail "$_option needs a value"
    _value=$1; shift
  fi
  case $_option in
    -n|--ntasks) _tasks=$_value;;
    --ntasks-per-node|--tasks-per-node) _per_node=$_value;;
    -c|--cpus-per-task) _cpus=$_value _own_cpus=$_value;;
    -G|--gpus|--gpus-per-node) _step_gpus=${_value##*:} _gpus=${_own_gpus:-0};;
    --gres)
      case ,$_value in *,gpu*) _value=gpu${_value#*gpu} _value=${_value%%,*};; *) continue;; esac
      _step_gpus=${_value##*:} _gpus=${_own_gpus:-0}
      case $_step_gpus in *[!0-9]*) _step_gpus=1;; esac;;
    -w|--nodelist)
      case ,$SLURMD_NODENAME.,$(command -p uname -n). in
        *,"${_value%%.*}".*) ;;
        *) _fail "the job has no node '$_value'";;
      esac;;
    --gpus-per-task) _gpus=${_value##*:} _own_gpus=${_value##*:};;
    -N|--nodes) [ "${_value%%-*}" = 1 ] || _fail "$_option $_value: the job has one node";;
    -o|--output) _out=$_value;;
    -e|--error) _err=$_value;;
    -i|--input) _in=$_value;;
    --open-mode) _mode=$_value;;
    -D|--chdir) _chdir=$_value;;
    -J|--job-name) _name=$_value;;
    --mpi) _mpi=$_value;;
    --export) _export=$_value;;
    -t|--time) echo "srun: warning: a step has no time limit of its own in Caprock" >&2;;
  esac
done
[ $# -gt 0 ] || _fail "no command given"
for _word; do [ "$_word" != : ] || _fail "Caprock does not support heterogeneous steps (':')"; done
# A job with a whole agent has more CPUs for each task than it has asked for.
[ -n "$_cpus" ] || [ -z "$_waits" ] || [ ! -f "$_dir/step-cpus" ] ||
  read -r _cpus <"$_dir/step-cpus"
_tasks=${_tasks:-${_per_node:-${SLURM_NTASKS:-1}}} _cpus=${_cpus:-${SLURM_CPUS_PER_TASK:-1}}
_whole --ntasks "$_tasks"
_whole --cpus-per-task "$_cpus"
_all=${SLURM_CPUS_ON_NODE:-$_tasks}
[ $((_tasks * _own_cpus)) -le "$_all" ] || [ -n "$_overcommit$SLURM_OVERCOMMIT" ] ||
  _fail "the step needs $((_tasks * _own_cpus)) CPUs, and the job has $_all: ask for more"
[ "${_gpus:=0}" = 0 ] || _whole --gpus-per-task "$_gpus"
[ "$_step_gpus" = 0 ] || _whole --gpus "$_step_gpus"
[ "$_step_gpus" -ge $((_tasks * _gpus)) ] || _step_gpus=$((_tasks * _gpus))
# Sets _devices to the first GPUs that are not in a list, and fails if there are too few.
_choose() {
  _devices= _missing=$_step_gpus _list=${SLURM_STEP_GPUS:-$SLURM_JOB_GPUS},
  while [ "$_missing" -gt 0 ] && [ -n "${_list%%,*}" ]; do
    case ,$1, in
      *,"${_list%%,*}",*) ;;
      *) _devices=${_devices:+$_devices,}${_list%%,*} _missing=$((_missing - 1));;
    esac
    _list=${_list#*,}
  done
  [ "$_missing" = 0 ]
}
_choose '' || _fail "the step needs $_step_gpus GPUs, and the job has fewer: ask for more"
[ -z "$_chdir" ] || cd "$_chdir" || _fail "cannot enter $_chdir"
_list=$_export,
while [ -n "$_list" ]; do
  case ${_list%%,*} in *=*) export "${_list%%,*}";; esac
  _list=${_list#*,}
done
# Unlike a shell, Slurm also looks for the program in the working directory.
case $1 in
  */*) ;;
  *) command -v "$1" >/dev/null || [ ! -f "$1" ] || { _word=$1; shift; set -- "./$_word" "$@"; };;
esac

_number=0
[ ! -s "$_dir/next" ] || read -r _number <"$_dir/next"
_number=${_number:-0}
until command -p mkdir "$_dir/step.$_number" 2>/dev/null; do
  [ -d "$_dir/step.$_number" ] || _fail "cannot create a directory in $_dir"
  _number=$((_number + 1))
done
echo "$_number" >"$_dir/next"
_step=$_dir/step.$_number

# Scripts start many steps in the background, and rely on them to wait for free CPUs and GPUs.
_needed=$((${_waits:-0} * _tasks * _cpus))
if [ $((_needed + _step_gpus)) -gt 0 ] && [ -z "$_overlap$SLURM_OVERLAP$SLURM_STEP_ID" ]; then
  {
    command -p flock 9 2>/dev/null
    while :; do
      _used=0 _taken=
      for _file in "$_dir"/held.*; do
        { read -r _count _held <"$_file" && kill -0 "${_file##*.}"; } 2>/dev/null &&
          _used=$((_used + _count)) _taken=$_taken,$_held
      done
      { [ "$_used" = 0 ] || [ $((_used + _needed)) -le "$_all" ]; } && _choose "$_taken" && break
      _pause
    done
    echo "$_needed $_devices" >"$_dir/held.$$"
  } 9>"$_dir/lock"
fi
[ -z "$_devices" ] || export CUDA_VISIBLE_DEVICES="$_devices" SLURM_STEP_GPUS="$_devices"
trap 'command -p rm -f "$_dir/held.$$"' EXIT

export SLURM_STEP_ID="$_number" SLURM_STEPID="$_number" SLURM_STEP_NUM_NODES=1 \
  SLURM_NTASKS="$_tasks" SLURM_NPROCS="$_tasks" SLURM_STEP_NUM_TASKS="$_tasks" \
  SLURM_TASKS_PER_NODE="$_tasks" SLURM_STEP_TASKS_PER_NODE="$_tasks" SLURM_CPUS_PER_TASK="$_cpus" \
  SLURM_STEP_NODELIST="$SLURM_JOB_NODELIST" SLURM_LAUNCH_NODE_IPADDR=127.0.0.1 SLURM_GTIDS=0
_rank=1
while [ "$_rank" -lt "$_tasks" ]; do SLURM_GTIDS=$SLURM_GTIDS,$_rank _rank=$((_rank + 1)); done

# Started one by one, the ranks of an MPI program would each be rank 0 of a world of their own.
_program=$(command -v "$1")
if [ "$_mpi" != none ] && { [ "$_tasks" -gt 1 ] && [ -n "$_mpi" ] ||
  command -p ldd "$_program" 2>/dev/null | command -p grep -q libmpi; }; then
  if command -v mpiexec >/dev/null; then
    set -- mpiexec -n "$_tasks" /bin/sh -c 'export SLURM_PROCID=${OMPI_COMM_WORLD_RANK:-$PMI_RANK}
      export SLURM_LOCALID=$SLURM_PROCID; exec "$@"' sh "$@"
    _tasks=1 _gpus=
    export HYDRA_LAUNCHER=fork I_MPI_HYDRA_BOOTSTRAP=fork SLURM_MPI_TYPE=none
  elif [ "$_tasks" -gt 1 ]; then
    _fail "MPI programs need mpiexec, which is not in PATH: add it, or pass --mpi=none"
  fi
fi

# Sets _path to the file of this task for a pattern.
_expand() {
  _path= _rest=$1
  [ "$_rest" != none ] || _rest=/dev/null
  while case $_rest in *%*) ;; *) false;; esac; do
    _path=$_path${_rest%%\%*} _rest=${_rest#*%}
    _width=${_rest%%[!0-9]*}
    _rest=${_rest#"$_width"}
    _letter=${_rest%"${_rest#?}"} _rest=${_rest#?}
    case $_letter in
      j) _text=$SLURM_JOB_ID;;
      J) _text=$SLURM_JOB_ID.$_number;;
      A) _text=${SLURM_ARRAY_JOB_ID:-$SLURM_JOB_ID};;
      a) _text=${SLURM_ARRAY_TASK_ID:-4294967294};;
      s) _text=$_number;;
      t) _text=$_rank;;
      n) _text=0;;
      N) _text=$SLURMD_NODENAME _width=;;
      u) _text=${SLURM_JOB_USER:-$USER} _width=;;
      x) _text=$_name _width=;;
      %) _text=% _width=;;
      *) _text=%$_width$_letter _width=;;
    esac
    while [ "${#_text}" -lt "${_width:-0}" ]; do _text=0$_text; done
    _path=$_path$_text
  done
  _path=$_path$_rest
}
_prefix() {
  while IFS= read -r _line || [ -n "$_line" ]; do printf '%s: %s\n' "$1" "$_line"; done
}

_rank=0
while [ "$_rank" -lt "$_tasks" ]; do
  for _pattern in ${_out:+"$_out"} ${_err:+"$_err"}; do
    _expand "$_pattern"
    case $_path in ?*/*) command -p mkdir -p "${_path%/*}";; esac
    if [ "$_mode" = append ]; then true >>"$_path"; else true >"$_path"; fi ||
      _fail "cannot open $_path"
  done
  _rank=$((_rank + 1))
done

# A shell makes its background commands ignore these signals.
_env=$(command -pv env) _signals=--default-signal=INT,QUIT
"$_env" "$_signals" "$_env" >/dev/null 2>&1 || _signals=
# `env` would take a program with '=' in its path for a variable.
case $1 in *=*) set -- "${BASH:-/bin/sh}" -c 'exec "$@"' srun "$@";; esac
command -p mkfifo "$_step/witness"
_pids= _signalled= _rank=0
while [ "$_rank" -lt "$_tasks" ]; do
  { (
    export SLURM_PROCID="$_rank" SLURM_LOCALID="$_rank"
    if [ "${_gpus:-0}" -gt 0 ] && [ "$_tasks" -gt 1 ]; then
      _first=$((_rank * _gpus))
      _devices=$(echo "$_devices," | command -p cut -d, -f$((_first + 1))-$((_first + _gpus)))
      export CUDA_VISIBLE_DEVICES="$_devices"
    fi
    exec </dev/null
    case ${_in:-all} in
      all) [ "$_rank" != 0 ] || exec <&8;;
      [0-9]) [ "$_rank" != "$_in" ] || exec <&8;;
      *) _expand "$_in"; exec <"$_path";;
    esac
    exec 8<&-
    [ -z "$_out" ] || { _expand "$_out"; exec >>"$_path" 2>&1; }
    [ -z "$_err" ] || { _expand "$_err"; exec 2>>"$_path"; }
    if [ -n "$_label" ]; then
      command -p mkfifo "$_step/out.$_rank" "$_step/err.$_rank" "$_step/end.$_rank" || exit
      # The step opens the third FIFO to wait for both filters.
      ( (
        trap '' TERM
        _prefix "$_rank" <"$_step/err.$_rank" >&2 &
        _prefix "$_rank" <"$_step/out.$_rank"
        wait
        : >"$_step/end.$_rank"
      ) &)
      exec >"$_step/out.$_rank" 2>"$_step/err.$_rank"
    fi
    exec "$_env" $_signals -- "$@"
  ) & } 8<&0
  _pids="$_pids $!" _rank=$((_rank + 1))
done
# Bash would print the source of the subshell above when a signal kills a task.
exec 8>&2 2>/dev/null

# Sends a signal to tasks and their descendants.
_kill_trees() {
  _tree=" $2 " _known= _pairs=
  # The IDs in /proc may be those of another namespace.
  if read -r _stat </proc/self/stat && [ "${_stat%% *}" = $$ ]; then
    for _entry in /proc/[0-9]*/stat; do
      read -r _stat <"$_entry" || continue
      _parent=${_stat##*) ? }
      _pairs="$_pairs ${_stat%% *}:${_parent%% *}"
    done
  fi
  while [ "$_tree" != "$_known" ]; do
    _known=$_tree
    for _pair in $_pairs; do
      case $_tree in *" ${_pair%:*} "*) ;; *" ${_pair#*:} "*) _tree="$_tree${_pair%:*} ";; esac
    done
  done
  kill -s "$1" $_tree
}
# The agent signals all processes of a job, so the tasks may already have a signal that arrives
# here. An idle process shows that by dying of it. Otherwise, it exits when the FIFO is closed.
_watch() {
  exec 7<>"$_step/witness"
  (read -r _line) <"$_step/witness" >/dev/null 7>&- 8>&- &
  _witness=$!
}
_forward() {
  trap '' "$1"
  _signalled=1
  _pause
  exec 7>&-
  wait "$_witness"
  _seen=$?
  [ "$_seen" -le 128 ] || _seen=$(kill -l "$_seen")
  # A script's trap may pass the agent's SIGTERM on, so that signal stays ignored.
  [ "$1 $_seen" = 'TERM TERM' ] || trap "_forward $1" "$1"
  _watch
  case $1 in
    "$_seen") ;;
    TERM) _kill_trees TERM "$_pids";;
    *) kill -s "$1" $_pids;;
  esac
}
_watch
for _signal in TERM HUP INT USR1 USR2; do trap "_forward $_signal" "$_signal"; done

if [ "${_kill:-0}" != 0 ]; then
  _left=$_pids
  while [ "${_left# * }" != "$_left" ]; do
    _pause
    _alive=
    for _pid in $_left; do
      if kill -0 "$_pid" 2>/dev/null; then _alive="$_alive $_pid"; continue; fi
      wait "$_pid"
      eval "_status_$_pid=$?; [ $? = 0 ]" || { _kill_trees KILL "$_left"; break 2; }
    done
    _left=$_alive
  done
fi
# A trap interrupts `wait`. Bash may then miss an exit, and would wait for the witness instead.
for _pid in $_pids; do
  eval "_status=\$_status_$_pid"
  [ -z "$_status" ] || continue
  [ -n "$_signalled" ] || { wait "$_pid"; _status=$?; }
  if [ -n "$_signalled" ] && [ "${_status:-255}" -gt 128 ]; then
    _status=
    while kill -0 "$_pid"; do _pause; done
  fi
  eval "_status_$_pid=$_status"
done
trap '' TERM HUP INT USR1 USR2
exec 7>&-
wait "$_witness"
_highest=0 _rank=0
for _pid in $_pids; do
  eval "_status=\$_status_$_pid"
  [ -n "$_status" ] || { wait "$_pid"; _status=$?; }
  # Bash returns -1 for an exit that it has missed.
  [ "$_status" -ge 0 ] || _status=143
  [ ! -p "$_step/end.$_rank" ] || read -r _line <"$_step/end.$_rank"
  [ "$_status" = 0 ] ||
    echo "srun: error: $SLURMD_NODENAME: task $_rank: Exited with exit code $_status" >&8
  [ "$_status" -le "$_highest" ] || _highest=$_status
  _rank=$((_rank + 1))
done
exit "$_highest"
