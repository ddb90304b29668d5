package state

import (
	"cmp"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"math/big"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/keys"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A wideLog is a [denseLog] that also changes what surrounds its domains: algorithms, pools,
// settings, secondaries and accounts. Each log has one theme, so that related commands meet.
type wideLog struct {
	*denseLog
	generator commandGenerator
	lastCheck RecordDNSCheck
	checkedAt int64 // when lastCheck was first applied, or 0
}

const (
	logsPerTheme    = 4
	stepsPerWideLog = 70
)

// wideLogsToRecord returns the entries of the wide logs for the newest storage version.
func wideLogsToRecord(t *testing.T) (entries [][]byte) {
	for seed := range logsPerTheme * len(wideThemes) {
		entries = append(entries, newWideLog(t, seed).entries...)
	}
	for _, script := range []func(*denseLog){(*denseLog).applyRequestCases, (*denseLog).applySweeps} {
		l := newDenseLog(t, 0, MaxStorageVersion)
		script(l)
		entries = append(entries, l.entries...)
	}
	return entries
}

// wideThemes holds the random steps, each of which gets one of the log's domains. Those with the
// most rules appear twice.
var wideThemes = []func(*wideLog, *Domain){
	(*wideLog).changeDNS, (*wideLog).changeKeys, (*wideLog).changeDomain, (*wideLog).changePlatform,
	(*wideLog).changeDNS, (*wideLog).changeKeys, (*wideLog).changeDomain, (*wideLog).changeSecondary,
	(*wideLog).changeAccounts, (*wideLog).report,
}

// newWideLog returns a finished log. Most of its steps follow the theme that seed selects.
func newWideLog(t *testing.T, seed int) *wideLog {
	l := &wideLog{denseLog: newDenseLog(t, 1000+seed, MaxStorageVersion)}
	l.mustApply(platform.PutPool{ID: "second", Spec: l.poolSpec()})
	for range stepsPerWideLog {
		l.advanceClock(oneOf[int64](l.denseLog, 0, 1, 60, health.ConfirmAfter))
		domains := slices.Collect(l.st.Domains(ID{}))
		if len(domains) < 3 {
			l.addDomain()
			continue
		}
		switch d, n := oneOf(l.denseLog, domains...), l.rand.IntN(100); {
		case n < 65:
			wideThemes[seed%len(wideThemes)](l, d)
		case n < 77:
			oneOf(l.denseLog, wideThemes...)(l, d)
		case n < 85:
			l.waitForTask()
		case n < 93:
			l.applyGenerated()
		default:
			l.step()
		}
	}
	return l
}

// mostly returns usual, and one of the others in one of n cases.
func mostly[T any](l *wideLog, n int, usual T, others ...T) T {
	if l.oneIn(n) {
		return oneOf(l.denseLog, others...)
	}
	return usual
}

func (l *wideLog) pick(choices ...string) string { return oneOf(l.denseLog, choices...) }

// applyOneOf applies one of the commands, usually as an admin.
func (l *wideLog) applyOneOf(choices ...Command) {
	l.withActor(mostly(l, 5, "", "app", "app", "a1"), func() { l.apply(oneOf(l.denseLog, choices...)) })
}

// applyGenerated applies a command of a [commandGenerator].
func (l *wideLog) applyGenerated() {
	draw := rapid.Custom(func(t *rapid.T) Command {
		l.generator.t, l.generator.now = t, l.now
		return l.generator.command(l.st)
	})
	l.applyOneOf(draw.Example(l.rand.Int()))
	l.now = max(l.now, l.st.Time())
}

// waitForTask visits the domains just before their next task is due, and then when it is.
func (l *wideLog) waitForTask() {
	if at := l.st.NextTaskAt(); at > l.now {
		l.now = at - 1
		for _, task := range dueTasks(l.st, at) {
			l.apply(AdvanceDomain{ID: task.Domain.ID, Rotate: task.Rotate})
		}
		l.now = at
	}
	for _, task := range dueTasks(l.st, l.now) {
		l.apply(newAdvance(task, l.raftIndex))
	}
	if l.oneIn(2) {
		l.settle()
	}
}

func (l *wideLog) addDomain() {
	name := l.pick("shop.test", "send.shop.test", "send.shop.test", "a.send.shop.test", "mail.bank.test")
	c := newAddDomain(testID(l.rand.Uint64()), name, oneOf(l.denseLog, zone.ModeCNAME, zone.ModeDelegated),
		l.pick("acme", "zeta"))
	c.Pool = l.pick("default", "second", "second")
	c.DMARC = mostly(l, 4, "", "v=DMARC1; p=none", "v=DMARC1; p=none; psd=n")
	c.Imported, c.Recovered, c.IsPublicSuffix = l.oneIn(5), l.oneIn(8), l.oneIn(20)
	c.FromNames = mostly(l, 2, nil, []dnsdata.Name{c.RegisteredDomain}, []dnsdata.Name{c.Name, mustName("x." + name)})
	if c.Mode == zone.ModeCNAME || l.oneIn(8) {
		c.CustomerNames.DKIMSelectors = mostly(l, 4, nil, []string{"old", "s2"}, []string{"s1", "s2", "s3", "s4"},
			[]string{"s1", "s2", "s3"}, []string{"s1", "s1"})
		c.CustomerNames.Bounce = mostly(l, 4, "", "rp", "send")
		if l.oneIn(4) {
			c.BoundTargets.Bounce = l.platformName()
		}
	}
	if l.oneIn(3) {
		c.Keys[0] = fakeKey(mostly(l, 5, keys.RSA, keys.Ed25519), l.pick("SHARED1", "SHARED2"))
		c = asImport(c, "old")
		c.SigningScope = oneOf(l.denseLog, "", c.RegisteredDomain)
	}
	c.Keys = nil
	l.applyOneOf(c)
	if d, ok := l.st.Domain(c.ID); ok && !l.oneIn(3) {
		l.apply(newTestCheck(l.st, d))
		l.settle()
	}
}

// platformName returns one of a few names in platform zones, so that their uses often conflict.
func (l *wideLog) platformName() dnsdata.Name {
	return mustName(l.pick("old", "old", "x.old", "in", "_dmarc.in", "backup", "api", "setup", "*", "dkim", "x.dkim") +
		mostly(l, 6, ".p-dns.test", ".p-dns.example", ".third.test"))
}

func (l *wideLog) changeDNS(d *Domain) {
	if l.checkedAt != 0 && l.oneIn(3) { // repeat the last check, on either side of a threshold
		wait := oneOf[int64](l.denseLog, health.ConfirmAfter, health.ConfirmAfter, hour, day, health.LostAfter)
		l.now = max(l.now, l.checkedAt+wait-mostly[int64](l, 4, 0, 1))
		l.lastCheck.Check.MayConfirm = !l.oneIn(5)
		l.apply(l.lastCheck)
		return
	}
	c := l.randomCheck(d)
	check := &c.Check
	check.Blind = check.Blind || l.oneIn(10)
	check.PointsToOtherTenant = l.oneIn(8)
	check.NSECTTL = mostly[uint32](l, 3, 0, 900, day)
	check.ZoneApexLabelCount = mostly[uint8](l, 3, 0, 2, 3)
	check.Provider = mostly(l, 3, "", "one", "other")
	isGone := l.oneIn(8)
	for i := range check.Findings {
		f := &check.Findings[i]
		_, isFromName := f.Subject.FromIndex()
		switch {
		case isFromName && l.oneIn(2):
			f.Result, f.Advice.Code = health.Bad, l.pick(health.CodeDMARCUnreachable, "dmarc-strict")
		case f.Subject == health.Servers && l.oneIn(8):
			f.Result, f.Advice.Code = health.Partial, "silent"
		case f.Subject.IsKeyOrNSRecord() && isGone:
			f.Result, f.Advice.Code, f.CopyOf = health.Bad, health.CodeRecordMissing, 0
		case f.Subject.IsKeyOrNSRecord() && d.Mode == zone.ModeCNAME && l.oneIn(4):
			f.CopyOf = cmp.Or(d.health.CopyAt(f.Subject), mostly(l, 3, 0, health.HashKey("p=SHARED1")))
		}
		if f.Result != health.Good {
			f.TTL = oneOf[uint32](l.denseLog, 0, 60, 300, day)
			f.Advice.Observed = mostly(l, 3, "", "old.example", strings.Repeat("long.", 120))
		}
	}
	if l.oneIn(10) {
		for _, code := range []string{"preflight-mx", "tip", "preflight-txt"} {
			check.Tips = append(check.Tips, health.Advice{Code: code, Observed: strings.Repeat("x", l.rand.IntN(1500))})
		}
	}
	if l.oneIn(6) {
		check.Findings = check.Findings[1:]
	}
	l.apply(c)
	l.lastCheck, l.checkedAt = c, l.now
}

func (l *wideLog) changeKeys(d *Domain) {
	slot := oneOf(l.denseLog, slices.Collect(d.allSlots())...)
	var all []ID
	for d := range l.st.Domains(ID{}) {
		all = append(all, d.ID)
	}
	spec := emergencyFor(d.ID, oneOf(l.denseLog, StolenNone, StolenNone, StolenSigned, StolenAll, StolenGenerated))
	spec.Scope = mostly(l, 2, spec.Scope, RotationScope{All: true}, RotationScope{Pool: d.Pool},
		RotationScope{Tenant: l.pick(d.Tenant, "gone")}, RotationScope{Domains: all[1:]})
	spec.StopSigning = l.oneIn(6)
	one := emergencyFor(d.ID, StolenOne)
	one.Selector = slot.Selector
	key := health.HashKey(cmp.Or(slot.Key.Payload, "p=SHARED1"))
	holders := RotationSpec{StolenKeys: StolenOne, Scope: RotationScope{Key: key}}
	switch n := l.rand.IntN(20); {
	case n < 5:
		l.applyOneOf(StartRotation{testID(l.rand.Uint64()), mostly(l, 3, spec, one, holders)})
	case n < 8:
		l.applyOneOf(RequestRotation{d.ID}, PatchDomain{ID: d.ID, Pool: new(l.pick("default", "second"))},
			platform.PutPool{ID: d.Pool, Spec: l.poolSpec()}, platform.PutPool{ID: d.Pool, Spec: l.poolSpec()})
	case n < 9 && len(l.st.Rotations()) > 0:
		l.apply(CancelRotation{oneOf(l.denseLog, l.st.Rotations()...).ID})
	case n < 10:
		l.jump(oneOf[int64](l.denseLog, 100, hour, 5*day))
	case n < 12:
		l.applyOneOf(RecordWatermarks{FastestServer: keys.Never}, AdvanceRotations{}, DeleteDomain{d.ID, l.oneIn(2)},
			platform.RecordZoneStatus{Apex: mustName(l.pick("p-dns.test", "p-dns.example")), Unresolvable: !l.oneIn(3)})
	case n < 15:
		l.changeDNS(d)
	default:
		l.waitForTask()
	}
}

func (l *wideLog) changeDomain(d *Domain) {
	switch n := l.rand.IntN(10); {
	case n < 3:
		l.addDomain()
	case n < 5:
		l.applyOneOf(l.randomChange(d), l.randomChange(d), RestoreDomain{d.ID}, DeleteDomain{ID: d.ID},
			AddSetupLink{d.ID, mostly(l, 2, 0, l.now, l.now+MaxSetupLinkTTL+setupLinkMaxClockSkew, l.now+100*day)},
			PatchDomain{ID: d.ID, SigningScope: new(oneOf(l.denseLog, "", d.Name, d.RegisteredDomain))})
	case n < 7 && d.Mode == zone.ModeDelegated:
		c := l.setRecords(mustName(l.pick("", "", "x.", "_dmarc.x.") + d.Name.Host()))
		c.Domain = d.ID
		l.applyOneOf(c)
	case n < 8:
		l.applyOneOf(l.randomChange(d))
	default:
		l.changeDNS(d)
	}
}

func (l *wideLog) setRecords(owner dnsdata.Name) SetRecords {
	values := map[dnsdata.Type]string{
		dnsdata.TypeTXT: l.pick("v=DMARC1; p=none", "v=DMARC1; p=none; adkim=s"),
		dnsdata.TypeMX:  "10 mx.elsewhere.test.",
		dnsdata.TypeA:   "192.0.2.7", dnsdata.TypeCNAME: "elsewhere.test.", dnsdata.TypeNS: "ns.elsewhere.test.",
	}
	typ := mostly(l, 2, dnsdata.TypeTXT, dnsdata.TypeMX, dnsdata.TypeMX, dnsdata.TypeA, dnsdata.TypeCNAME,
		dnsdata.TypeNS)
	set, err := dnsdata.ParseRRset(owner, typ, oneOf[uint32](l.denseLog, 60, zone.TTLMail), []string{values[typ]})
	if err != nil || l.oneIn(5) {
		set = dnsdata.RRset{Owner: owner, Type: typ} // deletes it
	}
	c := SetRecords{Replace: RecordReplaceMode(l.rand.IntN(3)), RRsets: []dnsdata.RRset{set}}
	if c.Replace == EditListedValues && l.oneIn(2) {
		c.RRsets[0].TTL = 0
	}
	return c
}

func (l *wideLog) poolSpec() platform.PoolSpec {
	s := testPoolSpec()
	s.RotationPolicy.Algorithms = oneOf(l.denseLog, []keys.Algorithm{keys.RSA}, []keys.Algorithm{keys.RSA},
		[]keys.Algorithm{keys.RSA, keys.Ed25519}, []keys.Algorithm{keys.Ed25519, keys.RSA},
		[]keys.Algorithm{keys.Ed25519})
	s.Open = !l.oneIn(3)
	s.ReplyHost = mostly(l, 3, s.ReplyHost, "")
	s.MX = mostly(l, 3, s.MX, nil, []zone.MX{{Host: dnsdata.Root}})
	s.SPF = mostly(l, 3, s.SPF, nil, []string{"ip6:2001:db8::1/128", "include:spf.example"})
	s.SPFAll = l.pick("~all", "-all")
	s.CAA = mostly(l, 4, nil, []string{"b.example", "a.example"})
	s.DMARC = mostly(l, 3, "", "v=DMARC1; p=none; adkim=s",
		"v=DMARC1; p=none; rua=mailto:a@in.p-dns.test; ruf=mailto:b@old.p-dns.test")
	if s.CAA == nil && l.oneIn(3) {
		s.TrackingAddresses, s.TrackingCNAME = nil, oneOf(l.denseLog, "", mustName("edge.example"))
	}
	return s
}

func (l *wideLog) changePlatform(d *Domain) {
	apex := mustName(l.pick("p-dns.test", "p-dns.example", "third.test", "third.test", "a.third.test"))
	switch n := l.rand.IntN(10); {
	case n < 3:
		s := l.poolSpec()
		s.SPF = append(s.SPF, mostly(l, 3, "ip4:198.51.100.1", "a", "ip4:192.0.2.0/24", "ip4:192.0.2.1/24",
			"ip4:0.0.0.0/0", "ip6:192.0.2.1", "ip6:::ffff:192.0.2.1", "all"))
		s.MX = append(s.MX, mostly(l, 4, nil, testPoolSpec().MX,
			[]zone.MX{{Preference: 5, Host: mustName("mx.example")}})...)
		s.CAA = append(s.CAA, mostly(l, 5, nil, []string{"a.example"}, []string{""})...)
		if l.oneIn(3) {
			s.Fallback = platform.Fallback{Domain: d.Name, Owner: d.Tenant,
				LocalPart: mostly(l, 2, "via-{tenant}", "{tenant}", "via", "a..{tenant}", "A{tenant}")}
		} else if l.oneIn(3) {
			s.CosigningDomain, s.CosigningTenant = d.Name, d.Tenant
		}
		l.apply(platform.PutPool{ID: l.pick("second", "third"), Spec: s})
	case n < 5:
		owner := l.platformName()
		c := l.setRecords(owner)
		c.PlatformApex = lastTwoLabels(owner)
		l.apply(c)
	case n < 7:
		l.changeSettings()
	case n < 8:
		l.addDomain()
	default:
		l.applyOneOf(platform.PutZone{Apex: apex, Contact: mustName("hostmaster.p-dns.test"), Internal: l.oneIn(3)},
			platform.RemoveZone{Apex: apex}, platform.RemovePool{ID: "third"},
			platform.RecordParentStatus{Apex: apex, HasDS: l.oneIn(3), AllServersSign: l.oneIn(3),
				Resolvable: l.oneIn(2)})
	}
}

func (l *wideLog) changeSettings() {
	s := l.st.Settings()
	switch l.rand.IntN(6) {
	case 0:
		s.VerificationDisabled, s.AlwaysVerifyTenant = !l.oneIn(3), l.pick("", "acme", VerifyAllTenants)
	case 1:
		s.Brand = l.pick("", "other", "a.b", strings.Repeat("b", maxBrandLen), strings.Repeat("b", maxBrandLen+1))
	case 2:
		s.DomainConnect = oneOf(l.denseLog, platform.DomainConnect{},
			platform.DomainConnect{Provider: "acme.example", PublicKey: "p=1 p=2"})
	case 3:
		s.ACMEDirectoryURL = l.pick("", "https://ca.example/directory")
	default:
		s.DMARCReportHost = oneOf(l.denseLog, "", mustName("in.p-dns.test"), l.platformName())
	}
	l.apply(SetSettings{Settings: s})
}

func (l *wideLog) changeSecondary(d *Domain) {
	name := mostly(l, 12, l.pick("backup", "other"), "api", "ns3", "old")
	address := mostly(l, 10, fmt.Sprintf("203.0.%d.1", l.rand.IntN(3)), "192.0.2.53", "2001:db8::1")
	addresses := []netip.Addr{netip.MustParseAddr(address)}
	put := platform.PutSecondary{
		Name:                 name,
		Addresses:            addresses,
		ServesDelegatedZones: !l.oneIn(4),
		SignsZones:           l.oneIn(4),
		Secret:               mostly(l, 5, fakeTSIGSecret(name, 1), nil),
	}
	s, ok := l.st.PlatformConfig().Secondary(name)
	if !ok {
		l.apply(put)
		l.apply(platform.RecordSecondaryStatus{Name: name, ListedInNS: new(!l.oneIn(4))})
		return
	}
	apex := mustName(l.pick("p-dns.test", "third.test"))
	serial, _ := l.st.PlatformConfig().SerialOf(apex)
	settings := l.st.Settings()
	settings.HideNodesBehindSecondaries = !l.oneIn(5)
	switch l.rand.IntN(10) {
	case 0:
		l.addDomain()
	case 1:
		l.changeKeys(d)
	case 2:
		l.changeSettings()
	default:
		l.applyOneOf(put, put, SetSettings{Settings: settings}, SetSettings{Settings: settings},
			platform.RemoveSecondary{Name: name, Immediate: l.oneIn(3)},
			platform.RecordSecondaryStatus{Name: name, ListedInNS: new(!l.oneIn(4)), MarkedDown: new(l.oneIn(3))},
			platform.RecordSecondaryStatus{Name: name,
				VerifiedAddresses: oneOf(l.denseLog, addresses, s.PendingAddresses), LoadedZone: apex},
			platform.PutZone{Apex: apex, Contact: mustName("hostmaster.p-dns.test")},
			platform.RecordParentStatus{Apex: apex, AllServersSign: true},
			platform.PutNameServer{Label: l.pick("ns1", "ns3"), Addresses: addresses},
			RaiseSerial{apex, serial - 1 + l.rand.Uint32N(3)},
			RaiseSerial{zone.CatalogName, l.st.PlatformConfig().CatalogSerial() - 1 + l.rand.Uint32N(3)})
	}
}

func (l *wideLog) changeAccounts(d *Domain) {
	tenant := l.pick(d.Tenant, "third", "third", "Third", "default", "Default", "a b")
	pool := l.pick("", "default", "second")
	token := accounts.AccessToken{
		ID:                l.pick("a1", "a2", "a3"),
		Hash:              [32]byte{byte(l.rand.IntN(5))},
		Role:              oneOf(l.denseLog, accounts.RoleAdmin, accounts.RoleApp, accounts.RoleSigner, accounts.RoleSigner),
		Tenant:            mostly(l, 4, "", tenant),
		ExpiresAt:         mostly(l, 3, 0, l.now, l.now+1),
		RemoteSigningOnly: l.oneIn(4),
	}
	subnet := netip.MustParsePrefix(l.pick("192.0.2.0/24", "192.0.2.1/24"))
	token.AllowedSubnets = mostly(l, 4, nil, []netip.Prefix{subnet})
	head, _ := l.st.AuditLog().Head()
	hook, ok := l.st.Accounts().Webhook("h1")
	seq := oneOf(l.denseLog, hook.LastDeliveredSeq, hook.LastDeliveredSeq, head, head, head+1, 1)
	switch n := l.rand.IntN(10); {
	case n < 3:
		l.applyOneOf(accounts.AddTenant{ID: tenant, Pool: pool}, accounts.PatchTenant{ID: tenant, Pool: &pool},
			accounts.DeleteTenant{ID: tenant}, PatchDomain{ID: d.ID, Pool: &pool})
	case n < 7:
		l.applyOneOf(accounts.AddAccessToken{Token: token}, accounts.AddAccessToken{Token: token},
			accounts.AddAccessToken{Token: token}, accounts.MarkTokenPolling{ID: token.ID},
			accounts.RevokeAccessToken{ID: token.ID, CreatedSince: mostly[int64](l, 2, 0, startTime+1),
				SparedID: l.pick("", "a2")},
			accounts.EndSession{Session: accounts.EndedSession{CookieHash: token.Hash,
				ExpiresAt: l.now + l.rand.Int64N(3)*600}})
	case !ok || l.oneIn(8):
		l.apply(accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h1",
			URL: mostly(l, 5, "https://hooks.example/", "", "a\n"), LastDeliveredSeq: seq}})
	default:
		deliveries := accounts.RecordDeliveries{
			ID:               "h1",
			Revision:         mostly(l, 6, hook.CursorRevision, 9),
			LastDeliveredSeq: seq,
			FailingSince:     mostly(l, 3, 0, l.now),
			Gone:             l.oneIn(6),
			RestoreAnnounced: l.oneIn(2),
		}
		l.applyOneOf(deliveries, deliveries, accounts.ReplayWebhook{ID: "h1", After: oneOf(l.denseLog, nil, &seq)})
	}
}

// report applies a DMARC report, and sometimes replaces a key between two of them.
func (l *wideLog) report(d *Domain) {
	if l.oneIn(6) {
		l.apply(RequestRotation{d.ID})
		l.runFor(2 * hour)
	}
	l.advanceClock(mostly[int64](l, 2, 0, day, day, 7*day, 14*day))
	end := l.now - mostly[int64](l, 3, 0, day, MaxDMARCReportAge, MaxDMARCReportAge+1, -day, -day-1)
	reported := DMARCReportDomain{Domain: d.ID, Failed: mostly[uint32](l, 3, 0, 5)}
	for s := range d.Slots() {
		if s.FirstSigned != 0 && !l.oneIn(4) {
			verdict := oneOf(l.denseLog, VerdictFailing, VerdictFailing, VerdictPassing, VerdictPassing,
				VerdictMostlyPassing, VerdictUnclear)
			reported.Keys = append(reported.Keys, DMARCReportKey{KeyID: DMARCKeyID(s), Passed: 9, Failed: 1,
				Verdict: verdict})
		}
	}
	l.apply(RecordDMARCReport{
		ReportHash:          l.rand.Uint32N(3),
		Begin:               end - mostly[int64](l, 5, day, 0, 3*day, -1),
		End:                 end,
		Domains:             []DMARCReportDomain{reported},
		Sender:              "dmarc@receiver.test",
		LargeReceiverNumber: mostly[uint8](l, 3, 1, 0, 2),
	})
}

// applyRequestCases uses the rules for common requests that random steps miss.
func (l *denseLog) applyRequestCases() {
	// Many imported keys have only 1,024 bits.
	der, _ := x509.MarshalPKIXPublicKey(&rsa.PublicKey{N: new(big.Int).SetBit(big.NewInt(1), 1023, 1), E: 65537})
	short := newImport(1, "acme", base64.StdEncoding.EncodeToString(der))
	id := l.mustApply(short).ID

	// A deletion can be undone at once, but only by an admin, and not for long.
	for _, actor := range []string{"", "app"} {
		for _, wait := range []int64{undoDeletionPeriod, undoDeletionPeriod + 1} {
			l.verifyDomain(id)
			l.mustApply(DeleteDomain{ID: id})
			l.advanceClock(wait)
			l.withActor(actor, func() { l.mustApply(RestoreDomain{id}) })
		}
	}

	// The API sends each edit with its base, and clients repeat their requests.
	for i, wait := range []int64{0, 0, idempotencyTTL - 1, 1, 0, 0} {
		l.advanceClock(wait)
		l.withActor("app", func() {
			c := accounts.PatchTenant{ID: "acme", Name: new(fmt.Sprint("Acme ", i))}
			l.entryTemplate.Precondition.Base = new(l.st.ETag(c))
			if i < 5 {
				l.entryTemplate.Idempotency = NewIdempotency("app", "key", []byte{byte(i / 4)})
			}
			l.apply(c)
			l.apply(accounts.PatchTenant{ID: "acme", Name: new("Stale")})
		})
	}

	// A tenant has a closed pool, which an application cannot leave.
	open := testPoolSpec()
	open.Open = true
	l.mustApply(platform.PutPool{ID: "third", Spec: open})
	for _, actor := range []string{"app", "", "app", ""} {
		l.withActor(actor, func() {
			for _, pool := range []string{"", "third", "missing", "second"} {
				l.apply(accounts.AddTenant{ID: "acme-2", Pool: pool})
				l.apply(accounts.PatchTenant{ID: "acme", Pool: &pool})
				l.apply(PatchDomain{ID: id, Pool: &pool})
			}
		})
	}
	l.mustApply(PatchDomain{ID: id, Pool: new("default")})
	l.apply(platform.RemovePool{ID: "second"})
	l.mustApply(platform.RemovePool{ID: "third"})
}

// applySweeps has more domains than one command of a sweep or a rotation may store.
func (l *denseLog) applySweeps() {
	var batch []Entry
	for n := range uint64(maxDomainsStoredPerSweep + 10) {
		c := newImport(n+1, "acme", fmt.Sprint("K", n))
		c.ID = ID{15: byte(n), 14: byte(n>>8) + 1} // such IDs compress well
		batch = append(batch, Entry{At: l.now, Actor: "admin-1", Command: c})
	}
	for entries := range slices.Chunk(batch, 100) {
		data, err := EncodeBatch(entries)
		if err != nil {
			l.t.Fatal(err)
		}
		l.onBatch(data)
		l.raftIndex++
		l.st, _, _ = l.st.Apply(l.raftIndex, entries)
	}
	first, last := batch[0].Command.(AddDomain).ID, batch[len(batch)-1].Command.(AddDomain).ID
	spec := testPoolSpec()
	spec.RotationPolicy.Period /= 2
	l.mustApply(platform.PutPool{ID: "default", Spec: spec})
	l.mustApply(StartRotation{testID(1), RotationSpec{Scope: RotationScope{Pool: "default"}, StolenKeys: StolenSigned}})
	for range 2 {
		l.mustApply(Reschedule{})
		l.mustApply(AdvanceRotations{})
		for _, id := range []ID{first, last} { // only the first has been visited
			l.mustApply(PatchDomain{ID: id, Pool: new("second")})
			l.mustApply(PatchDomain{ID: id, Pool: new("default")})
		}
	}
}
