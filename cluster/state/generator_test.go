package state

import (
	"bytes"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	"pgregory.net/rapid"

	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/cluster/state/audit"
	"authd/cluster/state/nodes"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// generator draws commands that are often allowed, and often nearly so.
type generator struct {
	t    *rapid.T
	at   int64
	next uint64 // for IDs and texts
}

func (g *generator) pick(what string, from ...string) string {
	return rapid.SampledFrom(from).Draw(g.t, what)
}

func (g *generator) flag(what string, oneIn int) bool {
	return rapid.IntRange(1, oneIn).Draw(g.t, what) == 1
}

func (g *generator) entry(m State) Entry {
	g.at += rapid.SampledFrom([]int64{0, 1, 1, 60, 3600, day, 3 * day}).Draw(g.t, "later")
	e := Entry{At: g.at, Actor: "admin-1", Command: g.command(m)}
	if g.flag("tenant's own", 4) {
		e.Actor = g.pick("actor", "a1", "a2", "a3")
	}
	if g.flag("late", 20) {
		e.At -= 500 // a leader's clock may be behind its predecessor's
	}
	if !g.flag("no reason", 4) {
		e.Reason = "drawn"
	}
	if g.flag("key", 8) {
		e.Idempotency = NewIdempotency("admin-1", g.pick("which", "a", "b", "c", "d", "e"), []byte(g.pick("what", "x", "y")))
	}
	if commands[e.Command.Code()].tag != nil && g.flag("condition", 4) {
		tag := tagNow(m, e.Command)
		e.If = rapid.SampledFrom([]Condition{{Exists: true}, {Absent: true}, {ETags: []apply.ETag{tag}}, {ETags: []apply.ETag{1, 2}}}).Draw(g.t, "if")
	}
	return e
}

func (g *generator) command(m State) Command {
	if m.IsRescheduling() && g.flag("reschedule", 3) {
		return Reschedule{}
	}
	switch n := rapid.IntRange(0, 99).Draw(g.t, "command"); {
	case n < 22:
		return g.addDomain(m)
	case n < 37:
		return g.task(m)
	case n < 49:
		return g.dnsCheck(m)
	case n < 54:
		if g.flag("move", 3) {
			return TransferDomain{g.id(m), g.pick("tenant", "acme", "zeta", "third", "nobody")}
		}
		if g.flag("link", 4) {
			return RevokeSetupLinks{g.id(m)}
		}
		if g.flag("mode", 3) {
			return ChangeMode{g.id(m), rapid.SampledFrom([]zone.Mode{zone.ModeDelegated, zone.ModeCNAME, 9}).Draw(g.t, "mode")}
		}
		if g.flag("new link", 4) {
			if g.flag("wanted", 3) {
				return RequestSetupLink{g.id(m)}
			}
			return AddSetupLink{g.id(m), g.at + rapid.SampledFrom([]int64{-g.at, -1, day, 1000 * day}).Draw(g.t, "ends")}
		}
		return DeleteDomain{ID: g.id(m), Immediate: g.flag("now", 2)}
	case n < 58:
		return g.restore(m)
	case n < 60:
		return ExpireDomain{ID: g.id(m)}
	case n < 67:
		if g.flag("vendor", 3) {
			return g.vendor(m)
		}
		if g.flag("report", 4) {
			return g.report(m)
		}
		return g.patch(m)
	case n < 72:
		return g.reshape(g.domainRecord(m).(SetRecords))
	case n < 74:
		return g.domainRecords(m)
	case n < 79:
		return g.step(m)
	case n < 85:
		if g.flag("wrap", 8) {
			return g.reseal(m)
		}
		if g.flag("reads", 8) {
			return nodes.RecordKeyAccessHead{Node: g.pick("node", "node-1", "node-2"), Seq: uint64(rapid.IntRange(0, 9).Draw(g.t, "seq")), Head: audit.Hash{1}, Repeats: 3}
		}
		if g.flag("bring", 4) {
			return g.bring(m)
		}
		switch rapid.IntRange(0, 5).Draw(g.t, "urgent") {
		case 0, 1:
			return g.rotateOne(m)
		case 2, 3:
			return g.rotation(m)
		}
		return RevokeKey{Domain: g.id(m), Selector: g.selector(), Force: g.flag("force", 2)}
	default:
		return g.shared()
	}
}

// shared draws the commands that are not about a domain.
func (g *generator) shared() Command {
	apex := name(g.pick("zone", "p-dns.test", "p-dns.example", "third.test", "customer.test"))
	tenant := g.pick("tenant", "acme", "zeta", "third", "fourth")
	pool := g.pick("pool", "default", "second", "third")
	server := g.pick("server", "ns1", "ns2", "ns3", "ns10", "mx1")
	g.next++
	switch rapid.IntRange(0, 18).Draw(g.t, "shared") {
	case 0:
		return SetSettings{Settings: Settings{ClusterID: "test", VerificationDisabled: g.flag("off", 3), Brand: g.pick("brand", "", "acme", "other"), Settings: platform.Settings{HiddenNodes: g.flag("hidden", 3),
			DMARCReportHost: rapid.SampledFrom([]zone.Name{"", "", name("in.p-dns.test"), name("reports.p-dns.test"), name("reports.elsewhere.test")}).Draw(g.t, "reports host"), ACMEDirectoryURL: g.pick("acme", "", "https://ca.example/directory")}}}
	case 1:
		return platform.PutZone{Apex: apex, Contact: name(g.pick("contact", "a.p-dns.test", "b.p-dns.test")), Internal: false}
	case 2:
		if g.flag("resolvers", 2) {
			return platform.RecordZoneStatus{Apex: apex, Unresolvable: g.flag("down", 2)}
		}
		if g.flag("parent", 2) {
			return platform.RecordParentStatus{Apex: apex, HasDS: g.flag("ds", 2), FullySigned: g.flag("covered", 2)}
		}
		return platform.RemoveZone{Apex: apex}
	case 3, 4, 5:
		owner := g.pick("owner", "www", "a.b", "b", "x.old", "s1.old", "old", "backup", "x.other", "ns1", "k.dkim", "*")
		return g.reshape(SetRecords{Apex: apex, Sets: []zone.RRset{g.rrset(owner + "." + apex.Host())}})
	case 6:
		if g.flag("secondary", 2) {
			return g.secondary(apex)
		}
		return platform.PutNameServer{Label: server, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, byte(g.next)})}}
	case 7:
		return platform.RemoveNameServer{Label: server}
	case 8, 9:
		return platform.PutPool{ID: pool, Spec: g.spec()}
	case 10:
		return platform.RemovePool{ID: pool}
	case 11:
		if g.flag("suspend", 2) {
			return accounts.PatchTenant{ID: tenant, Suspended: new(g.flag("suspended", 2))}
		}
		if g.flag("frames", 4) {
			return accounts.PatchTenant{ID: tenant, FrameAncestors: new(g.pick("frames", "", "https://app.acme.example", "'none'"))}
		}
		if g.flag("limit", 2) {
			c := accounts.PatchTenant{ID: tenant}
			if g.flag("domains", 2) {
				c.MaxDomains = new(uint32(rapid.IntRange(0, 3).Draw(g.t, "most domains")))
			} else {
				c.MaxBytes = new(rapid.SampledFrom([]uint32{0, 1, 5000}).Draw(g.t, "most bytes"))
				c.MaxChanges = new(rapid.SampledFrom([]uint32{0, 7200}).Draw(g.t, "most changes"))
			}
			return c
		}
		return accounts.AddTenant{ID: tenant, Name: tenant}
	case 16:
		if g.flag("webhook", 2) {
			return g.webhook()
		}
		return CheckConsistency{}
	case 18:
		return g.member()
	case 17:
		return nodes.SetCA{CA: nodes.CA{Certificate: []byte{1}, SealedKey: []byte{byte(rapid.IntRange(0, 3).Draw(g.t, "sealed"))}}}
	case 15:
		return RecordClusterEvent{Event: g.pick("note", "node.added", "cluster.restored", "domain.added"), Node: g.pick("node", "node-2", strings.Repeat("x", apply.MaxDisplayTextLen+1))}
	case 13:
		if g.flag("appearance", 3) {
			return accounts.SetAppearance{Appearance: accounts.Appearance{Name: g.pick("name", "Acme", "", "A\n"), Logo: strings.Repeat("x", rapid.SampledFrom([]int{0, 9, 50_000 + 1}).Draw(g.t, "logo"))}, Tenant: g.pick("appearance of", "", "acme", "nobody")}
		}
		if g.flag("platform's", 2) {
			sealed := bytes.Repeat([]byte{byte(rapid.IntRange(0, 3).Draw(g.t, "sealed"))}, keys.SealedOverhead+rapid.IntRange(-1, 32).Draw(g.t, "size"))
			return nodes.PutSecret{Secret: nodes.Secret{Name: g.pick("name", nodes.RootSecretName, "x", ""), Sealed: sealed}, Replace: g.flag("replace", 2)}
		}
		return nodes.SetCookieSecret{Secret: zone.CookieSecret{byte(rapid.IntRange(0, 3).Draw(g.t, "secret"))}}
	case 14:
		if g.flag("level", 2) {
			return SetStorageVersion{StorageVersion: StorageVersion{Number: MaxStorageVersion}, Pin: new(g.flag("pin", 2))}
		}
	case 12:
		scope := accounts.Scope(g.pick("scope", "admin", "signer", "read", "tenant:acme", "tenant:nobody", "root"))
		return accounts.AddAccessToken{Token: accounts.AccessToken{ID: g.pick("id", "a1", "a2", "a3"), Hash: [32]byte{byte(g.next)}, Scope: scope}}
	}
	if g.flag("log out", 2) {
		return accounts.EndSession{Session: accounts.EndedSession{Hash: [32]byte{byte(g.next)}, ExpiresAt: start + int64(rapid.IntRange(0, 1000).Draw(g.t, "until"))}}
	}
	return accounts.RevokeAccessToken{ID: g.pick("id", "a1", "a2", "a3")}
}

func (g *generator) secondary(apex zone.Name) Command {
	label := g.pick("secondary", "backup", "other", "www", "ns3", "api")
	switch rapid.IntRange(0, 5).Draw(g.t, "what") {
	case 0:
		return platform.RemoveSecondary{Name: label, Immediate: g.flag("off", 2)}
	case 1:
		if g.flag("moved", 2) {
			return platform.RecordSecondaryStatus{Name: label, VerifiedAddresses: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(g.next - 1)})}}
		}
		return platform.RecordSecondaryStatus{Name: label, MarkedDown: new(g.flag("off", 2))}
	case 2:
		if g.flag("has", 4) {
			return platform.RecordSecondaryStatus{Name: label, LoadedZone: apex}
		}
		return platform.RecordSecondaryStatus{Name: label, Listed: new(!g.flag("not listed", 4))}
	case 3:
		return RaiseSerial{apex, uint32(g.at) + rapid.SampledFrom([]uint32{0, 5, 1 << 31}).Draw(g.t, "past")}
	}
	c := platform.PutSecondary{Name: label, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(g.next)})}, ServesDelegated: g.flag("delegated", 3)}
	if g.flag("notify", 4) {
		c.Notify = c.Addresses
	}
	if !g.flag("no key", 4) {
		c.Secret = secondaryKey(label, byte(g.next))
	}
	return c
}

func (g *generator) webhook() Command {
	id := g.pick("webhook", "h1", "h2", "-")
	after := uint64(rapid.IntRange(0, 50).Draw(g.t, "after"))
	switch rapid.IntRange(0, 6).Draw(g.t, "what") {
	case 0:
		return accounts.RemoveWebhook{ID: id}
	case 1:
		return accounts.RotateWebhookSecret{ID: id, FromGeneration: uint32(rapid.IntRange(0, 2).Draw(g.t, "generation"))}
	case 2:
		return accounts.SetWebhook{ID: id, After: &after}
	case 3:
		return accounts.SetWebhook{ID: id, DisableReason: "it is gone", Revision: uint32(rapid.IntRange(0, 2).Draw(g.t, "revision"))}
	case 4:
		return accounts.RecordDeliveries{Cursors: []accounts.WebhookCursor{{ID: id, After: after, FailingSince: int64(rapid.IntRange(0, 1).Draw(g.t, "failing"))}}}
	}
	return accounts.AddWebhook{Webhook: accounts.Webhook{ID: id, URL: "https://hooks.example/", Tenant: g.pick("tenant", "", "acme", "nobody"), After: after}}
}

func (g *generator) spec() platform.PoolSpec {
	s := spec()
	for range rapid.SampledFrom([]int{0, 1, 40}).Draw(g.t, "mechanisms") {
		g.next++
		s.SPF = append(s.SPF, fmt.Sprintf("ip4:198.%d.%d.0/24", g.next/256%256, g.next%256))
	}
	s.DMARC = g.policy()
	if g.flag("limited", 4) {
		s.Tenants = []string{g.pick("tenant", "acme", "zeta", "nobody")}
	}
	if g.flag("cname", 4) {
		s.TrackingAddresses, s.TrackingCNAME = nil, name("edge.example")
	}
	switch rapid.IntRange(0, 3).Draw(g.t, "period") {
	case 0:
		s.Policy.Period = s.Policy.MaxRetireInterval // too fast for slots
	case 1:
		s.Policy.Period /= 2
	}
	if g.flag("pattern", 3) {
		s.Names = platform.NamePattern{DKIM: g.pick("pattern", "", "s{n}", "a.{n}b", "{n}{n}"), Bounce: g.pick("bounce", "", "rp")}
	}
	if g.flag("both algorithms", 5) {
		s.Policy.Algorithms = append(s.Policy.Algorithms, keys.Ed25519)
	}
	return s
}

func (g *generator) policy() string {
	return g.pick("policy", "", "", "v=DMARC1; p=none", "v=DMARC1; p=reject; rua=mailto:x@in.p-dns.test",
		"v=DMARC1; p=none; rua=mailto:x@in.p-dns.example,mailto:y@in.p-dns.test", "v=DMARC1\n")
}

func (g *generator) rrset(owner string) zone.RRset {
	g.next++
	switch rapid.IntRange(0, 5).Draw(g.t, "type") {
	case 0:
		return zone.RRset{Owner: name(owner), Type: zone.TypeA}
	case 1:
		return rrset(owner, zone.TypeTXT, rapid.SampledFrom([]uint32{300, 3600}).Draw(g.t, "ttl"), fmt.Sprint("text ", g.next))
	case 2:
		return rrset(owner, zone.TypeNS, 300, "ns.elsewhere.test.")
	case 3:
		return rrset(owner, zone.TypeCNAME, 300, "elsewhere.test.")
	}
	return rrset(owner, zone.TypeA, 300, fmt.Sprintf("192.0.2.%d", g.next%256))
}

// id draws a domain's ID, or one of nobody.
func (g *generator) id(m State) ID {
	if m.DomainCount() == 0 || g.flag("stranger", 15) {
		return tok(rapid.Uint64Range(0, g.next+1).Draw(g.t, "token"))
	}
	at := rapid.IntRange(0, m.DomainCount()-1).Draw(g.t, "claim")
	var domainID ID
	for d := range m.Domains(ID{}) {
		if domainID = d.ID; at == 0 {
			break
		}
		at--
	}
	return domainID
}

func (g *generator) addDomain(m State) Command {
	g.next++
	id := tok(g.next)
	if g.flag("old token", 12) {
		id = g.id(m)
	}
	domain := g.pick("domain", "customer.test", "send.customer.test", "x.send.customer.test", "y.x.send.customer.test",
		"mail.customer.test", "send.other.test", "a.send.other.test", "p-dns.test", "x.third.test")
	mode := rapid.SampledFrom([]zone.Mode{zone.ModeDelegated, zone.ModeCNAME}).Draw(g.t, "mode")
	c := domainOf(id, domain, mode, g.pick("tenant", "acme", "zeta", "third"))
	c.Pool = g.pick("pool", "default", "default", "second")
	c.DMARC = g.policy()
	c.OverrideSuffixCheck = g.flag("override", 2)
	if mode == zone.ModeCNAME && g.flag("names", 3) {
		c.Names = g.names(1)
	}
	if c.AlreadyInUse = g.flag("live", 8); c.AlreadyInUse && g.flag("signs above", 2) {
		c.SigningScope = name(g.pick("signs up to", "customer.test", "other.test", "send.customer.test"))
	}
	if pool, ok := m.PlatformConfig().Pool(c.Pool); ok && len(pool.Policy.Algorithms) == 2 {
		ed := keys.Material{Algorithm: keys.Ed25519, ID: 2, Payload: "v=DKIM1; k=ed25519; p=E" + id.String(), Sealed: []byte("sealed")}
		if mode == zone.ModeDelegated {
			ed.Selector = "2601-eeeeee"
		}
		c.Active = append(c.Active, ed)
		c.Standby[0].ID = 3
	}
	if g.flag("no standby", 3) {
		c.Standby = nil
	}
	if g.flag("imported", 5) {
		c.Active[0].Imported, c.Active[0].Payload = true, "v=DKIM1; k=rsa; p="+g.pick("key", "SHARED1", "SHARED2")
	}
	if g.flag("copied", 6) {
		c.ExistingTargets = []zone.Name{name(id.String() + ".ns2.p-dns.test"), name("k2." + id.String() + ".dkim.p-dns.test"), name("www.p-dns.test")}
	}
	if g.flag("no keys", 6) {
		c.Active, c.Standby = nil, nil
	}
	if mode == zone.ModeCNAME && g.flag("bound", 2) {
		c.BoundTargets.Bounce = name(g.pick("bounce", "old", "x.old", "b.old", "www", "c") + ".p-dns.test")
		if g.flag("bound keys", 2) {
			prefix := g.pick("keys", "one", "two", "three")
			for i := range 3 {
				c.BoundTargets.Keys = append(c.BoundTargets.Keys, name(fmt.Sprintf("s%d.%s.p-dns.example", i, prefix)))
			}
		}
	}
	return c
}

// dnsCheck draws what somebody found in a customer's DNS.
func (g *generator) dnsCheck(m State) Command {
	c := RecordDNSCheck{ID: g.id(m), PointsToOtherTenant: g.flag("elsewhere", 8), UnreachableSince: int64(either(g.flag("silent", 8), start, 0))}
	d, ok := m.Domain(c.ID)
	if !ok {
		return c
	}
	c.ScopeLabels = uint8(rapid.IntRange(0, d.Name.NumLabels()).Draw(g.t, "reach"))
	c.ZoneLabels = uint8(rapid.IntRange(0, d.Name.NumLabels()).Draw(g.t, "zone"))
	c.Misconfiguration = Misconfiguration(rapid.IntRange(0, 2).Draw(g.t, "mistake"))
	c.Records = make([]ObservedRecord, d.ObservedCount())
	if g.flag("outdated", 15) {
		c.Records = c.Records[1:]
	}
	all := RecordStatus(rapid.IntRange(0, 4).Draw(g.t, "all"))
	for i := range c.Records {
		r := ObservedRecord{Status: all, ProvesOwnership: !g.flag("proves nothing", 5), CacheTTL: uint32(rapid.SampledFrom([]int{0, 60, 3600, 1 << 30}).Draw(g.t, "caches"))}
		if all > StatusWrong {
			r.Status = RecordStatus(rapid.IntRange(0, 3).Draw(g.t, "status"))
		}
		if r.Status == StatusFound && d.Mode == zone.ModeCNAME && g.flag("pasted", 4) {
			r.TXTKeyID, r.TXTKeyChecksum = uint32(rapid.IntRange(0, 4).Draw(g.t, "pasted key")), uint32(rapid.IntRange(1, 3).Draw(g.t, "sum"))
		}
		c.Records[i] = r
	}
	return c
}

// vendor draws what the connector of a mail vendor reports.
func (g *generator) vendor(m State) Command {
	name := g.pick("vendor", "ses", "ses", "mailgun", "")
	if g.flag("forget", 6) {
		return ForgetVendor{name}
	}
	c := RecordVendorStatus{Name: name}
	for range rapid.IntRange(0, 3).Draw(g.t, "reported") {
		says := VendorReport{State: VendorState(rapid.IntRange(0, 4).Draw(g.t, "state"))}
		if says.State != VendorRemoved || g.flag("gone with keys", 8) {
			says.Reason = g.pick("reason", "", "PENDING", "a\nb")
			says.Keys = rapid.SampledFrom([][]uint32{nil, {1}, {1, 2}, {2, 1}}).Draw(g.t, "keys there")
		}
		c.Domains = append(c.Domains, VendorDomainReport{g.id(m), says})
	}
	if g.flag("queue", 3) {
		c.Queue = &VendorQueue{uint32(rapid.IntRange(0, 2).Draw(g.t, "queued")), g.at}
	}
	if g.flag("account", 2) {
		c.Account = &VendorAccount{Kind: name, Problem: g.pick("problem", "", "", "suspended")}
	}
	return c
}

// report draws what a receiver reports.
func (g *generator) report(m State) Command {
	c := RecordDMARCReport{ReportHash: uint32(rapid.IntRange(1, 3).Draw(g.t, "report")), End: g.at - day*int64(rapid.IntRange(-2, 8).Draw(g.t, "ended"))}
	c.Begin, c.Sender, c.Receiver = max(c.End-day, 0), "a@receiver.test", uint8(rapid.IntRange(0, 2).Draw(g.t, "receiver"))
	number := func(what string) uint32 {
		return rapid.SampledFrom([]uint32{0, 1, 300, math.MaxUint32}).Draw(g.t, what)
	}
	for range rapid.IntRange(0, 2).Draw(g.t, "reported") {
		d := ReportedDomain{Domain: g.id(m), Failed: number("failed")}
		for range rapid.IntRange(0, 2).Draw(g.t, "keys") {
			d.Keys = append(d.Keys, ReportedKey{
				uint32(rapid.IntRange(1, 3).Draw(g.t, "key")), number("key passed"), number("key failed"), number("key failed elsewhere"),
				Verdict(rapid.IntRange(0, 4).Draw(g.t, "verdict")),
			})
		}
		for range rapid.IntRange(0, 5).Draw(g.t, "sources") {
			d.Sources = append(d.Sources, FailureSource{netip.AddrFrom4([4]byte{192, 0, 2, byte(rapid.IntRange(0, 5).Draw(g.t, "source"))}), number("from there")})
		}
		c.Domains = append(c.Domains, d)
	}
	return c
}

// names draws what a customer calls the names that lead here.
func (g *generator) names(algorithms int) (n CustomerNames) {
	if g.flag("selectors", 2) {
		prefix, slots := g.pick("selector", "acme", "s", "a.b", "-", "acme1"), rapid.IntRange(2, 4).Draw(g.t, "slots")
		for i := range slots * algorithms {
			n.DKIM = append(n.DKIM, fmt.Sprint(prefix, i+1))
		}
	}
	n.Bounce, n.Tracking = g.pick("bounce", "", "", "em77", "links", "_"), g.pick("click", "", "", "links", "go")
	return n
}

// material is for the next key of a domain.
func (g *generator) material(ring keys.Ring, a keys.Algorithm) keys.Material {
	g.next++
	m := material(ring.NextID, "", fmt.Sprint("M", g.next))
	if a == keys.Ed25519 {
		m.Algorithm, m.Payload = a, fmt.Sprint("v=DKIM1; k=ed25519; p=M", g.next)
	}
	if ring.Mode == keys.UniqueSelectors {
		m.Selector = mintSelector(g.at, uint32(g.next))
	}
	return m
}

func (g *generator) restore(m State) Command {
	c := RestoreDomain{ID: g.id(m)}
	if d, ok := m.Domain(c.ID); ok && !g.flag("no material", 4) {
		ring := d.Ring()
		for i, a := range ring.AlgorithmsNeedingKey(d.Algorithms) {
			material := g.material(ring, a)
			material.ID += uint32(i)
			c.Active = append(c.Active, material)
		}
	}
	return c
}

func (g *generator) patch(m State) Command {
	c := PatchDomain{ID: g.id(m)}
	if g.flag("pool", 3) {
		pool := g.pick("to pool", "default", "second", "third")
		c.Pool = &pool
	}
	if g.flag("policy", 3) {
		policy := g.policy()
		c.DMARC = &policy
	}
	if g.flag("labels", 3) {
		labels := map[string]string{"a": g.pick("label", "1", "2")}
		c.Labels = &labels
	}
	if g.flag("signs", 4) {
		top := zone.Name("")
		if g.flag("limit", 2) {
			top = name(g.pick("signs up to", "customer.test", "other.test", "send.customer.test"))
		}
		c.SigningScope = &top
	}
	if g.flag("names", 6) {
		names := g.names(1)
		c.Names = &names
	}
	return c
}

func (g *generator) domainRecord(m State) Command {
	c := SetRecords{Domain: g.id(m)}
	owner := g.pick("owner", "", "www.", "a.b.", "*.", "k._domainkey.", "bounce.")
	domain := "send.customer.test"
	if d, ok := m.Domain(c.Domain); ok {
		domain = d.Name.Host()
	}
	if g.flag("deep", 8) {
		owner = strings.Repeat("x.", 90) // fills the domain with the names above it
	}
	c.Sets = []zone.RRset{g.rrset(owner + domain)}
	return c
}

// reshape sometimes makes of a command for one RRset one for some of its values, or for
// all of its name.
func (g *generator) reshape(c Command) Command {
	one, ok := c.(SetRecords)
	if !ok {
		return c
	}
	set := one.Sets[0]
	switch rapid.IntRange(0, 3).Draw(g.t, "shape") {
	case 0:
		one.Replace = ReplaceListedValues
		if g.flag("take out", 2) {
			one.Sets[0].Data, one.Remove = nil, set.Data
		}
		if g.flag("no ttl", 2) {
			one.Sets[0].TTL = 0
		}
	case 1:
		one.Replace = ReplaceAllTypes
	}
	return one
}

func (g *generator) domainRecords(m State) Command {
	c := SetRecords{Domain: g.id(m)}
	for range rapid.IntRange(0, 4).Draw(g.t, "sets") {
		one := g.domainRecord(m).(SetRecords).Sets[0]
		if d, ok := m.Domain(c.Domain); ok && len(one.Data) > 0 && one.Owner.In(d.Name) {
			c.Sets = append(c.Sets, one)
		}
	}
	slices.SortFunc(c.Sets, apply.CompareRRsets)
	return c
}

func (g *generator) selector() string {
	return g.pick("selector", "2601-aaaaaa", "2601-bbbbbb", "acme1", "acme2", "s1", "nope")
}

func (g *generator) reseal(m State) Command {
	version := uint16(rapid.IntRange(0, 3).Draw(g.t, "version"))
	if g.flag("choose", 2) {
		return SetKEK{version}
	}
	if a := m.Nodes().CA().SealedKey; len(a) > 2 && g.flag("authority", 4) {
		return Reseal{[]ResealedKey{{OldPrefix: a[:2], Sealed: under(version, a)}}}
	}
	h := ResealedKey{Domain: g.id(m), Key: uint32(rapid.IntRange(1, 3).Draw(g.t, "half"))}
	if d, ok := m.Domain(h.Domain); ok {
		if k, ok := d.Ring().KeyByID(h.Key); ok && len(k.Sealed) > 2 {
			h.OldPrefix, h.Sealed = k.Sealed[:2], under(version, k.Sealed)
		}
	}
	return Reseal{[]ResealedKey{h}}
}

func (g *generator) bring(m State) Command {
	c := ImportKey{Domain: g.id(m)}
	place := keys.Placement{ID: 3, Selector: "k3"}
	public := g.flag("public", 3)
	if d, ok := m.Domain(c.Domain); ok {
		if p, err := d.Ring().ImportPlacement(keys.RSA2048, public, max(m.Time(), g.at)); err == nil {
			place = p
		}
	}
	if place.Selector == "" {
		place.Selector = g.pick("selector", "brought1", "brought2", "2601-aaaaaa")
	}
	// Few keys, so that domains of several tenants bring the same.
	c.Material = material(place.ID, place.Selector, g.pick("key", "AAAA", "BBBB", "CCCC", "DDDD"))
	c.Material.Imported = true
	if public {
		c.Material.PublicOnly, c.Material.Sealed, c.Material.ID = true, nil, 0
	}
	return c
}

// rotateOne also draws ways to rotate that there are not.
func (g *generator) rotateOne(m State) Command {
	c := RotateKeys{Domain: g.id(m), To: RotationTarget(rapid.IntRange(0, 4).Draw(g.t, "to")), OldKeyAction: keys.OldKeyAction(rapid.IntRange(0, 4).Draw(g.t, "action")), StoreCompromised: g.flag("store", 3)}
	if g.flag("from", 3) {
		c.FromSelector = g.selector()
	}
	return c
}

func (g *generator) rotation(m State) Command {
	if due := m.Rotations().DueIDs(g.at); len(due) > 0 && g.flag("advance", 2) {
		return AdvanceRotation{due[0]}
	}
	g.next++
	id := tok(1 << 40)
	for r := range m.Rotations().All() {
		if id = r.ID; g.flag("this", 3) {
			break
		}
	}
	if g.flag("control", 2) {
		return ControlRotation{id, uint8(rapid.IntRange(0, 4).Draw(g.t, "verb"))}
	}
	c := StartRotation{ID: tok(1<<40 + g.next), RotationSpec: RotationSpec{
		Emergency: g.flag("emergency", 2), OldKeyAction: keys.OldKeyAction(rapid.IntRange(1, 3).Draw(g.t, "action")), Total: uint32(m.DomainCount()),
	}}
	c.StoreCompromised = c.Emergency && g.flag("store", 3)
	c.Drill = !c.StoreCompromised && g.flag("drill", 4)
	switch g.pick("scope", "all", "tenant", "pool", "list") {
	case "all":
		c.Scope.All = true
	case "tenant":
		c.Scope.Tenant = g.pick("tenant", "acme", "zeta", "nobody")
	case "pool":
		c.Scope.Pool = g.pick("pool", "default", "second", "nowhere")
	case "list":
		c.Scope.Domains = []ID{g.id(m)}
	}
	if g.flag("canary", 3) {
		c.CanaryStages, c.PauseDuration = []uint8{10, 50, 100}, int64(g.next%3*day)
	}
	return c
}

// task does what the rotator would do next, some days from now.
func (g *generator) task(m State) Command {
	tasks := m.Due(5, g.at)
	for len(tasks) == 0 {
		if g.at += 5 * day; g.at > start+3000*day || m.DomainCount() == 0 {
			return Reschedule{}
		}
		tasks = m.Due(5, g.at)
	}
	task := rapid.SampledFrom(tasks).Draw(g.t, "task")
	if task.Expire {
		return ExpireDomain{task.Domain}
	}
	return g.stepKey(m, task.Domain, task.Step)
}

// step draws one that hardly ever fits.
func (g *generator) step(m State) Command {
	kind := keys.StepKind(rapid.IntRange(0, 6).Draw(g.t, "kind"))
	c := g.stepKey(m, g.id(m), keys.Step{Kind: kind, Algorithm: keys.RSA2048, KeyID: rapid.Uint32Range(0, 4).Draw(g.t, "key")})
	return c
}

func (g *generator) stepKey(m State, id ID, s keys.Step) StepKey {
	c := StepKey{Domain: id, Step: s}
	if s.Kind == keys.StepRevoke && !g.flag("no key usage", 8) {
		c.Step.Usage = &keys.Usage{Complete: true, SignersSwitched: g.flag("switched", 2), LastQueryAt: g.at - rapid.Int64Range(0, 4*day).Draw(g.t, "asked")}
	}
	if s.Kind == keys.StepPublish {
		if d, ok := m.Domain(id); ok {
			material := g.material(d.Ring(), s.Algorithm)
			c.Material = &material
		}
	}
	return c
}

// member draws what is about nodes.
func (g *generator) member() Command {
	id, hash := g.pick("node", "node-1", "node-2", "Node 3"), [32]byte{byte(rapid.IntRange(0, 2).Draw(g.t, "hash"))}
	switch rapid.IntRange(0, 4).Draw(g.t, "member") {
	case 0:
		return nodes.AdmitNode{ID: id, Hash: hash}
	case 1:
		return nodes.CloseInvitation{ID: id, Removed: g.flag("removed", 2)}
	case 2:
		return nodes.MarkDown{Node: id, Down: g.flag("off", 2)}
	}
	return nodes.InviteNode{Invitation: nodes.Invitation{ID: id, Address: "192.0.2.1:7301", Voter: g.flag("voter", 2), Hash: hash, ExpiresAt: start + 3600,
		APIHosts: []string{g.pick("api", "10.0.0.14", "api.example.com", "node-1")}}}
}
