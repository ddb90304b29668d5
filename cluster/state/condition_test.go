package state

import (
	"net/netip"
	"testing"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/zone"
)

// Of two who saw the same version of an object, the second to write is refused, whatever
// the object is.
func TestWhoSawAnOlderVersionIsRefused(t *testing.T) {
	one, two := "v=DMARC1; p=none", "v=DMARC1; p=reject"
	pool := func(dmarc string) Command {
		s := spec()
		s.DMARC = dmarc
		return platform.PutPool{ID: "default", Spec: s}
	}
	server := func(address string) Command {
		return platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr(address)}}
	}
	txt := func(owner string, values ...string) zone.RRset { return rrset(owner, zone.TypeTXT, 300, values...) }
	const www, own = "www.p-dns.test", "www.send.customer.test"
	for what, c := range map[string]struct{ first, second, gone Command }{
		"pool":                       {pool(one), pool(two), nil},
		"zone":                       {platform.PutZone{Apex: name("p-dns.test"), Contact: name("a.p-dns.test"), Internal: false}, platform.PutZone{Apex: name("p-dns.test"), Contact: name("b.p-dns.test"), Internal: false}, nil},
		"name server":                {server("192.0.2.1"), server("192.0.2.2"), nil},
		"tenant":                     {accounts.PatchTenant{ID: "acme", Suspended: new(true)}, accounts.PatchTenant{ID: "acme", MaxDomains: new(uint32(5))}, nil},
		"domain":                     {PatchDomain{ID: tok(1), DMARC: &one}, PatchDomain{ID: tok(1), DMARC: &two}, nil},
		"record of a zone":           {SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{txt(www, "a")}}, SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{txt(www, "b")}}, SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{{Owner: name(www), Type: zone.TypeTXT}}}},
		"record of a domain":         {SetRecords{Domain: tok(1), Sets: []zone.RRset{txt(own, "a")}}, SetRecords{Domain: tok(1), Sets: []zone.RRset{txt(own, "b")}}, SetRecords{Domain: tok(1), Sets: []zone.RRset{{Owner: name(own), Type: zone.TypeTXT}}}},
		"values of a record":         {SetRecords{Domain: tok(1), Replace: ReplaceListedValues, Sets: []zone.RRset{txt(own, "a")}}, SetRecords{Domain: tok(1), Replace: ReplaceListedValues, Sets: []zone.RRset{txt(own, "b")}}, nil},
		"the only records of a name": {SetRecords{Domain: tok(1), Replace: ReplaceAllTypes, Sets: []zone.RRset{txt(own, "a")}}, SetRecords{Domain: tok(1), Replace: ReplaceAllTypes, Sets: []zone.RRset{txt(own, "b")}}, nil},
	} {
		t.Run(what, func(t *testing.T) {
			w := newWorld(t)
			w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
			seen := tagNow(w.m, c.first)
			first := w.must(c.first)
			if first.ETag == 0 || first.ETag == seen {
				t.Fatalf("the first write left tag %s, there was %s", first.ETag, seen)
			}
			w.who.If = Condition{ETags: []apply.ETag{7, seen}}
			w.refuse(c.second, apply.KindStale, IfMatchField, "read it again")
			w.who.If = Condition{Absent: true}
			w.refuse(c.second, apply.KindStale, IfNoneMatchField, "already")
			w.who.If = Condition{ETags: []apply.ETag{7, first.ETag}}
			second := w.must(c.second)
			w.who.If = Condition{}
			if again := w.must(c.second); again.Changed || again.ETag != second.ETag {
				t.Errorf("the same again left tag %s instead of %s", again.ETag, second.ETag)
			}
			if now := tagNow(w.m, c.second); now != second.ETag || now == first.ETag {
				t.Errorf("the tag is %s, the write said %s", now, second.ETag)
			}
			if c.gone == nil {
				return
			}
			w.who.If = Condition{Exists: true}
			if r := w.must(c.gone); r.ETag != 0 {
				t.Errorf("what is gone has the tag %s", r.ETag)
			}
			w.refuse(c.second, apply.KindStale, IfMatchField, "does not exist")
			w.who.If = Condition{ETags: []apply.ETag{second.ETag}}
			w.refuse(c.second, apply.KindStale, IfMatchField, "does not exist")
			w.who.If = Condition{Absent: true}
			w.must(c.second)
		})
	}
}

// What follows from other objects, or from keys, does not change a tag: who changes a
// pool need not care how many domains were added since.
func TestTagsAreOfWhatWritesSet(t *testing.T) {
	w := newWorld(t)
	w.must(domainOf(tok(1), "send.customer.test", zone.ModeDelegated, "acme"))
	tags := func() (all [4]apply.ETag) {
		m := w.m.tables()
		return [4]apply.ETag{m.tagOfPool("default"), m.tagOfTenant("acme"), m.tagOfDomain(tok(1)), m.tagOfPlatform(name("p-dns.test"))}
	}
	before := tags()
	w.must(domainOf(tok(2), "send.other.test", zone.ModeCNAME, "acme"))
	w.must(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.9")}})
	w.must(w.seen(tok(1), StatusMissing))
	w.must(RevokeKey{Domain: tok(1), Selector: "2601-bbbbbb"})
	if after := tags(); after != before {
		t.Errorf("pool, tenant, domain, zone had the tags %v, now %v", before, after)
	}
	w.must(SetRecords{Apex: name("p-dns.test"), Sets: []zone.RRset{rrset("www.p-dns.test", zone.TypeTXT, 300, "a")}})
	if after := tags(); after[3] == before[3] {
		t.Error("who removes a zone as they saw it would remove a record that they did not see")
	}
}

// A condition is no answer to a request that is refused for another reason.
func TestMissingObjectsAreNotFoundWhateverTheCondition(t *testing.T) {
	w := newWorld(t)
	w.who.If = Condition{ETags: []apply.ETag{7}}
	w.refuse(platform.RemovePool{ID: "none"}, apply.KindNotFound, "pool")
	w.refuse(accounts.PatchTenant{ID: "none"}, apply.KindNotFound, "tenant")
	w.refuse(PatchDomain{ID: tok(9)}, apply.KindNotFound, "domain")
	w.refuse(RecordClusterEvent{Event: "node.removed", Node: "node-1"}, apply.KindInvalid, IfMatchField, "without")
}

func TestTagsHaveOneText(t *testing.T) {
	for _, tag := range []apply.ETag{1, 0xabc, 1 << 63} {
		if got, ok := apply.ParseETag(tag.String()); !ok || got != tag || len(tag.String()) != 16 {
			t.Errorf("%d is written %q and read as %d", tag, tag, got)
		}
	}
	for _, text := range []string{"", "1", "000000000000000G", "000000000000000A", "+00000000000000a", "00000000000000001", "000000000000000_"} {
		if tag, ok := apply.ParseETag(text); ok {
			t.Errorf("%q is read as %s", text, tag)
		}
	}
}

// tagNow is the tag of the object that a command changes.
func tagNow(m State, c Command) apply.ETag { return commands[c.Code()].tag(m.tables(), c) }

func TestTagOfADomainIsOfItsNamesToo(t *testing.T) {
	w, id := aliased(t)
	before := w.domain(id).ETag()
	w.must(PatchDomain{ID: id, Names: &CustomerNames{Bounce: "em77"}})
	if w.domain(id).ETag() == before {
		t.Error("who chose other names as they saw the domain would undo a change that they did not see")
	}
}
