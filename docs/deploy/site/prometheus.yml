# For Prometheus. holdfast-site prometheus prints this file with the site's addresses.
rule_files: [site-alerts.yml]
scrape_configs:
  - job_name: site-patroni
    scheme: https
    # Prometheus sends no secret, so it needs no copy of the machines' certificate.
    tls_config: {insecure_skip_verify: true}
    static_configs:
      - targets: ['10.0.0.1:8008', '10.0.0.2:8008', '10.0.0.3:8008']
  - job_name: site-proxy
    static_configs:
      - targets: ['10.0.0.1:8009', '10.0.0.2:8009', '10.0.0.3:8009']
  # node_exporter, which also serves the results of holdfast-site check.
  - job_name: site-machine
    static_configs:
      - targets: ['10.0.0.1:9100', '10.0.0.2:9100', '10.0.0.3:9100']
