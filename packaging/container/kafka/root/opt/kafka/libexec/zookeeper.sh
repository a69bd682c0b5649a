# Decides whether a broker that is configured for ZooKeeper can run as a single KRaft node.
#
# Several such brokers would each start a cluster of their own. A broker's configs do not list the others, so this
# looks for signs of them.

# How long the containers of a Compose file may take to start, in seconds.
start_spread_seconds=3

# Fails because of the sign $1.
fail_as_cluster() {
  # In a container, stay on the network until the other brokers have looked for this one.
  [[ -n $root ]] || sleep $((3 * start_spread_seconds))

  fail "this looks like one of several brokers that share ZooKeeper, because $1. Thalweg uses KRaft, as Kafka 4 does." \
    "For a cluster, replace KAFKA_ZOOKEEPER_CONNECT with KAFKA_PROCESS_ROLES and KAFKA_CONTROLLER_QUORUM_VOTERS. If" \
    "this is the only broker, remove KAFKA_ZOOKEEPER_CONNECT"
}

check_replication_factors() {
  local name value
  for name in {default,offsets.topic,transaction.state.log}.replication.factor min.insync.replicas; do
    value=$(config "$name")
    [[ ${value:-1} == 1 ]] || fail_as_cluster "$name is $value"
  done
}

# Accepts an ID that starts a series, such as 0, 1, 101 or 1001, and -1, which asks ZooKeeper for one.
check_broker_id() {
  local id
  id=$(config broker.id)
  [[ ${id:-1} =~ ^(-1|([0-9]+0)?[01])$ ]] || fail_as_cluster "its ID is $id"
}

# Prints the names by which other containers know this one, except for its random ID.
own_names() {
  local address
  {
    config_items advertised.listeners | sed -nE 's|.*://([^.:]+):.*|\1|p'
    for address in $(own_addresses); do
      look_up "$address" | sed 's/\..*//'
    done
  } | grep -vxE '[0-9a-f]{12}' | sort -u
}

# Prints the names that differ from $1 by one in one number: kafka-0 and kafka-2 for kafka-1.
adjacent_names() {
  local before=''
  local after=$1
  while [[ $after =~ ^([^0-9]*0*)([0-9]{1,9})(.*)$ ]]; do
    before+=${BASH_REMATCH[1]}
    local number=${BASH_REMATCH[2]}
    after=${BASH_REMATCH[3]}

    ((number == 0)) || echo "$before$((number - 1))$after"
    echo "$before$((number + 1))$after"
    before+=$number
  done
}

# Of two containers with adjacent names, both find the other, unless one starts much later.
check_neighbors() {
  local names
  names=$(own_names)
  [[ $names == *[0-9]* ]] || return 0
  sleep "$start_spread_seconds"

  local name neighbor
  for name in $names; do
    for neighbor in $(adjacent_names "$name"); do
      [[ -z $(look_up "$neighbor") ]] || fail_as_cluster "its name is $name and $neighbor exists too"
    done
  done
}

check_zookeeper() {
  local zookeeper
  zookeeper=$(config zookeeper.connect)
  [[ -n $zookeeper ]] || return 0

  if [[ -n $(config process.roles) ]]; then
    warn "ignoring zookeeper.connect, because process.roles selects KRaft"
    return
  fi

  # No other broker shares a ZooKeeper that is in this container.
  if [[ $zookeeper != localhost:* && $zookeeper != 127.0.0.1:* ]]; then
    check_replication_factors
    check_broker_id
    check_neighbors
  fi
  warn "ignoring zookeeper.connect: starting a single KRaft node, which forms no cluster with other brokers"
}
