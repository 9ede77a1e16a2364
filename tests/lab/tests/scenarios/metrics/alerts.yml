# promtool test rules: each alert of examples/prometheus-alerts.yml comes when it should, and not before.
rule_files: [../../../../../examples/prometheus-alerts.yml]
evaluation_interval: 30s
tests:
  - name: all is well
    interval: 30s
    input_series:
      - {series: 'up{job="weft", instance="h1:9783"}', values: 1x60}
      - {series: 'weft_peer_up{instance="h1:9783", peer="h2"}', values: 1x60}
      - {series: 'weft_peer_loss_ratio{instance="h1:9783", peer="h2"}', values: 0.02x60}
      - {series: 'weft_service_backends{instance="h1:9783", service="web", state="ready"}', values: 1x60}
      - {series: 'weft_service_backends{instance="h1:9783", service="web", state="failing"}', values: 1x60}
      # Another program of h1 has it, and h2 answers.
      - {series: 'weft_published_port_up{instance="h1:9783", service="web", port="80/tcp"}', values: 0x60}
      - {series: 'weft_published_port_up{instance="h2:9783", service="web", port="80/tcp"}', values: 1x60}
      - {series: 'weft_network_addresses{instance="h1:9783", network="blue"}', values: 100x60}
      - {series: 'weft_network_used_addresses{instance="h1:9783", network="blue"}', values: 90x60}
      - {series: 'weft_service_state{instance="h1:9783", service="shop/db", state="ok"}', values: 1x60}
      - {series: 'weft_service_state{instance="h1:9783", service="shop/web", state="changing"}', values: 1x60}
      - {series: 'weft_service_state{instance="h1:9783", service="old/web", state="off"}', values: 1x60}
    alert_rule_test:
      - {eval_time: 25m, alertname: WeftServiceDown}
      - {eval_time: 25m, alertname: WeftServiceDegraded}
      - {eval_time: 25m, alertname: WeftDaemonDown}
      - {eval_time: 25m, alertname: WeftPeerDown}
      - {eval_time: 25m, alertname: WeftPeerLossy}
      - {eval_time: 25m, alertname: WeftServiceNotReady}
      - {eval_time: 25m, alertname: WeftPublishedPortDown}
      - {eval_time: 25m, alertname: WeftNetworkNearlyFull}
      - {eval_time: 25m, alertname: WeftWarning}

  - name: an application fails
    interval: 30s
    input_series:
      - {series: 'weft_service_state{instance="h1:9783", service="shop/db", state="stopped"}', values: 1x20}
      - {series: 'weft_service_state{instance="h2:9783", service="shop/db", state="stopped"}', values: 1x20}
      - {series: 'weft_service_state{instance="h1:9783", service="shop/web", state="outdated"}', values: 1x20}
    alert_rule_test:
      - {eval_time: 2m, alertname: WeftServiceDegraded}
      - eval_time: 2m
        alertname: WeftServiceDown
        exp_alerts:
          - exp_labels: {severity: critical, service: shop/db, state: stopped}
            exp_annotations: {summary: "shop/db does not work: stopped (weft service inspect shop/db)"}
      - eval_time: 6m
        alertname: WeftServiceDegraded
        exp_alerts:
          - exp_labels: {severity: warning, service: shop/web, state: outdated}
            exp_annotations: {summary: "shop/web is outdated (weft service inspect shop/web)"}

  - name: a host is gone
    interval: 30s
    input_series:
      - {series: 'up{job="weft", instance="h2:9783"}', values: 1x3 0x20}
      - {series: 'up{job="another", instance="h2:9100"}', values: 0x23}
      - {series: 'weft_peer_up{instance="h1:9783", peer="h2"}', values: 1x3 0x20}
    alert_rule_test:
      - {eval_time: 3m, alertname: WeftDaemonDown}
      - eval_time: 5m
        alertname: WeftDaemonDown
        exp_alerts:
          - exp_labels: {severity: critical, job: weft, instance: "h2:9783"}
            exp_annotations: {summary: "no answer from weft on h2:9783"}
      - eval_time: 5m
        alertname: WeftPeerDown
        exp_alerts:
          - exp_labels: {severity: critical, instance: "h1:9783", peer: h2}
            exp_annotations: {summary: "h1:9783 gets no answer from h2 (weft path h2)"}

  - name: nobody serves
    interval: 30s
    input_series:
      - {series: 'weft_service_backends{instance="h1:9783", service="web", state="ready"}', values: 0x20}
      - {series: 'weft_service_backends{instance="h1:9783", service="web", state="failing"}', values: 2x20}
      - {series: 'weft_published_port_up{instance="h1:9783", service="web", port="80/tcp"}', values: 0x20}
      - {series: 'weft_published_port_up{instance="h2:9783", service="web", port="80/tcp"}', values: 0x20}
    alert_rule_test:
      - eval_time: 2m
        alertname: WeftServiceNotReady
        exp_alerts:
          - exp_labels: {severity: critical, service: web}
            exp_annotations: {summary: "no backend of service web is ready (weft service inspect web)"}
      - {eval_time: 4m, alertname: WeftPublishedPortDown}
      - eval_time: 6m
        alertname: WeftPublishedPortDown
        exp_alerts:
          - exp_labels: {severity: critical, service: web, port: 80/tcp}
            exp_annotations: {summary: "no host serves port 80/tcp of service web (weft service inspect web)"}

  - name: what gets worse
    interval: 30s
    input_series:
      - {series: 'weft_peer_loss_ratio{instance="h1:9783", peer="h2"}', values: 0.25x60}
      - {series: 'weft_network_addresses{instance="h1:9783", network="blue"}', values: 100x60}
      - {series: 'weft_network_used_addresses{instance="h1:9783", network="blue"}', values: 91x60}
      - {series: 'weft_warnings{instance="h1:9783", code="name-shared"}', values: 1x60}
    alert_rule_test:
      - eval_time: 11m
        alertname: WeftPeerLossy
        exp_alerts:
          - exp_labels: {severity: warning, instance: "h1:9783", peer: h2}
            exp_annotations: {summary: "25% packet loss from h1:9783 to h2 (weft path h2)"}
      - eval_time: 11m
        alertname: WeftNetworkNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, network: blue}
            exp_annotations: {summary: "network blue is nearly full (weft network ls)"}
      - eval_time: 16m
        alertname: WeftWarning
        exp_alerts:
          - exp_labels: {severity: warning, instance: "h1:9783", code: name-shared}
            exp_annotations: {summary: "h1:9783 reports the warning name-shared (weft status)"}
