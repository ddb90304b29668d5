# Prometheus alerting rules. Scrape /metrics on every node, with job="authd" and a token with the
# scope metrics (see docs/cluster.md). Each rule links to its section in docs/runbook.md.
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
          summary: "mail that worked fails, or will within a day: {{ $labels.code }} {{ $labels.subject }}. {{ $labels.remedy }}"
          runbook: "What is wrong"
      - alert: AuthdWarningIssue
        expr: max by (code, subject, remedy) (max_over_time(authd_issue{urgency="soon"}[3m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "mail works, but look at this before it fails: {{ $labels.code }} {{ $labels.subject }}. {{ $labels.remedy }}"
          runbook: "What is wrong"
      # No single node can report how many nodes answer DNS.
      - alert: AuthdTooFewNodesServing
        expr: >-
          absent(up{job="authd"} == 1 unless on (instance) authd_issue{code=~"dns_not_serving|catching_up|not_a_member"})
          or count(up{job="authd"} == 1 unless on (instance) authd_issue{code=~"dns_not_serving|catching_up|not_a_member"}) == 1 and count(up{job="authd"}) > 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "at most one node answers DNS: without it, receivers cannot verify any mail"
          runbook: "Quorum is lost"
      - alert: AuthdNodeDown
        expr: up{job="authd"} == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus, or refuses its token"
          runbook: "A node is lost"
      - alert: AuthdNoLeader
        expr: sum(authd_raft_is_leader) < 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "there is no leader: changes wait, and the nodes that run answer DNS"
          runbook: "Quorum is lost"
      - alert: AuthdDiskFillingUp
        expr: predict_linear(authd_disk_free_bytes[6h], 86400) < authd_disk_reserve_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will have too little free disk space within a day"
          runbook: "A disk is full"
      # These three alerts use "authd check --external", with job="authd-probe". It queries DNS as
      # receivers do, independently of the issues above.
      - alert: AuthdDomainUnresolvable
        expr: max by (instance, code, zone) (authd_probe_problem{receivers="all"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "no receiver finds {{ $labels.instance }}: {{ $labels.code }} in the zone {{ $labels.zone }}"
          runbook: "Receivers do not find a domain"
      - alert: AuthdDomainPartlyUnresolvable
        expr: max by (instance, code, zone) (authd_probe_problem{receivers="some"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "some receivers cannot find {{ $labels.instance }}, or not always: {{ $labels.code }} in the zone {{ $labels.zone }}"
          runbook: "Receivers do not find a domain"
      - alert: AuthdProbeDown
        expr: min(up{job="authd-probe"}) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "authd check --external cannot ask all name servers: its machine may have no Internet connection"
          runbook: "Receivers do not find a domain"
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
          summary: "the agent on {{ $labels.instance }} gets no new keys: its mail server keeps signing with the keys that it has, for a day at most"
          runbook: "A mail server has old keys"
      - alert: AuthdAgentKeysUnavailable
        expr: increase(authd_agent_key_unavailable_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "the agent on {{ $labels.instance }} has no valid keys: mail is delayed, or sent unsigned"
          runbook: "A mail server has old keys"
      # Actions by people and programs.
      - alert: AuthdManyDomainsDeleted
        expr: sum(increase(authd_api_domains_deleted_total[1h])) > 100
        labels: {severity: critical}
        annotations:
          summary: "more than 100 domains were removed within an hour: their mail is no longer signed"
          runbook: "Many domains were removed"
      - alert: AuthdAdminTokenAdded
        expr: sum by (instance) (increase(authd_api_admin_tokens_added_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "somebody created an admin token on {{ $labels.instance }}"
          runbook: "An admin token was created"
      - alert: AuthdAuthFailures
        expr: sum by (instance, reason) (increase(authd_api_auth_failures_total{reason!="no_token"}[10m])) > 20
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses access tokens ({{ $labels.reason }})"
          runbook: "Tokens are refused"
      - alert: AuthdAPIOverloaded
        expr: sum by (instance, reason) (rate(authd_api_limit_rejections_total[10m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses requests: too many {{ $labels.reason }}"
          runbook: "The API is overloaded"
