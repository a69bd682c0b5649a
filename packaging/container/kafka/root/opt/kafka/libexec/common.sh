# Definitions that the image's scripts share.

# The root of the image's files: empty in a container, and a directory in tests.
root=$(cd "${BASH_SOURCE[0]%/*}/../../.." && pwd)
root=${root%/}

fail() {
  echo "${0##*/}: $*" >&2
  exit 1
}

# Prints the value of KAFKA_$1, or else that of Bitnami's KAFKA_CFG_$1.
setting() {
  local name=KAFKA_$1 bitnami=KAFKA_CFG_$1
  printf '%s' "${!name:-${!bitnami:-}}"
}

# Unsets the variables that `write-config` has translated, so that the node does not report them as unknown.
unset_image_variables() {
  unset KAFKA_SSL_{KEY,TRUST}STORE_{FILENAME,CREDENTIALS} KAFKA_SSL_KEY_CREDENTIALS
  unset KAFKA_ZOOKEEPER_CONNECT KAFKA_CFG_ZOOKEEPER_CONNECT
  if [[ ${KAFKA_OPTS:-} =~ ^[[:space:]]*-Djava\.security\.auth\.login\.config=[^[:space:]]+[[:space:]]*$ ]]; then
    unset KAFKA_OPTS
  fi
}
