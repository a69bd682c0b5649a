# Use this instead of prometheus.yml to add the labels by which Strimzi's dashboards and alerts select a cluster and its
# nodes. Replace `my-cluster` with a name of your choice, and list each node with its own kubernetes_pod_name.
rule_files: [alerts.yml]
scrape_configs:
  - job_name: thalweg
    static_configs:
      - targets: ["127.0.0.1:9404"]
        labels: {kubernetes_pod_name: my-cluster-1}
    relabel_configs:
      - {target_label: namespace, replacement: default}
      - {target_label: strimzi_io_cluster, replacement: my-cluster}
      - {target_label: strimzi_io_name, replacement: my-cluster-kafka}
      - {target_label: container, replacement: kafka}
