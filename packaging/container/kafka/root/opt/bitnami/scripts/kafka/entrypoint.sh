#!/bin/bash
# Runs its arguments. This is the entry point of Bitnami's image.
exec "$@"
