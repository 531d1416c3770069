# Prometheus alert rules. Scrape each cluster in its own job, with a name that starts with "colloid".
# Every cell reports the whole cluster, so the rules combine the cells' views into one alert.
groups:
  - name: colloid
    rules:
      - alert: ColloidMeshdDown
        expr: colloid_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "meshd on {{ $labels.instance }} does not respond."
          description: "Start with `systemctl status colloid-meshd`."

      - alert: ColloidExporterDown
        expr: up{job=~"colloid.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: "Start with `systemctl status colloid-metrics`."

      - alert: ColloidCellDown
        expr: avg by (job, cell, host) (colloid_cell_up) <= 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Cell {{ $labels.host }} does not respond to other cells."
          description: "Start with `colloid cells`."

      - alert: ColloidNeedsOperator
        expr: max by (job) (colloid_needs_human) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has a conflict or a critical alarm."
          description: "Run `colloid status` on a cell where colloid_needs_human is 1."

      - alert: ColloidDiskFull
        expr: max by (job, cell, host) (colloid_cell_disk_ratio) > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.host }} is more than 90% full."
          description: "Start with `df /var/lib/colloid`."

      - alert: ColloidWorkloadDown
        expr: |
          min by (job, workload) (colloid_workload_missing{workload!~"job[.].*"}) > 0
          and max by (job, workload) (colloid_workload_serving) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No replica of {{ $labels.workload }} is serving."
          description: "Start with `colloid explain {{ $labels.workload }}`."

      - alert: ColloidReplicasMissing
        expr: min by (job, workload) (colloid_workload_missing{workload!~"job[.].*"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.workload }} has too few replicas."
          description: "Start with `colloid explain {{ $labels.workload }}`."

      - alert: ColloidWorkloadRestarting
        expr: sum by (job, workload) (increase(colloid_instance_restarts_total[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.workload }} keeps restarting."
          description: "Start with `colloid logs {{ $labels.workload }}`."

      - alert: ColloidJobFailed
        expr: max by (job, workload) (colloid_workload_state{workload=~"job[.].*", state="failed"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.workload }} has failed."
          description: "Start with `colloid logs {{ $labels.workload }}`."

      - alert: ColloidRolloutFailed
        expr: max by (job, workload) (colloid_workload_state{state=~"held|stalled"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The update of {{ $labels.workload }} failed."
          description: "Start with `colloid releases status {{ $labels.workload }}`."

      - alert: ColloidVolumeUnavailable
        expr: max by (job, volume) (colloid_volume_state{state=~"unavailable|conflict"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Volume {{ $labels.volume }} is unavailable or in conflict."
          description: "Start with `colloid volumes`."

      - alert: ColloidVolumeDegraded
        expr: max by (job, volume) (colloid_volume_state{state=~"degraded|behind"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Volume {{ $labels.volume }} has too few current replicas."
          description: "Start with `colloid volumes`."

      - alert: ColloidVIPDown
        expr: max by (job, vip) (colloid_vip_announced) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No gateway announces {{ $labels.vip }}."
          description: "Start with `colloid network vips`."

      - alert: ColloidBGPSessionDown
        expr: colloid_bgp_session_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no BGP session with {{ $labels.peer }}."
          description: "Start with `colloid network vips`."

      - alert: ColloidEdgeDown
        expr: max by (job, cell, host) (colloid_ingress_edge_up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The edge {{ $labels.host }} is down."
          description: "Start with `colloid network ingress`."

      - alert: ColloidRouteDown
        expr: colloid_ingress_endpoints{state="routing"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.route }} has no endpoint on {{ $labels.instance }}."
          description: "Start with `colloid network ingress`."

      - alert: ColloidRouteErrors
        expr: |
          sum by (job, route) (rate(colloid_ingress_responses_total{class="5xx"}[5m]))
          / sum by (job, route) (rate(colloid_ingress_responses_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of the requests to {{ $labels.route }} fail."
          description: "Start with `colloid network ingress`."

      - alert: ColloidCertificateFailing
        expr: max by (job, route) (colloid_ingress_certificate_failing) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.route }} cannot be issued or renewed."
          description: "Start with `colloid network ingress`."

      - alert: ColloidCertificateExpiring
        expr: min by (job, route) (colloid_ingress_certificate_expiry_timestamp_seconds) - time() < 86400
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.route }} is missing or expires within a day."
          description: "Start with `colloid network ingress`."
