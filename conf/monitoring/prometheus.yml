# An example Prometheus configuration. The dashboard and the alerts expect job names that start with "quorate-".
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  # Every replica and slave, with metricsExporterType=PROM.
  - job_name: quorate-broker
    static_configs:
      - targets: ["mq0:5557", "mq1:5557", "mq2:5557"]
  # Every name server, with httpPort=5558.
  - job_name: quorate-namesrv
    static_configs:
      - targets: ["mq0:5558", "mq1:5558", "mq2:5558"]
  # Every gateway, with --http HOST:5559.
  - job_name: quorate-gateway
    static_configs:
      - targets: ["app0:5559"]
