#!/bin/bash
# Starts the node. This is the command of Bitnami's image.
exec /etc/confluent/docker/run "$@"
