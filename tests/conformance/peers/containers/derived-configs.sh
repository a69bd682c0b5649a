#!/bin/bash
# derived-configs.sh ROOT: checks what `write-config` derives, without starting a node. ROOT is a copy of the
# image's files, or is empty in a container.
set -eu
root=$1
mounted=$root/mnt/shared/config/server.properties
certs=$root/opt/bitnami/kafka/config/certs
status=0

# Runs `write-config` with the variables $@. Sets `result` to its messages, and to its files or the word "refused".
configure() {
  variables=$*
  if result=$(env -i PATH="$PATH" KAFKA_CFG_NODE_ID=1 "$@" "$root/opt/kafka/libexec/write-config" 2>&1); then
    result+=$'\n'$(cat "$root"/etc/kafka/{kafka.properties,format.env})
  else
    result+=$'\nrefused'
  fi
}

report() {
  echo "line ${BASH_LINENO[1]}: $1 with $variables" >&2
  status=1
}

has() { [[ $result == *"$1"* ]] || report "missing '$1'"; }
lacks() { [[ $result != *"$1"* ]] || report "unexpected '$1'"; }

check_node_passwords() {
  local clients=(KAFKA_CLIENT_{USERS=alice,PASSWORDS=one})

  configure "${clients[@]}" KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://:9092 KAFKA_INTER_BROKER_USER=admin
  has $'set KAFKA_INTER_BROKER_PASSWORD\nrefused'

  configure "${clients[@]}" KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://:9092 KAFKA_INTER_BROKER_USER=alice
  has 'username="alice" password="one"'

  configure "${clients[@]}" KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:SASL_PLAINTEXT \
    KAFKA_CFG_PROCESS_ROLES=controller
  has $'set KAFKA_CONTROLLER_PASSWORD\nrefused'
}

check_no_default_user() {
  local listeners=KAFKA_CFG_LISTENERS=PLAINTEXT://:9092,SASL_PLAINTEXT://:9094

  configure $listeners
  has 'SASL_PLAINTEXT has no users'
  lacks name=user
  lacks user_user
  lacks refused

  configure KAFKA_CFG_LISTENERS=SASL_PLAINTEXT://:9092 \
    'KAFKA_INITIAL_SCRAM_CREDENTIALS=SCRAM-SHA-256=[name=alice,password=one]'
  has name=alice
  lacks name=user
  lacks 'no users'

  configure KAFKA_CFG_LISTENERS=PLAINTEXT://:9092,INTERNAL://:9094 \
    KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=PLAINTEXT:PLAINTEXT,INTERNAL:SASL_PLAINTEXT
  lacks inter.broker.listener.name
  lacks refused
}

check_mounted_separators() {
  local text
  for text in "  log.dirs $root/data" $'# comment \\\r\nlog.\\\r\n  dirs\t: \\\r\n  '"$root/data"; do
    echo "$text" >"$mounted"
    configure
    has "$root/data"
    lacks log.dirs=
  done
  rm "$mounted"
}

check_replicas() {
  configure KAFKA_CFG_{PROCESS_ROLES=broker\,controller,CONTROLLER_QUORUM_VOTERS=1@a:1\,2@b:1}
  has offsets.topic.replication.factor=2
  has transaction.state.log.min.isr=1

  configure KAFKA_CFG_{PROCESS_ROLES=broker\,controller,CONTROLLER_QUORUM_BOOTSTRAP_SERVERS=a:1\,b:1\,c:1\,d:1}
  has transaction.state.log.replication.factor=3
  lacks min.isr=1

  configure KAFKA_CFG_{PROCESS_ROLES=broker,CONTROLLER_QUORUM_VOTERS=0@a:1}
  has offsets.topic.replication.factor=2
}

check_client_auth() {
  mkdir -p "$certs"
  touch "$certs/kafka.keystore.jks"

  configure KAFKA_CFG_LISTENERS=SSL://:9092
  has ssl.client.auth=required

  configure KAFKA_CFG_LISTENERS=SSL://:9092 KAFKA_CFG_SSL_KEYSTORE_LOCATION=own.jks
  lacks ssl.client.auth
  lacks refused
  rm -r "$certs"
}

mkdir -p "${mounted%/*}"
check_node_passwords
check_no_default_user
check_mounted_separators
check_replicas
check_client_auth
exit $status
