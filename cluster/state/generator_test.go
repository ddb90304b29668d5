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

// A commandGenerator draws random commands. Many are valid, and many are just barely invalid.
type commandGenerator struct {
	t             *rapid.T
	now           int64
	uniqueCounter uint64 // makes IDs and strings unique
}

func (g *commandGenerator) pick(label string, choices ...string) string {
	return rapid.SampledFrom(choices).Draw(g.t, label)
}

func (g *commandGenerator) oneIn(label string, n int) bool {
	return rapid.IntRange(1, n).Draw(g.t, label) == 1
}

func (g *commandGenerator) entry(st State) Entry {
	g.now += rapid.SampledFrom([]int64{0, 1, 1, 60, 3600, day, 3 * day}).Draw(g.t, "later")
	e := Entry{At: g.now, Actor: "admin-1", Command: g.command(st)}
	if g.oneIn("tenant token", 4) {
		e.Actor = g.pick("actor", "a1", "a2", "a3")
	}
	if g.oneIn("late", 20) {
		e.At -= 500 // a leader's clock may be behind its predecessor's
	}
	if !g.oneIn("no reason", 4) {
		e.Reason = "drawn"
	}
	if g.oneIn("key", 8) {
		e.Idempotency = NewIdempotency("admin-1", g.pick("key", "a", "b", "c", "d", "e"), []byte(g.pick("request", "x", "y")))
	}
	if commandsByCode[e.Command.Code()].currentETag != nil && g.oneIn("condition", 4) {
		tag := st.ETag(e.Command)
		e.Precondition = rapid.SampledFrom([]Precondition{{Exists: true}, {Absent: true}, {ETags: []apply.ETag{tag}}, {ETags: []apply.ETag{1, 2}}}).Draw(g.t, "if")
	}
	return e
}

func (g *commandGenerator) command(st State) Command {
	if st.IsRescheduling() && g.oneIn("reschedule", 3) {
		return Reschedule{}
	}
	switch n := rapid.IntRange(0, 99).Draw(g.t, "command"); {
	case n < 22:
		return g.addDomain(st)
	case n < 37:
		return g.dueTaskCommand(st)
	case n < 49:
		return g.dnsCheck(st)
	case n < 54:
		if g.oneIn("transfer", 3) {
			return TransferDomain{g.domainID(st), g.pick("tenant", "acme", "zeta", "third", "nobody")}
		}
		if g.oneIn("link", 4) {
			return RevokeSetupLinks{g.domainID(st)}
		}
		if g.oneIn("mode", 3) {
			return ChangeMode{g.domainID(st), rapid.SampledFrom([]zone.Mode{zone.ModeDelegated, zone.ModeCNAME, 9}).Draw(g.t, "mode")}
		}
		if g.oneIn("new link", 4) {
			if g.oneIn("requested", 3) {
				return RequestSetupLink{g.domainID(st)}
			}
			return AddSetupLink{g.domainID(st), g.now + rapid.SampledFrom([]int64{-g.now, -1, day, 1000 * day}).Draw(g.t, "expiry")}
		}
		return DeleteDomain{ID: g.domainID(st), Immediate: g.oneIn("immediate", 2)}
	case n < 58:
		return g.restoreDomain(st)
	case n < 60:
		return ExpireDomain{ID: g.domainID(st)}
	case n < 67:
		if g.oneIn("report", 4) {
			return g.dmarcReport(st)
		}
		return g.patchDomain(st)
	case n < 72:
		return g.varyReplaceMode(g.setOneRRset(st).(SetRecords))
	case n < 74:
		return g.setManyRRsets(st)
	case n < 79:
		return g.arbitraryKeyStep(st)
	case n < 85:
		if g.oneIn("kek", 8) {
			return g.kekCommand(st)
		}
		if g.oneIn("key access", 8) {
			return nodes.RecordKeyAccessHead{Node: g.pick("node", "node-1", "node-2"), Seq: uint64(rapid.IntRange(0, 9).Draw(g.t, "seq")), HeadHash: audit.Hash{1}, RepeatedFetches: 3}
		}
		if g.oneIn("import", 4) {
			return g.importKey(st)
		}
		switch rapid.IntRange(0, 5).Draw(g.t, "urgent") {
		case 0, 1:
			return g.rotateKeys(st)
		case 2, 3:
			return g.bulkRotationCommand(st)
		}
		return RevokeKey{Domain: g.domainID(st), Selector: g.selector(), Force: g.oneIn("force", 2)}
	default:
		return g.nonDomainCommand()
	}
}

// nonDomainCommand draws a command that does not refer to a domain.
func (g *commandGenerator) nonDomainCommand() Command {
	apex := mustName(g.pick("zone", "p-dns.test", "p-dns.example", "third.test", "customer.test"))
	tenant := g.pick("tenant", "acme", "zeta", "third", "fourth")
	pool := g.pick("pool", "default", "second", "third")
	server := g.pick("server", "ns1", "ns2", "ns3", "ns10", "mx1")
	g.uniqueCounter++
	switch rapid.IntRange(0, 18).Draw(g.t, "shared") {
	case 0:
		return SetSettings{Settings: Settings{ClusterID: "test", VerificationDisabled: g.oneIn("off", 3), Brand: g.pick("brand", "", "acme", "other"), Settings: platform.Settings{HideNodesBehindSecondaries: g.oneIn("hidden", 3),
			DMARCReportHost: rapid.SampledFrom([]zone.Name{"", "", mustName("in.p-dns.test"), mustName("reports.p-dns.test"), mustName("reports.elsewhere.test")}).Draw(g.t, "reports host"), ACMEDirectoryURL: g.pick("acme", "", "https://ca.example/directory")}}}
	case 1:
		return platform.PutZone{Apex: apex, Contact: mustName(g.pick("contact", "a.p-dns.test", "b.p-dns.test")), Internal: false}
	case 2:
		if g.oneIn("resolvers", 2) {
			return platform.RecordZoneStatus{Apex: apex, Unresolvable: g.oneIn("down", 2)}
		}
		if g.oneIn("parent", 2) {
			return platform.RecordParentStatus{Apex: apex, HasDS: g.oneIn("ds", 2), AllServersSign: g.oneIn("covered", 2)}
		}
		return platform.RemoveZone{Apex: apex}
	case 3, 4, 5:
		owner := g.pick("owner", "www", "a.b", "b", "x.old", "s1.old", "old", "backup", "x.other", "ns1", "k.dkim", "*")
		return g.varyReplaceMode(SetRecords{PlatformApex: apex, RRsets: []zone.RRset{g.rrset(owner + "." + apex.Host())}})
	case 6:
		if g.oneIn("secondary", 2) {
			return g.secondaryCommand(apex)
		}
		return platform.PutNameServer{Label: server, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, byte(g.uniqueCounter)})}}
	case 7:
		return platform.RemoveNameServer{Label: server}
	case 8, 9:
		return platform.PutPool{ID: pool, Spec: g.poolSpec()}
	case 10:
		return platform.RemovePool{ID: pool}
	case 11:
		if g.oneIn("suspend", 2) {
			return accounts.PatchTenant{ID: tenant, Suspended: new(g.oneIn("suspended", 2))}
		}
		if g.oneIn("frames", 4) {
			return accounts.PatchTenant{ID: tenant, FrameAncestors: new(g.pick("frames", "", "https://app.acme.example", "'none'"))}
		}
		return accounts.AddTenant{ID: tenant, Name: tenant}
	case 16:
		if g.oneIn("webhook", 2) {
			return g.webhookCommand()
		}
		if g.oneIn("time jump", 2) {
			g.now += rapid.Int64Range(1, 30*day).Draw(g.t, "jump")
			return AdvanceTime{To: g.now + 1}
		}
		return CheckConsistency{}
	case 18:
		return g.nodeCommand()
	case 17:
		return nodes.SetCA{CA: nodes.CA{Certificate: []byte{1}, SealedKey: []byte{byte(rapid.IntRange(0, 3).Draw(g.t, "sealed"))}}}
	case 15:
		return RecordClusterEvent{EventType: g.pick("note", "node.updated", "cluster.restored", "domain.added"), Node: g.pick("node", "node-2", strings.Repeat("x", apply.MaxDisplayTextLen+1))}
	case 13:
		if g.oneIn("appearance", 3) {
			return accounts.SetAppearance{Appearance: accounts.Appearance{Name: g.pick("name", "Acme", "", "A\n"), Logo: strings.Repeat("x", rapid.SampledFrom([]int{0, 9, 50_000 + 1}).Draw(g.t, "logo"))}, Tenant: g.pick("appearance of", "", "acme", "nobody")}
		}
		if g.oneIn("secret", 2) {
			sealed := bytes.Repeat([]byte{byte(rapid.IntRange(0, 3).Draw(g.t, "sealed"))}, keys.SealedOverhead+rapid.IntRange(-1, 32).Draw(g.t, "size"))
			return nodes.PutSecret{Secret: nodes.Secret{Name: g.pick("name", nodes.RootSecretName, "x", ""), Sealed: sealed}, Replace: g.oneIn("replace", 2)}
		}
		return nodes.SetCookieSecret{Secret: zone.CookieSecret{byte(rapid.IntRange(0, 3).Draw(g.t, "secret"))}}
	case 14:
		if g.oneIn("storage version", 2) {
			return SetStorageVersion{StorageVersion: StorageVersion{Number: MaxStorageVersion}, Pin: new(g.oneIn("pin", 2))}
		}
	case 12:
		scope := accounts.Scope(g.pick("scope", "admin", "signer", "read", "app", "root"))
		return accounts.AddAccessToken{Token: accounts.AccessToken{ID: g.pick("id", "a1", "a2", "a3"), Hash: [32]byte{byte(g.uniqueCounter)}, Scope: scope}}
	}
	if g.oneIn("log out", 2) {
		return accounts.EndSession{Session: accounts.EndedSession{CookieHash: [32]byte{byte(g.uniqueCounter)}, ExpiresAt: startTime + int64(rapid.IntRange(0, 1000).Draw(g.t, "until"))}}
	}
	return accounts.RevokeAccessToken{ID: g.pick("id", "a1", "a2", "a3")}
}

func (g *commandGenerator) secondaryCommand(apex zone.Name) Command {
	label := g.pick("secondary", "backup", "other", "www", "ns3", "api")
	switch rapid.IntRange(0, 5).Draw(g.t, "what") {
	case 0:
		return platform.RemoveSecondary{Name: label, Immediate: g.oneIn("off", 2)}
	case 1:
		if g.oneIn("moved", 2) {
			return platform.RecordSecondaryStatus{Name: label, VerifiedAddresses: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(g.uniqueCounter - 1)})}}
		}
		return platform.RecordSecondaryStatus{Name: label, MarkedDown: new(g.oneIn("off", 2))}
	case 2:
		if g.oneIn("has", 4) {
			return platform.RecordSecondaryStatus{Name: label, LoadedZone: apex}
		}
		return platform.RecordSecondaryStatus{Name: label, ListedInNS: new(!g.oneIn("not listed", 4))}
	case 3:
		return RaiseSerial{apex, uint32(g.now) + rapid.SampledFrom([]uint32{0, 5, 1 << 31}).Draw(g.t, "past")}
	}
	c := platform.PutSecondary{Name: label, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(g.uniqueCounter)})}, ServesDelegatedZones: g.oneIn("delegated", 3)}
	if g.oneIn("notify", 4) {
		c.NotifyTargets = c.Addresses
	}
	if !g.oneIn("no key", 4) {
		c.Secret = fakeTSIGSecret(label, byte(g.uniqueCounter))
	}
	return c
}

func (g *commandGenerator) webhookCommand() Command {
	id := g.pick("webhook", "h1", "h2", "-")
	after := uint64(rapid.IntRange(0, 50).Draw(g.t, "after"))
	switch rapid.IntRange(0, 6).Draw(g.t, "what") {
	case 0:
		return accounts.RemoveWebhook{ID: id}
	case 1:
		return accounts.RotateWebhookSecret{ID: id, FromGeneration: uint32(rapid.IntRange(0, 2).Draw(g.t, "generation"))}
	case 2:
		return accounts.SetWebhook{ID: id, ResumeAfterSeq: &after}
	case 3:
		return accounts.SetWebhook{ID: id, DisableReason: "it is gone", Revision: uint32(rapid.IntRange(0, 2).Draw(g.t, "revision"))}
	case 4:
		return accounts.RecordDeliveries{Cursors: []accounts.WebhookCursor{{ID: id, LastDeliveredSeq: after, FailingSince: int64(rapid.IntRange(0, 1).Draw(g.t, "failing"))}}}
	}
	return accounts.AddWebhook{Webhook: accounts.Webhook{ID: id, URL: "https://hooks.example/", LastDeliveredSeq: after}}
}

func (g *commandGenerator) poolSpec() platform.PoolSpec {
	s := testPoolSpec()
	for range rapid.SampledFrom([]int{0, 1, 40}).Draw(g.t, "mechanisms") {
		g.uniqueCounter++
		s.SPF = append(s.SPF, fmt.Sprintf("ip4:198.%d.%d.0/24", g.uniqueCounter/256%256, g.uniqueCounter%256))
	}
	s.DMARC = g.dmarcPolicy()
	s.Open = !g.oneIn("closed", 4)
	if g.oneIn("cname", 4) {
		s.TrackingAddresses = nil
		s.TrackingCNAME = mustName("edge.example")
	}
	switch rapid.IntRange(0, 3).Draw(g.t, "period") {
	case 0:
		s.RotationPolicy.Period = s.RotationPolicy.RetireInterval // too short for CNAME slots
	case 1:
		s.RotationPolicy.Period /= 2
	}
	if g.oneIn("pattern", 3) {
		s.RecordNamePattern = platform.RecordNamePattern{DKIM: g.pick("pattern", "", "s{n}", "a.{n}b", "{n}{n}"), Bounce: g.pick("bounce", "", "rp")}
	}
	if g.oneIn("both algorithms", 5) {
		s.RotationPolicy.Algorithms = append(s.RotationPolicy.Algorithms, keys.Ed25519)
	}
	return s
}

func (g *commandGenerator) dmarcPolicy() string {
	return g.pick("policy", "", "", "v=DMARC1; p=none", "v=DMARC1; p=reject; rua=mailto:x@in.p-dns.test",
		"v=DMARC1; p=none; rua=mailto:x@in.p-dns.example,mailto:y@in.p-dns.test", "v=DMARC1\n")
}

func (g *commandGenerator) rrset(owner string) zone.RRset {
	g.uniqueCounter++
	switch rapid.IntRange(0, 5).Draw(g.t, "type") {
	case 0:
		return zone.RRset{Owner: mustName(owner), Type: zone.TypeA}
	case 1:
		return mustRRset(owner, zone.TypeTXT, rapid.SampledFrom([]uint32{300, 3600}).Draw(g.t, "ttl"), fmt.Sprint("text ", g.uniqueCounter))
	case 2:
		return mustRRset(owner, zone.TypeNS, 300, "ns.elsewhere.test.")
	case 3:
		return mustRRset(owner, zone.TypeCNAME, 300, "elsewhere.test.")
	}
	return mustRRset(owner, zone.TypeA, 300, fmt.Sprintf("192.0.2.%d", g.uniqueCounter%256))
}

// domainID usually draws the ID of an existing domain, and sometimes an arbitrary ID.
func (g *commandGenerator) domainID(st State) ID {
	if st.DomainCount() == 0 || g.oneIn("arbitrary ID", 15) {
		return testID(rapid.Uint64Range(0, g.uniqueCounter+1).Draw(g.t, "id"))
	}
	skip := rapid.IntRange(0, st.DomainCount()-1).Draw(g.t, "domain")
	var id ID
	for d := range st.Domains(ID{}) {
		id = d.ID
		if skip == 0 {
			break
		}
		skip--
	}
	return id
}

func (g *commandGenerator) addDomain(st State) Command {
	g.uniqueCounter++
	id := testID(g.uniqueCounter)
	if g.oneIn("reuse ID", 12) {
		id = g.domainID(st)
	}
	domain := g.pick("domain", "customer.test", "send.customer.test", "x.send.customer.test", "y.x.send.customer.test",
		"mail.customer.test", "send.other.test", "a.send.other.test", "p-dns.test", "x.third.test")
	mode := rapid.SampledFrom([]zone.Mode{zone.ModeDelegated, zone.ModeCNAME}).Draw(g.t, "mode")
	c := newAddDomain(id, domain, mode, g.pick("tenant", "acme", "zeta", "third"))
	c.Pool = g.pick("pool", "default", "default", "second")
	c.DMARC = g.dmarcPolicy()
	c.AllowApexDelegation = g.oneIn("override", 2)
	if mode == zone.ModeCNAME && g.oneIn("names", 3) {
		c.CustomerNames = g.customerNames(1)
	}
	c.KeyRecordExists = g.oneIn("live", 8)
	if c.KeyRecordExists && g.oneIn("signs above", 2) {
		c.SigningScope = mustName(g.pick("signs up to", "customer.test", "other.test", "send.customer.test"))
	}
	if pool, ok := st.PlatformConfig().Pool(c.Pool); ok && len(pool.RotationPolicy.Algorithms) == 2 {
		ed := keys.Material{Algorithm: keys.Ed25519, SealedForKeyID: 2, Payload: "v=DKIM1; k=ed25519; p=E" + id.String(), SealedPrivateKey: []byte("sealed")}
		if mode == zone.ModeDelegated {
			ed.Selector = "2601-eeeeee"
		}
		c.ActiveKeys = append(c.ActiveKeys, ed)
		c.StandbyKeys[0].SealedForKeyID = 3
	}
	if g.oneIn("no standby", 3) {
		c.StandbyKeys = nil
	}
	if g.oneIn("imported", 5) {
		c.ActiveKeys[0].Imported = true
		c.ActiveKeys[0].Payload = "v=DKIM1; k=rsa; p=" + g.pick("key", "SHARED1", "SHARED2")
	}
	if g.oneIn("copied", 6) {
		c.RecoveredTargets = []zone.Name{mustName(id.String() + ".ns2.p-dns.test"), mustName("k2." + id.String() + ".dkim.p-dns.test"), mustName("www.p-dns.test")}
	}
	if g.oneIn("no keys", 6) {
		c.ActiveKeys, c.StandbyKeys = nil, nil
	}
	if mode == zone.ModeCNAME && g.oneIn("bound", 2) {
		c.BoundTargets.Bounce = mustName(g.pick("bounce", "old", "x.old", "b.old", "www", "c") + ".p-dns.test")
		if g.oneIn("bound keys", 2) {
			prefix := g.pick("keys", "one", "two", "three")
			for i := range 3 {
				c.BoundTargets.Keys = append(c.BoundTargets.Keys, mustName(fmt.Sprintf("s%d.%s.p-dns.example", i, prefix)))
			}
		}
	}
	return c
}

// dnsCheck draws the result of a check of a customer's DNS.
func (g *commandGenerator) dnsCheck(st State) Command {
	c := RecordDNSCheck{ID: g.domainID(st), PointsToOtherTenant: g.oneIn("elsewhere", 8), NameServersDownSince: int64(ifElse(g.oneIn("unreachable", 8), startTime, 0))}
	d, ok := st.Domain(c.ID)
	if !ok {
		return c
	}
	c.SigningScopeLabelCount = uint8(rapid.IntRange(0, d.Name.NumLabels()).Draw(g.t, "scope labels"))
	c.ZoneApexLabelCount = uint8(rapid.IntRange(0, d.Name.NumLabels()).Draw(g.t, "zone"))
	c.Misconfiguration = Misconfiguration(rapid.IntRange(0, 2).Draw(g.t, "misconfiguration"))
	c.Records = make([]ObservedRecord, d.NumRecordsToCheck())
	if g.oneIn("outdated", 15) {
		c.Records = c.Records[1:]
	}
	commonStatus := RecordStatus(rapid.IntRange(0, 4).Draw(g.t, "all"))
	for i := range c.Records {
		r := ObservedRecord{Status: commonStatus, ProvesOwnership: !g.oneIn("proves nothing", 5), CacheTTL: uint32(rapid.SampledFrom([]int{0, 60, 3600, 1 << 30}).Draw(g.t, "caches"))}
		if commonStatus > StatusWrong {
			r.Status = RecordStatus(rapid.IntRange(0, 3).Draw(g.t, "status"))
		}
		if r.Status == StatusFound && d.Mode == zone.ModeCNAME && g.oneIn("pasted", 4) {
			r.TXTKeyID = uint32(rapid.IntRange(0, 4).Draw(g.t, "pasted key"))
			r.TXTKeyChecksum = uint32(rapid.IntRange(1, 3).Draw(g.t, "sum"))
		}
		c.Records[i] = r
	}
	return c
}

// dmarcReport draws a receiver's DMARC report.
func (g *commandGenerator) dmarcReport(st State) Command {
	c := RecordDMARCReport{ReportHash: uint32(rapid.IntRange(1, 3).Draw(g.t, "report")), End: g.now - day*int64(rapid.IntRange(-2, 8).Draw(g.t, "ended"))}
	c.Begin = max(c.End-day, 0)
	c.Sender = "a@receiver.test"
	c.LargeReceiverNumber = uint8(rapid.IntRange(0, 2).Draw(g.t, "receiver"))
	count := func(label string) uint32 {
		return rapid.SampledFrom([]uint32{0, 1, 300, math.MaxUint32}).Draw(g.t, label)
	}
	for range rapid.IntRange(0, 2).Draw(g.t, "reported") {
		d := DMARCReportDomain{Domain: g.domainID(st), Failed: count("failed")}
		for range rapid.IntRange(0, 2).Draw(g.t, "keys") {
			d.Keys = append(d.Keys, DMARCReportKey{
				uint32(rapid.IntRange(1, 3).Draw(g.t, "key")), count("key passed"), count("key failed"), count("key failed elsewhere"),
				DKIMPassVerdict(rapid.IntRange(0, 4).Draw(g.t, "verdict")),
			})
		}
		for range rapid.IntRange(0, 5).Draw(g.t, "sources") {
			d.Sources = append(d.Sources, DMARCFailureSource{netip.AddrFrom4([4]byte{192, 0, 2, byte(rapid.IntRange(0, 5).Draw(g.t, "source"))}), count("from there")})
		}
		c.Domains = append(c.Domains, d)
	}
	return c
}

// customerNames draws the names of the records that a customer creates.
func (g *commandGenerator) customerNames(algorithms int) (n CustomerNames) {
	if g.oneIn("selectors", 2) {
		prefix := g.pick("selector", "acme", "s", "a.b", "-", "acme1")
		slots := rapid.IntRange(2, 4).Draw(g.t, "slots")
		for i := range slots * algorithms {
			n.DKIMSelectors = append(n.DKIMSelectors, fmt.Sprint(prefix, i+1))
		}
	}
	n.Bounce = g.pick("bounce", "", "", "em77", "links", "_")
	n.Tracking = g.pick("click", "", "", "links", "go")
	return n
}

// keyMaterial returns material for the ring's next key.
func (g *commandGenerator) keyMaterial(ring keys.Ring, a keys.Algorithm) keys.Material {
	g.uniqueCounter++
	m := fakeKeyMaterial(ring.NextID, "", fmt.Sprint("M", g.uniqueCounter))
	if a == keys.Ed25519 {
		m.Algorithm = a
		m.Payload = fmt.Sprint("v=DKIM1; k=ed25519; p=M", g.uniqueCounter)
	}
	if ring.Mode == keys.UniqueSelectors {
		m.Selector = fakeSelector(g.now, uint32(g.uniqueCounter))
	}
	return m
}

func (g *commandGenerator) restoreDomain(st State) Command {
	c := RestoreDomain{ID: g.domainID(st)}
	if d, ok := st.Domain(c.ID); ok && !g.oneIn("no material", 4) {
		ring := d.Ring()
		for i, a := range ring.AlgorithmsNeedingUndeleteKey(d.Algorithms) {
			material := g.keyMaterial(ring, a)
			material.SealedForKeyID += uint32(i)
			c.ActiveKeys = append(c.ActiveKeys, material)
		}
	}
	return c
}

func (g *commandGenerator) patchDomain(st State) Command {
	c := PatchDomain{ID: g.domainID(st)}
	if g.oneIn("pool", 3) {
		pool := g.pick("to pool", "default", "second", "third")
		c.Pool = &pool
	}
	if g.oneIn("policy", 3) {
		policy := g.dmarcPolicy()
		c.DMARC = &policy
	}
	if g.oneIn("labels", 3) {
		labels := map[string]string{"a": g.pick("label", "1", "2")}
		c.Labels = &labels
	}
	if g.oneIn("signs", 4) {
		scope := zone.Name("")
		if g.oneIn("limit", 2) {
			scope = mustName(g.pick("signs up to", "customer.test", "other.test", "send.customer.test"))
		}
		c.SigningScope = &scope
	}
	if g.oneIn("names", 6) {
		names := g.customerNames(1)
		c.CustomerNames = &names
	}
	return c
}

func (g *commandGenerator) setOneRRset(st State) Command {
	c := SetRecords{Domain: g.domainID(st)}
	owner := g.pick("owner", "", "www.", "a.b.", "*.", "k._domainkey.", "bounce.")
	domain := "send.customer.test"
	if d, ok := st.Domain(c.Domain); ok {
		domain = d.Name.Host()
	}
	if g.oneIn("deep", 8) {
		owner = strings.Repeat("x.", 90) // creates many empty non-terminals
	}
	c.RRsets = []zone.RRset{g.rrset(owner + domain)}
	return c
}

// varyReplaceMode sometimes changes a SetRecords command for one RRset so that it adds or removes
// individual values, or replaces all types at the name.
func (g *commandGenerator) varyReplaceMode(cmd SetRecords) Command {
	set := cmd.RRsets[0]
	switch rapid.IntRange(0, 3).Draw(g.t, "shape") {
	case 0:
		cmd.Replace = EditListedValues
		if g.oneIn("take out", 2) {
			cmd.RRsets[0].Data, cmd.RemoveValues = nil, set.Data
		}
		if g.oneIn("no ttl", 2) {
			cmd.RRsets[0].TTL = 0
		}
	case 1:
		cmd.Replace = ReplaceAllTypes
	}
	return cmd
}

func (g *commandGenerator) setManyRRsets(st State) Command {
	c := SetRecords{Domain: g.domainID(st)}
	for range rapid.IntRange(0, 4).Draw(g.t, "sets") {
		set := g.setOneRRset(st).(SetRecords).RRsets[0]
		if d, ok := st.Domain(c.Domain); ok && len(set.Data) > 0 && set.Owner.In(d.Name) {
			c.RRsets = append(c.RRsets, set)
		}
	}
	slices.SortFunc(c.RRsets, apply.CompareRRsets)
	return c
}

func (g *commandGenerator) selector() string {
	return g.pick("selector", "2601-aaaaaa", "2601-bbbbbb", "acme1", "acme2", "s1", "nope")
}

func (g *commandGenerator) kekCommand(st State) Command {
	version := uint16(rapid.IntRange(0, 3).Draw(g.t, "version"))
	if g.oneIn("choose", 2) {
		return SetKEK{version}
	}
	if a := st.Nodes().CA().SealedKey; len(a) > 2 && g.oneIn("authority", 4) {
		return Reseal{[]ResealedKey{{OldCiphertextPrefix: a[:2], Sealed: withKEKVersion(version, a)}}}
	}
	resealed := ResealedKey{Domain: g.domainID(st), KeyID: uint32(rapid.IntRange(1, 3).Draw(g.t, "key"))}
	if d, ok := st.Domain(resealed.Domain); ok {
		if k, ok := d.Ring().KeyByID(resealed.KeyID); ok && len(k.SealedPrivateKey) > 2 {
			resealed.OldCiphertextPrefix, resealed.Sealed = k.SealedPrivateKey[:2], withKEKVersion(version, k.SealedPrivateKey)
		}
	}
	return Reseal{[]ResealedKey{resealed}}
}

func (g *commandGenerator) importKey(st State) Command {
	c := ImportKey{Domain: g.domainID(st)}
	placement := keys.IDAndSelector{ID: 3, Selector: "k3"}
	if d, ok := st.Domain(c.Domain); ok {
		if p, err := d.Ring().NextImportIDAndSelector(keys.RSA2048, max(st.Time(), g.now)); err == nil {
			placement = p
		}
	}
	if placement.Selector == "" {
		placement.Selector = g.pick("selector", "brought1", "brought2", "2601-aaaaaa")
	}
	// There are few distinct keys, so that different tenants import the same one.
	c.Material = fakeKeyMaterial(placement.ID, placement.Selector, g.pick("key", "AAAA", "BBBB", "CCCC", "DDDD"))
	c.Material.Imported = true
	return c
}

// rotateKeys draws a RotateKeys command, sometimes with an invalid target or action.
func (g *commandGenerator) rotateKeys(st State) Command {
	c := RotateKeys{Domain: g.domainID(st), To: RotationTarget(rapid.IntRange(0, 4).Draw(g.t, "to")), OldKeyAction: keys.OldKeyAction(rapid.IntRange(0, 4).Draw(g.t, "action")), KeyStoreCompromised: g.oneIn("store", 3)}
	if g.oneIn("from", 3) {
		c.FromSelector = g.selector()
	}
	return c
}

func (g *commandGenerator) bulkRotationCommand(st State) Command {
	if due := st.Rotations().DueIDs(g.now); len(due) > 0 && g.oneIn("advance", 2) {
		return AdvanceRotation{due[0]}
	}
	g.uniqueCounter++
	id := testID(1 << 40)
	for r := range st.Rotations().All() {
		id = r.ID
		if g.oneIn("this", 3) {
			break
		}
	}
	if g.oneIn("control", 2) {
		return ControlRotation{id, RotationVerb(rapid.IntRange(0, 4).Draw(g.t, "verb"))}
	}
	c := StartRotation{ID: testID(1<<40 + g.uniqueCounter), RotationSpec: RotationSpec{
		Emergency: g.oneIn("emergency", 2), OldKeyAction: keys.OldKeyAction(rapid.IntRange(1, 3).Draw(g.t, "action")), Total: uint32(st.DomainCount()),
	}}
	c.KeyStoreCompromised = c.Emergency && g.oneIn("store", 3)
	c.Drill = !c.KeyStoreCompromised && g.oneIn("drill", 4)
	switch g.pick("scope", "all", "tenant", "pool", "list") {
	case "all":
		c.Scope.All = true
	case "tenant":
		c.Scope.Tenant = g.pick("tenant", "acme", "zeta", "nobody")
	case "pool":
		c.Scope.Pool = g.pick("pool", "default", "second", "nowhere")
	case "list":
		c.Scope.Domains = []ID{g.domainID(st)}
	}
	if g.oneIn("canary", 3) {
		c.CanaryStagePercents = []uint8{10, 50, 100}
		c.StagePauseSeconds = int64(g.uniqueCounter % 3 * day)
	}
	return c
}

// dueTaskCommand draws a command that the leader would propose, advancing the clock until a task is
// due.
func (g *commandGenerator) dueTaskCommand(st State) Command {
	tasks := st.Due(5, g.now)
	for len(tasks) == 0 {
		g.now += 5 * day
		if g.now > startTime+3000*day || st.DomainCount() == 0 {
			return Reschedule{}
		}
		tasks = st.Due(5, g.now)
	}
	task := rapid.SampledFrom(tasks).Draw(g.t, "task")
	if task.IsDomainExpiry {
		return ExpireDomain{task.Domain}
	}
	return g.stepKey(st, task.Domain, task.Step)
}

// arbitraryKeyStep draws a key step without regard to the domain's state. It is almost always
// rejected.
func (g *commandGenerator) arbitraryKeyStep(st State) Command {
	kind := keys.StepKind(rapid.IntRange(0, 6).Draw(g.t, "kind"))
	c := g.stepKey(st, g.domainID(st), keys.Step{Kind: kind, Algorithm: keys.RSA2048, KeyID: rapid.Uint32Range(0, 4).Draw(g.t, "key")})
	return c
}

func (g *commandGenerator) stepKey(st State, id ID, s keys.Step) StepKey {
	c := StepKey{Domain: id, Step: s}
	if s.Kind == keys.StepRevoke && !g.oneIn("no key usage", 8) {
		c.Step.Usage = &keys.RetiredKeyUsage{AllNodesReported: true, SignersSwitched: g.oneIn("switched", 2), LastDeliveryAt: g.now - rapid.Int64Range(0, 30*day).Draw(g.t, "last delivery age")}
	}
	if s.Kind == keys.StepPublish {
		if d, ok := st.Domain(id); ok {
			material := g.keyMaterial(d.Ring(), s.Algorithm)
			c.Material = &material
		}
	}
	return c
}

// nodeCommand draws a command that changes the cluster's membership.
func (g *commandGenerator) nodeCommand() Command {
	id := g.pick("node", "node-1", "node-2", "Node 3")
	switch rapid.IntRange(0, 3).Draw(g.t, "member") {
	case 1:
		return nodes.EndJoin{ID: id, NodeRemoved: g.oneIn("removed", 2)}
	case 2:
		return nodes.MarkDown{Node: id, Down: g.oneIn("off", 2)}
	}
	return nodes.AdmitNode{ID: id, Address: g.pick("address", "192.0.2.1:7301", "192.0.2.2:7301"), Voter: g.oneIn("voter", 2)}
}
