# Prometheus configuration for docker/compose.yaml. For another cluster, change the targets but keep the job name for rules.yaml.
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [rules.yaml]
scrape_configs:
  - job_name: taskquorum
    static_configs:
      - targets: ["node-1:8080", "node-2:8080", "node-3:8080"]
    # Uncomment these lines for nodes with TLS and tokens. The token needs the scope `metrics` for all tenants.
    # scheme: https
    # tls_config: {ca_file: /etc/prometheus/ca.pem}
    # authorization: {credentials_file: /etc/prometheus/token}
