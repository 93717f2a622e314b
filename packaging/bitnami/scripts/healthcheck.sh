#!/bin/bash
# Succeeds if the member is healthy at its first advertised URL.
set -euo pipefail
# shellcheck source=settings.sh
. /opt/bitnami/scripts/etcd/settings.sh

read_settings "$@"
IFS=', ' read -ra flags < <(echo "${ETCD_EXTRA_AUTH_FLAGS:-}")

# The container's own ETCDCTL_ENDPOINTS may name other members.
export ETCDCTL_API=3 ETCDCTL_ENDPOINTS="${settings[advertise-client-urls]%%,*}"
if [[ "$ETCDCTL_ENDPOINTS" == https:* ]]; then
  default ETCDCTL_CACERT "${settings[trusted-ca-file]:-}" "${flags[@]}"
  default ETCDCTL_CERT "${settings[cert-file]:-}" "${flags[@]}"
  default ETCDCTL_KEY "${settings[key-file]:-}" "${flags[@]}"
  # A generated certificate has no CA, and a member that checks no clients does not know its CA.
  if [[ -z "${settings[cert-file]:-}" || (-z "${ETCDCTL_CACERT:-}" && "${flags[*]}" != *-cacert*) ]]; then
    default ETCDCTL_INSECURE_SKIP_TLS_VERIFY true "${flags[@]}"
  fi
fi

password="${ETCD_INITIAL_ROOT_PASSWORD:-${ETCD_ROOT_PASSWORD:-}}"
if [[ -n "${settings[initial-root-password-file]:-}" ]]; then
  password="$(head -n 1 "${settings[initial-root-password-file]}")"
  # Drops what editors add: a carriage return, and a byte order mark.
  password="${password%$'\r'}"
  password="${password#$'\xef\xbb\xbf'}"
fi
check=(/opt/bitnami/etcd/bin/etcdctl endpoint health "${flags[@]}")
# Root's password may have changed since the first start, so the login comes last. A certificate
# with a common name needs the login, because that user may not list the alarms.
if [[ -n "$password" ]] && "${check[@]}" 2>/dev/null; then
  exit
fi
default ETCDCTL_USER "${password:+root:$password}" "${flags[@]}"
# A login hashes the password, which can exceed etcdctl's 2 s under a tight CPU limit.
default ETCDCTL_DIAL_TIMEOUT 15s "${flags[@]}"
exec "${check[@]}"
