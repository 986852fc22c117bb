# shellcheck shell=sh
# Functions of the launchers. The caller sets $bin to the directory of this file.

: "${bin:?}"
ROCKETMQ_HOME=${ROCKETMQ_HOME:-$(dirname "$bin")}
export ROCKETMQ_HOME

# Hosts can share a home directory, so each has its own pid files.
pid_dir=${QUORATE_PID_DIR:-${HOME:-.}/.local/state/quorate/$(uname -n)}

# process_identity PID: prints a text that no other process has, even after a reboot or a reuse of the pid.
# Fails if the process has exited.
process_identity() {
  stat=$(cat "/proc/$1/stat" 2> /dev/null) || return 1
  # shellcheck disable=SC2086 # Splits the fields that follow the command name.
  set -- ${stat##*) }
  # The main thread is a zombie while the other threads still exit and hold the store's lock.
  if [ "$1" = Z ] && [ "${18}" -le 1 ]; then return 1; fi
  echo "$(cat /proc/sys/kernel/random/boot_id 2> /dev/null) ${20}"
}

# is_running SERVER PID
is_running() {
  identity=$(process_identity "$2") && [ "$identity" = "$(cat "$pid_dir/$1.$2.pid" 2> /dev/null)" ]
}

# running_pids SERVER: lists the running servers, and removes the pid files of the others.
running_pids() {
  for file in "$pid_dir/$1".*.pid; do
    pid=${file%.pid}
    pid=${pid##*.}
    if is_running "$1" "$pid"; then echo "$pid"; else rm -f "$file"; fi
  done
}

# Prints the directory of the logs. As in Apache RocketMQ, -Duser.home takes precedence over HOME.
log_dir() (
  set -f
  home=${HOME:-.}
  for option in ${JAVA_OPT:-} ${JAVA_OPT_EXT:-}; do
    case $option in -Duser.home=?*) home=${option#*=} ;; esac
  done
  echo "$home/logs/rocketmqlogs"
)

# run_server SERVER ARGUMENTS...: replaces this shell with the server, which keeps its pid.
run_server() {
  running_pids "$1" > /dev/null
  pid_file=$pid_dir/$1.$$.pid
  # Another launcher would remove an incomplete file as stale.
  if ! { mkdir -p "$pid_dir" && process_identity $$ > "$pid_file.tmp" && mv "$pid_file.tmp" "$pid_file"; }; then
    echo "mq$1: cannot write $pid_file, so mqshutdown will not find this server; set QUORATE_PID_DIR" >&2
  fi
  QUORATE_LOG_FILE=${QUORATE_LOG_FILE-$(log_dir)/$1.log}
  export QUORATE_LOG_FILE
  exec "$bin/quorate" "$@"
}
