package state

import (
	"fmt"
	"strings"
	"testing"

	"authd/cluster/state/apply"
	"authd/zone"
)

func TestExtraRecords(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	w.must(domainOf(tok(2), "customer.test", zone.ModeCNAME, "acme"))
	put := func(s zone.RRset) SetRecords { return SetRecords{Domain: tok(1), Sets: []zone.RRset{s}} }
	w.must(put(rrset("www.send.customer.test", zone.TypeA, 300, "192.0.2.1")))
	if r := w.must(put(rrset("www.send.customer.test", zone.TypeA, 300, "192.0.2.1"))); r.Changed {
		t.Error("the same again changed something")
	}
	before := w.domain(tok(1)).Serial
	w.must(put(rrset("send.customer.test", zone.TypeTXT, 3600, "site-verification=1")))
	if w.domain(tok(1)).Serial == before {
		t.Error("the serial did not rise")
	}
	if s, ok := w.served(tok(1), "send.customer.test", zone.TypeTXT); !ok || len(s.Data) != 2 {
		t.Errorf("TXT beside SPF is %v", s.Values())
	}
	ns := rrset("sub.send.customer.test", zone.TypeNS, 300, "ns.other.test.")
	for _, c := range []struct {
		what    string
		command SetRecords
		field   string
		word    string
	}{
		{"outside", put(rrset("customer.test", zone.TypeA, 300, "192.0.2.1")), "name", "not in send.customer.test"},
		{"managed key", put(rrset("2601-aaaaaa._domainkey.send.customer.test", zone.TypeTXT, 300, "x")), "values", "managed"},
		{"managed MX", put(rrset("bounce.send.customer.test", zone.TypeMX, 300, "1 mx.test.")), "values", "managed"},
		{"beside a CNAME", put(rrset("www.send.customer.test", zone.TypeCNAME, 300, "x.test.")), "type", "CNAME"},
		{"TTL too low", put(zone.RRset{Owner: name("a.send.customer.test"), Type: zone.TypeA, TTL: 59, Data: [][]byte{{192, 0, 2, 1}}}), "ttl", "60"},
		{"TTL too high", put(zone.RRset{Owner: name("a.send.customer.test"), Type: zone.TypeA, TTL: 86401, Data: [][]byte{{192, 0, 2, 1}}}), "ttl", "86400"},
		{"TTL unlike SPF's", put(rrset("send.customer.test", zone.TypeTXT, 300, "x")), "ttl", "3600"},
		{"SOA", put(zone.RRset{Owner: name("send.customer.test"), Type: zone.TypeSOA, TTL: 300, Data: [][]byte{{0}}}), "type", "SOA"},
		{"not RDATA", put(zone.RRset{Owner: name("a.send.customer.test"), Type: zone.TypeA, TTL: 300, Data: [][]byte{{1}}}), "values", ""},
		{"a value twice", put(zone.RRset{Owner: name("a.send.customer.test"), Type: zone.TypeA, TTL: 300, Data: [][]byte{{192, 0, 2, 1}, {192, 0, 2, 1}}}), "values[1]", "twice"},
		{"in mode cname", SetRecords{Domain: tok(2), Sets: []zone.RRset{rrset("www.customer.test", zone.TypeA, 300, "192.0.2.1")}}, "name", "cname"},
	} {
		t.Run(c.what, func(t *testing.T) {
			w.t = t
			w.refuse(c.command, apply.KindInvalid, c.field, c.word)
		})
	}
	w.t = t
	w.must(SetRecords{Domain: tok(1), Sets: []zone.RRset{ns}})
	w.must(put(zone.RRset{Owner: name("www.send.customer.test"), Type: zone.TypeA}))
	if _, ok := w.served(tok(1), "www.send.customer.test", zone.TypeA); ok {
		t.Error("a removed record is answered")
	}
	if r := w.must(put(zone.RRset{Owner: name("www.send.customer.test"), Type: zone.TypeA})); r.Changed {
		t.Error("removing twice changed something")
	}
}

func TestExtraRecordsAreBounded(t *testing.T) {
	d := []zone.RRset{}
	size := 0
	long := make([]byte, 60000)
	for i := range 10 {
		owner := name(fmt.Sprintf("r%d.send.customer.test", i))
		if _, r := apply.UpdateRRsets(&d, &size, zone.RRset{Owner: owner, Type: 99, TTL: 300, Data: [][]byte{long}}, 100, 300_000); r != nil {
			if r.Field != "values" || i != 4 {
				t.Fatalf("refused %d with %v", i, r)
			}
			break
		}
	}
	if _, r := apply.UpdateRRsets(&d, &size, rrset("z.send.customer.test", zone.TypeA, 300, "192.0.2.1"), len(d), 300_000); r == nil || r.Field != "name" {
		t.Errorf("one more than the most: %v", r)
	}
	if size != apply.TotalRRsetSize(d) {
		t.Errorf("counted %d bytes of %d", size, apply.TotalRRsetSize(d))
	}
}

func TestBytesOfRecordsAreBounded(t *testing.T) {
	text := func(owner string) zone.RRset {
		var values []string
		for i := range 7 {
			values = append(values, fmt.Sprint(i, strings.Repeat("x", 4000)))
		}
		return rrset(owner, zone.TypeTXT, 300, values...)
	}
	w := newWorld(t)
	delegated := w.claim(1, "send.customer1.example", "acme")
	var sets []zone.RRset
	for n := range maxDomainSize / 28_000 {
		sets = append(sets, text(fmt.Sprintf("x%02d.send.customer1.example", n)))
	}
	w.must(SetRecords{Domain: delegated, Sets: sets})
	more := text("y.send.customer1.example")
	w.refuse(SetRecords{Domain: delegated, Sets: []zone.RRset{more}}, apply.KindInvalid, "values", "bytes of records in all")
	w.must(SetRecords{Domain: delegated, Sets: []zone.RRset{{Owner: name("x00.send.customer1.example"), Type: zone.TypeTXT}}}) // one goes
	w.must(SetRecords{Domain: delegated, Sets: []zone.RRset{more}})
}

// Every node waits while a command is applied, so one for as many records as a domain may
// have costs no more than a little for each.
func BenchmarkChangeAllRecordsOfADomain(b *testing.B) {
	w := newWorld(b)
	d := w.claim(1, "send.customer1.example", "acme")
	var commands [2]SetRecords
	for i := range commands {
		commands[i] = SetRecords{Domain: d}
		for n := range MaxDomainRRsets {
			owner := fmt.Sprintf("s%03d._domainkey.send.customer1.example", n)
			commands[i].Sets = append(commands[i].Sets, rrset(owner, zone.TypeCNAME, uint32(300+i), "key.other.example."))
		}
	}
	w.must(commands[0])
	for b.Loop() {
		_, results, _ := w.m.Apply(w.index+1, []Entry{{At: w.at, Command: commands[1]}})
		if !results[0].Changed {
			b.Fatalf("nothing changed: %v", results[0].Rejection)
		}
	}
}
