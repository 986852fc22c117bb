# shellcheck shell=bash
# Shared by the scripts that run a cluster under stock clients. Processes log to $work, and are killed when the script exits.

work=$(mktemp -d)
declare -A pids=()

cleanup() {
  local status=$?
  if [ ${#pids[@]} -gt 0 ]; then kill -9 "${pids[@]}" 2> /dev/null || true; fi
  wait 2> /dev/null
  if [ "$status" -ne 0 ]; then
    tail -n 8 "$work"/*.log
    if [ -n "${QUORATE_LOGS:-}" ]; then cp -r "$work"/*.log "$work"/*.out "$work/logs" "$QUORATE_LOGS" || true; fi
  fi
  rm -rf "$work"
}
trap cleanup EXIT

fail() { echo "FAIL: $*" >&2; exit 1; }
step() { echo "== $* (at $SECONDS s)"; }

# wait_until WHAT COMMAND...: polls for about 3 minutes.
wait_until() {
  local what=$1
  shift
  for _ in $(seq 180); do
    if "$@" > /dev/null 2>&1; then return; fi
    sleep 1
  done
  fail "timed out waiting for $what"
}

# start NAME COMMAND...
start() { HOME=$work "${@:2}" >> "$work/$1.log" 2>&1 & pids[$1]=$!; }

# stop NAME...
stop() {
  local name
  for name in "$@"; do kill "${pids[$name]}"; done
  for name in "$@"; do
    wait "${pids[$name]}" || fail "$name exited with $?"
    unset "pids[$name]"
  done
}

# shellcheck disable=SC2034 # For the sourcing script.
security=(
  authenticationEnabled=true
  'initAuthenticationUser={"username":"admin","password":"admin-secret"}'
  'innerClientAuthenticationCredentials={"accessKey":"cluster","secretKey":"inner-secret"}'
  tls.server.mode=enforcing "tls.server.certPath=$work/server.pem" "tls.server.keyPath=$work/server.key"
  "tls.client.trustCertPath=$work/ca.pem"
)

# certificates IP...: creates the CA and the certificate of $security.
certificates() {
  local names
  printf -v names ,IP:%s "$@"
  openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=ca -keyout "$work/ca.key" -out "$work/ca.pem" 2> "$work/openssl.log"
  openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=quorate -CA "$work/ca.pem" -CAkey "$work/ca.key" \
    -addext basicConstraints=CA:FALSE -addext "subjectAltName=${names#,}" \
    -keyout "$work/server.key" -out "$work/server.pem" 2>> "$work/openssl.log"
}

# credentials USER
credentials() {
  printf '%s\n' "accessKey: $1" "secretKey: $1-secret" 'tls.enable: true' 'tls.client.trustCertPath: ca.pem' > "$work/$1.yml"
}

# events KIND: prints the rest of each such line of the clients.
events() { sed -n "s/^$1 //p" "$work"/*.out; }
has_received() { [ "$(events "received $1" | wc -l)" -ge "$2" ]; }
missing() { comm -23 <(events sent | sort | comm -23 - "$work/warm-up") <(events "received $1" | sort -u); }
has_all() { [ -z "$(missing "$1")" ]; }

# await_deliveries GROUP...
await_deliveries() {
  local group
  for group in "$@"; do
    (wait_until "all messages at $group" has_all "$group") || fail "$group lacks $(missing "$group" | head -n 20 | xargs)"
  done
}
