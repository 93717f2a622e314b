# shellcheck shell=bash
# Translates the variables of Bitnami's image to the server's settings; see docs/guides/bitnami.md.

readonly SERVER=/opt/bitnami/etcd/bin/etcd
readonly DEFAULT_DATA_DIR=/bitnami/etcd/data
readonly CONFIG_FILE=/opt/bitnami/etcd/conf/etcd.yaml

warn() { echo "quorate: warning: $*" >&2; }

refuse() {
  echo "quorate: $*" >&2
  exit 1
}

# is_on VARIABLE
is_on() {
  local value="${!1:-no}"
  case "${value,,}" in
    yes | true | 1) return 0 ;;
    no | false | 0) return 1 ;;
    *) refuse "$1 is ${value@Q}: set it to yes or no" ;;
  esac
}

# Whether the container's command is `etcd`, which reads no etcd.yaml and may start open.
is_own_command() { is_on QUORATE_OWN_COMMAND; }

# A directory that cannot be searched may have data, and a repair moves `member` away for a while.
has_data() { [[ -e "$1/member" || -e "$1/repair" || (-d "$1" && ! -x "$1") ]]; }

is_on_volume() {
  local path="$1" mount
  [[ "$path" == /* ]] || path="$PWD/$path"
  while read -r _ mount _; do
    [[ "$path/" != "${mount@E}/"* ]] || return 0
  done </proc/self/mounts
  return 1
}

# server_words WORD...
#
# Prints the words of a command that may be meant for the server. Of a script, those are the
# arguments of `etcd`: in `etcdutl defrag --data-dir /data && etcd`, the server has no flag.
server_words() {
  local word command
  for word in "$@"; do
    if [[ "$word" == -* || "$word" != *[[:space:]]* ]]; then
      echo " $word"
      continue
    fi
    word="${word//\\$'\n'/ }"
    while IFS= read -r command; do
      if [[ "$command" != *etcd[cu]tl* && " $command" =~ [[:space:]/\"\'\(](etcd|run\.sh)[\"\']?( .*) ]]; then
        echo "${BASH_REMATCH[2]}"
      fi
    done <<<"${word//[;&|]/$'\n'}"
  done
}

# default VARIABLE VALUE WORD...
#
# Sets an empty variable, unless the words of the command have its flag, because a flag beside its
# variable is an error. A word may be a whole script, as in `sh -c 'etcd --data-dir /data'`.
default() {
  local flag="${1#*_}"
  flag="${flag//_/-}"
  if [[ -z "${!1:-}" && -n "$2" && ! "$(server_words "${@:3}") " =~ [[:space:]\"\']--?"${flag,,}"[^a-z-] ]]; then
    export "$1=$2"
  fi
}

# Bitnami documents ETCD_DATA_DIR as read-only, yet many files set it. So with
# ETCD_DATA_DIR=/etcd_data, the keys may be there or in the default directory, and the wrong choice
# would serve an empty store. The directory that has data wins. For a new member, the variable
# counts if the data would outlast the container there.
choose_data_dir() {
  local given="${ETCD_DATA_DIR:-$DEFAULT_DATA_DIR}"
  if [[ "$given" == "$DEFAULT_DATA_DIR" || "$given" -ef "$DEFAULT_DATA_DIR" ]]; then
    return
  elif has_data "$given" && has_data "$DEFAULT_DATA_DIR"; then
    refuse "both ETCD_DATA_DIR ($given) and $DEFAULT_DATA_DIR have data: remove the variable" \
      "to use $DEFAULT_DATA_DIR, or move that directory away"
  elif has_data "$DEFAULT_DATA_DIR"; then
    warn "ETCD_DATA_DIR is ignored, because the data is in $DEFAULT_DATA_DIR"
    unset ETCD_DATA_DIR
  elif has_data "$given"; then
    return
  elif ! is_on_volume "$given" || ! mkdir -p "$given" || [[ ! -w "$given" ]]; then
    warn "ETCD_DATA_DIR is ignored, because $given is not on a volume that user $EUID can" \
      "write; the data goes to $DEFAULT_DATA_DIR"
    unset ETCD_DATA_DIR
  fi
}

# export_defaults WORD...
export_defaults() {
  choose_data_dir
  default ETCD_DATA_DIR "$DEFAULT_DATA_DIR" "$@"
  default ETCD_LISTEN_CLIENT_URLS http://0.0.0.0:2379 "$@"
  default ETCD_ADVERTISE_CLIENT_URLS http://127.0.0.1:2379 "$@"
  if is_on QUORATE_COMMAND_ADDS_ROOT; then
    return
  elif [[ -n "${ETCD_ROOT_PASSWORD_FILE:-}" ]]; then
    default ETCD_INITIAL_ROOT_PASSWORD_FILE "$ETCD_ROOT_PASSWORD_FILE" "$@"
  else
    default ETCD_INITIAL_ROOT_PASSWORD "${ETCD_ROOT_PASSWORD:-}" "$@"
  fi
}

# The server's settings, by the names of their flags.
declare -A settings

# read_settings FLAG...
#
# Prepares the server's environment, and fills `settings`.
read_settings() {
  # The server does not know these variables. The scripts can still read them.
  export -n ETCD_ROOT_PASSWORD{,_FILE} ETCD_{ON_K8S,DISASTER_RECOVERY,CLUSTER_DOMAIN} \
    ETCD_{START_FROM_SNAPSHOT,INIT_SNAPSHOT_FILENAME,INIT_SNAPSHOTS_DIR,EXTRA_AUTH_FLAGS} \
    ETCD_{SNAPSHOTS_DIR,SNAPSHOT_HISTORY_LIMIT,PREUPGRADE_START_DELAY}
  if [[ -e "$CONFIG_FILE" ]] && ! is_own_command; then
    default ETCD_CONFIG_FILE "$CONFIG_FILE" "$@"
  fi
  [[ -n "${ETCD_CONFIG_FILE:-}" || "$*" == *-config-file* ]] || export_defaults "$@"
  if [[ -n "${ETCD_CONFIG_FILE:-}" || $# != 0 ]]; then
    ask_server "$@"
    return
  fi
  local variable flag
  for variable in "${!ETCD_@}"; do
    flag="${variable#ETCD_}"
    flag="${flag//_/-}"
    [[ -z "$flag" ]] || settings["${flag,,}"]="${!variable}"
  done
}

# ask_server FLAG...
#
# Fills `settings` with the effective values, so that no script has to parse flags or YAML. The
# check reads the data as a start does, which is why a start with only variables avoids it.
# shellcheck disable=SC2034
ask_server() {
  local report status=0 name value
  report="$("$SERVER" --check-settings "$@" 2>&1)" || status=$?
  # Status 3 stands for unknown variables, with which a member starts.
  if ((status != 0 && status != 3)); then
    echo "$report" >&2
    exit "$status"
  fi
  while read -r name _ value; do
    [[ -z "$name" ]] || settings["$name"]="$value"
  done < <(echo "$report")
}
