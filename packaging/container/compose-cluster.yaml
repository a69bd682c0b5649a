# Three nodes for development: `docker compose --file packaging/container/compose-cluster.yaml up --wait`.
# Clients on the host connect to localhost:9092, 9093 or 9094, and other containers connect to kafka-1:19092,
# kafka-2:19092 or kafka-3:19092. The first node also runs all services.
#
# Authentication is disabled: anyone who can reach the ports has full access. They are published on loopback only.
name: thalweg-cluster

x-node: &node
  image: thalweg-kafka:0.1.0
  stop_grace_period: 3m
  healthcheck:
    test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:9404/readyz"]
    interval: 2s
    start_period: 3m

x-environment: &environment
  CLUSTER_ID: dGhhbHdlZy1jb21wb3NlMQ
  # The controllers form a dynamic quorum. Each entry is ID@HOST:PORT:DIRECTORY-ID.
  KAFKA_INITIAL_CONTROLLERS: >-
    1@kafka-1:19093:b3V0LW9mLXRocmVlLTAwMQ,
    2@kafka-2:19093:b3V0LW9mLXRocmVlLTAwMg,
    3@kafka-3:19093:b3V0LW9mLXRocmVlLTAwMw
  KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS: kafka-1:19093,kafka-2:19093,kafka-3:19093
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_LISTENERS: INTERNAL://:19092,HOST://:9092,CONTROLLER://:19093
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INTERNAL:PLAINTEXT,HOST:PLAINTEXT,CONTROLLER:PLAINTEXT
  KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_DEFAULT_REPLICATION_FACTOR: 3
  KAFKA_MIN_INSYNC_REPLICAS: 2
  KAFKA_THALWEG_METRICS_LISTEN: 0.0.0.0:9404
  # Lets you run `thalweg` in a container without --bootstrap.
  THALWEG_BOOTSTRAP: localhost:19092

services:
  kafka-1:
    <<: *node
    environment:
      <<: *environment
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka-1:19092,HOST://localhost:9092,CONTROLLER://kafka-1:19093
      KAFKA_THALWEG_CONSOLE_LISTEN: 0.0.0.0:8080
      KAFKA_THALWEG_SCHEMA_REGISTRY_LISTEN: 0.0.0.0:8081
      KAFKA_THALWEG_REST_PROXY_LISTEN: 0.0.0.0:8082
      KAFKA_THALWEG_SQL_LISTEN: 0.0.0.0:8088
      KAFKA_THALWEG_SQL_POSTGRES_LISTEN: 0.0.0.0:5433
    ports:
      - 127.0.0.1:9092:9092
      - 127.0.0.1:8080-8082:8080-8082
      - 127.0.0.1:8088:8088
      - 127.0.0.1:5433:5433
    volumes: ["data-1:/var/lib/kafka/data"]
  kafka-2:
    <<: *node
    environment:
      <<: *environment
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka-2:19092,HOST://localhost:9093,CONTROLLER://kafka-2:19093
    ports: ["127.0.0.1:9093:9092"]
    volumes: ["data-2:/var/lib/kafka/data"]
  kafka-3:
    <<: *node
    environment:
      <<: *environment
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka-3:19092,HOST://localhost:9094,CONTROLLER://kafka-3:19093
    ports: ["127.0.0.1:9094:9092"]
    volumes: ["data-3:/var/lib/kafka/data"]

volumes:
  data-1:
  data-2:
  data-3:
