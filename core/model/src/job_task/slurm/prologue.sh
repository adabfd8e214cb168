# Prepares a batch script. The task's command reads this file, and then calls _input, _output,
# _error and _run. Masters of other releases write those calls, so their meanings must not change.
_path=$PATH _dir=$MESOS_SANDBOX/.slurm
PATH=/usr/bin:/bin:$PATH
_appends= _limit= _inherits= _step_cpus=

# The members of a gang have no variables about nodes.
[ -z "$SLURM_NNODES" ] ||
  export SLURM_JOB_NODELIST="$SLURMD_NODENAME" SLURM_NODELIST="$SLURMD_NODENAME" SLURM_TASK_PID=$$
[ -z "$SLURM_GPUS_ON_NODE" ] ||
  export SLURM_JOB_GPUS="${CUDA_VISIBLE_DEVICES:-$(seq -s, 0 $((SLURM_GPUS_ON_NODE - 1)))}"
export SLURM_JOB_START_TIME="$(date +%s)" SLURM_JOB_PARTITION="${SLURM_JOB_PARTITION:-default}"

# Unlike other shells, Bash passes on the functions that the submitter has exported. With -p, it
# does not use them itself.
_env=$(command -v env)
if _shell=$(command -v bash); then _first="$_shell -p"; else _shell=/bin/sh _first=/bin/sh; fi
mkdir -p "$_dir/bin" &&
  { echo "#!$_first"; cat "$MESOS_SANDBOX/.slurm-commands"; } >"$_dir/bin/srun" &&
  ln -sf srun "$_dir/bin/scontrol" || exit
# A script may start itself as a step. In an image, its file is read-only.
chmod u+x "$_dir/bin/srun" "$MESOS_SANDBOX"/script/* 2>/dev/null

# `srun` reads these, because a script may change its environment.
for _name in JOB_ID JOB_NAME JOB_USER JOB_NODELIST JOB_GPUS CPUS_ON_NODE ARRAY_JOB_ID ARRAY_TASK_ID
do
  eval "printf '%s\n' \"SLURM_$_name=\$SLURM_$_name\""
done >"$_dir/job"
echo "SLURMD_NODENAME=$SLURMD_NODENAME" >>"$_dir/job"

# The profile of a login shell replaces PATH, and Bash reads $BASH_ENV after it.
printf '%s\n' '{
  if shopt -q login_shell; then PATH=${BASH_SOURCE%/*}/bin:$PATH; fi
  if [[ -z ${BASH_EXECUTION_STRING-} && ${CAPROCK_SLURM_FUNCTIONS-} ]]; then
    unset -f srun scontrol; unset CAPROCK_SLURM_FUNCTIONS
  fi
  if [[ -r ${CAPROCK_BASH_ENV-} ]]; then . "$CAPROCK_BASH_ENV"; fi
} 2>/dev/null' >"$_dir/bash-env"

# Ends the task with the code of a `PrologueFailure` and its mark.
_stop() {
  printf 'caprock: %s\n' "$2" >&2
  # Unlike `:`, `true` does not end the shell if its redirection fails.
  true >"$MESOS_SANDBOX/.caprock-not-started"
  exit "$1"
}
_create() {
  [ -d "${1%/*}/" ] || mkdir -p "${1%/*}/" 2>/dev/null
  [ ! -p "$1" ] || _stop 201 "the output $1 is a FIFO, which could block the task: name a file"
  if [ -n "$_appends" ]; then true >>"$1"; else true >"$1"; fi ||
    _stop 201 "cannot open the output $1"
}
_input() {
  true <"$1" || _stop 202 "cannot open the input $1"
  exec <"$1"
}
_output() {
  _create "$1"
  printf 'caprock: the output is in %s\n' "$1"
  exec >>"$1"
  _file=$1
}
# Without an argument, the standard error goes to the file of _output.
_error() {
  [ $# = 0 ] || { _create "$1"; _file=$1; }
  printf 'caprock: the standard error is in %s\n' "$_file" >&2
  exec 2>>"$_file"
}

# Keeps a directory that the user has chosen, but not the machine's or that of another task.
_choose_tmpdir() {
  case ${TMPDIR%/} in
    ''|/tmp|/var/tmp|/tmp/caprock-task.*|*/.slurm/tmp) ;;
    *) command -p mkdir -p "$TMPDIR" 2>/dev/null && [ -w "$TMPDIR" ] && return;;
  esac
  # The sandbox is the last resort, because its path is too long for Unix sockets.
  TMPDIR=$CAPROCK_TMPDIR
  command -p mkdir -m 700 "$TMPDIR" 2>/dev/null ||
    TMPDIR=$(command -p mktemp -d /tmp/caprock-task.XXXXXX 2>/dev/null) ||
    { TMPDIR=$_dir/tmp; command -p mkdir -p "$TMPDIR"; }
}

# The shell would silently pass over Caprock's `srun`. BusyBox's `test -x` ignores noexec.
_check_srun() {
  case $_dir in
    *:*) set -- 'has a colon in its path';;
    *) "$_dir/bin/scontrol" show hostnames node >/dev/null 2>&1 && return
      set -- 'cannot run programs, as on a noexec file system';;
  esac
  printf "caprock: warning: Caprock's srun is not available, because the sandbox %s: %s\n" "$1" \
    "ask an operator to change the agent's --work-dir" >&2
}

_run() {
  _check_srun
  _command=$1 PATH=$_path
  [ -z "$_limit" ] || export SLURM_JOB_END_TIME=$((SLURM_JOB_START_TIME + _limit))
  [ -z "$_step_cpus" ] || echo "$_step_cpus" >"$_dir/step-cpus"
  # Bash calls this function if the script itself has replaced PATH.
  set -- 'BASH_FUNC_command_not_found_handle%%=() { case $1 in srun|scontrol)
exec "$MESOS_SANDBOX/.slurm/bin/$1" "${@:2}";; esac; echo "$0: $1: command not found" >&2
return 127; }'
  [ -z "$_inherits" ] || . "$MESOS_SANDBOX/.slurm-environment"
  # A module system's profile also replaces BASH_ENV. These then hide Slurm's own commands.
  case ${_command%%\"*} in
    *bash*-*l*)
      ! command -v srun >/dev/null || set -- "$@" CAPROCK_SLURM_FUNCTIONS=1 \
        'BASH_FUNC_srun%%=() { "$MESOS_SANDBOX/.slurm/bin/srun" "$@"; }' \
        'BASH_FUNC_scontrol%%=() { "$MESOS_SANDBOX/.slurm/bin/scontrol" "$@"; }';;
  esac
  _choose_tmpdir || exit
  case $BASH_ENV in ''|*/.slurm/bash-env) ;; *) export CAPROCK_BASH_ENV="$BASH_ENV";; esac
  export TMPDIR BASH_ENV="$_dir/bash-env" PATH="$_dir/bin:$PATH"
  exec "$_env" -- "$@" "$_shell" -c "$_command"
}
