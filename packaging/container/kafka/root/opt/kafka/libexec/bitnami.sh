# The defaults of Bitnami's image, and its variables for users and certificates.

bitnami_config_dir=$root/opt/bitnami/kafka/config
bitnami_default_password=bitnami

# The names of the client users in their order, and the password of each.
client_users=()
declare -A client_passwords=()
# The passwords of the SCRAM users with which the node formats its storage.
declare -A scram_passwords=()

# Replaces each variable KAFKA_NAME_FILE with KAFKA_NAME, which gets the file's contents.
read_file_variables() {
  local name
  for name in "${bitnami_variables[@]}"; do
    local file_variable=${name}_FILE
    if [[ -n ${!file_variable:-} ]]; then
      require_readable "${!file_variable}" "which $file_variable names"
      printf -v "$name" %s "$(<"${!file_variable}")"
    fi
  done
}

add_bitnami_listeners() {
  local listeners=()
  local roles
  roles=$(config process.roles)

  # Bitnami binds port 9092 whichever port is advertised.
  if [[ $(config advertised.listeners) =~ ^(PLAINTEXT://[^,]*)?$ ]]; then
    [[ $roles == controller ]] || listeners+=(PLAINTEXT://:9092)
    [[ $roles != *controller* ]] || listeners+=(CONTROLLER://:9093)
    set_default listeners "$(IFS=,; echo "${listeners[*]}")"
  fi

  [[ -z $roles ]] || set_default controller.listener.names CONTROLLER
}

# Prints the path of the certificate file $1, if it is mounted.
certificate_file() {
  first_file "$root"{,/opt}/bitnami/kafka/config/certs/"$1"
}

add_bitnami_keystore() {
  local type=$1
  [[ -z $(config ssl.keystore.location)$(config ssl.keystore.key) ]] || return 0

  local keystore
  keystore=$(certificate_file "kafka.keystore.${type,,}")
  require_readable "${keystore:-$bitnami_config_dir/certs/kafka.keystore.${type,,}}" "the keystore"

  # Bitnami keeps a PEM key apart from its certificate, and Kafka's format has both in one file.
  if [[ $type == PEM ]]; then
    local key=${keystore%.pem}.key
    require_readable "$key" "the private key"
    { cat "$key"; echo; cat "$keystore"; } >"$root/etc/kafka/keystore.pem"
    keystore=$root/etc/kafka/keystore.pem
  fi

  set_default ssl.keystore.type "$type"
  set_default ssl.keystore.location "$keystore"
}

add_bitnami_tls() {
  [[ -n $(listeners_with SSL) ]] || return 0
  local type=${KAFKA_TLS_TYPE:-JKS}
  type=${type^^}
  [[ $type == JKS || $type == PEM ]] || fail "KAFKA_TLS_TYPE is $type: set it to JKS or PEM"

  add_bitnami_keystore "$type"

  local truststore=${KAFKA_TLS_TRUSTSTORE_FILE:-$(certificate_file "kafka.truststore.${type,,}")}
  if [[ -n $truststore && -z $(config ssl.truststore.location)$(config ssl.truststore.certificates) ]]; then
    set_default ssl.truststore.type "$type"
    set_default ssl.truststore.location "$truststore"
  fi

  local password=${KAFKA_CERTIFICATE_PASSWORD:-}
  [[ -z $password ]] || set_default ssl.key.password "$password"
  if [[ -n $password && $type == JKS ]]; then
    set_default ssl.keystore.password "$password"
    set_default ssl.truststore.password "$password"
  fi

  set_default ssl.client.auth "${KAFKA_TLS_CLIENT_AUTH:-required}"
  local listener
  for listener in $(listeners_with SSL); do
    local variable=KAFKA_TLS_${listener^^}_CLIENT_AUTH
    variable=${variable//[^A-Z0-9]/_}
    [[ -z ${!variable:-} ]] || set_default "listener.name.${listener,,}.ssl.client.auth" "${!variable}"
  done
}

read_client_users() {
  local passwords
  IFS=',; ' read -ra client_users <<<"${KAFKA_CLIENT_USERS:-user}"
  IFS=',; ' read -ra passwords <<<"${KAFKA_CLIENT_PASSWORDS:-$(default_password KAFKA_CLIENT_PASSWORDS)}"
  if ((${#client_users[@]} != ${#passwords[@]})); then
    fail "KAFKA_CLIENT_PASSWORDS must have one password for each user in KAFKA_CLIENT_USERS"
  fi

  local index
  for index in "${!client_users[@]}"; do
    client_passwords[${client_users[index]}]=${passwords[index]}
    scram_passwords[${client_users[index]}]=${passwords[index]}
  done
}

# Prints the password that applies because the variable $1 is not set.
default_password() {
  warn "$1 is not set: using the default password of Bitnami's image, which is public"
  echo "$bitnami_default_password"
}

# Prints the JAAS option $1 with the value $2.
jaas_option() {
  local value=${2//\\/\\\\}
  printf ' %s="%s"' "$1" "${value//\"/\\\"}"
}

# Prints a JAAS login module for the mechanism $1 with the options $2.
login_module() {
  local class=scram.ScramLoginModule
  [[ $1 != PLAIN ]] || class=plain.PlainLoginModule
  echo "org.apache.kafka.common.security.$class required$2;"
}

# Prints the listener on which brokers connect to each other, by the rules of the node.
inter_broker_listener() {
  local name
  for name in $(config inter.broker.listener.name) $(config security.inter.broker.protocol) PLAINTEXT \
    $(listener_names); do
    if has_listener "$name" && ! is_controller_listener "$name"; then
      echo "$name"
      return
    fi
  done
}

# Lets the node log in to the listener $1 as the user $2 with the password $3. $4 is the config with its mechanism, and
# $5 has the JAAS options of the listener's other PLAIN users.
add_node_login() {
  local mechanism
  mechanism=$(config "$4")
  local login
  login=$(jaas_option username "$2")$(jaas_option password "$3")

  set_default "$(jaas_config_name "$1" PLAIN)" "$(login_module PLAIN "$login$5$(jaas_option "user_$2" "$3")")"
  if [[ $mechanism == SCRAM-* ]]; then
    set_default "$(jaas_config_name "$1" "$mechanism")" "$(login_module "$mechanism" "$login")"
    scram_passwords[$2]=$3
  fi
}

add_controller_login() {
  set_default sasl.mechanism.controller.protocol PLAIN
  set_default "listener.name.${1,,}.sasl.enabled.mechanisms" "$(config sasl.mechanism.controller.protocol)"

  local password=${KAFKA_CONTROLLER_PASSWORD:-$(default_password KAFKA_CONTROLLER_PASSWORD)}
  add_node_login "$1" "${KAFKA_CONTROLLER_USER:-controller_user}" "$password" sasl.mechanism.controller.protocol ''
}

# Defines the PLAIN users of the client listener $1, and the node's login if brokers connect to that listener.
add_listener_users() {
  local user
  local users=''
  for user in "${client_users[@]}"; do
    users+=$(jaas_option "user_$user" "${client_passwords[$user]}")
  done

  if [[ $1 != "$(inter_broker_listener)" ]]; then
    set_default "$(jaas_config_name "$1" PLAIN)" "$(login_module PLAIN "$users")"
    return
  fi

  user=${KAFKA_INTER_BROKER_USER:-user}
  local password=${KAFKA_INTER_BROKER_PASSWORD:-${client_passwords[$user]:-}}
  # Bitnami's public default would admit anyone to a listener whose clients have passwords of their own.
  password=${password:-${client_passwords[${client_users[0]}]}}
  if [[ ${client_passwords[$user]:-$password} != "$password" ]]; then
    fail "KAFKA_INTER_BROKER_PASSWORD and KAFKA_CLIENT_PASSWORDS give $user different passwords: rename one user"
  fi

  set_default sasl.mechanism.inter.broker.protocol "$(listener_mechanisms "$1" | head -n 1)"
  add_node_login "$1" "$user" "$password" sasl.mechanism.inter.broker.protocol "$users"
}

has_jaas_configs() {
  [[ " ${!KAFKA_*}" == *_SASL_JAAS_CONFIG* || -n $(mounted_config '[^#!=]*sasl.jaas.config') ]]
}

add_bitnami_sasl() {
  # A broker without the controller role logs in to a controller listener that it does not have itself.
  local controller
  controller=$(config_items controller.listener.names | head -n 1)
  local sasl_controller=''
  [[ -z $controller || $(listener_protocol "$controller") != SASL_* ]] || sasl_controller=$controller

  # A controller without SASL listeners still stores the SCRAM users.
  [[ -n $(listeners_with SASL)$sasl_controller${KAFKA_CLIENT_USERS:-} ]] || return 0
  set_default sasl.enabled.mechanisms PLAIN,SCRAM-SHA-256,SCRAM-SHA-512

  # Never add the default user to users that are defined in another way.
  if [[ -z ${KAFKA_CLIENT_USERS:-}${KAFKA_CLIENT_PASSWORDS:-} ]] && { [[ -n $(jaas_file) ]] || has_jaas_configs; }; then
    return
  fi
  read_client_users
  [[ -z $(jaas_file) ]] || return 0

  [[ -z $sasl_controller ]] || add_controller_login "$sasl_controller"
  local listener
  for listener in $(listeners_with SASL); do
    is_controller_listener "$listener" || add_listener_users "$listener"
  done
}

# Prints the SCRAM users in the format of KAFKA_INITIAL_SCRAM_CREDENTIALS.
scram_credentials() {
  local user mechanism
  for user in "${!scram_passwords[@]}"; do
    for mechanism in SCRAM-SHA-256 SCRAM-SHA-512; do
      echo "$mechanism=[name=$user,password=${scram_passwords[$user]}]"
    done
  done
}

# Prints the settings with which the first client user connects to the listener that KAFKA_CLIENT_LISTENER_NAME names.
client_properties() {
  local listener=${KAFKA_CLIENT_LISTENER_NAME:-CLIENT}
  has_listener "$listener" || return 0
  local protocol
  protocol=$(listener_protocol "$listener")
  property security.protocol "$protocol"

  if [[ $protocol == SASL_* ]] && ((${#client_users[@]} > 0)); then
    local user=${client_users[0]}
    local mechanism=${KAFKA_CLIENT_SASL_MECHANISM:-$(listener_mechanisms "$listener" | head -n 1)}
    local login
    login=$(jaas_option username "$user")$(jaas_option password "${client_passwords[$user]}")
    property sasl.mechanism "$mechanism"
    property sasl.jaas.config "$(login_module "$mechanism" "$login")"
  fi

  [[ $protocol == *SSL ]] || return 0
  local name value
  for name in ssl.{key,trust}store.{type,location,password} ssl.key.password; do
    value=$(config "$name")
    [[ -z $value ]] || property "$name" "$value"
  done
}

# Writes the client configs that health checks pass to Kafka's scripts, unless you mounted your own.
write_client_configs() {
  [[ -w $bitnami_config_dir ]] || return 0
  local path
  for path in "$bitnami_config_dir"/{producer,consumer}.properties; do
    [[ -e $path ]] || client_properties >"$path"
  done
}

add_bitnami_security() {
  read_file_variables
  if has_listener INTERNAL && [[ -z $(config security.inter.broker.protocol) ]]; then
    set_default inter.broker.listener.name INTERNAL
  fi

  add_bitnami_tls
  add_bitnami_sasl
  write_client_configs
}
