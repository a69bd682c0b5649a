# The node's configs while `write-config` derives them. A KAFKA_* variable overrides a derived config, which overrides
# the mounted server.properties.

declare -A derived=()
declare -A mounted_configs=()

# Prints the first of the files $@ that exists.
first_file() {
  local path
  for path in "$@"; do
    if [[ -e $path ]]; then
      echo "$path"
      return
    fi
  done
}

mounted=$(first_file "$root"/{mnt/shared,bitnami/kafka,opt/bitnami/kafka}/config/server.properties)

warn() {
  echo "warning: $*" >&2
}

# Fails unless the file $1 is readable. $2 says why it is needed.
require_readable() {
  [[ -f $1 && -r $1 ]] || fail "cannot read $1, $2: mount it and make it readable by user $UID"
}

# Prints a line of a properties file.
property() {
  local value=${2//\\/\\\\}
  printf '%s=%s\n' "$1" "${value//[$'\n\r']/ }"
}

# Reads the mounted file, if there is one, in the format of Java's properties.
read_mounted_configs() {
  [[ -n $mounted ]] || return 0
  require_readable "$mounted" "the config file"
  read_properties "$mounted" mounted_configs
}

# Prints the value of the config $1, or nothing if it is not set.
config() {
  local name=${1//_/__}
  name=${name//-/___}
  name=${name//./_}

  local value
  value=$(setting "${name^^}")
  value=${value:-${derived[$1]:-}}
  printf '%s' "${value:-${mounted_configs[$1]:-}}"
}

# Sets the config $1 to $2, unless it has a value.
set_default() {
  [[ -n $(config "$1") ]] || derived[$1]=$2
}

# Prints the items of the comma-separated config $1, one per line.
config_items() {
  local value
  value=$(config "$1")
  tr -s ', \t' '\n' <<<"$value" | sed '/^$/d'
}

listener_names() {
  config_items listeners | sed 's|://.*||'
}

has_listener() {
  listener_names | grep -qix -- "$1"
}

is_controller_listener() {
  config_items controller.listener.names | grep -qix -- "$1"
}

# Prints the security protocol of the listener $1.
listener_protocol() {
  local entry
  for entry in $(config_items listener.security.protocol.map); do
    if [[ ${entry^^} == "${1^^}":* ]]; then
      echo "${entry#*:}"
      return
    fi
  done
  echo "${1^^}"
}

# Prints the names of the listeners whose security protocol contains $1, which is SASL or SSL.
listeners_with() {
  local name
  for name in $(listener_names); do
    [[ $(listener_protocol "$name") != *"$1"* ]] || echo "$name"
  done
}

# Prints the config that holds the JAAS login of the listener $1 for the mechanism $2.
jaas_config_name() {
  echo "listener.name.${1,,}.${2,,}.sasl.jaas.config"
}

# Prints the SASL mechanisms of the listener $1.
listener_mechanisms() {
  local own
  own=$(config_items "listener.name.${1,,}.sasl.enabled.mechanisms")
  echo "${own:-$(config_items sasl.enabled.mechanisms)}"
}

# Prints the addresses or the names that the container network's DNS server has for the name or address $1. Prints
# nothing for an unknown name, which the server may forward to a slow or unreachable one.
look_up() {
  timeout 2 nslookup "$1" 2>/dev/null | sed -nE '1,2d; s/^Address: +//p; s/.*name = //p'
}

own_addresses() {
  hostname -i 2>/dev/null || true
}
