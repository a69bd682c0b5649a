#!/bin/bash
# checks.sh NAME: runs one check of `cargo xtask containers` under engine.sh, which has loaded no image yet.
# PYTHON, JARS and NODE_PATH locate the clients. The current directory has the links `packaging` and `target/package`.
set -eEuo pipefail
trap 'echo "failed at line $LINENO of $0" >&2' ERR
here=${0%/*}
image=thalweg-kafka:0.1.0

client() { "$PYTHON" "$here/client.py" "$@"; }

# Retries a command until it succeeds.
eventually() {
  local end=$((SECONDS + 180))
  until "$@"; do
    ((SECONDS < end)) || { echo "timed out: $*" >&2; return 1; }
    sleep 0.5
  done
}

has_output() { [[ $("${@:2}" 2>&1) == *"$1"* ]]; }

# Starts a file that was written for another image, and checks that its records survive the containers.
compose_file() {
  sed "s|image: .*|image: $image|" "$here/$1" >compose.yaml
  for count in 1 2; do
    docker compose --project-name typical up --detach --quiet-pull
    [[ $(podman wait typical-init-1) == 0 ]]
    client "$2" orders $count
    docker compose --project-name typical down
  done
}

check_apache_one_node() { compose_file apache-one-node.yaml localhost:9092; }
check_apache_three_nodes() { compose_file apache-three-nodes.yaml localhost:29092; }
check_zookeeper_one_broker() { compose_file zookeeper-one-broker.yaml localhost:9092; }

# Only its neighbor's name shows that the second broker is not alone.
check_zookeeper_two_brokers() {
  podman network create brokers
  local options=(--network brokers --env KAFKA_CFG_ZOOKEEPER_CONNECT=zookeeper:2181)

  podman run --detach --name kafka-0 "${options[@]}" --env KAFKA_CFG_BROKER_ID=0 $image
  eventually has_output 'Kafka Server started' podman logs kafka-0

  has_output 'kafka-0 exists too' \
    timeout 120 podman run --name kafka-1 "${options[@]}" --env KAFKA_CFG_BROKER_ID=1 $image
}

# A start script writes a JAAS file with two login modules, and adds a SCRAM user before the broker starts.
check_zookeeper_start_script() {
  local module=org.apache.kafka.common.security
  local add_user='kafka-configs.sh --zookeeper zookeeper:2181 --alter --entity-type users --entity-name bob'
  add_user+=' --add-config SCRAM-SHA-256=[password=one],SCRAM-SHA-512=[iterations=8192,password=two]'

  podman run --detach --name kafka --env KAFKA_CFG_ZOOKEEPER_CONNECT=zookeeper:2181 \
    --env KAFKA_CFG_LISTENERS=PLAINTEXT://localhost:9091,CLIENT://localhost:9092 \
    --env KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=PLAINTEXT:PLAINTEXT,CLIENT:SASL_PLAINTEXT $image bash -ec "
      echo 'KafkaServer {
        $module.scram.ScramLoginModule required;
        $module.plain.PlainLoginModule required user_alice=\"a;b\";
      };' >/opt/bitnami/kafka/config/kafka_jaas.conf
      $add_user
      exec /entrypoint.sh /run.sh"
  eventually has_output 'Kafka Server started' podman logs kafka

  list_topics_as plain.PlainLoginModule alice 'a;b'
  list_topics_as scram.ScramLoginModule bob two
  has_output 'uthentication failed' list_topics_as scram.ScramLoginModule user bitnami
  has_output 'replace --zookeeper' podman exec kafka bash -c "$add_user"
}

# The volume of a broker that ran in ZooKeeper mode must stay as it is.
check_zookeeper_data() {
  mkdir -p volume/data/orders-0
  printf 'version=0\nbroker.id=1\n' >volume/data/meta.properties
  echo records >volume/data/orders-0/00000000000000000000.log
  chown -R 1000 volume
  cp -r volume before

  has_output 'ZooKeeper mode wrote this directory' timeout 120 \
    podman run --volume "$PWD/volume:/bitnami/kafka" --env KAFKA_CFG_ZOOKEEPER_CONNECT=zookeeper:2181 $image
  diff -r before volume
}

check_any_user() {
  local volume
  for volume in /var/lib/kafka/data /tmp/kraft-combined-logs /bitnami; do
    podman run --detach --name kafka --publish 9092:9092 --user 54321:54321 --volume "${volume##*/}:$volume" $image
    eventually has_output 'Kafka Server started' podman logs kafka
    client localhost:9092 events 1
    podman rm --force --time 120 kafka
  done

  has_output 'user: "54321"' timeout 120 podman run --volume bitnami:/bitnami $image
}

check_no_variables() {
  podman run --detach --name kafka --publish 9092:9092 $image
  eventually has_output 'Kafka Server started' podman logs kafka
  client localhost:9092 events 1
  has_output 'Cluster ID: 5L6g3nShT-eMCtK--X86sw' podman exec kafka kafka-cluster cluster-id --bootstrap-server :9092
  has_output 'uid=1000(appuser)' podman exec kafka id
  podman stop --time 120 kafka
  [[ $(podman wait kafka) == 0 ]]
}

# The settings and the volume of Bitnami's single-node Compose file. Topics must outlive the container.
check_bitnami_volume() {
  local run=(podman run --detach --name kafka --publish 9092:9092 --volume kafka_data:/bitnami
    --env KAFKA_CFG_NODE_ID=0 --env KAFKA_CFG_PROCESS_ROLES=controller,broker
    --env KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=0@localhost:9093 --env KAFKA_CFG_CONTROLLER_LISTENER_NAMES=CONTROLLER
    --env KAFKA_CFG_LISTENERS=PLAINTEXT://:9092,CONTROLLER://:9093
    --env KAFKA_CFG_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092 "$image")

  "${run[@]}"
  eventually has_output 'Kafka Server started' podman logs kafka
  client localhost:9092 events 1
  podman rm --force --time 120 kafka

  "${run[@]}"
  eventually has_output 'Kafka Server started' podman logs kafka
  has_output events podman exec kafka kafka-topics --list --bootstrap-server :9092
}

# Creates the keystore $1 with a certificate for localhost, and the truststore $2 that trusts it.
create_stores() {
  keytool -genkeypair -keyalg RSA -dname CN=localhost -ext SAN=dns:localhost -storetype JKS -keystore "$1" \
    -storepass changeit -keypass changeit -ext BasicConstraints=ca:false
  keytool -exportcert -keystore "$1" -storepass changeit |
    keytool -importcert -noprompt -storetype JKS -keystore "$2" -storepass changeit
}

# Lists the topics with Bitnami's client config, as the user $2 with the password $3 and the login module $1.
list_topics_as() {
  local mechanism=PLAIN
  [[ $1 != scram.* ]] || mechanism=SCRAM-SHA-512
  {
    podman exec kafka grep -v ^sasl /opt/bitnami/kafka/config/producer.properties
    echo "sasl.mechanism=$mechanism"
    echo "sasl.jaas.config=org.apache.kafka.common.security.$1 required username=\"$2\" password=\"$3\";"
  } | podman exec --interactive kafka tee /tmp/client.properties >/dev/null
  podman exec kafka kafka-topics.sh --bootstrap-server localhost:9092 --command-config /tmp/client.properties --list
}

# Bitnami's paths, its variables for users and certificates, and a dynamic quorum under the service's name.
check_bitnami_security() {
  mkdir certs init
  create_stores certs/kafka.{key,trust}store.jks
  echo 'echo the init script ran' >init/hello.sh
  chmod -R a+rX certs init
  podman network create brokers
  podman run --detach --name kafka --network brokers --user 1001 \
    --volume "$PWD/certs:/bitnami/kafka/config/certs:ro" --volume "$PWD/init:/docker-entrypoint-initdb.d" \
    --env=KAFKA_CFG_{NODE_ID=0,PROCESS_ROLES=controller\,broker,CONTROLLER_QUORUM_BOOTSTRAP_SERVERS=kafka:9093} \
    --env=KAFKA_CFG_{LISTENERS=CLIENT://:9092\,CONTROLLER://:9093,ADVERTISED_LISTENERS=CLIENT://localhost:9092} \
    --env=KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=CLIENT:SASL_SSL,CONTROLLER:SASL_PLAINTEXT \
    --env=KAFKA_CLIENT_{USERS=alice\,bob,PASSWORDS=one\,two} --env=KAFKA_CERTIFICATE_PASSWORD=changeit \
    --env=KAFKA_INTER_BROKER_{USER=broker,PASSWORD=three} --env=KAFKA_CONTROLLER_PASSWORD=four \
    $image /opt/bitnami/scripts/kafka/{entrypoint,run}.sh
  eventually has_output 'Kafka Server started' podman logs kafka
  has_output 'the init script ran' podman logs kafka

  podman exec kafka /opt/bitnami/kafka/bin/kafka-topics.sh --bootstrap-server localhost:9092 --create --topic events \
    --command-config /opt/bitnami/kafka/config/producer.properties
  has_output events list_topics_as plain.PlainLoginModule bob two
  has_output events list_topics_as scram.ScramLoginModule bob two
  has_output 'uthentication failed' list_topics_as plain.PlainLoginModule user bitnami
  has_output 'uthentication failed' list_topics_as plain.PlainLoginModule controller_user four

  podman run --rm --user 0 $image bash -c "$(<"$here/derived-configs.sh")" derived-configs.sh ''
}

check_tls_secrets() {
  mkdir secrets
  create_stores secrets/node.jks secrets/trust.jks
  echo changeit >secrets/password
  printf '%s\n' security.protocol=SSL ssl.truststore.{location=/etc/kafka/secrets/trust.jks,password=changeit} \
    >secrets/client.properties
  chmod -R a+rX secrets
  podman run --detach --name kafka --volume "$PWD/secrets:/etc/kafka/secrets" \
    --env=KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:9092,SSL://localhost:9093 \
    --env=KAFKA_SSL_KEYSTORE_FILENAME=node.jks --env=KAFKA_SSL_{KEY,KEYSTORE}_CREDENTIALS=password $image
  local connection=(--bootstrap-server localhost:9093 --command-config /etc/kafka/secrets/client.properties --topic t)
  podman exec kafka kafka-topics --create "${connection[@]}"
  echo hello | podman exec --interactive kafka kafka-console-producer "${connection[@]}"
  has_output hello podman exec kafka kafka-console-consumer "${connection[@]}" --from-beginning --timeout-ms 5000
}

check_minimal_image() {
  podman load --quiet --input target/package/thalweg-0.1.0-oci.tar
  local open=(--env=KAFKA_LISTENERS=PLAINTEXT://0.0.0.0:9092 --env=KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://127.0.0.1:9092)
  has_output 'reachable from other machines' timeout 120 podman run --rm "${open[@]}" thalweg:0.1.0
  podman run --detach --name minimal --publish 9092:9092 "${open[@]}" --env=KAFKA_THALWEG_INSECURE_LISTENERS=true \
    thalweg:0.1.0
  eventually has_output 'ready 0.0.0.0:9092' podman logs minimal
  client 127.0.0.1:9092 events 1
}

services_respond() {
  eventually curl --fail --silent --output /dev/null localhost:8080/
  eventually has_output '"id":1' curl --silent --json '{"schema":"\"string\""}' localhost:8081/subjects/s/versions
  eventually has_output events curl --silent localhost:8082/topics
  eventually has_output events curl --silent --json '{"ksql":"SHOW TOPICS;"}' localhost:8088/ksql
  # The server answers PostgreSQL's SSLRequest with N, because it has no certificate.
  eventually has_output N bash -c 'exec 3<>/dev/tcp/127.0.0.1/5433; printf "\0\0\0\10\4\322\26/" >&3; head -c 1 <&3'
}

check_shipped_one_node() {
  docker compose --file packaging/container/compose.yaml up --wait
  client localhost:9092 events 1
  services_respond
}

# Also replaces a controller's disk: the node must rejoin the quorum under a new directory ID.
check_shipped_three_nodes() {
  export COMPOSE_FILE=packaging/container/compose-cluster.yaml
  docker compose up --wait
  client localhost:9093 events 1
  services_respond
  docker compose rm --stop --force kafka-3
  podman volume rm thalweg-cluster_data-3
  docker compose up --wait --no-recreate
  has_output 'joining it with a new directory ID' docker compose logs kafka-3
  eventually has_new_voter
  client localhost:9094 events 2
}

# Until it has joined, the node is listed as an observer, besides the voter with the old directory ID.
has_new_voter() {
  [[ $(podman exec thalweg-cluster-kafka-1-1 thalweg cluster quorum | awk '$1 == 3 {print $2}') =~ ^(voter|leader)$ ]]
}

check_testcontainers_java() { java -cp "$JARS/*" "$here/Client.java"; }
check_testcontainers_python() { client; }
check_testcontainers_node() { node "$here/client.cjs"; }

podman load --quiet --input target/package/thalweg-kafka-0.1.0-oci.tar
podman tag docker.io/library/$image docker.io/library/thalweg-kafka:8.4.0
"check_$1"
