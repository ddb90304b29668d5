package state

import (
	"bytes"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/internal/cow"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Few real commands write before they are rejected, so this test inserts steps that apply several
// commands in full and then return a rejection. The oracle applies only the other commands, and so
// never discards anything.
func TestRejectedCommandChangesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		run := newRandomLogRun(t)
		for range 4 {
			run.applyRandomBatch()
		}
		g, want := &run.generator, run.replicas[0]
		a := want.NewApplier()
		var wantDelta AnswersDelta
		for range rapid.IntRange(1, 3).Draw(t, "log entries") {
			index := want.Index() + 1
			var accepted []Entry
			recordHistory := func(a *Applier) {
				a.RecordEntry(index, index/2, index)
				a.RecordOrigin(Origin{1})
				a.RecordMember(fmt.Sprint("node-", index))
			}
			recordHistory(a)
			a.do(func(w *writer) { w.beginEntry(index) })
			for range rapid.IntRange(1, maxCommandsPerBatch).Draw(t, "commands") {
				e := g.entry(want)
				if g.oneIn("doomed", 3) {
					a.transact(doomedStep(e))
					continue
				}
				step := func(w *writer) Result {
					w.time = max(w.time, e.At)
					return w.apply(e)
				}
				if a.transact(step).Rejection == nil {
					accepted = append(accepted, e)
				}
			}
			a.do((*writer).raiseChangedZoneSerials)

			oracle := want.NewApplier()
			recordHistory(oracle)
			for i, r := range oracle.Apply(index, accepted) {
				if r.Rejection != nil {
					t.Fatalf("%T is accepted only after a rejected command: %s", accepted[i].Command, r.describe())
				}
			}
			next, delta := oracle.Finish()
			want = next
			wantDelta.Merge(delta)
		}
		got, delta := a.Finish()
		if !bytes.Equal(mustSnapshot(t, got), mustSnapshot(t, want)) || got.Checksum() != want.Checksum() {
			t.Fatal("a rejected command changed the state")
		}
		if fmt.Sprint(delta) != fmt.Sprint(wantDelta) {
			t.Fatalf("changes to publish = %v, want %v", delta, wantDelta)
		}
		if run.isConverting || got.storageVersion() > run.replicas[0].storageVersion() {
			got = finishSweep(got)
		}
		checkStateInvariants(t, got)
	})
}

func TestRejectionKeepsLongLog(t *testing.T) {
	f := newFixture(t)
	a := f.st.NewApplier()
	const count = maxRedoSteps / 3 // each log entry takes four steps
	for n := range uint64(count + 1) {
		add := newAddDomain(testID(n%count+1), fmt.Sprintf("c%d.test", n), zone.ModeCNAME, "acme")
		r := a.Apply(a.Index()+1, []Entry{{At: f.now, Command: add}})[0]
		if isRepeated := n == count; isRepeated != (r.Rejection != nil) {
			t.Fatalf("adding domain %d: %s; want a rejection only for the last", n, r.describe())
		}
	}
	if st, delta := a.Finish(); st.DomainCount() != count || delta.DomainCount() != count {
		t.Errorf("got %d domains, and %d to publish; want %d", st.DomainCount(), delta.DomainCount(), count)
	}
}

// doomedStep returns a step that applies e and a command for each kind of write outside the tables,
// and is then rejected.
func doomedStep(e Entry) func(*writer) Result {
	apex, spec := mustName("p-dns.test"), testPoolSpec()
	spec.SPF = []string{"ip4:203.0.113.0/24"}
	return func(w *writer) Result {
		w.time = max(w.time, e.At)
		for _, c := range []Command{
			RaiseSerial{apex, uint32(w.time) + 1<<24},
			CheckConsistency{},
			SetRecords{PlatformApex: apex, RRsets: []dnsdata.RRset{mustRRset("doomed.p-dns.test", dnsdata.TypeTXT, 300, "x")}},
			platform.PutPool{ID: "default", Spec: spec},
			newAddDomain(testID(1<<50), "doomed.test", zone.ModeCNAME, "acme"),
		} {
			w.apply(Entry{Command: c})
		}
		w.apply(e)
		return rejected(apply.Invalid("", "doomed"))
	}
}

// This test finds the fields that a later change adds to the writer or the tables, but not to fork.
func TestForkSharesNothingMutable(t *testing.T) {
	f := newFixture(t)
	a := f.st.NewApplier()
	a.Apply(f.raftIndex+1, nil)
	doomedStep(Entry{Command: Reschedule{}})(a.w)

	var compare func(path string, old, fork reflect.Value)
	compare = func(path string, old, fork reflect.Value) {
		switch {
		case old.Type() == reflect.TypeFor[kekCounts]():
			// It is replaced, never modified.
		case old.Kind() == reflect.Map, old.Type() == reflect.TypeFor[*cow.ForkID]():
			if old.Pointer() == fork.Pointer() && (!old.IsNil() || old.Kind() != reflect.Map) {
				t.Errorf("a fork shares %s, so a rejected command could change it", path)
			}
		case old.Kind() == reflect.Struct:
			for i := range old.NumField() {
				compare(path+"."+old.Type().Field(i).Name, old.Field(i), fork.Field(i))
			}
		case old.Kind() == reflect.Array:
			for i := range old.Len() {
				compare(fmt.Sprintf("%s[%d]", path, i), old.Index(i), fork.Index(i))
			}
		case old.Type() == reflect.TypeFor[*tables]():
			compare(path, old.Elem(), fork.Elem())
		}
	}
	compare("writer", reflect.ValueOf(*a.w), reflect.ValueOf(*a.w.fork()))
}

// addToken stores a token and returns its ID.
func (f *fixture) addToken(id string, t accounts.AccessToken) string {
	f.t.Helper()
	t.ID = id
	copy(t.Hash[:], id)
	f.withActor("", func() { f.mustApply(accounts.AddAccessToken{Token: t}) })
	return id
}

// withActor calls fn with the given token as the actor. The empty token stands for a node.
func (f *fixture) withActor(token string, fn func()) {
	saved := f.entryTemplate
	defer func() { f.entryTemplate = saved }()
	f.entryTemplate = Entry{Actor: token, Reason: "test"}
	if token != "" {
		f.entryTemplate.ActorKind = ActorToken
	}
	fn()
}

func TestRevokedTokenAppliesNoCommand(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	id := f.addToken("stolen", accounts.AccessToken{Role: accounts.RoleAdmin})
	f.withActor(id, func() { f.mustApply(accounts.AddTenant{ID: "before"}) })
	f.mustApply(accounts.RevokeAccessToken{ID: id})
	for _, c := range exampleCommands() {
		t.Run(reflect.TypeOf(c).Name(), func(t *testing.T) {
			f.t = t
			f.withActor(id, func() { f.mustReject(c, apply.KindForbidden, "", "revoked") })
		})
	}
}

func TestPoolChoice(t *testing.T) {
	for role, allowed := range map[accounts.Role][]string{
		accounts.RoleAdmin: {"home", "default", "open", "closed"},
		accounts.RoleApp:   {"home", "default", "open"},
	} {
		for _, pool := range []string{"home", "default", "open", "closed", "missing"} {
			t.Run(fmt.Sprint(role, " ", pool), func(t *testing.T) {
				f := newFixture(t)
				for _, id := range []string{"home", "open", "closed", "start"} {
					s := testPoolSpec()
					s.Open = id == "open"
					f.mustApply(platform.PutPool{ID: id, Spec: s})
				}
				f.mustApply(accounts.PatchTenant{ID: "acme", Pool: new("home")})
				f.mustReject(platform.RemovePool{ID: "home"}, apply.KindConflict, "pool", "tenant acme")
				id := f.addDelegatedDomain(1, "send.customer.example", "acme")
				f.mustApply(PatchDomain{ID: id, Pool: new("start")})
				add := newAddDomain(testID(2), "other.example", zone.ModeCNAME, "acme")
				add.Pool = pool
				f.withActor(f.addToken("actor", accounts.AccessToken{Role: role}), func() {
					for _, c := range []Command{add, PatchDomain{ID: id, Pool: &pool},
						accounts.PatchTenant{ID: "acme", Pool: &pool}} {
						leavesClosedPool := role == accounts.RoleApp && pool != "home"
						switch {
						case slices.Contains(allowed, pool) && leavesClosedPool:
							f.mustReject(c, apply.KindInvalid, "pool", "that this token can choose")
							f.mustReject(accounts.PatchTenant{ID: "acme", Pool: new("")}, apply.KindForbidden, "pool")
							f.mustApply(accounts.PatchTenant{ID: "zeta", Pool: &pool})
						case slices.Contains(allowed, pool):
							f.mustApply(c)
						case role == accounts.RoleAdmin:
							f.mustReject(c, apply.KindInvalid, "pool", "add it first")
						default: // the message must not reveal whether the pool exists
							f.mustReject(c, apply.KindInvalid, "pool", "that this token can choose")
						}
					}
				})
				f.checkInvariants()
			})
		}
	}
}

func TestOnlyAdminAffectsPlatformTenant(t *testing.T) {
	const name = "notify.platform.example"
	fallback, cosigned := testPoolSpec(), testPoolSpec()
	fallback.Fallback = platform.Fallback{LocalPart: "via-{tenant}", Domain: mustName(name), Owner: "acme"}
	cosigned.CosigningDomain, cosigned.CosigningTenant = mustName(name), "acme"
	for _, spec := range []platform.PoolSpec{fallback, cosigned} {
		f := newFixture(t)
		f.entryTemplate.Reason = "test"
		id := f.addDelegatedDomain(1, name, "acme")
		f.mustApply(newAddDomain(testID(2), name, zone.ModeCNAME, "zeta"))
		spec.Open = true
		f.mustApply(platform.PutPool{ID: "open", Spec: spec})
		commands := []Command{
			PatchDomain{ID: id, Pool: new("open")},
			accounts.PatchTenant{ID: "acme", Suspended: new(true)},
			DeleteDomain{ID: id},
			DeleteDomain{ID: id, Immediate: true},
		}
		f.withActor(f.addToken("app", accounts.AccessToken{Role: accounts.RoleApp}), func() {
			for _, c := range append(enablingCommands(id), commands...) {
				f.mustReject(c, apply.KindForbidden, "tenant", "only an admin")
			}
			f.mustApply(DeleteDomain{ID: testID(2)}) // another tenant's domain of the same name
		})
		for _, c := range commands {
			f.mustApply(c)
		}
	}
}

// enablingCommands returns commands that could help acme to send. It owns the domain id.
func enablingCommands(id ID) []Command {
	return []Command{
		newAddDomain(testID(3), "new.example", zone.ModeCNAME, "acme"),
		RestoreDomain{id},
		SetFromNames{ID: id},
		ChooseHosts{ID: id, Bounce: "rp"},
		AddSetupLink{Domain: id},
		ChangeMode{id, zone.ModeCNAME},
		RequestRotation{id},
		SetRecords{Domain: id, RRsets: []dnsdata.RRset{{Data: [][]byte{{0}}}}},
	}
}

func TestSuspendedTenantGainsNothingEvenFromAdmin(t *testing.T) {
	f := newFixture(t)
	id := f.addDelegatedDomain(1, "send.customer.example", "acme")
	f.mustApply(accounts.PatchTenant{ID: "acme", Suspended: new(true)})
	for _, c := range enablingCommands(id) {
		f.mustReject(c, apply.KindSuspended, "tenant")
	}
	removal := dnsdata.RRset{Owner: mustName("x.send.customer.example"), Type: dnsdata.TypeTXT}
	f.mustApply(SetRecords{Domain: id, RRsets: []dnsdata.RRset{removal}})
}

// allowedWhileSuspended lists the commands that name a tenant or a domain, and yet cannot help a
// suspended tenant to send.
var allowedWhileSuspended = map[string]string{
	"AddTenant":         "it changes no existing tenant",
	"PatchTenant":       "it lifts the suspension",
	"DeleteTenant":      "it only takes away",
	"AddAccessToken":    "no token gets the key of a suspended tenant",
	"PatchDomain":       "an admin must be able to take an abuser out of a pool",
	"DeleteDomain":      "it only takes away",
	"RecordDNSCheck":    "it records what a node saw",
	"RecordDMARCReport": "it records what a node saw",
	"AdvanceDomain":     "leaked keys must still be revoked",
	"StartRotation":     "leaked keys must still be revoked",
	"CancelRotation":    "its ID is that of a rotation",
	"ConfirmRevocation": "its ID is that of a rotation",
	"Reseal":            "the old KEK must still be retired",
	"PutPool":           "a suspended tenant's domain signs for no pool",
	"SetSettings":       "it only makes checks stricter for the tenant",
}

// The oracle is the shape of a command, so a new one cannot escape through a wrong target.
func TestSuspensionCoversEveryCommand(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	for _, tenant := range []string{"acme", "zeta"} {
		f.mustApply(accounts.PatchTenant{ID: tenant, Suspended: new(true)})
	}
	for _, c := range exampleCommands() {
		typ := reflect.TypeOf(c)
		_, results, _ := f.st.Apply(f.raftIndex+1, []Entry{{At: f.now, Command: c}})
		isRefused := results[0].Rejection != nil && results[0].Rejection.Kind == apply.KindSuspended
		reason, isAllowed := allowedWhileSuspended[typ.Name()]
		switch {
		case isAllowed && isRefused:
			t.Errorf("%s is refused for a suspended tenant, although %s", typ.Name(), reason)
		case !isAllowed && !isRefused && namesTenantOrDomain(typ):
			t.Errorf("%s names a tenant or a domain, but is not refused while that is suspended.\n"+
				"Return it in the command's target in write_commands.go, and use testID(1) or acme in exampleCommands. "+
				"If the command cannot help a tenant to send, say why in allowedWhileSuspended.", typ.Name())
		}
	}
}

// namesTenantOrDomain reports whether typ contains an ID, or has a tenant in its name or in that of
// a field.
func namesTenantOrDomain(typ reflect.Type) bool {
	switch {
	case typ == reflect.TypeFor[ID](), strings.Contains(typ.Name(), "Tenant"):
		return true
	case typ.Kind() == reflect.Slice, typ.Kind() == reflect.Pointer:
		return namesTenantOrDomain(typ.Elem())
	case typ.Kind() == reflect.Struct:
		for field := range typ.Fields() {
			if field.IsExported() && (strings.Contains(field.Name, "Tenant") || namesTenantOrDomain(field.Type)) {
				return true
			}
		}
	}
	return false
}

func TestDefaultTenantHasOneSpelling(t *testing.T) {
	newFixture(t).mustReject(accounts.AddTenant{ID: "Default"}, apply.KindInvalid, "id", "lower case")
}

// If two clients read the same version of an object, the second conditional write is rejected. That
// holds for every kind of object.
func TestConditionalWriteRejectsStaleETag(t *testing.T) {
	policyNone := "v=DMARC1; p=none"
	policyReject := "v=DMARC1; p=reject"
	pool := func(dmarc string) Command {
		s := testPoolSpec()
		s.DMARC = dmarc
		return platform.PutPool{ID: "default", Spec: s}
	}
	server := func(address string) Command {
		return platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr(address)}}
	}
	txt := func(owner string, values ...string) dnsdata.RRset {
		return mustRRset(owner, dnsdata.TypeTXT, 300, values...)
	}
	const zoneOwner, domainOwner = "www.p-dns.test", "www.send.customer.test"
	for name, c := range map[string]struct{ first, second, remove Command }{
		"pool": {pool(policyNone), pool(policyReject), nil},
		"zone": {platform.PutZone{
			Apex:     mustName("p-dns.test"),
			Contact:  mustName("a.p-dns.test"),
			Internal: false,
		}, platform.PutZone{Apex: mustName("p-dns.test"), Contact: mustName("b.p-dns.test"), Internal: false}, nil},
		"name server": {server("192.0.2.1"), server("192.0.2.2"), nil},
		"tenant": {accounts.PatchTenant{ID: "acme", Suspended: new(true)},
			accounts.PatchTenant{ID: "acme", Name: new("Renamed")}, nil},
		"domain": {PatchDomain{ID: testID(1), DMARC: &policyNone},
			PatchDomain{ID: testID(1), DMARC: &policyReject}, nil},
		"record of a zone": {SetRecords{
			PlatformApex: mustName("p-dns.test"),
			RRsets:       []dnsdata.RRset{txt(zoneOwner, "a")},
		}, SetRecords{PlatformApex: mustName("p-dns.test"), RRsets: []dnsdata.RRset{txt(zoneOwner, "b")}}, SetRecords{
			PlatformApex: mustName("p-dns.test"),
			RRsets:       []dnsdata.RRset{{Owner: mustName(zoneOwner), Type: dnsdata.TypeTXT}},
		}},
		"record of a domain": {SetRecords{Domain: testID(1), RRsets: []dnsdata.RRset{txt(domainOwner, "a")}},
			SetRecords{Domain: testID(1), RRsets: []dnsdata.RRset{txt(domainOwner, "b")}}, SetRecords{
				Domain: testID(1),
				RRsets: []dnsdata.RRset{{Owner: mustName(domainOwner), Type: dnsdata.TypeTXT}},
			}},
		"values of a record": {SetRecords{
			Domain:  testID(1),
			Replace: EditListedValues,
			RRsets:  []dnsdata.RRset{txt(domainOwner, "a")},
		}, SetRecords{Domain: testID(1), Replace: EditListedValues, RRsets: []dnsdata.RRset{txt(domainOwner, "b")}}, nil},
		"all types of a name": {SetRecords{
			Domain:  testID(1),
			Replace: ReplaceAllTypes,
			RRsets:  []dnsdata.RRset{txt(domainOwner, "a")},
		}, SetRecords{Domain: testID(1), Replace: ReplaceAllTypes, RRsets: []dnsdata.RRset{txt(domainOwner, "b")}}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
			initialTag := f.st.ETag(c.first)
			first := f.mustApply(c.first)
			if first.ETag == 0 || first.ETag == initialTag {
				t.Fatalf("ETag after the first write = %s, want nonzero and different from %s", first.ETag, initialTag)
			}
			f.entryTemplate.Precondition = Precondition{ETags: []apply.ETag{7, initialTag}}
			f.mustReject(c.second, apply.KindPreconditionFailed, IfMatchField, "read it again")
			f.entryTemplate.Precondition = Precondition{Absent: true}
			f.mustReject(c.second, apply.KindPreconditionFailed, IfNoneMatchField, "already")
			f.entryTemplate.Precondition = Precondition{ETags: []apply.ETag{7, first.ETag}}
			second := f.mustApply(c.second)
			f.entryTemplate.Precondition = Precondition{}
			if repeated := f.mustApply(c.second); repeated.Changed || repeated.ETag != second.ETag {
				t.Errorf("repeated write: ETag = %s, want %s and no change", repeated.ETag, second.ETag)
			}
			if current := f.st.ETag(c.second); current != second.ETag || current == first.ETag {
				t.Errorf("current ETag = %s, want %s from the second write", current, second.ETag)
			}
			if c.remove == nil {
				return
			}
			f.entryTemplate.Precondition = Precondition{Exists: true}
			if r := f.mustApply(c.remove); r.ETag != 0 {
				t.Errorf("ETag after removal = %s, want zero", r.ETag)
			}
			f.mustReject(c.second, apply.KindPreconditionFailed, IfMatchField, "does not exist")
			f.entryTemplate.Precondition = Precondition{ETags: []apply.ETag{second.ETag}}
			f.mustReject(c.second, apply.KindPreconditionFailed, IfMatchField, "does not exist")
			f.entryTemplate.Precondition = Precondition{Absent: true}
			f.mustApply(c.second)
		})
	}
}

// Derived data and keys do not affect an ETag. For example, adding domains must not make a
// conditional update of their pool fail.
func TestETagCoversOnlyWritableFields(t *testing.T) {
	f := newFixture(t)
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	tags := func() (all [4]apply.ETag) {
		return [4]apply.ETag{
			f.st.ETag(platform.RemovePool{ID: "default"}),
			f.st.ETag(accounts.DeleteTenant{ID: "acme"}),
			f.st.ETag(DeleteDomain{ID: testID(1)}),
			f.st.ETag(platform.RemoveZone{Apex: mustName("p-dns.test")}),
		}
	}
	before := tags()
	f.mustApply(newAddDomain(testID(2), "send.other.test", zone.ModeCNAME, "acme"))
	f.mustApply(platform.PutNameServer{Label: "ns1", Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.9")}})
	f.mustApply(f.newDNSCheck(testID(1), health.Bad))
	f.startRotation(emergencyFor(testID(1), StolenAll))
	if after := tags(); after != before {
		t.Errorf("ETags of pool, tenant, domain and zone changed from %v to %v, want no change", before, after)
	}
	f.mustApply(SetRecords{
		PlatformApex: mustName("p-dns.test"),
		RRsets:       []dnsdata.RRset{mustRRset("www.p-dns.test", dnsdata.TypeTXT, 300, "a")},
	})
	if after := tags(); after[3] == before[3] {
		t.Error("adding a record did not change the zone's ETag, so a conditional delete could remove it unnoticed")
	}
}

// A request for a missing object is rejected as not found, not for its condition.
func TestNotFoundTakesPrecedenceOverCondition(t *testing.T) {
	f := newFixture(t)
	f.entryTemplate.Precondition = Precondition{ETags: []apply.ETag{7}}
	f.mustReject(platform.RemovePool{ID: "none"}, apply.KindNotFound, "pool")
	f.mustReject(accounts.PatchTenant{ID: "none"}, apply.KindNotFound, "tenant")
	f.mustReject(PatchDomain{ID: testID(9)}, apply.KindNotFound, "domain")
	f.mustReject(RecordClusterEvent{Action: NodeDeleted, Node: "node-1"},
		apply.KindInvalid, IfMatchField, "omit the header")
}

func TestETagHasCanonicalText(t *testing.T) {
	for _, tag := range []apply.ETag{1, 0xabc, 1 << 63} {
		if got, ok := apply.ParseETag(tag.String()); !ok || got != tag || len(tag.String()) != 16 {
			t.Errorf("ETag %d formats as %q and parses as %d, want 16 digits that round-trip", tag, tag, got)
		}
	}
	for _, text := range []string{"", "1", "000000000000000G", "000000000000000A",
		"+00000000000000a", "00000000000000001", "000000000000000_"} {
		if tag, ok := apply.ParseETag(text); ok {
			t.Errorf("ParseETag(%q) = %s, want failure", text, tag)
		}
	}
}
