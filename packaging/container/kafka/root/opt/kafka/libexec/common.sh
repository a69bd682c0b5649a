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

# Adds the entries of the properties file $1 to the associative array named $2.
read_properties() {
  local -n entries=$2
  local name value
  while IFS= read -rd '' name && IFS= read -rd '' value; do
    [[ -z $name ]] || entries[$name]=$value
  done < <(thalweg read-file entries "$1")
  wait $! || exit 1
}

# The variables of Bitnami's image that are not configs. Each can be replaced by NAME_FILE.
bitnami_variables=(
  KAFKA_CLIENT_{USERS,PASSWORDS,LISTENER_NAME,SASL_MECHANISM} KAFKA_{INTER_BROKER,CONTROLLER}_{USER,PASSWORD}
  KAFKA_CERTIFICATE_PASSWORD KAFKA_TLS_{TYPE,CLIENT_AUTH,TRUSTSTORE_FILE}
)

# Returns whether the variables were written for Bitnami's image.
is_bitnami() {
  [[ -n ${!KAFKA_CFG_*}${!KAFKA_CLIENT_USERS*}${!KAFKA_CERTIFICATE_PASSWORD*}${KAFKA_ENABLE_KRAFT:-} ]]
}

# Unsets the variables that `write-config` has translated, so that the node does not report them as unknown.
unset_image_variables() {
  if is_bitnami; then
    unset "${bitnami_variables[@]}" "${bitnami_variables[@]/%/_FILE}" KAFKA_ENABLE_KRAFT
    unset $(compgen -v KAFKA_TLS_ | grep '_CLIENT_AUTH$')
  fi
  if [[ -z $(setting ADVERTISED_LISTENERS) && -n $(setting ADVERTISED_HOST_NAME) ]]; then
    unset KAFKA_{,CFG_}ADVERTISED_{HOST_NAME,PORT}
  fi
  [[ $(setting BROKER_ID) != -1 ]] || unset KAFKA_{,CFG_}BROKER_ID

  unset KAFKA_SSL_{KEY,TRUST}STORE_{FILENAME,CREDENTIALS} KAFKA_SSL_KEY_CREDENTIALS
  unset KAFKA_ZOOKEEPER_CONNECT KAFKA_CFG_ZOOKEEPER_CONNECT
  if [[ ${KAFKA_OPTS:-} =~ ^[[:space:]]*-Djava\.security\.auth\.login\.config=[^[:space:]]+[[:space:]]*$ ]]; then
    unset KAFKA_OPTS
  fi
}
