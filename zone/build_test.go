package zone

import (
	"encoding/binary"
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

// collidingLabels returns n labels that all have the same hash below parent. The second half of
// each label cancels out the first.
func collidingLabels(t testing.TB, parent dnsdata.Name, n int) (labels []string) {
	t.Helper()
	var p hashedName
	p.setName(string(parent))
	for i := uint64(1); len(labels) < n; i++ {
		label := make([]byte, 16)
		binary.LittleEndian.PutUint64(label, i*0x0101010101010101|0x8080808080808080)
		binary.LittleEndian.PutUint64(label[8:], mixHash(p.hash()^binary.LittleEndian.Uint64(label), hashMultiplier)^1)
		if !strings.ContainsFunc(string(label), func(r rune) bool { return r >= 'A' && r <= 'Z' }) && len(labels) < n {
			labels = append(labels, string(label))
		}
	}
	return labels
}

// Names that were chosen to collide in the node index would force a linear search.
func TestRenderRejectsHashCollisions(t *testing.T) {
	p := delegatedPlan(t, "send.customer.test", testDomainID)
	for i, label := range collidingLabels(t, p.Zone, maxHashCollisions+1) {
		s := mustRRset(t, "x.test", dnsdata.TypeA, 300, "192.0.2.1")
		s.Owner = mustChild(p.Zone, label)
		p.Records = append(p.Records, s)
		_, err := Render(p)
		if rejected := err != nil; rejected != (i == maxHashCollisions) {
			t.Errorf("Render with %d colliding names: error = %v, want one only above %d", i+1, err, maxHashCollisions)
		} else if rejected && !strings.Contains(err.Error(), "hash") {
			t.Errorf("Render error = %q, want it to mention the hash", err)
		}
	}
	for _, s := range p.Records[1:] {
		if nameHash(s.Owner) != nameHash(p.Records[0].Owner) {
			t.Fatalf("nameHash(%s) != nameHash(%s), want a collision", s.Owner, p.Records[0].Owner)
		}
	}
}

func TestRenderLimitsTypesPerName(t *testing.T) {
	p := delegatedPlan(t, "send.customer.test", testDomainID)
	for i := range maxTypesPerName + 1 {
		p.Records = append(p.Records,
			dnsdata.RRset{Owner: mustParseName(t, "a.send.customer.test"), Type: dnsdata.Type(65280 + i), TTL: 300, Data: [][]byte{{0}}})
		_, err := Render(p)
		if (err != nil) != (i == maxTypesPerName) || err != nil && !strings.Contains(err.Error(), "the limit is 32") {
			t.Errorf("Render with %d types: error = %v, want a limit error only above %d", i+1, err, maxTypesPerName)
		}
	}
}

// One small record can create a hundred empty non-terminals, so those count toward the limit.
func TestRenderLimitsNamesPerZone(t *testing.T) {
	deep := func(i int) string { return strings.Repeat("x.", 110) + fmt.Sprint(i) }
	p := delegatedPlan(t, "send.customer.test", testDomainID)
	for i := range maxNamesPerDelegatedZone/110 + 2 {
		p.Records = append(p.Records, mustRRset(t, deep(i)+".send.customer.test", dnsdata.TypeA, 300, "192.0.2.1"))
	}
	if _, err := Render(p); err == nil || !strings.Contains(err.Error(), "fewer labels") {
		t.Errorf("Render with %d names: error = %v, want the name limit error", len(p.Records)*111, err)
	}
	p.Records = p.Records[:maxNamesPerDelegatedZone/120]
	b, err := Render(p)
	if err != nil {
		t.Fatal(err)
	}
	idx := newTestIndex(t)
	e := idx.Edit()
	e.Put("", b)
	e.Commit()
	m := replyFromIndex(t, idx, packTestQuery(t, deep(3)+".send.customer.test.", dns.TypeA), true)
	if len(m.Answer) != 1 {
		t.Errorf("reply for a deep name = %s, want 1 answer", m)
	}
	plan := testPlatform(t)
	for i := range maxNamesPerPlatformZone/110 + 2 {
		plan.Records = append(plan.Records, mustRRset(t, deep(i)+".p.example", dnsdata.TypeA, 300, "192.0.2.1"))
	}
	if _, err := RenderPlatform(plan); err == nil || !strings.Contains(err.Error(), "fewer labels") {
		t.Errorf("RenderPlatform with %d names: error = %v, want the name limit error", len(plan.Records)*111, err)
	}
}

// nameHash returns the hash under which the index finds n.
func nameHash(n dnsdata.Name) uint64 {
	var p hashedName
	p.setName(string(n))
	return p.hash()
}
