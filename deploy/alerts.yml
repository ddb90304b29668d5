# Prometheus alerting rules for the job in prometheus.yml. Each rule names its section in
# docs/how-to/runbook.md.
groups:
  - name: authd
    rules:
      # These two alerts use the issues that "authd status" lists. The range covers a leader change,
      # during which the checks restart. It is shorter than "for", so that a single bad sample does
      # not fire.
      - alert: AuthdCriticalIssue
        expr: max by (kind, subject, remedy) (max_over_time(authd_issue{severity="critical"}[3m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "mail is at risk: {{ $labels.kind }} {{ $labels.subject }}. {{ $labels.remedy }}"
          runbook: "Issues"
      - alert: AuthdWarningIssue
        expr: max by (kind, subject, remedy) (max_over_time(authd_issue{severity="warning"}[3m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "needs attention: {{ $labels.kind }} {{ $labels.subject }}. {{ $labels.remedy }}"
          runbook: "Issues"
      # A dead cluster reports no issues. Nor does one without its KEK, which has no certificates.
      - alert: AuthdClusterDown
        expr: absent(up{job="authd"} == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "no node can be scraped: all are down, lack the KEK, or reject the metrics token"
          runbook: "node_down"
      - alert: AuthdScrapeFailing
        expr: >-
          up{job="authd"} == 0 and on () up{job="authd"} == 1
          unless on () authd_issue{kind=~"node_down|no_leader|kek_unavailable"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped, although the other nodes reach it"
          runbook: "Requests fail"
      - alert: AuthdDiskFillingUp
        expr: predict_linear(authd_disk_free_bytes[6h], 86400) < authd_disk_reserve_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will be low on disk space within a day"
          runbook: "disk_failing"
      - alert: AuthdLogLinesDropped
        expr: increase(authd_log_lines_dropped_total[1h]) > 0 or increase(authd_agent_log_lines_dropped_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is losing log lines"
          runbook: "Log lines are lost"
      # These two alerts use blackbox_exporter with blackbox.yml and job="authd-probe", so they do not
      # depend on what the nodes report. Resolvers begin with UDP, so TCP alone is not enough.
      - alert: AuthdDNSDown
        expr: count(up{job="authd-probe"}) unless count(probe_success{job="authd-probe",module="soa_udp"} == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "no name server answers the probe, or the probe is not running: without DNS, receivers cannot verify any mail"
          runbook: "DNS does not answer"
      - alert: AuthdProbeFailing
        expr: probe_success{job="authd-probe"} == 0 or up{job="authd-probe"} == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the probe {{ $labels.module }} of {{ $labels.instance }} is failing"
          runbook: "DNS does not answer"
      # These alerts need the agents' own metrics.
      # The first fires before an emergency has revoked the agent's keys.
      - alert: AuthdAgentOutOfSync
        expr: time() - authd_agent_last_reply_timestamp_seconds > 180
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the agent on {{ $labels.instance }} is not receiving key updates: its mail server keeps signing with cached keys for at most seven days"
          runbook: "signer_failing"
      - alert: AuthdAgentKeysUnavailable
        expr: increase(authd_agent_key_unavailable_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "the agent on {{ $labels.instance }} has no valid keys: mail is deferred"
          runbook: "signer_failing"
      - alert: AuthdAgentTokenRefused
        expr: authd_agent_token_refused > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "the nodes refuse the token of the agent on {{ $labels.instance }}: its mail server defers all mail, or gets no new keys"
          runbook: "signer_failing"
      # Actions by people and programs.
      - alert: AuthdManyDomainsDeleted
        # The limit is a tenth of the verified domains, between 9 and 90. It is 90 if their number is unknown.
        expr: sum(increase(authd_api_domains_deleted_total[1h])) > (clamp(max(authd_domains{state="verified"}) / 10, 9, 90) or vector(90))
        labels: {severity: critical}
        annotations:
          summary: "many domains were deleted within an hour: their mail is deferred"
          runbook: "A change was a mistake"
      - alert: AuthdAdminTokenAdded
        expr: sum by (instance) (increase(authd_api_admin_tokens_added_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "an admin token was added on {{ $labels.instance }}"
          runbook: "An admin token was added"
      - alert: AuthdAuthFailures
        expr: sum by (instance, reason) (increase(authd_api_auth_failures_total{reason!="no_token"}[10m])) > 20
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is rejecting many access tokens ({{ $labels.reason }})"
          runbook: "Requests fail"
      - alert: AuthdAPIOverloaded
        expr: sum by (instance, reason) (rate(authd_api_limit_rejections_total[10m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is rejecting requests at the limit for {{ $labels.reason }}"
          runbook: "Requests fail"
