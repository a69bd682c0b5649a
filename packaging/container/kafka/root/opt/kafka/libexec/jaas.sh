# Translates the KafkaServer section of a JAAS file into configs.

# The login modules of that section, each as a value of sasl.jaas.config.
jaas_modules=()

# Prints the path of the JAAS file: the one that KAFKA_OPTS names, or else Bitnami's.
jaas_file() {
  if [[ ${KAFKA_OPTS:-} =~ -Djava\.security\.auth\.login\.config=([^[:space:]]+) ]]; then
    echo "${BASH_REMATCH[1]}"
  else
    first_file "$root"{,/opt}/bitnami/kafka/config/kafka_jaas.conf
  fi
}

# Uses the login module $1 for its mechanisms on each listener.
add_login_module() {
  local mechanisms
  case ${1%%[[:space:]]*} in
    *.PlainLoginModule) mechanisms=PLAIN ;;
    *.ScramLoginModule) mechanisms='SCRAM-SHA-256 SCRAM-SHA-512' ;;
    *.OAuthBearerLoginModule) mechanisms=OAUTHBEARER ;;
    *.Krb5LoginModule) mechanisms=GSSAPI ;;
    *) fail "the JAAS file has a login module that Thalweg cannot load: ${1%%[[:space:]]*}" ;;
  esac

  local listener mechanism
  for listener in $(listeners_with SASL); do
    for mechanism in $mechanisms; do
      set_default "$(jaas_config_name "$listener" "$mechanism")" "$1"
    done
  done
}

read_jaas_file() {
  local path
  path=$(jaas_file)
  [[ -n $path ]] || return 0
  require_readable "$path" "the JAAS file"

  mapfile -t jaas_modules < <(thalweg read-file jaas "$path")
  wait $! || exit 1
  ((${#jaas_modules[@]} > 0)) || warn "ignoring the JAAS file $path: it has no KafkaServer section"
}

add_jaas_modules() {
  if ((${#jaas_modules[@]} == 1)); then
    set_default sasl.jaas.config "${jaas_modules[0]}"
    return
  fi

  local module
  for module in "${jaas_modules[@]}"; do
    add_login_module "$module"
  done
}
