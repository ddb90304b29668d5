package dnsdiag

import (
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
)

func TestNothingIsWrongWhereAllIsWell(t *testing.T) {
	for _, name := range []string{"p-dns.test", "customer.test", "send.customer.test", "news.customer.test", "below.send.customer.test", "2611-abc._domainkey.send.customer.test", "2611-rsa._domainkey.send.customer.test", "mail1._domainkey.customer.test"} {
		for what, change := range map[string]func(w *world){
			"as it should be":          func(*world) {},
			"this machine has no IPv6": func(w *world) { w.noIPv6 = true },
			"IPv6 leads nowhere from here": func(w *world) {
				w.each(func(s *server) {
					s.drops = func(_ string, to netip.Addr, _ *dns.Msg) bool { return to.Is6() }
				})
			},
			"no TCP from here": func(w *world) {
				w.each(func(s *server) {
					s.drops = func(proto string, _ netip.Addr, _ *dns.Msg) bool { return proto == "tcp" }
				})
			},
			"one lost packet in five": func(w *world) {
				w.each(func(s *server) {
					s.drops = func(proto string, _ netip.Addr, _ *dns.Msg) bool {
						w.asked++
						return proto == "udp" && w.asked%5 == 0
					}
				})
			},
			"a change on its way": func(w *world) {
				old, began := w.servers["node2"].records, time.Now()
				w.replace(t, "p-dns.test. 7 1", "p-dns.test. 8 1", "node1", "node2")
				now := w.servers["node2"].records
				w.servers["node2"].before = func(s *server) {
					if s.records = old; time.Since(began) > 3*time.Second {
						s.records = now
					}
				}
			},
		} {
			t.Run(name+", "+what, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := newWorld(t)
					change(w)
					if r := w.check(t, name); r.Result != ResultOK || len(r.Steps) < 2 {
						t.Errorf("%+v %+v", r, r.Problem)
					}
				})
			})
		}
	}
}

// rcode makes a server answer with a code alone.
func rcode(code int) func(string, *dns.Msg) {
	return func(_ string, m *dns.Msg) {
		m.Rcode, m.Answer, m.Ns, m.Extra, m.Authoritative = code, nil, nil, nil, false
	}
}

func TestEachFaultIsNamed(t *testing.T) {
	const customers, platform = "send.customer.test", "p-dns.test"
	const ds = "p-dns.test. 300 IN DS 4711 13 2 0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef\n"
	drops := func(what func(proto string, to netip.Addr, q *dns.Msg) bool, names ...string) func(*testing.T, *world) {
		return func(_ *testing.T, w *world) {
			for _, name := range names {
				w.servers[name].drops = what
			}
		}
	}
	change := func(old, to string, names ...string) func(*testing.T, *world) {
		return func(t *testing.T, w *world) { w.replace(t, old, to, names...) }
	}
	edit := func(name string, how func(string, *dns.Msg)) func(*testing.T, *world) {
		return func(_ *testing.T, w *world) { w.servers[name].edit = how }
	}
	all := func(string, netip.Addr, *dns.Msg) bool { return true }
	for _, c := range []struct {
		fault, target string
		make          func(*testing.T, *world)
		code          string
		who, zone     string
	}{
		{"the registry gives an old address", platform, change("ns1.p-dns.test. 300 IN A 192.0.2.31", "ns1.p-dns.test. 300 IN A 192.0.2.99", "registry"), "glue_old", ResponsibleOwner, platform},
		{"the same, for a customer", customers, change("ns1.p-dns.test. 300 IN A 192.0.2.31", "ns1.p-dns.test. 300 IN A 192.0.2.99", "registry"), "glue_old", ResponsibleOwner, platform},
		{"the registry has no glue", platform, change("ns1.p-dns.test. 300 IN A", "x.p-dns.test. 300 IN A", "registry"), "glue_missing", ResponsibleOwner, platform},
		{"a server does not have the zone", platform, change("p-dns.test. 300 IN SOA", "other.test. 300 IN SOA", "node2"), "server_lame", ResponsibleOperator, platform},
		{"a server answers REFUSED", customers, edit("node2", rcode(dns.RcodeRefused)), "server_lame", ResponsibleOperator, customers},
		{"a server answers SERVFAIL", customers, edit("node2", rcode(dns.RcodeServerFailure)), "server_fails", ResponsibleOperator, customers},
		{"a server is no authority", customers, edit("node2", func(_ string, m *dns.Msg) { m.Authoritative = false }), "server_lame", ResponsibleOperator, customers},
		{"no server has the zone", customers, change("send.customer.test. 300 IN SOA", "other.test. 300 IN SOA", "node1", "node2"), "server_lame", ResponsibleOperator, customers},
		{"a node has an older serial", customers, change("p-dns.test. 9 1", "p-dns.test. 8 1", "node2"), "server_behind", ResponsibleOperator, customers},
		{"a node has an older key", "2611-abc._domainkey.send.customer.test", change("_domainkey.send.customer.test. 300 IN TXT KEY", `_domainkey.send.customer.test. 300 IN TXT "v=DKIM1; p=old"`, "node2"), "answers_differ", ResponsibleOperator, customers},
		{"a server has a wrong answer", customers, change("198.51.100.0/24", "203.0.113.0/24", "node1"), "answers_differ", ResponsibleOperator, customers},
		{"TCP is blocked", platform, drops(func(proto string, _ netip.Addr, _ *dns.Msg) bool { return proto == "tcp" }, "node1"), "tcp_blocked", ResponsibleOperator, platform},
		{"TCP is blocked everywhere", platform, drops(func(proto string, _ netip.Addr, _ *dns.Msg) bool { return proto == "tcp" }, "node1", "node2"), "tcp_blocked", ResponsibleOperator, platform},
		{"UDP is blocked", platform, drops(func(proto string, _ netip.Addr, _ *dns.Msg) bool { return proto == "udp" }, "node1"), "udp_blocked", ResponsibleOperator, platform},
		{"IPv6 is dead", platform, drops(func(_ string, to netip.Addr, _ *dns.Msg) bool { return to.Is6() }, "node1", "node2"), "ipv6_dead", ResponsibleOperator, platform},
		{"IPv4 is dead", platform, drops(func(_ string, to netip.Addr, _ *dns.Msg) bool { return to.Is4() }, "node1"), "server_silent", ResponsibleOperator, platform},
		{"a server is off", platform, drops(all, "node2"), "server_silent", ResponsibleOperator, platform},
		{"all servers are off", platform, drops(all, "node1", "node2"), "server_silent", ResponsibleOperator, platform},
		{"the customer's DNS host is off", customers, drops(all, "host1", "host2"), "server_silent", ResponsibleOperator, "customer.test"},
		{"a server drops questions with EDNS", platform, drops(func(proto string, _ netip.Addr, q *dns.Msg) bool { return proto == "udp" && q.IsEdns0() != nil }, "node2"), "edns_dropped", ResponsibleOperator, platform},
		{"answers are cut off, and TCP is blocked", platform, func(_ *testing.T, w *world) {
			w.servers["node2"].drops = func(proto string, _ netip.Addr, _ *dns.Msg) bool { return proto == "tcp" }
			w.servers["node2"].edit = func(_ string, m *dns.Msg) { m.Answer, m.Truncated = nil, true }
		}, "truncated_without_tcp", ResponsibleOperator, platform},
		{"a server is slow", platform, func(_ *testing.T, w *world) { w.servers["node2"].took = 1500 * time.Millisecond }, "server_slow", ResponsibleOperator, platform},
		{"a name server does not exist", customers, change("send.customer.test. 300 IN NS ID.ns2.", "send.customer.test. 300 IN NS IDx.ns2.", "host1", "host2"), "nameserver_missing", ResponsibleOwner, customers},
		{"no name server exists", customers, change("send.customer.test. 300 IN NS ID.", "send.customer.test. 300 IN NS IDx.", "host1", "host2"), "nameserver_missing", ResponsibleOwner, customers},
		{"a name server has no address", customers, func(t *testing.T, w *world) {
			w.replace(t, "ID.ns2.p-dns.test. 300 IN AAAA", "ID.ns2.p-dns.test. 300 IN HINFO x", "node1", "node2")
			w.replace(t, "ID.ns2.p-dns.test. 300 IN A 192.0.2.32", "ID.ns2.p-dns.test. 300 IN TXT x", "node1", "node2")
		}, "nameserver_without_address", ResponsibleOperator, platform},
		{"a name server is an alias", customers, func(t *testing.T, w *world) {
			w.replace(t, "ID.ns2.p-dns.test. 300 IN AAAA", "x.p-dns.test. 300 IN AAAA", "node1", "node2")
			w.replace(t, "ID.ns2.p-dns.test. 300 IN A 192.0.2.32", "ID.ns2.p-dns.test. 300 IN CNAME ns2.p-dns.test.", "node1", "node2")
		}, "nameserver_alias", ResponsibleOperator, platform},
		{"a name server has a private address", customers, change("ID.ns2.p-dns.test. 300 IN A 192.0.2.32", "ID.ns2.p-dns.test. 300 IN A 10.0.0.1", "node1", "node2"), "nameserver_private", ResponsibleOperator, customers},
		{"a stale DS record", platform, change("p-dns.test. 300 IN NS ns1", ds+"p-dns.test. 300 IN NS ns1", "registry"), "ds_stale", ResponsibleOwner, platform},
		{"nothing is delegated", customers, change("\nsend.customer.test. 300 IN NS ID.ns1.p-dns.test.\nsend.customer.test. 300 IN NS ID.ns2.p-dns.test.", "", "host1", "host2"), "not_delegated", ResponsibleOwner, customers},
		{"a domain that nobody has", "none.test", change("", "", "root"), "not_delegated", ResponsibleOwner, "none.test"},
		{"a top-level domain that nobody has", "customer.tset", change("", "", "root"), "not_delegated", ResponsibleOwner, "customer.tset"},
		{"one server above does not delegate", customers, change("\nsend.customer.test. 300 IN NS ID.ns1.p-dns.test.\nsend.customer.test. 300 IN NS ID.ns2.p-dns.test.", "", "host2"), "delegation_partly", ResponsibleOperator, "customer.test"},
		{"a server of the zone above is lame", customers, edit("host2", rcode(dns.RcodeRefused)), "parent_server", ResponsibleOperator, "customer.test"},
		{"a server of the zone above is off", customers, drops(all, "host2"), "parent_server", ResponsibleOperator, "customer.test"},
		{"delegations in a circle", customers, func(t *testing.T, w *world) {
			w.replace(t, "p-dns.test. 300 IN NS ns1.p-dns.test.\np-dns.test. 300 IN NS ns2.p-dns.test.", "p-dns.test. 300 IN NS ns.send.customer.test.", "registry")
		}, "delegation_loop", ResponsibleOwner, customers},
		{"an alias leads nowhere", "mail1._domainkey.customer.test", change("CNAME k1.ID", "CNAME k9.ID", "host1", "host2"), "alias_nowhere", ResponsibleOwner, "mail1._domainkey.customer.test"},
		{"aliases in a circle", "mail1._domainkey.customer.test", change("k1.ID.dkim.p-dns.test. 300 IN TXT KEY", "k1.ID.dkim.p-dns.test. 300 IN CNAME mail1._domainkey.customer.test.", "node1", "node2"), "alias_endless", ResponsibleOwner, "mail1._domainkey.customer.test"},
		{"no SPF record", customers, change("v=spf1", "spf1", "node1", "node2"), "spf_missing", ResponsibleOperator, customers},
		{"no MX record", customers, change("send.customer.test. 300 IN MX 10", "x.send.customer.test. 300 IN MX 10", "node1", "node2"), "mx_missing", ResponsibleOperator, customers},
		{"no DKIM key", customers, change("._domainkey.", ".", "node1", "node2"), "key_missing", ResponsibleOperator, customers},
		{"not this DKIM key", "2612-abc._domainkey.send.customer.test", change("", "", "root"), "key_missing", ResponsibleOperator, customers},
		{"not this DKIM key of a customer with CNAMEs", "mail9._domainkey.customer.test", change("", "", "root"), "key_missing", ResponsibleOwner, "mail9._domainkey.customer.test"},
		{"a revoked key", "2611-abc._domainkey.send.customer.test", change("p=11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=", "p=", "node1", "node2"), "key_revoked", ResponsibleOperator, customers},
		{"half a key", "2611-abc._domainkey.send.customer.test", change("p=11qYAYKxCrfVS/7TyWQ", "p=", "node1", "node2"), "key_damaged", ResponsibleOwner, "2611-abc._domainkey.send.customer.test"},
	} {
		t.Run(c.fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				c.make(t, w)
				began := time.Now()
				r := w.check(t, c.target)
				if r.Result != ResultFailed || r.Problem == nil || r.Problem.Code != c.code || r.Problem.Responsible != c.who || r.Problem.Zone != c.zone {
					t.Errorf("%+v\nwant %s %s %s\nfound %+v", r.Problem, c.code, c.who, c.zone, r)
				}
				if took := time.Since(began); took > maxTime {
					t.Errorf("took %s", took)
				}
				if testing.Verbose() && r.Problem != nil {
					t.Logf("%.1f s: %s\n%s: %s", time.Since(began).Seconds(), r.Problem.Message, r.Problem.Responsible, r.Problem.Remedy)
				}
			})
		})
	}
}

// Whoever asks the servers that are listed gets an answer.
func TestOtherNameServersAboveAreOnlyANote(t *testing.T) {
	for _, c := range []struct{ target, old, server, want string }{
		{"send.customer.test", "\nsend.customer.test. 300 IN NS ID.ns2.p-dns.test.", "host", "does not list all name servers of send.customer.test"},
		{"p-dns.test", "p-dns.test. 300 IN NS ns2.p-dns.test.\n", "node", "lists name servers for p-dns.test that the zone itself does not: ns2.p-dns.test"},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			w.replace(t, c.old, "", c.server+"1", c.server+"2")
			if r := w.check(t, c.target); r.Result != ResultOK || !strings.Contains(strings.Join(r.Notes, " "), c.want) {
				t.Errorf("%s: %+v, want a note that %q", c.target, r, c.want)
			}
		})
	}
}

func TestRunbookHasAllCauses(t *testing.T) {
	runbook, err := os.ReadFile("../../docs/runbook.md")
	if err != nil {
		t.Fatal(err)
	}
	found := map[string]bool{}
	for _, name := range []string{"delegation.go", "above.go", "servers.go", "records.go"} {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`(?:add\(\w+, |Cause\{|\t\t\{)"([a-z_0-9]+)", `).FindAllStringSubmatch(string(text), -1) {
			if found[m[1]] = true; !strings.Contains(string(runbook), "`"+m[1]+"`") {
				t.Errorf("docs/runbook.md does not say what %s means", m[1])
			}
		}
	}
	if len(found) < 35 {
		t.Errorf("only %d causes were found", len(found))
	}
}
