# Unit tests of deploy/alerts.yml, for "promtool test rules". They cover the rules that join several
# series or have a "for" duration, with cases that must fire and cases that must not. A sample goes
# stale after five minutes, so no interval is longer than that.
rule_files: [../../deploy/alerts.yml]
evaluation_interval: 1m

tests:
  - name: a disk that fills, and one that does not
    interval: 4m
    input_series:
      - {series: 'authd_disk_free_bytes{instance="a",job="authd"}', values: '10000000000-20000000x150'}
      - {series: 'authd_disk_reserve_bytes{instance="a",job="authd"}', values: '1000000000x150'}
      - {series: 'authd_disk_free_bytes{instance="b",job="authd"}', values: '10000000000x150'}
      - {series: 'authd_disk_reserve_bytes{instance="b",job="authd"}', values: '1000000000x150'}
    alert_rule_test:
      - eval_time: 9h
        alertname: AuthdDiskFillingUp
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, job: authd}
            exp_annotations: {summary: a will be low on disk space within a day, runbook: disk_failing}

  - name: a node and an agent lose log lines for a moment
    interval: 1m
    input_series:
      - {series: 'authd_log_lines_dropped_total{instance="a"}', values: '0x10 1x70'}
      - {series: 'authd_log_lines_dropped_total{instance="b"}', values: '0x81'}
      - {series: 'authd_agent_log_lines_dropped_total{instance="mx1"}', values: '0x10 1x70'}
    alert_rule_test:
      - eval_time: 15m
        alertname: AuthdLogLinesDropped
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a is losing log lines", runbook: Log lines are lost}
          - exp_labels: {severity: warning, instance: mx1}
            exp_annotations: {summary: "mx1 is losing log lines", runbook: Log lines are lost}
      - {eval_time: 75m, alertname: AuthdLogLinesDropped, exp_alerts: []}

  - name: an admin token is added on one of two nodes
    interval: 1m
    input_series:
      - {series: 'authd_api_admin_tokens_added_total{instance="a",job="authd"}', values: '0x10 1x40'}
      - {series: 'authd_api_admin_tokens_added_total{instance="b",job="authd"}', values: '3x50'}
    alert_rule_test:
      - {eval_time: 10m, alertname: AuthdAdminTokenAdded, exp_alerts: []}
      - eval_time: 12m
        alertname: AuthdAdminTokenAdded
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: an admin token was added on a, runbook: An admin token was added}
      - {eval_time: 30m, alertname: AuthdAdminTokenAdded, exp_alerts: []}

  - name: repeated invalid tokens, one role error, and requests without a token
    interval: 1m
    input_series:
      - {series: 'authd_api_auth_failures_total{instance="a",reason="invalid_token"}', values: '0+5x20'}
      - {series: 'authd_api_auth_failures_total{instance="a",reason="insufficient_role"}', values: '0x5 2x15'}
      - {series: 'authd_api_auth_failures_total{instance="a",reason="no_token"}', values: '0+500x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: AuthdAuthFailures
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: invalid_token}
            exp_annotations: {summary: a is rejecting many access tokens (invalid_token), runbook: Requests fail}

  - name: agents that reach no node
    interval: 1m
    input_series: # time starts at 0
      - {series: 'authd_agent_last_reply_timestamp_seconds{instance="mx-1"}', values: '0+60x60'}
      - {series: 'authd_agent_last_reply_timestamp_seconds{instance="mx-2"}', values: '0+60x20 1200x40'}
      - {series: 'authd_agent_key_unavailable_total{instance="mx-1"}', values: '7x60'}
      - {series: 'authd_agent_key_unavailable_total{instance="mx-2"}', values: '0x30 1+1x30'}
    alert_rule_test:
      - {eval_time: 22m, alertname: AuthdAgentOutOfSync, exp_alerts: []}
      - eval_time: 27m # well before authd revokes a key that the agent may still have
        alertname: AuthdAgentOutOfSync
        exp_alerts:
          - exp_labels: {severity: warning, instance: mx-2}
            exp_annotations:
              summary: "the agent on mx-2 is not receiving key updates: its mail server keeps signing with cached keys for at most seven days"
              runbook: signer_failing
      - eval_time: 40m
        alertname: AuthdAgentKeysUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, instance: mx-2}
            exp_annotations:
              summary: "the agent on mx-2 has no valid keys: mail is deferred"
              runbook: signer_failing

  - name: a refused token pages, unless a lagging node only takes a moment to learn of it
    interval: 1m
    input_series:
      - {series: 'authd_agent_token_refused{instance="mx-1"}', values: '0x12 1 0x10'}
      - {series: 'authd_agent_token_refused{instance="mx-2"}', values: '0x10 1x5 0x10'}
    alert_rule_test:
      - eval_time: 13m
        alertname: AuthdAgentTokenRefused
        exp_alerts:
          - exp_labels: {severity: critical, instance: mx-2}
            exp_annotations:
              summary: "the nodes refuse the token of the agent on mx-2: its mail server defers all mail, or gets no new keys"
              runbook: signer_failing
      - {eval_time: 18m, alertname: AuthdAgentTokenRefused, exp_alerts: []}

  - name: of 30 domains, deleting 8 does not fire, and deleting 10 does
    interval: 1m
    input_series:
      - {series: 'authd_api_domains_deleted_total{instance="a"}', values: '0x70 8x70 18x20'}
      - {series: 'authd_domains{instance="a",state="verified"}', values: '38x70 30x70 20x20'}
      - {series: 'authd_domains{instance="b",state="verified"}', values: '38x70 30x70 20x20'}
      - {series: 'authd_domains{instance="a",state="pending"}', values: '5000x160'}
    alert_rule_test:
      - {eval_time: 80m, alertname: AuthdManyDomainsDeleted, exp_alerts: []}
      - eval_time: 150m
        alertname: AuthdManyDomainsDeleted
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "many domains were deleted within an hour: their mail is deferred"
              runbook: A change was a mistake

  - name: of 500 domains, deleting 45 does not fire, and deleting 55 does
    interval: 1m
    input_series:
      - {series: 'authd_api_domains_deleted_total{instance="a"}', values: '0x70 45x70 100x20'}
      - {series: 'authd_domains{instance="a",state="verified"}', values: '545x70 500x70 445x20'}
      - {series: 'authd_domains{instance="b",state="verified"}', values: '545x70 500x70 445x20'}
      - {series: 'authd_domains{instance="a",state="pending"}', values: '5000x160'}
    alert_rule_test:
      - {eval_time: 80m, alertname: AuthdManyDomainsDeleted, exp_alerts: []}
      - eval_time: 150m
        alertname: AuthdManyDomainsDeleted
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "many domains were deleted within an hour: their mail is deferred"
              runbook: A change was a mistake

  - name: of 100000 domains, deleting 85 does not fire, and deleting 95 does
    interval: 1m
    input_series:
      - {series: 'authd_api_domains_deleted_total{instance="a"}', values: '0x70 85x70 180x20'}
      - {series: 'authd_domains{instance="a",state="verified"}', values: '100085x70 100000x70 99905x20'}
      - {series: 'authd_domains{instance="b",state="verified"}', values: '100085x70 100000x70 99905x20'}
      - {series: 'authd_domains{instance="a",state="pending"}', values: '5000x160'}
    alert_rule_test:
      - {eval_time: 80m, alertname: AuthdManyDomainsDeleted, exp_alerts: []}
      - eval_time: 150m
        alertname: AuthdManyDomainsDeleted
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "many domains were deleted within an hour: their mail is deferred"
              runbook: A change was a mistake

  - name: without the number of domains, deleting ten does not fire, and deleting 100 does
    interval: 1m
    input_series:
      - {series: 'authd_api_domains_deleted_total{instance="a"}', values: '0x10 10x100 70x60'}
      - {series: 'authd_api_domains_deleted_total{instance="b"}', values: '0x111 40x60'}
    alert_rule_test:
      - {eval_time: 60m, alertname: AuthdManyDomainsDeleted, exp_alerts: []}
      - eval_time: 120m
        alertname: AuthdManyDomainsDeleted
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "many domains were deleted within an hour: their mail is deferred"
              runbook: A change was a mistake

  - name: rejected requests
    interval: 1m
    input_series:
      - {series: 'authd_api_limit_rejections_total{instance="a",reason="concurrent_requests"}', values: '0+120x40'}
      - {series: 'authd_api_limit_rejections_total{instance="b",reason="concurrent_requests"}', values: '0+6x40'}
    alert_rule_test:
      - eval_time: 30m
        alertname: AuthdAPIOverloaded
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: concurrent_requests}
            exp_annotations: {summary: "a is rejecting requests at the limit for concurrent_requests", runbook: Requests fail}

  - name: one name server stops answering, and then the other answers only over TCP
    interval: 1m
    input_series:
      - {series: 'up{job="authd-probe"}', values: '1x45'}
      - {series: 'probe_success{job="authd-probe",instance="a",module="soa_udp"}', values: '1x5 0x40'}
      - {series: 'probe_success{job="authd-probe",instance="b",module="soa_udp"}', values: '1x30 0x15'}
      - {series: 'probe_success{job="authd-probe",instance="b",module="soa_tcp"}', values: '1x45'}
    alert_rule_test:
      - {eval_time: 15m, alertname: AuthdProbeFailing, exp_alerts: []}
      - eval_time: 25m
        alertname: AuthdProbeFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: authd-probe, instance: a, module: soa_udp}
            exp_annotations: {summary: the probe soa_udp of a is failing, runbook: DNS does not answer}
      - {eval_time: 33m, alertname: AuthdDNSDown, exp_alerts: []}
      - eval_time: 37m
        alertname: AuthdDNSDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "no name server answers the probe, or the probe is not running: without DNS, receivers cannot verify any mail"
              runbook: DNS does not answer

  - name: the probe was never configured
    interval: 1m
    input_series: [{series: 'up{job="authd",instance="a"}', values: '1x10'}]
    alert_rule_test: [{eval_time: 6m, alertname: AuthdDNSDown, exp_alerts: []}]

  - name: a single bad sample does not fire, and a lasting issue keeps firing across a leader change
    interval: 30s
    input_series:
      - {series: 'authd_issue{instance="a",kind="delegation_wrong",subject="p-dns.test",severity="critical",remedy="Look."}', values: '_x4 1 _x95'}
      - {series: 'authd_issue{instance="a",kind="signer_failing",subject="mx1",severity="critical",remedy="Ask."}', values: '_x10 1x20 stale'}
      - {series: 'authd_issue{instance="b",kind="signer_failing",subject="mx1",severity="critical",remedy="Ask."}', values: '_x34 1x60'}
      - {series: 'authd_issue{instance="a",kind="node_down",subject="node-3",severity="warning",remedy="Start it."}', values: '1x200'}
    alert_rule_test:
      - {eval_time: 8m, alertname: AuthdCriticalIssue, exp_alerts: []}
      - eval_time: 17m
        alertname: AuthdCriticalIssue
        exp_alerts:
          - exp_labels: {severity: critical, kind: signer_failing, subject: mx1, remedy: Ask.}
            exp_annotations: {summary: "mail is at risk: signer_failing mx1. Ask.", runbook: Issues}
      - {eval_time: 50m, alertname: AuthdWarningIssue, exp_alerts: []}
      - eval_time: 70m
        alertname: AuthdWarningIssue
        exp_alerts:
          - exp_labels: {severity: warning, kind: node_down, subject: node-3, remedy: Start it.}
            exp_annotations: {summary: "needs attention: node_down node-3. Start it.", runbook: Issues}

  - name: a scrape fails, then its node, and then the last node
    interval: 1m
    input_series:
      - {series: 'up{job="authd",instance="a"}', values: '1x40 0x30'}
      - {series: 'up{job="authd",instance="b"}', values: '0x70'}
      - {series: 'authd_issue{instance="a",kind="node_down"}', values: '_x25 1x15 stale'}
    alert_rule_test:
      - eval_time: 20m
        alertname: AuthdScrapeFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: authd, instance: b}
            exp_annotations: {summary: "b cannot be scraped, although the other nodes reach it", runbook: Requests fail}
      - {eval_time: 30m, alertname: AuthdScrapeFailing, exp_alerts: []}
      - {eval_time: 40m, alertname: AuthdClusterDown, exp_alerts: []}
      - {eval_time: 65m, alertname: AuthdScrapeFailing, exp_alerts: []}
      - eval_time: 47m
        alertname: AuthdClusterDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "no node can be scraped: all are down, lack the KEK, or reject the metrics token"
              runbook: node_down
