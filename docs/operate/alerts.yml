# Alert rules for Prometheus, for any number of networks and jobs:
#   rule_files: [alerts.yml]
# If two networks have the same name, scrape them in separate jobs.
groups:
  - name: p2p
    rules:
      - alert: P2PWarning
        expr: max by (job, instance, code) (p2p_warning) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.code }}"
          description: "Run p2p doctor on that machine for details and advice."

      - alert: P2PDown
        # Matches any target that was a peer within the last week.
        expr: up == 0 and on (job, instance) last_over_time(p2p_info[1w])
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not responding"

      - alert: P2PNotReady
        expr: p2p_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has not joined its network"
          description: "Its disk may be full, or it may be refused or expelled. Run p2p doctor on that machine."

      - alert: P2PAlone
        # A disconnected peer still counts as ready, so P2PNotReady does not cover it.
        expr: max by (job, instance) (p2p_warning{code="alone"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is disconnected from all other peers"

      - alert: P2PSplit
        expr: |
          min by (job, network) (p2p_peers * on (job, instance) group_left (network) p2p_info)
            < 0.8 * max by (job, network) (p2p_peers * on (job, instance) group_left (network) p2p_info)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The network {{ $labels.network }} is partitioned: some peers see far fewer members than others do"

      - alert: P2PBehind
        expr: p2p_behind_seconds > 60
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is missing messages that other peers have"

      - alert: P2PMessagesLost
        # A peer that was offline for a long time may report a gap before its first scrape. A count is therefore new
        # unless the same process reported it earlier; a drop in CPU time reveals a restart. A plain
        # `offset` would find no earlier sample after a single failed scrape.
        expr: |
          increase(p2p_gaps_total[10m]) > 0
            or (p2p_gaps_total > 0 unless (
              p2p_gaps_total == last_over_time(p2p_gaps_total[1w] offset 10m)
                unless on (job, instance)
                  process_cpu_seconds_total < last_over_time(process_cpu_seconds_total[1w] offset 10m)
            ))
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost messages"
          description: "It was offline for longer than other peers retain messages."

      - alert: P2PTwoProcessesOneKey
        expr: |
          increase(p2p_forks_total[10m]) > 0
            or (p2p_forks_total > 0 unless (
              p2p_forks_total == last_over_time(p2p_forks_total[1w] offset 10m)
                unless on (job, instance)
                  process_cpu_seconds_total < last_over_time(process_cpu_seconds_total[1w] offset 10m)
            ))
        labels: {severity: critical}
        annotations:
          summary: "Two processes are using the same data directory, or copies of it"

      - alert: P2PCannotSend
        expr: p2p_waiting_messages > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is under backpressure: it broadcasts faster than the network accepts"

      - alert: P2PUnsent
        expr: p2p_unsent_seconds > 600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has messages that no other peer has confirmed for ten minutes"
          description: "They exist only on that machine. Run p2p doctor there, and check its network connection."

      - alert: P2PFolderStale
        expr: max by (job, instance, entry, code) (p2p_follow_problem) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no current copy of followed folder {{ $labels.entry }}: {{ $labels.code }}"
          description: "Run p2p doctor on that machine for the folder and the cause."

      - alert: P2PLinksEnd
        expr: sum by (job, instance) (rate(p2p_links_ended_total[10m])) > 1 or sum by (job, instance) (rate(p2p_refused_total[10m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Connections of {{ $labels.instance }} are frequently closed or refused"

      - alert: P2PKeepsTooLittle
        expr: p2p_log_span_seconds < 3600 and p2p_log_bytes > 200e6
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} retains messages for less than an hour"
          description: "A peer that is offline for longer will lose messages. See the retention settings in docs/reference/configuration.md."

      - alert: P2PDiskFull
        expr: predict_linear(p2p_disk_free_bytes[6h], 86400) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day"

      - alert: P2PSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(p2p_loop_lag_seconds_bucket[5m]))) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has an event loop lag above 1 s, and needs more CPU time"

      - alert: P2PClock
        expr: abs(p2p_clock_offset_seconds) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by more than 5 s"

      - alert: P2PDescriptors
        expr: process_open_fds > 0.8 * process_max_fds and on (job, instance) p2p_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is close to its open file limit; raise LimitNOFILE"

      - alert: P2PTwoVersions
        expr: count by (job, network) (count by (job, network, version) (p2p_info)) > 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "The network {{ $labels.network }} has run mixed versions for a day"
