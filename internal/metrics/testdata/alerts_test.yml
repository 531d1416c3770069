# The cluster is healthy for 90 minutes, and then everything fails. Each alert must fire once, and only then.
rule_files: [../../../packaging/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: colloid_up{job="colloid"}
        values: 1+0x90 0+0x90
      - series: up{job="colloid"}
        values: 1+0x90 0+0x90
      - series: colloid_cell_up{job="colloid", cell="1"}
        values: 1+0x90 0+0x90
      - series: colloid_needs_human{job="colloid"}
        values: 0+0x90 1+0x90
      - series: colloid_cell_disk_ratio{job="colloid", cell="1"}
        values: 0.5+0x90 0.95+0x90
      - series: colloid_workload_missing{job="colloid", workload="spread.web"}
        values: 0+0x90 2+0x90
      - series: colloid_workload_serving{job="colloid", workload="spread.web"}
        values: 2+0x90 0+0x90
      - series: colloid_workload_state{job="colloid", workload="spread.web", state="held"}
        values: _x90 1+0x90
      - series: colloid_volume_state{job="colloid", volume="a", state="unavailable"}
        values: _x90 1+0x90
      - series: colloid_volume_state{job="colloid", volume="b", state="degraded"}
        values: _x90 1+0x90
      - series: colloid_vip_announced{job="colloid", vip="192.0.2.1"}
        values: 1+0x90 0+0x90
      - series: colloid_bgp_session_up{job="colloid"}
        values: 1+0x90 0+0x90
      - series: colloid_ingress_endpoints{job="colloid", state="routing"}
        values: 2+0x90 0+0x90
      - series: colloid_ingress_responses_total{job="colloid", class="2xx"}
        values: 0+10x90 900+0x90
      - series: colloid_ingress_responses_total{job="colloid", class="5xx"}
        values: 0+0x90 0+10x90
      - series: colloid_ingress_certificate_failing{job="colloid"}
        values: 0+0x90 1+0x90
      - series: colloid_ingress_certificate_expiry_timestamp_seconds{job="colloid"}
        values: 9000000+0x90 50000+0x90
      - series: colloid_ingress_edge_up{job="colloid"}
        values: 1+0x90 0+0x90
      - series: colloid_instance_restarts_total{job="colloid", workload="spread.web"}
        values: 5+0x90 5+2x90
      - series: colloid_workload_state{job="colloid", workload="job.backup", state="failed"}
        values: _x90 1+0x90
      # A second cell's view, and a completed job.
      - series: colloid_needs_human{job="colloid", instance="second"}
        values: 0+0x90 1+0x90
      - series: colloid_cell_up{job="colloid", cell="1", instance="second"}
        values: 1+0x90 0+0x90
      - series: colloid_workload_missing{job="colloid", workload="job.done"}
        values: 0+0x180
      - series: colloid_workload_serving{job="colloid", workload="job.done"}
        values: 0+0x180
    promql_expr_test:
      - {expr: ALERTS, eval_time: 80m, exp_samples: []}
      - expr: count(count by (alertname) (ALERTS{alertstate="firing"}) == 1)
        eval_time: 170m
        exp_samples: [{value: 19}]
