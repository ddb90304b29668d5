package state

import (
	"bytes"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	"pgregory.net/rapid"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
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
		e.Idempotency = NewIdempotency("admin-1",
			g.pick("key", "a", "b", "c", "d", "e"), []byte(g.pick("request", "x", "y")))
	}
	isConditional := commandsByCode[e.Command.Code()].target(e.Command).etag != nil
	if isConditional && g.oneIn("condition", 4) {
		tag := st.ETag(e.Command)
		e.Precondition = rapid.SampledFrom([]Precondition{
			{Exists: true},
			{Absent: true},
			{ETags: []apply.ETag{tag}},
			{ETags: []apply.ETag{1, 2}},
		}).Draw(g.t, "if")
	}
	return e
}

func (g *commandGenerator) command(st State) Command {
	if st.IsRescheduling() && g.oneIn("reschedule", 3) {
		return Reschedule{}
	}
	switch n := rapid.IntRange(0, 108).Draw(g.t, "command"); {
	case n >= 105:
		return ChooseHosts{g.domainID(st), g.pick("bounce", "", "rp", "go", "send"), g.pick("links", "go", "", "rp", "a.b")}
	case n >= 100: // This covers new types of commands too.
		return rapid.SampledFrom(exampleCommands()).Draw(g.t, "example")
	case n < 22:
		return g.addDomain(st)
	case n < 37:
		return g.dueTaskCommand(st)
	case n < 49:
		return g.dnsCheck(st)
	case n < 54:
		if g.oneIn("mode", 3) {
			return ChangeMode{g.domainID(st),
				rapid.SampledFrom([]zone.Mode{zone.ModeDelegated, zone.ModeCNAME, 9}).Draw(g.t, "mode")}
		}
		if g.oneIn("new link", 4) {
			return AddSetupLink{g.domainID(st),
				g.now + rapid.SampledFrom([]int64{-g.now, -1, day, 1000 * day}).Draw(g.t, "expiry")}
		}
		return DeleteDomain{ID: g.domainID(st), Immediate: g.oneIn("immediate", 2)}
	case n < 58:
		return RestoreDomain{g.domainID(st)}
	case n < 60:
		return SetFromNames{g.domainID(st),
			[]dnsdata.Name{mustName(g.pick("from", "customer.test", "x.send.customer.test", "*.customer.test"))}}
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
		return g.watermarks(st)
	case n < 85:
		if g.oneIn("kek", 8) {
			return g.kekCommand(st)
		}
		return g.rotationCommand(st)
	default:
		if g.oneIn("withdrawal", 8) {
			return g.publishedNodes(st)
		}
		return g.nonDomainCommand()
	}
}

// publishedNodes gives each of the name servers' addresses to a node, and withdraws some.
func (g *commandGenerator) publishedNodes(st State) (c platform.RecordPublishedNodes) {
	for i, a := range st.PlatformConfig().PublishedAddresses() {
		c.Nodes = append(c.Nodes, platform.PublishedNode{
			ID:        fmt.Sprint("node-", i+1),
			Addresses: []netip.Addr{a},
			Withdrawn: g.oneIn("withdrawn", 3),
		})
	}
	return c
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
		return SetSettings{
			Settings: Settings{
				ClusterID:            "test",
				VerificationDisabled: g.oneIn("off", 3),
				Brand:                g.pick("brand", "", "acme", "other"),
				Settings: platform.Settings{
					HideNodesBehindSecondaries: g.oneIn("hidden", 3),
					DMARCReportHost: rapid.SampledFrom([]dnsdata.Name{"", "", mustName("in.p-dns.test"),
						mustName("reports.p-dns.test"), mustName("reports.elsewhere.test")}).Draw(g.t, "reports host"),
					ACMEDirectoryURL: g.pick("acme", "", "https://ca.example/directory"),
				},
			},
		}
	case 1:
		return platform.PutZone{
			Apex:     apex,
			Contact:  mustName(g.pick("contact", "a.p-dns.test", "b.p-dns.test")),
			Internal: false,
		}
	case 2:
		if g.oneIn("resolvers", 2) {
			return platform.RecordZoneStatus{Apex: apex, Unresolvable: g.oneIn("down", 2)}
		}
		if g.oneIn("parent", 2) {
			return platform.RecordParentStatus{
				Apex:           apex,
				HasDS:          g.oneIn("ds", 2),
				AllServersSign: g.oneIn("covered", 2),
			}
		}
		return platform.RemoveZone{Apex: apex}
	case 3, 4, 5:
		owner := g.pick("owner", "www", "a.b", "b", "x.old", "s1.old", "old", "backup", "x.other", "ns1", "k.dkim", "*")
		return g.varyReplaceMode(SetRecords{
			PlatformApex: apex,
			RRsets:       []dnsdata.RRset{g.rrset(owner + "." + apex.Host())},
		})
	case 6:
		if g.oneIn("secondary", 2) {
			return g.secondaryCommand(apex)
		}
		return platform.PutNameServer{
			Label:     server,
			Addresses: []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, byte(g.uniqueCounter)})},
		}
	case 7:
		return platform.RemoveNameServer{Label: server}
	case 8, 9:
		return platform.PutPool{ID: pool, Spec: g.poolSpec()}
	case 10:
		return platform.RemovePool{ID: pool}
	case 11:
		if g.oneIn("suspend", 2) {
			return accounts.PatchTenant{ID: tenant, Suspended: new(g.oneIn("suspended", 2)), ByAdmin: g.oneIn("admin", 2)}
		}
		if g.oneIn("delete", 4) {
			return accounts.DeleteTenant{ID: tenant}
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
		return nodes.SetCA{
			CA: nodes.CA{Certificate: []byte{1}, SealedKey: []byte{byte(rapid.IntRange(0, 3).Draw(g.t, "sealed"))}},
		}
	case 15:
		return RecordClusterEvent{
			Action: ClusterAction(rapid.IntRange(0, int(TimeConfirmed)).Draw(g.t, "action")),
			Node:   g.pick("node", "node-2", strings.Repeat("x", apply.MaxDisplayTextLen+1)),
		}
	case 13:
		if g.oneIn("appearance", 3) {
			s := Settings{ClusterID: "test", VerificationDisabled: true}
			s.Appearance.Name = g.pick("name", "Acme", "", "A\n")
			s.Appearance.Logo = strings.Repeat("x", rapid.SampledFrom([]int{0, 9, maxLogoSize + 1}).Draw(g.t, "logo"))
			s.DomainConnect.PublicKey = g.pick("key", "", "p=1 p=2")
			return SetSettings{Settings: s}
		}
		if g.oneIn("secret", 2) {
			sealed := bytes.Repeat([]byte{byte(rapid.IntRange(0, 3).Draw(g.t, "sealed"))},
				keys.SealedOverhead+rapid.IntRange(-1, 32).Draw(g.t, "size"))
			return nodes.PutSecret{
				Secret:  nodes.Secret{Name: g.pick("name", nodes.RootSecretName, "x", ""), Sealed: sealed},
				Replace: g.oneIn("replace", 2),
			}
		}
		return nodes.SetCookieSecret{Secret: zone.CookieSecret{byte(rapid.IntRange(0, 3).Draw(g.t, "secret"))}}
	case 14:
		if g.oneIn("storage version", 2) {
			return SetStorageVersion{StorageVersion: StorageVersion{Number: MaxStorageVersion}}
		}
	case 12:
		role := accounts.Role(g.pick("role", "admin", "signer", "staff", "app", "root"))
		return accounts.AddAccessToken{
			Token: accounts.AccessToken{
				ID:   g.pick("id", "a1", "a2", "a3"),
				Hash: [32]byte{byte(g.uniqueCounter)},
				Role: role,
			},
		}
	}
	if g.oneIn("log out", 2) {
		return accounts.EndSession{
			Session: accounts.EndedSession{
				CookieHash: [32]byte{byte(g.uniqueCounter)},
				ExpiresAt:  startTime + int64(rapid.IntRange(0, 1000).Draw(g.t, "until")),
			},
		}
	}
	return accounts.RevokeAccessToken{ID: g.pick("id", "a1", "a2", "a3")}
}

func (g *commandGenerator) secondaryCommand(apex dnsdata.Name) Command {
	label := g.pick("secondary", "backup", "other", "www", "ns3", "api")
	switch rapid.IntRange(0, 5).Draw(g.t, "what") {
	case 0:
		return platform.RemoveSecondary{Name: label, Immediate: g.oneIn("off", 2)}
	case 1:
		if g.oneIn("moved", 2) {
			return platform.RecordSecondaryStatus{
				Name:              label,
				VerifiedAddresses: []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(g.uniqueCounter - 1)})},
			}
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
	c := platform.PutSecondary{
		Name:                 label,
		Addresses:            []netip.Addr{netip.AddrFrom4([4]byte{203, 0, 113, byte(g.uniqueCounter)})},
		ServesDelegatedZones: g.oneIn("delegated", 3),
	}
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
		return accounts.ReplayWebhook{ID: id}
	case 2:
		return accounts.ReplayWebhook{ID: id, After: &after}
	case 3:
		return accounts.RecordDeliveries{
			ID:               id,
			LastDeliveredSeq: after,
			Gone:             true,
			Revision:         uint32(rapid.IntRange(0, 2).Draw(g.t, "revision")),
		}
	case 4:
		return accounts.RecordDeliveries{
			ID:               id,
			LastDeliveredSeq: after,
			FailingSince:     int64(rapid.IntRange(0, 1).Draw(g.t, "failing")),
		}
	}
	return accounts.AddWebhook{
		Webhook: accounts.Webhook{ID: id, URL: "https://hooks.example/", LastDeliveredSeq: after},
	}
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
		s.RotationPolicy.Period /= 3
	case 1:
		s.RotationPolicy.Period /= 2
	}
	if g.oneIn("both algorithms", 5) {
		s.RotationPolicy.Algorithms = append(s.RotationPolicy.Algorithms, keys.Ed25519)
	} else if g.oneIn("only ed25519", 8) {
		s.RotationPolicy.Algorithms[0] = keys.Ed25519
	}
	return s
}

func (g *commandGenerator) dmarcPolicy() string {
	return g.pick("policy", "", "", "v=DMARC1; p=none", "v=DMARC1; p=reject; rua=mailto:x@in.p-dns.test",
		"v=DMARC1; p=none; rua=mailto:x@in.p-dns.example,mailto:y@in.p-dns.test", "v=DMARC1\n")
}

func (g *commandGenerator) rrset(owner string) dnsdata.RRset {
	g.uniqueCounter++
	switch rapid.IntRange(0, 5).Draw(g.t, "type") {
	case 0:
		return dnsdata.RRset{Owner: mustName(owner), Type: dnsdata.TypeA}
	case 1:
		return mustRRset(owner, dnsdata.TypeTXT, rapid.SampledFrom([]uint32{300, 3600}).Draw(g.t, "ttl"),
			fmt.Sprint("text ", g.uniqueCounter))
	case 2:
		return mustRRset(owner, dnsdata.TypeNS, 300, "ns.elsewhere.test.")
	case 3:
		return mustRRset(owner, dnsdata.TypeCNAME, 300, "elsewhere.test.")
	}
	return mustRRset(owner, dnsdata.TypeA, 300, fmt.Sprintf("192.0.2.%d", g.uniqueCounter%256))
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
	c.Imported = g.oneIn("import", 4)
	if mode == zone.ModeCNAME && g.oneIn("names", 3) {
		c.CustomerNames = g.customerNames(1)
	}
	if g.oneIn("signs above", 2) {
		c.SigningScope = mustName(g.pick("signs up to", "customer.test", "other.test", "send.customer.test"))
	}
	if g.oneIn("imported", 5) {
		c.Keys[0] = fakeKey(keys.RSA, g.pick("key", "SHARED1", "SHARED2"))
		c = asImport(c, g.pick("selector", "old", "s1", "a.b1", "k"))
	}
	if pool, ok := st.PlatformConfig().Pool(c.Pool); ok && len(pool.RotationPolicy.Algorithms) == 2 {
		c.Keys = append(c.Keys, fakeKey(keys.Ed25519, "E"+id.String()))
	}
	c.Recovered = g.oneIn("recovered", 6)
	if g.oneIn("no keys", 6) {
		c.Keys = nil
	}
	if mode == zone.ModeCNAME && g.oneIn("bound", 2) {
		c.BoundTargets.Bounce = mustName(g.pick("bounce", "old", "x.old", "b.old", "www", "c") + ".p-dns.test")
		if g.oneIn("bound keys", 2) {
			prefix := g.pick("keys", "one", "two", "three")
			for i := range 3 {
				c.BoundTargets.Keys = append(c.BoundTargets.Keys,
					mustName(fmt.Sprintf("s%d.%s.p-dns.example", i, prefix)))
			}
		}
	}
	return c
}

// dnsCheck draws the result of a check of a customer's DNS.
func (g *commandGenerator) dnsCheck(st State) Command {
	id := g.domainID(st)
	d, ok := st.Domain(id)
	if !ok || g.oneIn("outdated", 15) {
		return RecordDNSCheck{ID: id}
	}
	result := rapid.SampledFrom([]health.Result{health.Good, health.Good, health.Bad, health.Partial})
	c := newTestCheck(st, d, rapid.SliceOfN(result, 0, 3).Draw(g.t, "results")...)
	c.Check.CountsAtOnce = g.oneIn("requested", 2)
	c.Check.MayConfirm = g.oneIn("may confirm", 2)
	c.Check.PointsToOtherTenant = g.oneIn("elsewhere", 8)
	c.Check.SigningScopeLabelCount = uint8(rapid.IntRange(0, d.Name.NumLabels()).Draw(g.t, "scope labels"))
	c.Check.ZoneApexLabelCount = uint8(rapid.IntRange(0, d.Name.NumLabels()).Draw(g.t, "zone"))
	for i, r := range st.CheckedRecords(d) {
		found := &c.Check.Findings[i]
		found.TTL = rapid.SampledFrom([]uint32{0, 60, 3600, 1 << 30}).Draw(g.t, "caches")
		if s, ok := d.SlotOf(r); ok && found.Result == health.Good && g.oneIn("pasted", 4) {
			found.CopyOf = health.HashKey(s.Key.Payload)
		}
	}
	if g.oneIn("unreachable", 12) {
		servers := &c.Check.Findings[len(c.Check.Findings)-1]
		servers.Result, servers.Advice.Code = health.Bad, "silent"
	}
	if g.oneIn("policy", 2) {
		c = withPolicy(c, result.Draw(g.t, "policy result"))
	}
	return c
}

// dmarcReport draws a receiver's DMARC report.
func (g *commandGenerator) dmarcReport(st State) Command {
	c := RecordDMARCReport{
		ReportHash: uint32(rapid.IntRange(1, 3).Draw(g.t, "report")),
		End:        g.now - day*int64(rapid.IntRange(-2, 8).Draw(g.t, "ended")),
	}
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
				DMARCKeyID(g.slot(st, d.Domain)), count("key passed"),
				count("key failed"), count("key failed elsewhere"),
				DKIMPassVerdict(rapid.IntRange(0, 4).Draw(g.t, "verdict")),
			})
		}
		for range rapid.IntRange(0, 5).Draw(g.t, "sources") {
			d.Sources = append(d.Sources, DMARCFailureSource{netip.AddrFrom4([4]byte{192, 0,
				2, byte(rapid.IntRange(0, 5).Draw(g.t, "source"))}), count("from there")})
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
	if g.oneIn("signs", 4) {
		scope := dnsdata.Name("")
		if g.oneIn("limit", 2) {
			scope = mustName(g.pick("signs up to", "customer.test", "other.test", "send.customer.test"))
		}
		c.SigningScope = &scope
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
	c.RRsets = []dnsdata.RRset{g.rrset(owner + domain)}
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

// slot draws a slot of a domain, which may not exist.
func (g *commandGenerator) slot(st State, id ID) keys.Slot {
	if d, ok := st.Domain(id); ok {
		return *rapid.SampledFrom(slices.Collect(d.allSlots())).Draw(g.t, "slot")
	}
	return keys.Slot{}
}

func (g *commandGenerator) kekCommand(st State) Command {
	version := uint16(rapid.IntRange(0, 3).Draw(g.t, "version"))
	if g.oneIn("choose", 2) {
		return SetKEK{version}
	}
	if a := st.Nodes().CA().SealedKey; len(a) > 2 && g.oneIn("authority", 4) {
		return Reseal{[]ResealedKey{{OldCiphertextPrefix: a[:2], Sealed: withKEKVersion(version, a)}}}
	}
	resealed := ResealedKey{Domain: g.domainID(st)}
	if sealed := g.slot(st, resealed.Domain).Key.SealedPrivateKey; len(sealed) > 2 {
		resealed.OldCiphertextPrefix, resealed.Sealed = sealed[:2], withKEKVersion(version, sealed)
	}
	return Reseal{[]ResealedKey{resealed}}
}

func (g *commandGenerator) rotationCommand(st State) Command {
	id := g.domainID(st)
	switch {
	case st.RotationsNeedAdvance() && g.oneIn("advance", 2):
		return AdvanceRotations{}
	case len(st.Rotations()) > 0 && g.oneIn("cancel", 4):
		return CancelRotation{rapid.SampledFrom(st.Rotations()).Draw(g.t, "rotation").ID}
	case st.StoresEmergencyEnds() && slices.ContainsFunc(st.Rotations(), st.AwaitsRevocation) && g.oneIn("confirm", 3):
		return ConfirmRevocation{rapid.SampledFrom(st.Rotations()).Draw(g.t, "rotation").ID}
	case g.oneIn("request", 4):
		return RequestRotation{id}
	}
	spec := emergencyFor(id, StolenKeys(rapid.IntRange(0, 3).Draw(g.t, "leak")))
	spec.StopSigning = g.oneIn("stop", 6)
	if spec.StolenKeys == StolenOne {
		spec.Selector = g.slot(st, id).Selector
	} else {
		scopes := []RotationScope{spec.Scope, {All: true}, {Tenant: "acme"}, {Pool: "default"}, {Pool: "second"}}
		spec.Scope = rapid.SampledFrom(scopes).Draw(g.t, "scope")
	}
	g.uniqueCounter++
	return StartRotation{testID(1<<40 + g.uniqueCounter), spec}
}

// dueTaskCommand draws a command that the leader would propose, advancing the clock until a task is
// due.
func (g *commandGenerator) dueTaskCommand(st State) Command {
	g.now = max(g.now, st.NextTaskAt())
	g.uniqueCounter++
	tasks := dueTasks(st, g.now)
	if len(tasks) == 0 || g.oneIn("not due", 10) {
		key := fakeKey(keys.RSA, g.pick("key", "SHARED1", "AAAA", "BBBB"))
		return AdvanceDomain{g.domainID(st), []keys.Key{key}, true}
	}
	return newAdvance(rapid.SampledFrom(tasks).Draw(g.t, "task"), g.uniqueCounter)
}

func (g *commandGenerator) watermarks(st State) Command {
	upTo := rapid.SampledFrom([]keys.Time{keys.Never, st.KeyTime(), 0})
	return RecordWatermarks{upTo.Draw(g.t, "servers"), upTo.Draw(g.t, "fastest")}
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
	return nodes.AdmitNode{
		ID:      id,
		Address: g.pick("address", "192.0.2.1:7301", "192.0.2.2:7301"),
		Voter:   g.oneIn("voter", 2),
	}
}
