# Scrapes the three nodes of cluster/start.sh. Use one job per cluster, because the rules compare the nodes of a job.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: raftgate
    static_configs:
      - targets: ["127.0.0.1:9081", "127.0.0.1:9082", "127.0.0.1:9083"]
    # For a protected admin API, with the token of an account that has the role `metrics`:
    # scheme: https
    # tls_config: {ca_file: /etc/prometheus/raftgate-ca.pem}
    # authorization: {credentials_file: /etc/prometheus/raftgate-token}
