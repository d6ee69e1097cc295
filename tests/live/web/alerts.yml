# What `promtool test rules` plays with the alert rules of docs/operate; live_alerts.py puts the path of these in.
rule_files: [RULES]
evaluation_interval: 1m
tests:
  - name: two networks of different size, each in one piece
    interval: 1m
    input_series:
      - {series: 'p2p_info{job="a", instance="a1", network="shop", version="1"}', values: "1x30"}
      - {series: 'p2p_info{job="a", instance="a2", network="shop", version="1"}', values: "1x30"}
      - {series: 'p2p_info{job="a", instance="b1", network="game", version="2"}', values: "1x30"}
      - {series: 'p2p_peers{job="a", instance="a1"}', values: "50x30"}
      - {series: 'p2p_peers{job="a", instance="a2"}', values: "50x9 20x20"}
      - {series: 'p2p_peers{job="a", instance="b1"}', values: "3x30"}
    alert_rule_test:
      - {alertname: P2PSplit, eval_time: 9m, exp_alerts: []}
      - alertname: P2PSplit
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical, job: a, network: shop}
            exp_annotations: {summary: "The network shop is partitioned: some peers see far fewer members than others do"}
      - {alertname: P2PTwoVersions, eval_time: 30m, exp_alerts: []}

  - name: a peer that is cut off from all others, one that was so for a moment, and one with another warning
    interval: 1m
    input_series:
      - {series: 'p2p_ready{job="p", instance="cut"}', values: "1x30"}
      - {series: 'p2p_warning{job="p", instance="cut", code="alone"}', values: "0x9 1x20"}
      - {series: 'p2p_warning{job="p", instance="short", code="alone"}', values: "0x9 1 0x20"}
      - {series: 'p2p_warning{job="p", instance="other", code="clock"}', values: "0x9 1x20"}
    alert_rule_test:
      - {alertname: P2PAlone, eval_time: 9m, exp_alerts: []}
      - {alertname: P2PNotReady, eval_time: 13m, exp_alerts: []}
      - alertname: P2PAlone
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, job: p, instance: cut}
            exp_annotations: {summary: "cut is disconnected from all other peers"}

  - name: messages lost while a peer was away, known before it is asked for the first time, and one lost later
    interval: 1m
    input_series:
      - {series: 'p2p_gaps_total{job="p", instance="away"}', values: "0x4 _x30 1x40"}
      - {series: 'p2p_gaps_total{job="p", instance="later"}', values: "0x30 1x40"}
      - {series: 'p2p_gaps_total{job="p", instance="fine"}', values: "0x70"}
    alert_rule_test:
      - {alertname: P2PMessagesLost, eval_time: 20m, exp_alerts: []}
      - alertname: P2PMessagesLost
        eval_time: 38m
        exp_alerts:
          - exp_labels: {severity: critical, job: p, instance: away}
            exp_annotations:
              summary: "away has lost messages"
              description: "It was offline for longer than other peers retain messages."
          - exp_labels: {severity: critical, job: p, instance: later}
            exp_annotations:
              summary: "later has lost messages"
              description: "It was offline for longer than other peers retain messages."
      - {alertname: P2PMessagesLost, eval_time: 60m, exp_alerts: []}

  - name: a peer of any job that is down, and another program that is down
    interval: 1m
    input_series:
      - {series: 'up{job="shop", instance="a1"}', values: "1x9 0x30"}
      - {series: 'p2p_info{job="shop", instance="a1", network="shop", version="1"}', values: "1x9"}
      - {series: 'up{job="mail", instance="m1"}', values: "0x40"}
      - {series: 'process_open_fds{job="shop", instance="a1"}', values: "90x9"}
      - {series: 'process_max_fds{job="shop", instance="a1"}', values: "100x9"}
      - {series: 'process_open_fds{job="mail", instance="m1"}', values: "90x9"}
      - {series: 'process_max_fds{job="mail", instance="m1"}', values: "100x9"}
    alert_rule_test:
      - {alertname: P2PDown, eval_time: 5m, exp_alerts: []}
      - alertname: P2PDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: critical, job: shop, instance: a1}
            exp_annotations: {summary: "a1 is not responding"}
      - alertname: P2PDescriptors
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, job: shop, instance: a1}
            exp_annotations:
              summary: "a1 is close to its open file limit; raise LimitNOFILE"

  - name: failed scrapes do not revive an old gap or fork
    interval: 1m
    input_series:
      - {series: 'p2p_gaps_total{job="p", instance="once"}', values: "2x29 stale 2x60"}
      - {series: 'p2p_forks_total{job="p", instance="once"}', values: "2x29 stale 2x60"}
      - {series: 'p2p_gaps_total{job="p", instance="long"}', values: "2x14 stale _x20 2x60"}
    alert_rule_test:
      - {alertname: P2PMessagesLost, eval_time: 40m, exp_alerts: []}
      - {alertname: P2PTwoProcessesOneKey, eval_time: 40m, exp_alerts: []}

  - name: a peer restarts after a long outage, and counts as many new gaps as it had before
    interval: 1m
    input_series:
      - {series: 'p2p_gaps_total{job="p", instance="back"}', values: "1x14 stale _x20 1x60"}
      - {series: 'process_cpu_seconds_total{job="p", instance="back"}', values: "100+1x14 stale _x20 1+1x60"}
    alert_rule_test:
      - alertname: P2PMessagesLost
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: critical, job: p, instance: back}
            exp_annotations:
              summary: "back has lost messages"
              description: "It was offline for longer than other peers retain messages."
      - {alertname: P2PMessagesLost, eval_time: 60m, exp_alerts: []}

  - name: a peer whose unsent messages grow old, and one whose messages are soon confirmed
    interval: 1m
    input_series:
      - {series: 'p2p_unsent_seconds{job="p", instance="stuck"}', values: "0+60x15 0x10"}
      - {series: 'p2p_unsent_seconds{job="p", instance="busy"}', values: "2x25"}
    alert_rule_test:
      - {alertname: P2PUnsent, eval_time: 9m, exp_alerts: []}
      - alertname: P2PUnsent
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: p, instance: stuck}
            exp_annotations:
              summary: "stuck has messages that no other peer has confirmed for ten minutes"
              description: "They exist only on that machine. Run p2p doctor there, and check its network connection."
      - {alertname: P2PUnsent, eval_time: 17m, exp_alerts: []}

  - name: a followed folder that stays stale, and one whose update has failed for a moment
    interval: 1m
    input_series:
      - {series: 'p2p_follow_problem{job="p", instance="mirror", entry="1", code="fetch"}', values: "0x4 1x3 0x20"}
      - {series: 'p2p_follow_problem{job="p", instance="mirror", entry="2", code="stale"}', values: "0x4 1x25"}
    alert_rule_test:
      - {alertname: P2PFolderStale, eval_time: 8m, exp_alerts: []}
      - alertname: P2PFolderStale
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: p, instance: mirror, entry: "2", code: stale}
            exp_annotations:
              summary: "mirror has no current copy of followed folder 2: stale"
              description: "Run p2p doctor on that machine for the folder and the cause."
