# shellcheck shell=bash
# Replaces the outdated pods of the StatefulSets, each only when its group can lose it.
#
# The StatefulSet controller cannot do this. A Raft group needs podManagementPolicy: Parallel, under which a rolling update deletes a
# pod while another one is down. This script evicts instead, so the disruption budget also counts a concurrent node drain.
# Two Jobs can run it at once: both choose the same pod, and each request names that pod by its UID.

pods_path=/api/v1/namespaces/${NAMESPACE:?}/pods
declare -A reported

# report SET TEXT: prints a state when it changes.
report() {
  if [ "${reported[$1]:-}" != "$2" ]; then echo "$1: $2"; fi
  reported[$1]=$2
}

# advance SET HEALTH-OPTION...: replaces a pod if that is safe. Succeeds when the set is up to date and healthy.
advance() {
  local set=$1 response replicas revision pods ready name uid is_ready
  response=$(api "/apis/apps/v1/namespaces/$NAMESPACE/statefulsets/$set") || { report "$set" "$response" && return 1; }
  # Helm does not always delete the Job of a failed revision.
  if jq --exit-status 'env.JOB_REVISION and .metadata.annotations["quorate/revision"] != env.JOB_REVISION' \
    <<< "$response" > /dev/null; then
    echo "$set belongs to another revision" && exit
  fi
  read -r replicas revision < <(jq --raw-output 'select(.status.observedGeneration == .metadata.generation)
    | "\(.spec.replicas) \(.status.updateRevision)"' <<< "$response") || return
  pods=$(api "$pods_path?labelSelector=quorate/server=$set" | jq --arg revision "$revision" '[.items[] | {
    name: .metadata.name, uid: .metadata.uid, stopping: (.metadata.deletionTimestamp != null),
    outdated: (.metadata.labels["controller-revision-hash"] != $revision),
    ready: any(.status.conditions[]?; .type == "Ready" and .status == "True")}]') || return
  if jq --exit-status "length != $replicas or any(.stopping)" <<< "$pods" > /dev/null; then return 1; fi
  ready=$(jq 'map(select(.ready)) | length' <<< "$pods")
  # Pods that are not ready go first, because the update may be what repairs them.
  read -r name uid is_ready < <(jq --raw-output 'map(select(.outdated)) | reverse | sort_by(.ready)[]
    | "\(.name) \(.uid) \(.ready)"' <<< "$pods") || name=

  if [ -z "$name" ] || [ "$is_ready" = true ]; then
    if [ "$ready" -lt "$replicas" ]; then
      report "$set" "waiting for $(jq --raw-output 'map(select(.ready | not).name) | join(", ")' <<< "$pods") to become ready"
      return 1
    fi
    # Readiness follows a failure only after several probes.
    if ! response=$(mqadmin health "${@:2}" 2>&1); then
      report "$set" "waiting: $(grep --max-count=1 -E '^(ERROR|WARNING|mqadmin:)' <<< "$response")"
      return 1
    fi
  fi
  if [ -z "$name" ]; then report "$set" "up to date" && return; fi

  local options="{\"preconditions\": {\"uid\": \"$uid\"}}"
  if [ "$ready" -eq 0 ]; then
    # The budget would forbid every eviction, but a group that is down has nothing to lose.
    response=$(api "$pods_path/$name" --request DELETE --data "$options" 2> /dev/null)
  else
    response=$(api "$pods_path/$name/eviction" --data "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\",
      \"metadata\": {\"name\": \"$name\"}, \"deleteOptions\": $options}" 2> /dev/null)
  fi || { report "$set" "cannot replace $name yet: $(jq --raw-output .message <<< "$response")" && return 1; }
  report "$set" "replacing $name"
  return 1
}

# forget GROUP: succeeds when the name servers no longer expect a retired group, or if nothing has deleted its StatefulSet.
forget() {
  local set=$RELEASE-$1 response
  if api "/apis/apps/v1/namespaces/$NAMESPACE/statefulsets/$set" > /dev/null 2>&1; then return; fi
  api "$pods_path?labelSelector=quorate/server=$set" | jq --exit-status '.items == []' > /dev/null || return
  response=$(mqadmin forgetGroup -g "$1" 2>&1) || [[ $response == *"no name server remembers"* ]] || { report "$set" "waiting: $response" && return 1; }
  report "$set" retired
}

: "${GROUP_NAMES:?}"
while :; do
  is_done=true
  # Outdated brokers do not register with a name server that this upgrade adds, but all know the first one.
  for group in $GROUP_NAMES; do advance "${RELEASE:?}-$group" -n "${NAMESRV_ADDR%%;*}" -g "$group" || is_done=false; done
  advance "$RELEASE-namesrv" -g "${GROUP_NAMES// /,}" || is_done=false
  for group in ${RETIRED_NAMES:-}; do $is_done && forget "$group" || is_done=false; done
  if $is_done; then exit; fi
  sleep 1
done
