# Translates the KafkaServer section of a JAAS file into configs.

# A quoted value, in which a brace or a semicolon has no meaning.
jaas_string='"(\\.|[^"\\])*"'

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

# Applies the login modules in the section $1.
add_jaas_section() {
  local module="^[[:space:]]*(($jaas_string|[^;\"])+;)"
  local rest=$1
  local modules=()
  while [[ $rest =~ $module ]]; do
    modules+=("${BASH_REMATCH[1]}")
    rest=${rest:${#BASH_REMATCH[0]}}
  done
  [[ -z ${rest//[[:space:]]/} ]] || fail "a login module in the JAAS file does not end with a semicolon"

  if ((${#modules[@]} == 1)); then
    set_default sasl.jaas.config "${modules[0]}"
    return
  fi
  for module in "${modules[@]}"; do
    add_login_module "$module"
  done
}

add_jaas_file() {
  local path
  path=$(jaas_file)
  [[ -n $path ]] || return 0
  require_readable "$path" "the JAAS file"

  local text
  text=" $(sed '\|^[[:space:]]*//|d' "$path")"
  if [[ $text == *.KafkaServer* ]]; then
    fail "$path has a section for one listener, which is not supported: set" \
      "KAFKA_LISTENER_NAME_<LISTENER>_<MECHANISM>_SASL_JAAS_CONFIG instead"
  fi

  local section="[[:space:];]KafkaServer[[:space:]]*\\{(($jaas_string|[^}\"])*)\\}"
  if [[ $text =~ $section ]]; then
    add_jaas_section "${BASH_REMATCH[1]}"
  else
    warn "ignoring the JAAS file $path: it has no KafkaServer section"
  fi
}
