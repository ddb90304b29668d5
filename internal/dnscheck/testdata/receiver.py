"""Usage: receiver.py RESOLVER IN OUT. Verifies each message in IN with dkimpy and pyspf."""
import json
import sys

import dkim
import dns.exception
import dns.resolver
import spf

resolver = dns.resolver.default_resolver = dns.resolver.Resolver(configure=False)
resolver.nameservers = [sys.argv[1]]
resolver.use_edns(0, 0, 1232)
# Unbound drops a reply that is slow, as on a busy machine, so we repeat each query until it answers.
resolver.timeout, resolver.lifetime = 3, 60


def lookup_key(name, timeout=None):
    try:
        return b"".join(resolver.resolve(name.decode(), "TXT")[0].strings)
    except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer, dns.resolver.NoNameservers):
        return None


with open(sys.argv[2]) as f:
    messages = json.load(f)
for m in messages:
    m["DKIM"] = dkim.verify(m["Text"].encode(), dnsfunc=lookup_key)
    m["SPF"] = spf.check2("192.0.2.200", "bounce@" + m["MailFrom"], "mx1.letters.test")[0]
with open(sys.argv[3], "w") as f:
    json.dump(messages, f)
