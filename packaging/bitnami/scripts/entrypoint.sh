#!/bin/bash
# Runs the container's command. An `etcd` that the command starts gets the image's defaults.
set -euo pipefail
# shellcheck source=settings.sh
. /opt/bitnami/scripts/etcd/settings.sh

# adds_root WORD...
#
# Whether the command adds the user root and then enables authentication. The name may be in a
# variable of the container, as in OpenIM's `user add ${ETCD_ROOT_USER}`.
adds_root() {
  local text="${*//[\"\'\\]/}" name
  local pattern='user +add +(-[^[:space:]]+ +)*(root|\$\{?([A-Za-z_][A-Za-z0-9_]*))[^A-Za-z0-9_.-](.*)'
  [[ "$text" == *etcdctl* ]] || return 1
  while [[ "$text" =~ $pattern ]]; do
    name="${BASH_REMATCH[3]}" text="${BASH_REMATCH[4]}"
    if [[ (-z "$name" || "${!name:-}" == root) && "$text" == *" auth enable"* ]]; then
      return 0
    fi
  done
  return 1
}

# client_url WORD...
#
# Prints a URL at which the command's member can be asked without a certificate, or fails.
client_url() {
  local urls="${ETCD_LISTEN_CLIENT_URLS:-http://0.0.0.0:2379}" flags
  flags="$(server_words "$@")"
  if [[ "${flags//[\"\']/}" =~ -listen-client-urls[=\ ]+([^[:space:]]*) ]]; then
    urls="${BASH_REMATCH[1]}"
  fi
  [[ -z "${ETCD_CONFIG_FILE:-}" && "$flags" != *-config-file* ]] &&
    [[ ! -e "$CONFIG_FILE" || "$*" != *run.sh* ]] &&
    [[ ",$urls," =~ ,(http://[][:alnum:].:[-]+), ]] &&
    echo "${BASH_REMATCH[1]}"
}

# auth_status URL
#
# Prints on or off, or nothing if the member does not answer.
auth_status() {
  case "$(env -i /opt/bitnami/etcd/bin/etcdctl --endpoints "$1" auth status 2>&1)" in
    *"Status: false"*) echo off ;;
    *"Status: true"* | *"user name is empty"*) echo on ;;
  esac
}

# supervise URL WORD...
#
# Runs the command, and ends it if its member stays open. The minute begins with the member's first
# answer, because a conversion or the wait for other members may take longer.
#
# This script stays the first process: nothing inside of a container can kill that one.
supervise() {
  local deadline="" status
  # Gives the command a process group of its own.
  set -m
  "${@:2}" &
  readonly group=$!
  set +m
  trap 'kill -- "-$group"; while kill -0 -- "-$group" 2>/dev/null; do sleep 0.1; done' TERM INT
  while kill -0 "$group" 2>/dev/null; do
    status="$(auth_status "$1")"
    if [[ "$status" == on ]]; then
      break
    elif [[ "$status" == off ]] && ((SECONDS > ${deadline:=$((SECONDS + 60))})); then
      kill -KILL -- "-$group"
      refuse "the command has not enabled authentication within a minute, although" \
        "ETCD_ROOT_PASSWORD is set: correct the command, or remove its 'user add root'"
    fi
    sleep 1
  done
  # A signal interrupts the first wait.
  wait "$group" || wait "$group"
}

run=/opt/bitnami/scripts/etcd/run.sh
case "${1:-}" in
  --version | --help | -h) set -- "$SERVER" "$@" ;;
  "" | -*) set -- "$run" "$@" ;;
  "$run") ;;
  etcd | */bin/etcd)
    export_defaults "$@"
    # Only a member has data: `etcd gateway` and `etcd --version` have none.
    if [[ "${2:--}" == -* && ! " $* " =~ \ --?(version|help|h|check-settings)\  ]]; then
      QUORATE_OWN_COMMAND=yes /opt/bitnami/scripts/etcd/setup.sh "${@:2}"
    fi
    ;;
  *)
    if [[ -n "${ETCD_ROOT_PASSWORD:-}" ]] && adds_root "$@" && url="$(client_url "$@")"; then
      # Such a script adds its users anonymously first. ETCD_DAEMON_USER tells the server that a
      # script takes care of the password. The other variable tells run.sh, which the script may call.
      warn "ETCD_ROOT_PASSWORD is left to the command, which has a minute for its 'auth enable'"
      export ETCD_DAEMON_USER=etcd QUORATE_COMMAND_ADDS_ROOT=yes
      export_defaults "$@"
      supervise "$url" "$@"
      exit
    fi
    export_defaults "$@"
    ;;
esac
exec "$@"
