#!/bin/bash
# Refuses a start that would be open or empty by mistake, and restores the initial snapshot.
# Commands may run this script before run.sh does, so a second run changes nothing.
set -euo pipefail
# shellcheck source=settings.sh
. /opt/bitnami/scripts/etcd/settings.sh

check_variables() {
  if is_on ETCD_ON_K8S; then
    refuse "ETCD_ON_K8S is on, but this image does not add and remove members for Bitnami's" \
      "chart: move to Quorate's chart, whose steps are in docs/helm/from-bitnami.md, or set ETCD_ON_K8S=no"
  fi
  if is_on ETCD_DISASTER_RECOVERY; then
    refuse "ETCD_DISASTER_RECOVERY is not supported: remove it, and set ETCD_BACKUP_URL for a" \
      "continuous backup, or ETCD_START_FROM_SNAPSHOT to restore a snapshot"
  fi
  if [[ -n "${ETCD_CLUSTER_DOMAIN:-}" && -z "${ETCD_INITIAL_CLUSTER:-}" ]]; then
    refuse "ETCD_CLUSTER_DOMAIN discovers no members: list them in ETCD_INITIAL_CLUSTER," \
      "or remove the variable"
  fi
  if is_on OPENSSL_FIPS || [[ "${GODEBUG:-}" == *fips140=on* ]]; then
    refuse "this image has no FIPS mode: remove OPENSSL_FIPS and GODEBUG to run without it"
  fi
  local name
  for name in "${!ETCD_CFG_@}"; do
    refuse "$name is not supported: use etcd's own variable, or a key in $CONFIG_FILE"
  done
  # Bitnami's image reads these values from files. Without them, a member could serve alone or open.
  for name in ETCD_{NAME,INITIAL_CLUSTER{,_STATE,_TOKEN},START_FROM_SNAPSHOT,CLIENT_CERT_AUTH}_FILE \
    ETCD_{{LISTEN,ADVERTISE}_CLIENT,{LISTEN,INITIAL_ADVERTISE}_PEER}_URLS_FILE \
    ETCD_{CERT,KEY,TRUSTED_CA}_FILE_FILE; do
    [[ -z "${!name:-}" ]] || refuse "$name is not supported: put the value into ${name%_FILE}"
  done
}

# Bitnami's manual mounts etcd.conf.yml, but its image reads only etcd.yaml. Files of the first
# name often have no data directory and listen on localhost, so obeying them would break a service.
check_unread_files() {
  local file switch='(cert-auth|auto-tls)"?: *true'
  local value='(cert-file|initial-root-password(-file)?|backup-url)"?: *["'\'']?[^[:space:]"'\''#,]'
  for file in "${CONFIG_FILE%/*}"/*.y*ml; do
    if [[ -e "$file" && -z "${ETCD_CONFIG_FILE:-}" && "$*" != *"$file"* ]]; then
      if grep -Eqs "^[^#]*($switch|$value)" "$file"; then
        refuse "$file asks for TLS, a password or a backup, but is not read: name it in" \
          "ETCD_CONFIG_FILE to use it instead of the variables, or remove it"
      fi
      warn "$file is not read: name it in ETCD_CONFIG_FILE to use it instead of the variables"
    fi
  done
}

check_authentication() {
  local password="${settings[initial-root-password]:-}${settings[initial-root-password-file]:-}"
  if [[ -n "$password" || "${settings[initial-root-cert-auth]:-}" == true ]] ||
    is_on QUORATE_COMMAND_ADDS_ROOT; then
    return
  elif [[ -n "${ETCD_ROOT_PASSWORD:-}${ETCD_ROOT_PASSWORD_FILE:-}" ]]; then
    refuse "ETCD_ROOT_PASSWORD would have no effect, because a configuration file replaces all" \
      "variables: add initial-root-password or initial-root-password-file to the file"
  elif ! is_on ALLOW_NONE_AUTHENTICATION; then
    refuse "root has no password: set ETCD_ROOT_PASSWORD, or ALLOW_NONE_AUTHENTICATION=yes" \
      "to start without one"
  fi
}

check_no_data_elsewhere() {
  local other
  for other in "$DEFAULT_DATA_DIR" /bitnami/etcd /opt/bitnami/etcd/{data,default.etcd}; do
    if [[ -d "$other/member" ]]; then
      refuse "the member would start empty in ${settings[data-dir]}, although $other has data:" \
        "name $other in ETCD_DATA_DIR, or as data-dir in the configuration file or the flags"
    fi
  done
}

# Bitnami's image copies the variable into the file. Without it, each member would serve alone.
check_members_are_not_dropped() {
  if [[ "${ETCD_INITIAL_CLUSTER:-}" == *,* && "${settings[initial-cluster]:-}" != *,* ]]; then
    refuse "ETCD_INITIAL_CLUSTER would have no effect, because a configuration file replaces all" \
      "variables: add initial-cluster to the file"
  fi
}

restore_snapshot() {
  local file="${ETCD_INIT_SNAPSHOTS_DIR:-/init-snapshot}/${ETCD_INIT_SNAPSHOT_FILENAME:-}"
  if [[ ! -f "$file" ]]; then
    refuse "ETCD_START_FROM_SNAPSHOT is on, but $file is not a file: mount the snapshot, and" \
      "name it in ETCD_INIT_SNAPSHOT_FILENAME"
  fi
  local flag flags=()
  for flag in name wal-dir initial-{cluster,cluster-token,advertise-peer-urls}; do
    flags+=("--$flag=${settings[$flag]:-}")
  done
  # An interrupted restore must not look like a member's data at the next start.
  local staging="${settings[data-dir]}/initial-snapshot.tmp"
  rm -rf "$staging"
  /opt/bitnami/etcd/bin/etcdutl snapshot restore "$file" --data-dir "$staging" "${flags[@]}"
  mv "$staging/member" "${settings[data-dir]}"
  rm -r "$staging"
  sync "${settings[data-dir]}"
}

check_variables
read_settings "$@"
check_unread_files "$@"
is_own_command || check_authentication
if ! has_data "${settings[data-dir]}"; then
  check_no_data_elsewhere
  check_members_are_not_dropped
  if is_on ETCD_START_FROM_SNAPSHOT && [[ "${settings[initial-cluster-state]:-new}" == new ]]; then
    ask_server "$@"
    restore_snapshot
  fi
fi
if ! is_on_volume "${settings[data-dir]}"; then
  warn "${settings[data-dir]} is not on a volume, so the data is removed with the container"
fi
