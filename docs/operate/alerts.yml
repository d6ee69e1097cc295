# Alert rules for Prometheus, for any number of networks and jobs:
#   rule_files: [alerts.yml]
# Networks with the same name need a job of their own each.
groups:
  - name: p2p
    rules:
      - alert: P2PWarning
        expr: max by (job, instance, code) (p2p_warning) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.code }}"
          description: "p2p doctor, run there, says what it is and what to do."

      - alert: P2PDown
        # Whatever has been a peer within the last week.
        expr: up == 0 and on (job, instance) last_over_time(p2p_info[1w])
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      - alert: P2PNotReady
        expr: p2p_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not in its network"
          description: "Its disk may be full, or nobody lets it in: p2p doctor, run there, says why."

      - alert: P2PAlone
        # Such a peer is still ready: for itself it is the network.
        expr: max by (job, instance) (p2p_warning{code="alone"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost the connection to all other peers"

      - alert: P2PSplit
        expr: |
          min by (job, network) (p2p_peers * on (job, instance) group_left (network) p2p_info)
            < 0.8 * max by (job, network) (p2p_peers * on (job, instance) group_left (network) p2p_info)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The network {{ $labels.network }} is split: some peers know far fewer others than the rest"

      - alert: P2PBehind
        expr: p2p_behind_seconds > 60
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks messages that others have"

      - alert: P2PMessagesLost
        # A peer that was away for long may have lost messages before it is asked for the first time.
        # So a count is new unless the same process reported it earlier; a restart resets the CPU time. A plain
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
          description: "It was away for longer than others keep them."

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
          summary: "A data directory, or a copy of it, runs in two processes"

      - alert: P2PCannotSend
        expr: p2p_waiting_messages > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} says more than the network takes"

      - alert: P2PLinksEnd
        expr: sum by (job, instance) (rate(p2p_links_ended_total[10m])) > 1 or sum by (job, instance) (rate(p2p_refused_total[10m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Links of {{ $labels.instance }} end all the time"

      - alert: P2PKeepsTooLittle
        expr: p2p_log_span_seconds < 3600 and p2p_log_bytes > 200e6
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps messages for less than an hour"
          description: "A peer that is away for longer misses some: see retention in docs/reference/configuration.md."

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
          summary: "{{ $labels.instance }} has too little of a processor"

      - alert: P2PClock
        expr: abs(p2p_clock_offset_seconds) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong"

      - alert: P2PDescriptors
        expr: process_open_fds > 0.8 * process_max_fds and on (job, instance) p2p_info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has almost as many connections as it may have: see LimitNOFILE"

      - alert: P2PTwoVersions
        expr: count by (job, network) (count by (job, network, version) (p2p_info)) > 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "Two versions have run side by side in the network {{ $labels.network }} for a day"
