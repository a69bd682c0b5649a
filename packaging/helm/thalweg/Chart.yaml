apiVersion: v2
name: thalweg
description: A Thalweg cluster, compatible with Apache Kafka, with TLS, SCRAM and ACLs
type: application
version: 0.1.0
appVersion: 0.1.0
# The node ID comes from the pod index label, which Kubernetes sets since 1.28.
kubeVersion: ">=1.28.0-0"
keywords: [kafka, streaming]
