# Prometheus configuration for Thalweg. The alerts and the dashboard depend on the job name.
rule_files: [alerts.yml]
scrape_configs:
  - job_name: thalweg
    static_configs:
      - targets: ["127.0.0.1:9404"]
