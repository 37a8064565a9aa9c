# Each alert fires for the cluster "bad" and stays quiet for "good", which is healthy or had only a brief fault.
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="leasehold-good"}', values: 1x90}
      - {series: 'up{job="leasehold-bad"}', values: 0x90}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x79 0 1x9}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdNoLeader",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'up{job="leasehold-good"}', values: 1x77 0x3}
      - {series: 'up{job="leasehold-bad"}', values: 1x60 0x30}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdProcessDown",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_shards{job="leasehold-good",state="unassigned"}', values: 4x90}
      - {series: 'leasehold_shards{job="leasehold-bad",state="unassigned"}', values: 4x90}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 0x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdShardsUnassigned",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_commits_total{job="leasehold-good",outcome="failed"}', values: 0x78 1x11}
      - {series: 'leasehold_commits_total{job="leasehold-bad",outcome="failed"}', values: 0+5x90}
      - {series: 'leasehold_commits_total{job="leasehold-good",outcome="applied"}', values: 0+5x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdManagerStoreFailing",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_standstills_total{job="leasehold-good"}', values: 0x77 1x12}
      - {series: 'leasehold_standstills_total{job="leasehold-bad"}', values: 0x60 1x9 2x19}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdManagerPaused",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  # "good" fails for two minutes. "bad" keeps failing, first in one call and then in another.
  - interval: 1m
    input_series:
      - {series: 'leasehold_campaign_failures_total{job="leasehold-good",call="join"}', values: 0x77 30 60x11}
      - {series: 'leasehold_campaign_failures_total{job="leasehold-good",call="observe"}', values: 0x90}
      - {series: 'leasehold_campaign_failures_total{job="leasehold-bad",call="keep_alive"}', values: 0x72 10+10x3 40x13}
      - {series: 'leasehold_campaign_failures_total{job="leasehold-bad",call="join"}', values: 0x76 10+10x13}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdCampaignFailing",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  # One restart of any kind is enough. That of "good" was long ago.
  - interval: 1m
    input_series:
      - {series: 'leasehold_actor_restarts_total{job="leasehold-good",actor="agent"}', values: 0x9 1x80}
      - {series: 'leasehold_actor_restarts_total{job="leasehold-good",actor="leader"}', values: 0x90}
      - {series: 'leasehold_actor_restarts_total{job="leasehold-bad",actor="executor_session"}', values: 0x77 1x12}
      - {series: 'leasehold_actor_restarts_total{job="leasehold-bad",actor="agent"}', values: 0x77 1x12}
      - {series: 'leasehold_actor_restarts_total{job="leasehold-bad",actor="leader"}', values: 0x77 1x12}
      - {series: 'leasehold_actor_restarts_total{job="leasehold-bad",actor="persistence"}', values: 0x77 1x12}
    promql_expr_test:
      - expr: count by (job, actor) (ALERTS{alertname="LeaseholdActorRestarted",alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{job="leasehold-bad",actor="executor_session"}', value: 1}
          - {labels: '{job="leasehold-bad",actor="agent"}', value: 1}
          - {labels: '{job="leasehold-bad",actor="leader"}', value: 1}
          - {labels: '{job="leasehold-bad",actor="persistence"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'leasehold_claim_mismatches_total{job="leasehold-good"}', values: 0x77 1x12}
      - {series: 'leasehold_claim_mismatches_total{job="leasehold-bad"}', values: 0+5x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdPushesLost",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_executor_lease_lapses_total{job="leasehold-good"}', values: 0x9 1x80}
      - {series: 'leasehold_executor_lease_lapses_total{job="leasehold-bad"}', values: 0x77 1x12}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdLeaseLapsed",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_executor_oplog_failures_total{job="leasehold-good",call="append"}', values: 0x78 1x11}
      - {series: 'leasehold_executor_oplog_failures_total{job="leasehold-bad",call="append"}', values: 0+5x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdOplogStoreFailing",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_executor_fenced_writes_total{job="leasehold-good"}', values: 0x78 50x11}
      - {series: 'leasehold_executor_fenced_writes_total{job="leasehold-bad"}', values: 0+5x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdWritesFenced",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_executor_archive_failures_total{job="leasehold-good",call="move"}', values: 0x77 1x12}
      - {series: 'leasehold_executor_archive_failures_total{job="leasehold-bad",call="move"}', values: 0+5x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdArchiveFailing",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_router_calls_total{job="leasehold-good",outcome="answered"}', values: 0+1000x90}
      - {series: 'leasehold_router_calls_total{job="leasehold-bad",outcome="answered"}', values: 0+100x90}
      - {series: 'leasehold_router_calls_total{job="leasehold-good",outcome="deadline"}', values: 0+5x90}
      - {series: 'leasehold_router_calls_total{job="leasehold-bad",outcome="deadline"}', values: 0+5x90}
      - {series: 'leasehold_router_calls_total{job="leasehold-good",outcome="rejected"}', values: 0+100x90}
      - {series: 'leasehold_router_calls_total{job="leasehold-good",outcome="quota_exhausted"}', values: 0+100x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdCallsFailing",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_forwarded_requests_total{job="leasehold-good",outcome="answered"}', values: 0+1000x90}
      - {series: 'leasehold_forwarded_requests_total{job="leasehold-good",outcome="UNREACHABLE"}', values: 0+5x90}
      - {series: 'leasehold_forwarded_requests_total{job="leasehold-good",outcome="INVALID_FIELD"}', values: 0+100x90}
      - {series: 'leasehold_forwarded_requests_total{job="leasehold-good",outcome="WRONG_OWNER"}', values: 0+100x90}
      - {series: 'leasehold_forwarded_requests_total{job="leasehold-bad",outcome="answered"}', values: 0+100x90}
      - {series: 'leasehold_forwarded_requests_total{job="leasehold-bad",outcome="UNREACHABLE"}', values: 0+5x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdForwardingFailing",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_gateway_connections_busy{job="leasehold-good"}', values: 7900x77 10000x12}
      - {series: 'leasehold_gateway_connections_limit{job="leasehold-good"}', values: 10000x90}
      - {series: 'leasehold_gateway_connections_busy{job="leasehold-bad"}', values: 3400x90}
      - {series: 'leasehold_gateway_connections_limit{job="leasehold-bad"}', values: 4096x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdPortNearlyFull",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_log_lines_dropped_total{job="leasehold-good"}', values: 0x9 1x80}
      - {series: 'leasehold_log_lines_dropped_total{job="leasehold-bad"}', values: 0x77 1x12}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdLogLinesDropped",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  # 13 days are left. "good" is then renewed to 15 days.
  - interval: 1m
    input_series:
      - {series: 'leasehold_certificate_expiry_timestamp_seconds{job="leasehold-good"}', values: 1123200x70 1296000x19}
      - {series: 'leasehold_certificate_expiry_timestamp_seconds{job="leasehold-bad"}', values: 1123200x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdCertificateExpiring",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_executors_unreachable{job="leasehold-good"}', values: 0x79 1 0x9}
      - {series: 'leasehold_executors_unreachable{job="leasehold-bad"}', values: 0x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdHostsUnreachable",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_shards_parked{job="leasehold-good"}', values: 0x79 1 0x9}
      - {series: 'leasehold_shards_parked{job="leasehold-bad"}', values: 0x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdShardsParked",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_shards_bad{job="leasehold-good"}', values: 0x79 1 0x9}
      - {series: 'leasehold_shards_bad{job="leasehold-bad"}', values: 0x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdBadShards",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_witness_riding_through{job="leasehold-good"}', values: 0x79 1 0x9}
      - {series: 'leasehold_witness_riding_through{job="leasehold-bad"}', values: 0x70 1x19}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdRidingThrough",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_problems{job="leasehold-good",sort="objects database failing"}', values: _x80 1 stale}
      - {series: 'leasehold_problems{job="leasehold-good",sort="another"}', values: 1x90}
      - {series: 'leasehold_problems{job="leasehold-bad",sort="objects database failing"}', values: _x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdObjectsDatabaseFailing",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_problems{job="leasehold-good",sort="turn stuck",kind="cart"}', values: _x80 1 stale}
      - {series: 'leasehold_problems{job="leasehold-good",sort="another",kind="cart"}', values: 1x90}
      - {series: 'leasehold_problems{job="leasehold-bad",sort="turn stuck",kind="cart"}', values: _x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job, kind) (ALERTS{alertname="LeaseholdTurnStuck",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad",kind="cart"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_problems{job="leasehold-good",sort="key held",kind="cart"}', values: _x80 1 stale}
      - {series: 'leasehold_problems{job="leasehold-good",sort="another",kind="cart"}', values: 1x90}
      - {series: 'leasehold_problems{job="leasehold-bad",sort="key held",kind="cart"}', values: _x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job, kind) (ALERTS{alertname="LeaseholdKeyHeld",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad",kind="cart"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_problems{job="leasehold-good",sort="alarm stopped",kind="cart"}', values: _x80 1 stale}
      - {series: 'leasehold_problems{job="leasehold-good",sort="another",kind="cart"}', values: 1x90}
      - {series: 'leasehold_problems{job="leasehold-bad",sort="alarm stopped",kind="cart"}', values: _x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job, kind) (ALERTS{alertname="LeaseholdAlarmFailing",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad",kind="cart"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_problems{job="leasehold-good",sort="timer failing",kind="cart"}', values: _x80 1 stale}
      - {series: 'leasehold_problems{job="leasehold-good",sort="another",kind="cart"}', values: 1x90}
      - {series: 'leasehold_problems{job="leasehold-bad",sort="timer failing",kind="cart"}', values: _x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job, kind) (ALERTS{alertname="LeaseholdMessageFailing",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad",kind="cart"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_problems{job="leasehold-good",sort="password refused"}', values: _x80 1 stale}
      - {series: 'leasehold_problems{job="leasehold-good",sort="another"}', values: 1x90}
      - {series: 'leasehold_problems{job="leasehold-bad",sort="password refused"}', values: _x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdPasswordRefused",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_problems{job="leasehold-good",sort="messages held"}', values: _x80 1 stale}
      - {series: 'leasehold_problems{job="leasehold-good",sort="another"}', values: 1x90}
      - {series: 'leasehold_problems{job="leasehold-bad",sort="messages held"}', values: _x70 1x19}
      - {series: 'leasehold_problems{job="leasehold-bad",sort="alarms held"}', values: _x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdWorkHeld",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 2}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_problems{job="leasehold-good",sort="deliveries late"}', values: _x80 1 stale}
      - {series: 'leasehold_problems{job="leasehold-good",sort="another"}', values: 1x90}
      - {series: 'leasehold_problems{job="leasehold-bad",sort="deliveries late"}', values: _x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdDeliveriesLate",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_problems{job="leasehold-good",sort="table failing"}', values: _x80 1 stale}
      - {series: 'leasehold_problems{job="leasehold-good",sort="another"}', values: 1x90}
      - {series: 'leasehold_problems{job="leasehold-bad",sort="table failing"}', values: _x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdTableFailing",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'leasehold_problems{job="leasehold-good",sort="task waiting",kind="chat"}', values: _x80 1 stale}
      - {series: 'leasehold_problems{job="leasehold-good",sort="another"}', values: 1x90}
      - {series: 'leasehold_problems{job="leasehold-bad",sort="task waiting",kind="chat"}', values: _x70 1x19}
      - {series: 'leasehold_is_leader{job="leasehold-good"}', values: 1x90}
      - {series: 'leasehold_is_leader{job="leasehold-bad"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="LeaseholdTaskWaiting",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="leasehold-bad"}', value: 1}]
