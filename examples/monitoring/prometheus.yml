# Scrapes the three local nodes from the quick start in docs/server/README.md.
# Run with: prometheus --config.file examples/monitoring/prometheus.yml
global: { scrape_interval: 15s, evaluation_interval: 15s }
rule_files: [alerts.yml]
scrape_configs:
  - job_name: raftyard
    static_configs:
      - targets: ["127.0.0.1:27001", "127.0.0.1:27002", "127.0.0.1:27003"]
