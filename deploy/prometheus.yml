# Prometheus configuration; see "Monitoring" in docs/how-to/production.md. Paths are relative to this file.
rule_files: [authd-alerts.yml]
scrape_configs:
  - job_name: authd
    scheme: https
    tls_config: {ca_file: authd-ca.pem}
    authorization: {credentials_file: authd.token}
    static_configs: # each node's address from "authd status", with the port of the API
      - targets: ['192.0.2.11:8301', '192.0.2.12:8301', '192.0.2.13:8301']
  - job_name: authd-agent
    static_configs: # metrics_listen of each mail server's agent; never the port that serves keys
      - targets: ['192.0.2.25:9301']
