# Prometheus alerting rules. Scrape /metrics on every node, with job="authd" and a token with the
# role metrics (see docs/how-to/cluster.md). Each rule links to its section in docs/how-to/runbook.md.
groups:
  - name: authd
    rules:
      # These two alerts use the issues that "authd status" lists. The range covers a leader change,
      # during which the checks restart. It is shorter than "for", so that a single bad sample does
      # not fire.
      - alert: AuthdCriticalIssue
        expr: max by (code, subject, remedy) (max_over_time(authd_issue{urgency="now"}[3m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "mail is failing, or will fail within a day: {{ $labels.code }} {{ $labels.subject }}. {{ $labels.remedy }}"
          runbook: "Issues and alerts"
      - alert: AuthdWarningIssue
        expr: max by (code, subject, remedy) (max_over_time(authd_issue{urgency="soon"}[3m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "mail still works, but an issue needs attention: {{ $labels.code }} {{ $labels.subject }}. {{ $labels.remedy }}"
          runbook: "Issues and alerts"
      # No single node can report how many nodes answer DNS.
      - alert: AuthdTooFewNodesServing
        expr: >-
          absent(up{job="authd"} == 1 unless on (instance) authd_issue{code=~"dns_not_serving|catching_up"})
          or count(up{job="authd"} == 1 unless on (instance) authd_issue{code=~"dns_not_serving|catching_up"}) == 1 and count(up{job="authd"}) > 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "at most one node is serving DNS: if none is, receivers cannot verify any mail"
          runbook: "Quorum is lost"
      - alert: AuthdNodeDown
        expr: up{job="authd"} == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped: it is down, or it rejects the metrics token"
          runbook: "A node is lost"
      - alert: AuthdNoLeader
        expr: sum(authd_raft_is_leader) < 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the cluster has no leader: changes are blocked, but running nodes still serve DNS"
          runbook: "Quorum is lost"
      - alert: AuthdDiskFillingUp
        expr: predict_linear(authd_disk_free_bytes[6h], 86400) < authd_disk_reserve_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will be low on disk space within a day"
          runbook: "A disk is full"
      # These two alerts use blackbox_exporter with blackbox.yml and job="authd-probe", so they do not
      # depend on what the nodes report. Resolvers begin with UDP, so TCP alone is not enough.
      - alert: AuthdDNSDown
        expr: absent(probe_success{job="authd-probe",module="soa_udp"} == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "no name server answers the probe, or the probe is not running: without DNS, receivers cannot verify any mail"
          runbook: "A DNS probe fails"
      - alert: AuthdProbeFailing
        expr: probe_success{job="authd-probe"} == 0 or up{job="authd-probe"} == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the probe {{ $labels.module }} of {{ $labels.instance }} is failing"
          runbook: "A DNS probe fails"
      # These metrics come from "authd agent" on the mail servers. An agent hears from a node every
      # ten seconds. An emergency rotation waits ten minutes for an agent, so the first alert fires
      # before that.
      - alert: AuthdAgentOutOfSync
        expr: >-
          time() - authd_agent_last_reply_timestamp_seconds > 180
          or time() - authd_agent_files_last_sync_timestamp_seconds > 180
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the agent on {{ $labels.instance }} is not receiving key updates: its mail server keeps signing with cached keys for at most seven days"
          runbook: "A mail server has old keys"
      - alert: AuthdAgentKeysUnavailable
        expr: increase(authd_agent_key_unavailable_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "the agent on {{ $labels.instance }} has no valid keys: mail is deferred or sent unsigned"
          runbook: "A mail server has old keys"
      # Actions by people and programs.
      - alert: AuthdManyDomainsDeleted
        expr: sum(increase(authd_api_domains_deleted_total[1h])) > 100
        labels: {severity: critical}
        annotations:
          summary: "more than 100 domains were deleted within an hour: their mail is no longer signed"
          runbook: "Many domains were deleted"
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
          runbook: "Authentication fails"
      - alert: AuthdAPIOverloaded
        expr: sum by (instance, reason) (rate(authd_api_limit_rejections_total[10m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is rejecting requests at the limit for {{ $labels.reason }}"
          runbook: "The API is overloaded"
