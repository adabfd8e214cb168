# An example Prometheus configuration: fill in the addresses of your masters and agents. The alerts
# and the dashboard rely on the names of these two jobs. With several clusters in one Prometheus,
# give the targets of each a `cluster` label.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

# For a cluster that runs with `--tls require`, add these keys to both jobs:
#   scheme: https
#   tls_config: {ca_file: caprock-ca.pem}
#   basic_auth: {username: prometheus, password_file: caprock-password}
scrape_configs:
  - job_name: caprock-masters
    static_configs:
      - targets: ['10.0.0.1:5050', '10.0.0.2:5050', '10.0.0.3:5050']
  - job_name: caprock-agents
    static_configs:
      - targets: ['10.0.1.7:5051']
