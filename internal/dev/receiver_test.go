package dev

import (
	"net"
	"path/filepath"
	"slices"
	"testing"

	"github.com/miekg/dns"

	"authd/zone"
)

func TestReceiverTriesEachNSRecord(t *testing.T) {
	node, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer node.Close()
	go dns.ActivateAndServe(node, nil, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		reply := new(dns.Msg).SetReply(query)
		reply.Authoritative = true
		header := dns.RR_Header{Name: query.Question[0].Name, Rrtype: dns.TypeTXT, Class: dns.ClassINET}
		reply.Answer = []dns.RR{&dns.TXT{Hdr: header, Txt: []string{"the key"}}}
		_ = w.WriteMsg(reply) // the client retries
	}))

	// The two wrong names sort before and after the right one.
	const right, first, last = "id.ns1." + seedPlatformZone, "a.wrong.test", "zzzz.wrong.test"
	for _, servers := range [][]string{{right}, {first, right}, {right, last}, {first, last}} {
		provider := openTestDNSProvider(t, filepath.Join(t.TempDir(), "records"))
		for _, server := range servers {
			if err := provider.addRecord(demoRecord{"send", "NS", server, demoZone}); err != nil {
				t.Fatal(err)
			}
		}
		r := mailReceiver{
			dns:           zone.NewClient(),
			providerAddrs: []string{provider.tcp.Addr().String()},
			nodeAddrs:     []string{node.Addr().String()},
		}
		texts, err := r.resolveTXT(t.Context(), "k1._domainkey."+demoDomain)
		if got, want := slices.Equal(texts, []string{"the key"}), slices.Contains(servers, right); got != want {
			t.Errorf("with the NS records %q, resolveTXT() = %q, %v; want the key: %t", servers, texts, err, want)
		}
	}
}
