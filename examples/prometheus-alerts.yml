# Alerts for weft's metrics (weft up --metrics ADDR:PORT). Add this file to rule_files in prometheus.yml, and name the
# job weft:
#
#   scrape_configs:
#     - job_name: weft
#       static_configs: [{targets: ["192.0.2.11:9783", "192.0.2.12:9783"]}]
groups:
  - name: weft
    rules:
      - alert: WeftDaemonDown
        expr: up{job="weft"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "no answer from weft on {{ $labels.instance }}"
      - alert: WeftPeerDown
        expr: weft_peer_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} gets no answer from {{ $labels.peer }} (weft path {{ $labels.peer }})"
      - alert: WeftPeerLossy
        expr: weft_peer_loss_ratio > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} packet loss from {{ $labels.instance }} to {{ $labels.peer }} (weft path {{ $labels.peer }})"
      - alert: WeftServiceDown
        expr: max by (service, state) (weft_service_state{state=~"down|crash-loop|stopped"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.service }} does not work: {{ $labels.state }} (weft service inspect {{ $labels.service }})"
      - alert: WeftServiceDegraded
        expr: max by (service, state) (weft_service_state{state=~"degraded|outdated|unknown"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.service }} is {{ $labels.state }} (weft service inspect {{ $labels.service }})"
      - alert: WeftServiceNotReady
        expr: max by (service) (weft_service_backends{state="ready"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "no backend of service {{ $labels.service }} is ready (weft service inspect {{ $labels.service }})"
      - alert: WeftPublishedPortDown
        expr: max by (service, port) (weft_published_port_up) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "no host serves port {{ $labels.port }} of service {{ $labels.service }} (weft service inspect {{ $labels.service }})"
      - alert: WeftNetworkNearlyFull
        expr: max by (network) (weft_network_used_addresses / weft_network_addresses) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "network {{ $labels.network }} is nearly full (weft network ls)"
      - alert: WeftWarning
        expr: weft_warnings > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports the warning {{ $labels.code }} (weft status)"
