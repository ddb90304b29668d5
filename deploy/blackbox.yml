# Modules for Prometheus's blackbox_exporter, which ask a name server for the SOA record of a platform
# zone. Replace p-dns.test with your zone. docs/how-to/production.md has the scrape job.
modules:
  soa_udp:
    prober: dns
    timeout: 5s
    dns: &query
      query_name: p-dns.test
      query_type: SOA
      recursion_desired: false
      validate_answer_rrs: # a referral also has the code NOERROR
        fail_if_none_matches_regexp: ['\sSOA\s']
  soa_tcp:
    prober: dns
    timeout: 5s
    dns:
      <<: *query
      transport_protocol: tcp
