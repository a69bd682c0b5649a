# One node with all services, for development: `docker compose --file packaging/container/compose.yaml up --wait`.
# Clients on the host connect to localhost:9092, and other containers connect to kafka:19092. Each listener advertises
# the address that its clients can reach.
#
# Authentication is disabled: anyone who can reach the ports has full access. They are published on loopback only.
name: thalweg
services:
  kafka:
    image: thalweg-kafka:0.1.0
    environment:
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://kafka:19092,HOST://localhost:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INTERNAL:PLAINTEXT,HOST:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL
      KAFKA_THALWEG_CONSOLE_LISTEN: 0.0.0.0:8080
      KAFKA_THALWEG_SCHEMA_REGISTRY_LISTEN: 0.0.0.0:8081
      KAFKA_THALWEG_REST_PROXY_LISTEN: 0.0.0.0:8082
      KAFKA_THALWEG_SQL_LISTEN: 0.0.0.0:8088
      KAFKA_THALWEG_SQL_POSTGRES_LISTEN: 0.0.0.0:5433
      KAFKA_THALWEG_METRICS_LISTEN: 0.0.0.0:9404
    ports:
      - 127.0.0.1:9092:9092
      - 127.0.0.1:8080-8082:8080-8082
      - 127.0.0.1:8088:8088
      - 127.0.0.1:5433:5433
      - 127.0.0.1:9404:9404
    volumes:
      - data:/var/lib/kafka/data
    stop_grace_period: 3m
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:9404/readyz"]
      interval: 2s
      start_period: 3m
volumes:
  data:
