# An example for Prometheus: it reads three KVdb nodes and loads the alerts. Put it beside rules.yml, and check both
# by `promtool check config prometheus.yml`.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml

scrape_configs:
  # One job for each cluster. The alerts apply to jobs whose names begin with `kvdb`.
  - job_name: kvdb
    static_configs:
      # Every node at its port for clients, not a proxy in front of them.
      - targets: ["10.0.0.1:7400", "10.0.0.2:7400", "10.0.0.3:7400"]
    # If the nodes have certificates (docs/guides/security.md):
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/kvdb-ca.pem
    #   # If they also ask clients for certificates (`--tls-client-ca`):
    #   cert_file: /etc/prometheus/client.pem
    #   key_file: /etc/prometheus/client.key

# To be told of alerts, name the Alertmanager:
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: ["localhost:9093"]
