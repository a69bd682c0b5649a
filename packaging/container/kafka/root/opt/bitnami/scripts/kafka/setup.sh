#!/bin/bash
# Writes /etc/kafka/kafka.properties. Start scripts for Bitnami's image run this file before `run.sh`.
exec /etc/confluent/docker/configure
