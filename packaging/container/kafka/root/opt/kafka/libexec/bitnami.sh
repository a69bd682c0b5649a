# The defaults of Bitnami's image, and its variables for users and certificates.

bitnami_config_dir=$root/opt/bitnami/kafka/config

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
      local text
      text=$(thalweg read-file text "${!file_variable}")
      printf -v "$name" %s "$text"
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

# Returns whether the configs give each TLS listener a keystore.
has_keystores() {
  [[ -z $(config ssl.keystore.location)$(config ssl.keystore.key) ]] || return 0

  local listener
  for listener in $(listeners_with SSL); do
    local prefix=listener.name.${listener,,}.ssl.keystore
    [[ -n $(config "$prefix.location")$(config "$prefix.key") ]] || return 1
  done
}

# Uses the keystore of the type $1 in Bitnami's certs directory.
add_bitnami_keystore() {
  local type=$1
  local keystore
  keystore=$(certificate_file "kafka.keystore.${type,,}")
  require_readable "${keystore:-$bitnami_config_dir/certs/kafka.keystore.${type,,}}" "the keystore"

  # Bitnami keeps a PEM key apart from its certificate, and Kafka's format has both in one file.
  if [[ $type == PEM ]]; then
    local key=${keystore%.pem}.key
    require_readable "$key" "the private key"
    { thalweg read-file text "$key"; echo; thalweg read-file text "$keystore"; echo; } >"$root/etc/kafka/keystore.pem"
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

  # Client certificates are required by default only with Bitnami's layout.
  local client_auth=${KAFKA_TLS_CLIENT_AUTH:-}
  if ! has_keystores; then
    add_bitnami_keystore "$type"
    client_auth=${client_auth:-required}
  fi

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

  [[ -z $client_auth ]] || set_default ssl.client.auth "$client_auth"
  local listener
  for listener in $(listeners_with SSL); do
    local variable=KAFKA_TLS_${listener^^}_CLIENT_AUTH
    variable=${variable//[^A-Z0-9]/_}
    [[ -z ${!variable:-} ]] || set_default "listener.name.${listener,,}.ssl.client.auth" "${!variable}"
  done
}

read_client_users() {
  [[ -n ${KAFKA_CLIENT_PASSWORDS:-} ]] || return 0

  local passwords
  IFS=',; ' read -ra client_users <<<"${KAFKA_CLIENT_USERS:-user}"
  IFS=',; ' read -ra passwords <<<"$KAFKA_CLIENT_PASSWORDS"
  if ((${#client_users[@]} != ${#passwords[@]})); then
    fail "KAFKA_CLIENT_PASSWORDS must have one password for each user in KAFKA_CLIENT_USERS"
  fi

  local index
  for index in "${!client_users[@]}"; do
    client_passwords[${client_users[index]}]=${passwords[index]}
    scram_passwords[${client_users[index]}]=${passwords[index]}
  done
}

# Prints the password of the node's user $1: the variable $2, or else the password of the client with that name.
node_password() {
  local password=${!2:-${client_passwords[$1]:-}}
  [[ -n $password ]] || fail "the node logs in as $1, who has no password in KAFKA_CLIENT_PASSWORDS: set $2"
  printf %s "$password"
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

# Returns whether the node needs a password to log in to the listener $1. $2 is the config with its mechanism.
needs_node_login() {
  local mechanism
  mechanism=$(config "$2")
  [[ $mechanism == PLAIN || $mechanism == SCRAM-* ]] && [[ -z $(config "$(jaas_config_name "$1" "$mechanism")") ]]
}

add_controller_login() {
  set_default sasl.mechanism.controller.protocol PLAIN
  set_default "listener.name.${1,,}.sasl.enabled.mechanisms" "$(config sasl.mechanism.controller.protocol)"
  needs_node_login "$1" sasl.mechanism.controller.protocol || return 0

  local user=${KAFKA_CONTROLLER_USER:-controller_user}
  local password
  password=$(node_password "$user" KAFKA_CONTROLLER_PASSWORD)
  add_node_login "$1" "$user" "$password" sasl.mechanism.controller.protocol ''
}

has_broker_login_variables() {
  [[ -n ${KAFKA_CLIENT_PASSWORDS:-}${KAFKA_INTER_BROKER_USER:-}${KAFKA_INTER_BROKER_PASSWORD:-} ]]
}

# Adds the node's login to the inter-broker listener $1. $2 has the JAAS options of the listener's other PLAIN users.
add_broker_login() {
  # A node that runs alone needs no login, and any other reports that it has none.
  has_broker_login_variables || return 0

  set_default sasl.mechanism.inter.broker.protocol "$(listener_mechanisms "$1" | head -n 1)"
  needs_node_login "$1" sasl.mechanism.inter.broker.protocol || return 0

  local user=${KAFKA_INTER_BROKER_USER:-user}
  local password
  password=$(node_password "$user" KAFKA_INTER_BROKER_PASSWORD)
  if [[ ${client_passwords[$user]:-$password} != "$password" ]]; then
    fail "KAFKA_INTER_BROKER_PASSWORD and KAFKA_CLIENT_PASSWORDS give $user different passwords: rename one user"
  fi

  add_node_login "$1" "$user" "$password" sasl.mechanism.inter.broker.protocol "$2"
}

# Defines the PLAIN users of the client listener $1, and the node's login if brokers connect to that listener.
add_listener_users() {
  local user
  local users=''
  for user in "${client_users[@]}"; do
    users+=$(jaas_option "user_$user" "${client_passwords[$user]}")
  done

  [[ $1 != "$(inter_broker_listener)" ]] || add_broker_login "$1" "$users"
  [[ -z $users ]] || set_default "$(jaas_config_name "$1" PLAIN)" "$(login_module PLAIN "$users")"
}

# Prints the login modules of the JAAS file, and the JAAS configs in the variables and in the mounted file.
own_jaas_text() {
  local name
  for name in "${!KAFKA_@}"; do
    [[ $name != *_SASL_JAAS_CONFIG ]] || echo "${!name}"
  done
  for name in "${!mounted_configs[@]}"; do
    [[ $name != *sasl.jaas.config ]] || echo "${mounted_configs[$name]}"
  done
  printf '%s\n' "${jaas_modules[@]}"
}

# Enables Bitnami's mechanisms. Kerberos keeps Kafka's default, and the node refuses PLAIN without users.
add_bitnami_mechanisms() {
  if [[ -n ${KAFKA_CLIENT_PASSWORDS:-} ]]; then
    set_default sasl.enabled.mechanisms PLAIN,SCRAM-SHA-256,SCRAM-SHA-512
    return
  fi

  case $(own_jaas_text) in
    *Krb5LoginModule*) ;;
    *PlainLoginModule*) set_default sasl.enabled.mechanisms PLAIN,SCRAM-SHA-256,SCRAM-SHA-512 ;;
    *) set_default sasl.enabled.mechanisms SCRAM-SHA-256,SCRAM-SHA-512 ;;
  esac
}

# Warns if nothing gives the client listener $1 a user. This is no error, because SCRAM users may be in the storage
# already, or may be added through another listener.
warn_without_users() {
  [[ -z ${KAFKA_CLIENT_PASSWORDS:-}$(first_users) ]] || return 0
  [[ $(listener_mechanisms "$1") != *@(OAUTHBEARER|GSSAPI)* && $(own_jaas_text) != *user_* ]] || return 0

  warn "the listener $1 has no users, unless the storage has SCRAM users: set KAFKA_CLIENT_USERS and" \
    "KAFKA_CLIENT_PASSWORDS. There is no default password"
}

# Adds the users and the node's logins that Bitnami's variables define. No user gets a default password.
add_bitnami_sasl() {
  # A broker without the controller role logs in to a controller listener that it does not have itself.
  local controller
  controller=$(config_items controller.listener.names | head -n 1)
  local sasl_controller=''
  [[ -z $controller || $(listener_protocol "$controller") != SASL_* ]] || sasl_controller=$controller

  # A controller without SASL listeners still stores the SCRAM users.
  [[ -n $(listeners_with SASL)$sasl_controller${KAFKA_CLIENT_USERS:-} ]] || return 0
  add_bitnami_mechanisms
  read_client_users
  if [[ -n ${KAFKA_CLIENT_USERS:-} && -z ${KAFKA_CLIENT_PASSWORDS:-} ]]; then
    warn "ignoring KAFKA_CLIENT_USERS, because KAFKA_CLIENT_PASSWORDS is not set"
  fi

  local listener
  for listener in $(listeners_with SASL); do
    is_controller_listener "$listener" || warn_without_users "$listener"
  done

  # A listener's JAAS config would hide the users of one for all listeners.
  [[ -z $(jaas_file)$(config sasl.jaas.config) ]] || return 0
  [[ -n ${KAFKA_CLIENT_PASSWORDS:-} || -z $(own_jaas_text) ]] || return 0

  [[ -z $sasl_controller ]] || add_controller_login "$sasl_controller"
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

# Prints the SCRAM credentials from all sources, one per line.
first_users() {
  [[ -z ${KAFKA_INITIAL_SCRAM_CREDENTIALS:-} ]] || sed '/^$/d' <<<"$KAFKA_INITIAL_SCRAM_CREDENTIALS"
  [[ ! -e $root/etc/kafka/first-users ]] || cat "$root/etc/kafka/first-users"
  scram_credentials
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

# Lets brokers connect to the listener INTERNAL, unless they have no login for it.
add_internal_listener() {
  has_listener INTERNAL || return 0
  [[ -z $(config security.inter.broker.protocol) ]] || return 0

  if [[ $(listener_protocol INTERNAL) != SASL_* || -n $(own_jaas_text) ]] || has_broker_login_variables; then
    set_default inter.broker.listener.name INTERNAL
  fi
}

add_bitnami_security() {
  read_file_variables
  add_internal_listener
  add_bitnami_tls
  add_bitnami_sasl
  write_client_configs
}
