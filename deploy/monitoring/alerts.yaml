# Prometheus alert rules. docs/operate/runbook.md#alerts says what to do about each.
# Scrape all processes of one cluster as one job whose name contains "leasehold".
groups:
  - name: leasehold
    rules:
      - alert: LeaseholdNoLeader
        expr: count by (job) (up{job=~".*leasehold.*"}) unless on (job) (leasehold_is_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No manager leads.
          runbook: Check that units or managers run, and that PostgreSQL has a primary that can commit. With etcd, check its quorum.

      - alert: LeaseholdProcessDown
        expr: up{job=~".*leasehold.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A process does not answer scrapes.
          runbook: Read its log. Exit codes 77 and 78 need an operator.

      - alert: LeaseholdShardsUnassigned
        expr: leasehold_shards{state="unassigned"} > 0 and on (job, instance) (leasehold_is_leader == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Shards have no owner.
          runbook: Run shard-manager status, then start or undrain an executor.

      - alert: LeaseholdHostsUnreachable
        expr: leasehold_executors_unreachable > 0 and on (job, instance) (leasehold_is_leader == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Gateways cannot reach an executor.
          runbook: Run shard-manager status. Check the address that the executor listens on, and the network from the gateways.

      - alert: LeaseholdShardsParked
        expr: leasehold_shards_parked > 0 and on (job, instance) (leasehold_is_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Shards are parked, and their calls fail.
          runbook: Run shard-manager status. Repair what crashes the executors, then run shard-manager unpark SHARD.

      - alert: LeaseholdBadShards
        expr: leasehold_shards_bad > 0 and on (job, instance) (leasehold_is_leader == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Shards fail to load on executors that load others.
          runbook: Run shard-manager explain SHARD for the errors, and repair its data.

      - alert: LeaseholdObjectsDatabaseFailing
        expr: >-
          max by (job) (leasehold_problems{sort="objects database failing"}
          and on (job, instance) (leasehold_is_leader == 1)) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Executors cannot reach the database of objects.
          runbook: Run shard-manager status for the error. Bring the database back up, or repair the network path to it.

      - alert: LeaseholdTurnStuck
        expr: >-
          max by (job, sort, kind) (leasehold_problems{sort="turn stuck"}
          and on (job, instance) (leasehold_is_leader == 1)) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A turn holds up its key.
          runbook: Run shard-manager status for the key, and then shard-manager objects show KIND KEY. Draining or restarting the owner cancels the turn.

      - alert: LeaseholdKeyHeld
        expr: >-
          max by (job, sort, kind) (leasehold_problems{sort="key held"}
          and on (job, instance) (leasehold_is_leader == 1)) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The code of one key has stopped processes, and is refused.
          runbook: Run shard-manager status to see where it has stopped. Fix the cause, then run shard-manager objects retry KIND KEY.

      - alert: LeaseholdAlarmFailing
        expr: >-
          max by (job, sort, kind) (leasehold_problems{sort=~"alarm failing|alarm stopped"}
          and on (job, instance) (leasehold_is_leader == 1)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: An object's alarm keeps failing, or is stopped.
          runbook: Run shard-manager status for the key, read the owner's log and fix the cause. Then run shard-manager objects retry KIND KEY, or drop the alarm.

      - alert: LeaseholdMessageFailing
        expr: >-
          max by (job, sort, kind) (leasehold_problems{sort=~"message failing|timer failing|task failing|task failed|message backlog"}
          and on (job, instance) (leasehold_is_leader == 1)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: An object's message, timer or task keeps failing, or its backlog is full.
          runbook: Run shard-manager status for the key, and shard-manager objects show KIND KEY for the error. Fix the cause, or drop the message.

      - alert: LeaseholdTableFailing
        expr: >-
          max by (job, sort) (leasehold_problems{sort=~"table failing|table fill paused|row refused"}
          and on (job, instance) (leasehold_is_leader == 1)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: One of your own tables cannot be written, or lacks rows.
          runbook: Run shard-manager status for the table and the cause.

      - alert: LeaseholdPasswordRefused
        expr: >-
          max by (job, sort) (leasehold_problems{sort="password refused"}
          and on (job, instance) (leasehold_is_leader == 1)) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The database refuses the password, and gives no new session.
          runbook: Put the right password into the passfile, or restart with it.

      - alert: LeaseholdWorkHeld
        expr: >-
          max by (job, sort) (leasehold_problems{sort=~"messages held|tasks held|alarms held"}
          and on (job, instance) (leasehold_is_leader == 1)) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A method's messages, a task or a kind's alarms are held, because they end processes.
          runbook: Deploy a fix, then run the command that shard-manager status prints.

      - alert: LeaseholdDeliveriesLate
        expr: >-
          max by (job, sort) (leasehold_problems{sort="deliveries late"}
          and on (job, instance) (leasehold_is_leader == 1)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A method's messages keep waiting.
          runbook: Run shard-manager status for the method. Make it faster, or add executors.

      - alert: LeaseholdTaskWaiting
        expr: >-
          max by (job, sort, kind) (leasehold_problems{sort="task waiting"}
          and on (job, instance) (leasehold_is_leader == 1)) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A task keeps waiting after crashes, or for a quota, an owner, the database or the CPU.
          runbook: Run shard-manager status for the task and the cause.

      - alert: LeaseholdRidingThrough
        expr: max by (job) (leasehold_witness_riding_through) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Executors keep their shards only through the witnesses.
          runbook: Bring the managers' database back up, or repair the network path to the leader, before witness.ride_through ends. Do not restart units or executors. Keep a majority of the managers running.

      - alert: LeaseholdManagerStoreFailing
        expr: increase(leasehold_commits_total{outcome="failed"}[2m]) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: The manager cannot write to its store.
          runbook: Free space or make the store writable. Do not restart managers while etcd is full.

      - alert: LeaseholdManagerPaused
        expr: increase(leasehold_standstills_total[30m]) >= 2
        labels: {severity: warning}
        annotations:
          summary: A manager keeps pausing for more than half a lease.
          runbook: Give it CPU and memory. Look for swapping and VM pauses.

      # A stuck manager fails a call every few seconds. A standby that only waits for its turn fails none.
      - alert: LeaseholdCampaignFailing
        expr: sum without (call) (increase(leasehold_campaign_failures_total[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A manager keeps failing in the election, and may be unable to take over.
          runbook: Its log quotes the error. Check its network path to etcd or PostgreSQL, and its credentials.

      - alert: LeaseholdActorRestarted
        expr: increase(leasehold_actor_restarts_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: An actor failed and was restarted. The label actor names its kind.
          runbook: Search the process's log for "an actor failed". Fix the panic if it is in your agent type, and otherwise report it.

      - alert: LeaseholdPushesLost
        expr: increase(leasehold_claim_mismatches_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Assignments do not reach executors.
          runbook: Check the network between the executors and the leader. Managers must reach each agent executor at its executor.address.

      - alert: LeaseholdLeaseLapsed
        expr: increase(leasehold_executor_lease_lapses_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: An executor lost its lease.
          runbook: Check its CPU and its network path to the leader.

      - alert: LeaseholdOplogStoreFailing
        expr: sum without (call) (increase(leasehold_executor_oplog_failures_total[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: An executor cannot use the oplog store.
          runbook: Bring the oplog store's server back up, or free space on it. The executor's log quotes the error.

      - alert: LeaseholdWritesFenced
        expr: increase(leasehold_executor_fenced_writes_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Storage keeps rejecting writes as stale.
          runbook: Look for two clusters that share a namespace and a database of objects, or a name and an oplog store.

      - alert: LeaseholdArchiveFailing
        expr: sum without (call) (increase(leasehold_executor_archive_failures_total[15m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Old entries are not being archived.
          runbook: The executor's log names the object, the error and the fix.

      - alert: LeaseholdCallsFailing
        expr: >-
          sum by (job) (rate(leasehold_router_calls_total{outcome=~"refused|deadline"}[5m]))
          / sum by (job) (rate(leasehold_router_calls_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: More than 1% of calls fail.
          runbook: Run shard-manager status. The label reason of leasehold_router_retries_total names the errors.

      # INVALID_FIELD is the caller's mistake. WRONG_OWNER sends the caller to an owner that has no tunnel.
      - alert: LeaseholdForwardingFailing
        expr: >-
          sum by (job) (rate(leasehold_forwarded_requests_total{outcome!~"answered|INVALID_FIELD|WRONG_OWNER"}[5m]))
          / sum by (job) (rate(leasehold_forwarded_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: More than 1% of forwarded requests fail.
          runbook: Run shard-manager status and check the owners' tunnels. The metric's label outcome names the error.

      - alert: LeaseholdPortNearlyFull
        expr: leasehold_gateway_connections_busy / leasehold_gateway_connections_limit > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than 80% of a gateway's connections are in use.
          runbook: Add a unit or a gateway, or raise the limit of open files and limits.connections.

      - alert: LeaseholdLogLinesDropped
        expr: increase(leasehold_log_lines_dropped_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A process is dropping log lines.
          runbook: Unblock the log collector or lower log.level.

      - alert: LeaseholdCertificateExpiring
        expr: leasehold_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A certificate expires within 14 days.
          runbook: Renew the file that the label setting names. If you have, the log says why it was not reloaded.
