package dnsdiag

import (
	"context"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/internal/dnsprobe"
	"authd/zone"
	"authd/zone/zonetest"
)

// A fakeInternet is an in-memory DNS hierarchy: the root, the registry of "test.", a customer's DNS
// provider and the platform's nodes. Each server has an IPv4 and an IPv6 address.
type fakeInternet struct {
	servers         map[string]*fakeServer
	clientLacksIPv6 bool // the querying host has no IPv6 route

	// mu serializes the servers' callbacks, and guards numQueries and the servers' records during a
	// check.
	mu         sync.Mutex
	numQueries int
}

// A fakeServer is a name server whose records and behavior a test can change.
type fakeServer struct {
	ipv4, ipv6 string // the root also answers at the real root addresses
	records    string // one per line
	delay      time.Duration
	// shouldDropQuery selects the queries to ignore, and editResponse modifies a response.
	shouldDropQuery func(proto string, to netip.Addr, question *dns.Msg) bool
	editResponse    func(proto string, answer *dns.Msg)
	// onQuery, if not nil, may modify the server before it answers a query.
	onQuery func(s *fakeServer)
}

// domainID is the ID of the test domains on the platform.
const domainID = "abcdefghijklmnopqrstuvwxyz"

// ed25519Record is a DKIM key record with a real Ed25519 key.
const ed25519Record = `"v=DKIM1; k=ed25519; p=11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo="`

// rsaRecord is a DKIM key record with an RSA key, split into two strings.
const rsaRecord = `"v=DKIM1; k=rsa; p=MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEAtOuZHpVDzfLLNqxmO69x5ALCOsC1GcIrxKU9/Tmt7vjf7YRkmwWBuIkORQK4FZUGvWnVc+z1FbmZ2disYJMRYHZQCm5pl5vv4Us4aZ4Dexhx0Gi6LK4b909fzO4kfkOQ9N1bheZzoztwQ4" "OCvPeTAhZBEA8ESt14lCW9EXL/LoHWFNaXk8sISsDPeYWf//lPcTkhkLj4Ns46d5FTmlos65zLInB4lUfCyeLTp8qCpadzmXH0JXi2p74nI622asKwTVqrhqR6QyhPfj+y9zDsRt2Se+Ex8k000sgNfKt2fZXOelMInMnDwF4ZetD8gJ7KMt9Bhpq/iqGrO51Je5y05QIDAQAB"`

func newFakeInternet(t *testing.T) *fakeInternet {
	t.Cleanup(func() { time.Sleep(10 * time.Second) }) // let abandoned queries finish
	platform := `
p-dns.test. 300 IN SOA ns1.p-dns.test. hostmaster.p-dns.test. 7 1 1 1 60
p-dns.test. 300 IN NS ns1.p-dns.test.
p-dns.test. 300 IN NS ns2.p-dns.test.
ns1.p-dns.test. 300 IN A 192.0.2.31
ns1.p-dns.test. 300 IN AAAA 2001:db8::31
ns2.p-dns.test. 300 IN A 192.0.2.32
ns2.p-dns.test. 300 IN AAAA 2001:db8::32
ID.ns1.p-dns.test. 300 IN A 192.0.2.31
ID.ns1.p-dns.test. 300 IN AAAA 2001:db8::31
ID.ns2.p-dns.test. 300 IN A 192.0.2.32
ID.ns2.p-dns.test. 300 IN AAAA 2001:db8::32
k1.ID.dkim.p-dns.test. 300 IN TXT KEY
send.customer.test. 300 IN SOA ID.ns1.p-dns.test. hostmaster.p-dns.test. 9 1 1 1 60
send.customer.test. 300 IN NS ID.ns1.p-dns.test.
send.customer.test. 300 IN NS ID.ns2.p-dns.test.
send.customer.test. 300 IN TXT "v=spf1 ip4:198.51.100.0/24 ~all"
send.customer.test. 300 IN MX 10 mx.p-dns.test.
2611-abc._domainkey.send.customer.test. 300 IN TXT KEY
2611-rsa._domainkey.send.customer.test. 300 IN TXT RSA
below.send.customer.test. 300 IN SOA ID.ns1.p-dns.test. hostmaster.p-dns.test. 5 1 1 1 60
below.send.customer.test. 300 IN NS ID.ns1.p-dns.test.
below.send.customer.test. 300 IN NS ID.ns2.p-dns.test.
below.send.customer.test. 300 IN TXT "v=spf1 ip4:198.51.100.0/24 ~all"
below.send.customer.test. 300 IN MX 10 mx.p-dns.test.
2612-abc._domainkey.below.send.customer.test. 300 IN TXT KEY`
	host := `
customer.test. 300 IN SOA ns1.customer.test. hostmaster.customer.test. 3 1 1 1 60
customer.test. 300 IN NS ns1.customer.test.
customer.test. 300 IN NS ns2.customer.test.
ns1.customer.test. 300 IN A 192.0.2.21
ns1.customer.test. 300 IN AAAA 2001:db8::21
ns2.customer.test. 300 IN A 192.0.2.22
ns2.customer.test. 300 IN AAAA 2001:db8::22
send.customer.test. 300 IN NS ID.ns1.p-dns.test.
send.customer.test. 300 IN NS ID.ns2.p-dns.test.
mail1._domainkey.customer.test. 300 IN CNAME k1.ID.dkim.p-dns.test.
mail1._domainkey.news.customer.test. 300 IN CNAME k1.ID.dkim.p-dns.test.`
	w := &fakeInternet{servers: map[string]*fakeServer{
		"root": {ipv4: "192.0.2.1", ipv6: "2001:db8::1", records: `
. 300 IN SOA a.root.test. hostmaster.root.test. 1 1 1 1 60
. 300 IN NS a.root.test.
test. 300 IN NS a.nic.test.
a.nic.test. 300 IN A 192.0.2.11
a.nic.test. 300 IN AAAA 2001:db8::11`},
		"registry": {ipv4: "192.0.2.11", ipv6: "2001:db8::11", records: `
test. 300 IN SOA a.nic.test. hostmaster.nic.test. 1 1 1 1 60
test. 300 IN NS a.nic.test.
a.nic.test. 300 IN A 192.0.2.11
a.nic.test. 300 IN AAAA 2001:db8::11
p-dns.test. 300 IN NS ns1.p-dns.test.
p-dns.test. 300 IN NS ns2.p-dns.test.
ns1.p-dns.test. 300 IN A 192.0.2.31
ns1.p-dns.test. 300 IN AAAA 2001:db8::31
ns2.p-dns.test. 300 IN A 192.0.2.32
ns2.p-dns.test. 300 IN AAAA 2001:db8::32
customer.test. 300 IN NS ns1.customer.test.
customer.test. 300 IN NS ns2.customer.test.
ns1.customer.test. 300 IN A 192.0.2.21
ns1.customer.test. 300 IN AAAA 2001:db8::21
ns2.customer.test. 300 IN A 192.0.2.22
ns2.customer.test. 300 IN AAAA 2001:db8::22`},
		"host1": {ipv4: "192.0.2.21", ipv6: "2001:db8::21", records: host},
		"host2": {ipv4: "192.0.2.22", ipv6: "2001:db8::22", records: host},
		"node1": {ipv4: "192.0.2.31", ipv6: "2001:db8::31", records: platform},
		"node2": {ipv4: "192.0.2.32", ipv6: "2001:db8::32", records: platform},
	}}
	for _, s := range w.servers {
		s.records = strings.NewReplacer("ID", domainID, "KEY", ed25519Record, "RSA", rsaRecord).Replace(s.records)
	}
	return w
}

func (w *fakeInternet) forEachServer(change func(*fakeServer)) {
	for _, s := range w.servers {
		change(s)
	}
}

// replaceRecords replaces old in the records of the named servers. It fails the test if a server
// lacks that text.
func (w *fakeInternet) replaceRecords(t *testing.T, old, replacement string, names ...string) {
	t.Helper()
	change := strings.NewReplacer("ID", domainID, "KEY", ed25519Record, "RSA", rsaRecord)
	old = change.Replace(old)
	replacement = change.Replace(replacement)
	for _, name := range names {
		s := w.servers[name]
		if !strings.Contains(s.records, old) {
			t.Fatalf("records of %s do not contain %q", name, old)
		}
		s.records = strings.ReplaceAll(s.records, old, replacement)
	}
}

// exchange implements [dnsprobe.Config.Exchange].
func (w *fakeInternet) exchange(ctx context.Context, proto string, question *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
	const timeout = 2 * time.Second
	if w.clientLacksIPv6 && to.Addr().Is6() {
		return nil, syscall.ENETUNREACH
	}
	for _, s := range w.servers {
		addr := to.Addr().String()
		if slices.Contains(dnsprobe.RootServers(), to.Addr()) {
			addr = w.servers["root"].ipv4
		}
		if addr != s.ipv4 && addr != s.ipv6 || s.delay >= timeout || w.dropsQuery(s, proto, to.Addr(), question) {
			continue
		}
		time.Sleep(s.delay + time.Millisecond)
		return w.respond(s, proto, question), ctx.Err()
	}
	select {
	case <-ctx.Done():
	case <-time.After(timeout):
	}
	return nil, os.ErrDeadlineExceeded
}

// dropsQuery reports whether s ignores question.
func (w *fakeInternet) dropsQuery(s *fakeServer, proto string, to netip.Addr, question *dns.Msg) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return s.shouldDropQuery != nil && s.shouldDropQuery(proto, to, question)
}

// respond returns the response of s to question.
func (w *fakeInternet) respond(s *fakeServer, proto string, question *dns.Msg) *dns.Msg {
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.onQuery != nil {
		s.onQuery(s)
	}
	m := new(dns.Msg).SetReply(question)
	zonetest.AuthoritativeHandler(strings.Split(strings.TrimSpace(s.records), "\n")...)(m, question.Question[0], proto == "tcp")
	if s.editResponse != nil {
		s.editResponse(proto, m)
	}
	return m
}

func (w *fakeInternet) check(t *testing.T, name string) Report {
	t.Helper()
	target, err := zone.ParseHost(name)
	if err != nil {
		t.Fatal(err)
	}
	documentation := []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24"), netip.MustParsePrefix("2001:db8::/32")}
	r, err := Check(t.Context(), Config{Prober: dnsprobe.Config{Exchange: w.exchange, AllowedNetworks: documentation}}, target)
	if err != nil {
		t.Fatal(err)
	}
	return r
}
