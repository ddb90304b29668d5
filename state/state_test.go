package state

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/internal/testenv"
	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/audit"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// docs/reference/limits.md lists the limits that users may reach.
func TestDocumentedLimitsMatchCode(t *testing.T) {
	text, err := os.ReadFile("../docs/reference/limits.md")
	if err != nil {
		t.Fatal(err)
	}
	for label, limit := range map[string]int{
		"Domains":        maxDomains,
		"Tenants":        accounts.MaxTenants,
		"Platform zones": platform.MaxZones,
		"Pools":          platform.MaxPools,
		"Addresses and networks in the SPF record of a pool":       platform.MaxSPFMechanisms,
		"Your own records in a platform zone":                      platform.MaxZoneRRsets,
		"A domain's own records":                                   MaxDomainRRsets,
		"Access tokens":                                            accounts.MaxTokens,
		"Webhooks":                                                 accounts.MaxWebhooks,
		"Rotations of many domains at once":                        MaxStoredRotations,
		"Entries that `authd audit list` shows":                    audit.MaxEvents,
		"Values with one name and type, which count as one record": apply.MaxRecordsPerRRset,
	} {
		row := regexp.MustCompile(`(?m)^\| ` + regexp.QuoteMeta(label) + ` \| ([0-9,]+)[ ;]`).FindSubmatch(text)
		if row == nil {
			t.Errorf("docs/reference/limits.md has no row for %q", label)
		} else if got, _ := strconv.Atoi(strings.ReplaceAll(string(row[1]), ",", "")); got != limit {
			t.Errorf("%s: documented limit = %d, want %d", label, got, limit)
		}
	}
}

func TestIDStringRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var id ID
		copy(id[:], rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "token"))
		text := id.String()
		if len(text) != IDTextLength || strings.Trim(text, "abcdefghijklmnopqrstuvwxyz234567") != "" {
			t.Fatalf("String() = %q, want %d lower-case base32 characters", text, IDTextLength)
		}
		parsed, err := ParseID(text)
		if err != nil || parsed != id {
			t.Fatalf("ParseID(%q) = %v, %v; want %v", text, parsed, err, id)
		}
	})
}

func TestParseIDRejectsInvalidText(t *testing.T) {
	valid := testID(7).String()
	for _, text := range []string{
		"", valid[:25], valid + "a", strings.ToUpper(valid), valid[:25] + "1", valid[:25] + "=", valid[:24] + "\n\n",
		strings.Repeat("a", 25) + "b", // an unused bit is set
		"ä" + valid[2:],
	} {
		if id, err := ParseID(text); err == nil {
			t.Errorf("ParseID(%q) = %v, want an error", text, id)
		}
	}
}

// Each new field, index or event costs little, but together they decide the size of a machine. If
// these limits must grow, update docs/reference/limits.md. The figures include each domain's
// events, and indexes that are still sparse, so they exceed those of a large cluster.
func TestMemoryPerLoadedDomain(t *testing.T) {
	testenv.MarkSlow(t)
	const (
		domains    = 4096
		maxBytes   = 4200
		maxObjects = 13
	)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2)) // each decoder has its own partly filled chunks
	snapshot := snapshotWithFullSizeKeys(t, domains)
	before := memStatsAfterGC()
	st, err := LoadTrustedSnapshot(bytes.NewReader(snapshot), Empty())
	if err != nil {
		t.Fatal(err)
	}
	index := st.BuildDNSIndex()
	after := memStatsAfterGC()
	runtime.KeepAlive([]any{snapshot, st, index})

	size := (float64(after.HeapAlloc) - float64(before.HeapAlloc)) / domains
	objects := (float64(after.HeapObjects) - float64(before.HeapObjects)) / domains
	t.Logf("%.0f bytes in %.1f objects per domain", size, objects)
	if size > maxBytes || objects > maxObjects {
		t.Errorf("a domain takes %.0f bytes in %.1f objects, want at most %d bytes and %d objects",
			size, objects, maxBytes, maxObjects)
	}
}

// snapshotWithFullSizeKeys returns a snapshot of domains that resemble those of bench/data.
func snapshotWithFullSizeKeys(t *testing.T, domains int) []byte {
	const recordSize, sealedKeySize = 410, 158 // of an RSA-2048 key
	p := newStateWithDNSIndex(t, 0)
	for range domains {
		c := p.nextAddDomainCommand()
		c.DMARC = fmt.Sprintf("v=DMARC1; p=none; rua=mailto:%s@reports.test", c.ID)
		standby := newStandby(c.ID)
		for _, k := range []*keys.Key{&c.Keys[0], &standby.Keys[0]} {
			k.Payload += strings.Repeat("A", recordSize-len(k.Payload))
			k.SealedPrivateKey = append(k.SealedPrivateKey, make([]byte, sealedKeySize-len(k.SealedPrivateKey))...)
		}
		p.apply(c)
		log := p.st.audit
		p.apply(standby)
		p.st.audit = log // The limits allow for only the events of a new domain.
	}
	var b bytes.Buffer
	if err := p.st.WriteSnapshot(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func memStatsAfterGC() (s runtime.MemStats) {
	runtime.GC()
	runtime.GC() // sync.Pool keeps objects for one more cycle
	runtime.ReadMemStats(&s)
	return s
}

func TestWebhookFiltersByType(t *testing.T) {
	f := newFixtureRequiringVerification(t)
	before, _ := f.st.AuditLog().Head()
	for _, c := range []Command{
		accounts.AddTenant{ID: "beta"},
		accounts.PatchTenant{ID: "acme", Suspended: new(true)},
		platform.PutPool{ID: "another", Spec: testPoolSpec()},
		newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "beta"),
	} {
		f.mustApply(c)
	}
	for _, c := range []struct {
		hook accounts.Webhook
		want string
	}{
		{accounts.Webhook{}, "tenant.updated domain.added"},
		{accounts.Webhook{Types: []string{"pool.*", "domain.added"}}, "domain.added"},
		{accounts.Webhook{Types: []string{"tenant.*"}}, "tenant.updated"},
	} {
		var got []string
		for e := range f.st.AuditLog().EventsAfter(before) {
			if c.hook.SubscribesToType(e.Type) {
				got = append(got, e.Type)
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("events for types %q = %q, want %q", c.hook.Types, got, c.want)
		}
	}
}

// After a restore, event numbers continue from the end of the backup's log, and each receiver must
// be notified of that. A copy of a platform must notify nobody.
func TestRestoreResetsWebhookCursors(t *testing.T) {
	f := newFixture(t)
	f.mustApply(accounts.AddWebhook{Webhook: accounts.Webhook{ID: "old", URL: "https://hooks.example/old"}})
	f.mustApply(accounts.AddTenant{ID: "later"})
	head, _ := f.st.AuditLog().Head()
	h, ok := mustRestore(t, f.st, f.now).Accounts().Webhook("old")
	if !ok || !h.RestoreNoticePending || h.LastDeliveredSeq != head || h.DisabledReason == "" {
		t.Errorf("webhook = %+v, want it disabled after event %d, with a pending notice of the restore", h, head)
	}
}

// If everything is lost, a new cluster recovers the domains with their IDs, and receivers still have
// the versions of the old one.
func TestNewClusterHasLaterVersion(t *testing.T) {
	versionOf := func(at int64, index uint64) string {
		st, _, _ := Empty().Apply(index, []Entry{{At: at, Command: bootstrapCommands()[0]}})
		return st.Version()
	}
	if lost, next := versionOf(startTime, 1000), versionOf(startTime+1, 1); next <= lost {
		t.Errorf("Version() = %s, want more than the lost cluster's %s", next, lost)
	}
}

// A platform zone must not take over a customer's names.
func TestPlatformZoneCannotOverlapDomain(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	for _, n := range []string{"customer.test", "send.customer.test", "x.send.customer.test"} {
		r := f.mustReject(platform.PutZone{Apex: mustName(n), Contact: mustName("hostmaster.p-dns.test")},
			apply.KindConflict, "zone", testID(1).String())
		if len(r.Conflicts) != 1 {
			t.Errorf("Conflicts = %v, want one domain", r.Conflicts)
		}
	}
	f.mustApply(platform.PutZone{Apex: mustName("omer.test"), Contact: mustName("hostmaster.p-dns.test")}) // a suffix of the text, but not a parent domain
	f.mustReject(platform.RemoveZone{Apex: mustName("p-dns.example")}, apply.KindConflict, "zone", "1 domain point")
	f.mustReject(platform.RemoveNameServer{Label: "ns1"}, apply.KindConflict, "nameserver", "1 domain:")
}

func TestPoolChangeRepublishesNoDomains(t *testing.T) {
	f := newFixture(t)
	for n := range uint64(20) {
		f.mustApply(newAddDomain(testID(n+1), fmt.Sprintf("c%d.test", n), zone.ModeCNAME, "acme"))
	}
	s := testPoolSpec()
	s.SPF = []string{"ip4:203.0.113.0/24"}
	before := f.st
	next, _, delta := f.st.Apply(f.raftIndex+1, []Entry{{At: f.now, Command: platform.PutPool{ID: "default", Spec: s}}})
	if len(delta.domains) != 0 || len(delta.poolIDByNumber) != 1 {
		t.Errorf("delta has %d domains and %d pools, want 0 and 1", len(delta.domains), len(delta.poolIDByNumber))
	}
	index := before.BuildDNSIndex()
	e := index.Edit()
	next.PublishChangesToIndex(e, before, delta)
	e.Commit()
	if diff := index.Diff(next.BuildDNSIndex()); diff != nil {
		t.Errorf("updated index differs from a rebuilt one: %v", diff)
	}
	d, _ := next.Domain(testID(1))
	spf := ""
	for _, set := range next.ServedRRsets(d) {
		if set.Owner == d.Targets.Bounce.Name && set.Type == dnsdata.TypeTXT {
			spf = set.Values()[0]
		}
	}
	if !strings.Contains(spf, "203.0.113") {
		t.Errorf("TXT at the bounce target = %q, want the new SPF network", spf)
	}
}

func TestTenants(t *testing.T) {
	f := newFixture(t)
	if r := f.mustApply(accounts.AddTenant{ID: "acme", Name: "Acme"}); r.Changed {
		t.Error("repeated AddTenant: Changed = true, want false")
	}
	f.mustReject(accounts.AddTenant{ID: "acme", Name: "Other"}, apply.KindConflict, "id", "acme")
	f.mustReject(accounts.AddTenant{ID: "Acme Ltd", Name: "x"}, apply.KindInvalid, "id")
	f.mustReject(accounts.AddTenant{ID: "a", Name: "x\n"}, apply.KindInvalid, "name")
	f.mustApply(newAddDomain(testID(1), "customer.test", zone.ModeCNAME, "acme"))
	answers := f.domain(testID(1)).Answers
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	if tenant, _ := f.st.Accounts().Tenant("acme"); !tenant.Suspended || f.domain(testID(1)).Answers != answers {
		t.Error("want the tenant suspended and its domain's answers unchanged")
	}
	if r := f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)}); r.Changed {
		t.Error("repeated suspension: Changed = true, want false")
	}
	f.advanceClock(day)
	f.settle() // key rotation continues
	if f.domain(testID(1)).Rings[0].Slots[1].Stage != keys.NextKey {
		t.Error("the domain of a suspended tenant has no standby key")
	}
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(false)})
	f.mustReject(accounts.PatchTenant{ID: "nobody", Suspended: new(true)}, apply.KindNotFound, "tenant", "nobody")
}

func TestAccessTokens(t *testing.T) {
	f := newFixture(t)
	a := accounts.AccessToken{
		ID:             "a1",
		Hash:           [32]byte{1},
		Role:           accounts.RoleAdmin,
		AllowedSubnets: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
		ExpiresAt:      startTime + 1,
		Note:           "ci",
	}
	f.mustApply(accounts.AddAccessToken{Token: a})
	if got, ok := f.st.Accounts().TokenByHash(a.Hash); !ok || got.ID != "a1" || got.CreatedAt != startTime {
		t.Fatalf("TokenByHash = %+v, want token a1 created at the start time", got)
	}
	if r := f.mustApply(accounts.AddAccessToken{Token: a}); r.Changed {
		t.Error("repeated AddAccessToken: Changed = true, want false")
	}
	modified := func(edit func(*accounts.AccessToken)) accounts.AddAccessToken {
		b := a
		b.ID, b.Hash = "a2", [32]byte{2}
		edit(&b)
		return accounts.AddAccessToken{Token: b}
	}
	f.mustReject(modified(func(b *accounts.AccessToken) { b.ID = "a1" }), apply.KindConflict, "id")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.Hash = a.Hash }), apply.KindConflict, "id")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.ID = "" }), apply.KindInvalid, "id")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.Hash = [32]byte{} }), apply.KindInvalid, "id")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.Role = "root" }), apply.KindInvalid, "role", "root")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.ExpiresAt = startTime }), apply.KindInvalid, "expires_at")
	f.mustReject(modified(func(b *accounts.AccessToken) {
		b.AllowedSubnets = []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}
	}), apply.KindInvalid, "allowed_subnets[0]")
	f.mustReject(modified(func(b *accounts.AccessToken) { b.Note = "\x00" }), apply.KindInvalid, "note")
	f.mustApply(modified(func(b *accounts.AccessToken) { b.Role = accounts.RoleApp }))
	f.mustApply(accounts.RevokeAccessToken{ID: "a1"})
	if _, ok := f.st.Accounts().TokenByHash(a.Hash); ok {
		t.Error("TokenByHash found a dropped token")
	}
	f.mustReject(accounts.RevokeAccessToken{ID: "a1"}, apply.KindNotFound, "id")
}

// The names that customers copy are permanent, so they must not be in a zone that is meant for the
// operator's own records.
func TestInternalZonesHoldNoCustomerTargets(t *testing.T) {
	f := newFixture(t)
	contact := mustName("hostmaster.p-dns.test")
	f.mustReject(platform.PutZone{Apex: mustName("p-dns.test"), Contact: contact, Internal: true},
		apply.KindConflict, "used_for_new_domains", "first platform zone")
	for _, apex := range []string{"2.0.192.in-addr.arpa", "old.test"} {
		f.mustApply(platform.PutZone{Apex: mustName(apex), Contact: contact, Internal: true})
	}
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	f.mustApply(newAddDomain(testID(2), "customer.test", zone.ModeCNAME, "acme"))
	for _, id := range []ID{testID(1), testID(2)} {
		for _, r := range f.domain(id).CustomerRecords() {
			if r.Target.In(mustName("in-addr.arpa")) || r.Target.In(mustName("old.test")) {
				t.Errorf("customer record points to %s, which is in an internal zone", r.Target)
			}
		}
	}
}
