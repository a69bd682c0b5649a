# A single local node: `docker compose --file packaging/container/compose.yaml up`.
# Clients on the host connect to localhost:9092, and other containers in this file connect to thalweg:19092. Each
# listener advertises the address that its clients can reach.
services:
  thalweg:
    image: thalweg:latest
    command:
      - server
      - --data=/var/lib/thalweg
      - --set=listeners=HOST://:9092,PLAINTEXT://:19092
      - --set=advertised.listeners=HOST://localhost:9092,PLAINTEXT://thalweg:19092
      - --set=listener.security.protocol.map=HOST:PLAINTEXT,PLAINTEXT:PLAINTEXT
      - --set=thalweg.metrics.listen=:9404
      # Authentication is disabled: anyone who can reach the ports has full access. The ports are published on loopback
      # only.
      - --set=thalweg.insecure.listeners=true
    ports:
      - 127.0.0.1:9092:9092
      - 127.0.0.1:9404:9404
    volumes:
      - data:/var/lib/thalweg
    stop_grace_period: 3m
    restart: unless-stopped
    healthcheck:
      test: [CMD, /usr/bin/thalweg, topic, list, --bootstrap, "127.0.0.1:19092"]
      interval: 10s
volumes:
  data:
