package state

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/nodes"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// Any difference between two states must show in their checksums.
func TestChecksumDistinguishesStates(t *testing.T) {
	f := newFixture(t)
	f.mustApply(SetSettings{Settings: Settings{ClusterID: "test", VerificationDisabled: true}})
	f.mustApply(newAddDomain(testID(1), "send.customer.test", zone.ModeDelegated, "acme"))
	other := testPoolSpec()
	other.SPFAll = "-all"
	seen := map[apply.Checksum]string{f.st.Checksum(): "the initial state"}
	for _, c := range []Command{
		accounts.AddTenant{ID: "another", Name: "Another"},
		accounts.PatchTenant{ID: "acme", Suspended: new(true)},
		accounts.PatchTenant{ID: "acme", Name: new("Renamed")},
		SetRecords{
			PlatformApex: mustName("p-dns.test"),
			RRsets:       []dnsdata.RRset{mustRRset("www.p-dns.test", dnsdata.TypeA, 300, "192.0.2.1")},
		},
		platform.PutPool{ID: "another", Spec: testPoolSpec()},
		platform.PutPool{ID: "default", Spec: other},
		nodes.SetCookieSecret{Secret: fakeCookieSecret(1)},
		nodes.PutSecret{Secret: nodes.Secret{Name: nodes.RootSecretName, Sealed: make([]byte, 64)}},
		accounts.AddWebhook{Webhook: accounts.Webhook{ID: "h1", URL: "https://hooks.example/"}},
		accounts.AddAccessToken{Token: accounts.AccessToken{ID: "a1", Hash: [32]byte{1}, Role: accounts.RoleAdmin}},
		SetRecords{
			Domain: testID(1),
			RRsets: []dnsdata.RRset{mustRRset("www.send.customer.test", dnsdata.TypeA, 300, "192.0.2.1")},
		},
		DeleteDomain{ID: testID(1), Immediate: true},
		CheckConsistency{}, // changes only the applied index, which is enough
	} {
		next, results, _ := f.st.Apply(f.st.Index()+1,
			[]Entry{{At: f.st.Time(), Actor: "a", Reason: "a test", Command: c}})
		if results[0].Rejection != nil {
			t.Fatalf("%T: %s", c, results[0].Rejection.Message)
		}
		sum := withAuditLogOf(next, f.st).Checksum()
		if prev, dup := seen[sum]; dup {
			t.Errorf("checksum after %+v equals that of %s", c, prev)
		}
		seen[sum] = fmt.Sprintf("%T", c)
	}
	withEvent, _, _ := f.st.Apply(f.st.Index()+1,
		[]Entry{{At: f.st.Time(), Command: RecordClusterEvent{Action: NodeMoved, Node: "node-2"}}})
	if withEvent.Checksum() == withAuditLogOf(withEvent, f.st).Checksum() {
		t.Error("an audit event does not affect the checksum")
	}
}

// withAuditLogOf returns st with the audit log of other. Every change emits an event, which alone
// would make all checksums differ.
func withAuditLogOf(st, other State) State {
	w := st.fork()
	w.audit = other.audit
	return w.State
}

// recomputeChecksum computes [State.Checksum] from all data, ignoring the sums that st maintains.
func recomputeChecksum(st State) apply.Checksum {
	total := st.headerChecksum()
	add := func(v apply.Checksum) bool {
		total += v
		return true
	}
	st.domains.Scan(func(_ string, r storedDomain) bool { return add(r.checksum()) })
	st.tombstones.ids.Scan(func(v [16]byte) bool { return add(apply.HashStrings(apply.SeedIDTombstone, string(v[:]))) })
	st.tombstones.names.Scan(func(v [16]byte) bool {
		return add(apply.HashStrings(apply.SeedNameTombstone, string(v[:])))
	})
	st.idempotentResults.byKey.Scan(func(key string, v cachedResult) bool { return add(v.checksum(key)) })
	reloaded := Empty().fork().accounts
	for tenant := range st.accounts.StoredTenants() {
		reloaded.LoadTenant(tenant)
	}
	for token := range st.accounts.Tokens() {
		reloaded.LoadToken(token)
	}
	return total + reloaded.Checksum()
}

// The cost of Checksum must not depend on the number of domains.
func BenchmarkChecksum(b *testing.B) {
	p := newStateWithDNSIndex(b, 10_000)
	for b.Loop() {
		p.st.Checksum()
	}
}

// outsideChecksum lists the fields that do not affect the checksum by themselves, with the reason.
// An entry also covers all fields below it.
var outsideChecksum = map[string]string{
	"snapshotCore.Audit":             "it is derived from the events; see TestChecksumDistinguishesStates",
	"snapshotCore.Settings.Settings": "it is stored in PlatformConfig",

	"Domain.CustomerNames.DKIMSelectors":  "it is derived from the rings",
	"Domain.Rings.Ring.Slots.Key.Payload": "it is stored in Answers, unless the slot is an extra one",
	"Domain.Servers.Name":                 "it is derived from the server's other fields",
}

// The reasons for which a field does not affect an ETag. An edit never sets such a field, so a
// conditional request cannot overwrite another edit. If it counted, work in the background would
// make those requests fail.
const (
	fixedAtCreation = "it is set when the object is created, and never changes"
	followsMode     = "it changes only with the mode, which is covered"
	setByAuthd      = "authd sets it by itself, from DNS checks, reports or the passing of time"
	keyProgress     = "it records the progress of keys and rotations, which no edit undoes"
	followsEdit     = "it changes with a field that is covered"
)

// outsideETag lists the fields that do not affect their object's ETag, like outsideChecksum.
var outsideETag = map[string]string{
	"Tenant.RegisteredDomainBitmap": setByAuthd,

	"Pool.Number": fixedAtCreation,
	"Pool.ID":     fixedAtCreation,
	"Pool.Serial": setByAuthd,

	"NameServer.Label": fixedAtCreation,

	"Secondary.Name":              fixedAtCreation,
	"Secondary.AddedAt":           fixedAtCreation,
	"Secondary.ListedInNSAt":      setByAuthd,
	"Secondary.ZonesNotYetLoaded": setByAuthd,

	"Zone.Number":              fixedAtCreation,
	"Zone.Apex":                fixedAtCreation,
	"Zone.Serial":              setByAuthd,
	"Zone.UnresolvableSince":   setByAuthd,
	"Zone.HasDS":               setByAuthd,
	"Zone.DSChangedAt":         setByAuthd,
	"Zone.AllServersSignSince": setByAuthd,
	"Zone.HasEverResolved":     setByAuthd,

	"Domain.RegisteredDomain":            fixedAtCreation,
	"Domain.PurchasedDomain":             fixedAtCreation,
	"Domain.AllowApexDelegation":         fixedAtCreation,
	"Domain.Imported":                    fixedAtCreation,
	"Domain.LinkVariant":                 fixedAtCreation,
	"Domain.CreatedAt":                   fixedAtCreation,
	"Domain.CustomerNames.DKIMSelectors": followsMode,
	"Domain.Servers":                     followsMode,
	"Domain.Targets":                     followsMode,
	"Domain.State":                       setByAuthd + "; DeletingSince covers a deletion",
	"Domain.SigningScopeLabelCount":      setByAuthd,
	"Domain.ZoneApexLabelCount":          setByAuthd,
	"Domain.Serial":                      setByAuthd,
	"Domain.VerifiedAt":                  setByAuthd,
	"Domain.DeleteAt":                    setByAuthd,
	"Domain.DMARCTotals":                 setByAuthd,
	"Domain.Answers":                     setByAuthd,
	"Domain.strictPolicies":              setByAuthd,
	"Domain.wasVerified":                 setByAuthd,
	"Domain.health":                      setByAuthd,
	"Domain.isUnused":                    setByAuthd,
	"Domain.hosts.use":                   setByAuthd,
	"Domain.Rings":                       keyProgress,
	"Domain.StolenKeyCachedUntil":        keyProgress,
	"Domain.requests":                    keyProgress,
	"Domain.exposedSince":                keyProgress,
	"Domain.due":                         keyProgress,
	"Domain.DeletedBy":                   followsEdit,
	"Domain.PoolChangedAt":               followsEdit,
	"Domain.hosts.isRenamed":             followsEdit,
	"Domain.linksExpireAt":               "a new setup link only keeps a claim from expiring, which no edit undoes",
}

// TestEveryFieldChangesChecksumAndETag changes one field of a stored object at a time.
func TestEveryFieldChangesChecksumAndETag(t *testing.T) {
	withETag := map[reflect.Type]bool{reflect.TypeFor[dnsdata.RRset](): true}
	unused := maps.Clone(outsideChecksum)
	for _, object := range append(snapshotObjects(), Domain{}) {
		typ := reflect.TypeOf(object)
		checkFieldsAffect(t, typ, "checksum", outsideChecksum, unused, func(v any) any { return checksumWith(t, v) })
		walkFields(reflect.ValueOf(newFilledObject(typ)).Elem(), "", func(_ string, v reflect.Value) {
			if _, ok := v.Addr().Interface().(hasETag); ok {
				withETag[v.Type()] = true
			}
		})
	}
	if len(unused) > 0 {
		t.Errorf("outsideChecksum has entries that are not needed: %v", unused)
	}

	unused = maps.Clone(outsideETag)
	for typ := range withETag {
		checkFieldsAffect(t, typ, "ETag", outsideETag, unused, func(v any) any {
			switch v := v.(type) {
			case *dnsdata.RRset:
				return apply.RRsetETag([]dnsdata.RRset{*v}, v.Owner, v.Type)
			case *platform.Secondary: // its addresses count only while no newer ones are pending
				settled := *v
				settled.PendingAddresses = nil
				return [...]apply.ETag{v.ETag(), settled.ETag()}
			}
			return v.(hasETag).ETag()
		})
	}
	if len(unused) > 0 {
		t.Errorf("outsideETag has entries that are not needed: %v", unused)
	}
}

type hasETag interface{ ETag() apply.ETag }

// checkFieldsAffect checks that hash depends on each field of typ that exceptions does not list. It
// deletes the exceptions that it needs from unused.
func checkFieldsAffect(
	t *testing.T, typ reflect.Type, name string, exceptions, unused map[string]string, hash func(any) any,
) {
	original := hash(newFilledObject(typ))
	for n := 0; ; n++ {
		object := newFilledObject(typ)
		changed, i := "", 0
		walkFields(reflect.ValueOf(object).Elem(), typ.Name(), func(path string, v reflect.Value) {
			if isLeaf(v) {
				if i == n {
					changeLeaf(v)
					changed = path
				}
				i++
			}
		})
		if changed == "" {
			return
		}
		if hash(object) != original {
			continue
		}
		listed := changed
		for exceptions[listed] == "" && strings.Contains(listed, ".") {
			listed = listed[:strings.LastIndex(listed, ".")]
		}
		if exceptions[listed] == "" {
			t.Errorf("a change of %s does not change the %s", changed, name)
		}
		delete(unused, listed)
	}
}

// checksumWith returns the checksum of a state that has loaded only the object that v points to.
func checksumWith(t *testing.T, v any) apply.Checksum {
	w := Empty().fork()
	load := func(section byte) {
		// The object has nothing to refer to, so it is often reported as corrupt after it is loaded.
		_ = new(snapshotReader).loadItem(w, section, string(apply.MustMarshal(v)))
	}
	switch v := v.(type) {
	case *snapshotCore:
		load(sectionCore)
		w.nodes.LoadHeader(v.Nodes) // even if an earlier part is corrupt
		w.platformConfig.LoadHeader(v.PlatformConfig)
	case *platform.Zone:
		load(sectionZones)
	case *platform.NameServer:
		load(sectionNameServers)
	case *platform.Pool:
		load(sectionPools)
	case *accounts.Tenant:
		load(sectionTenants)
	case *accounts.AccessToken:
		load(sectionTokens)
	case *Rotation:
		w.rotations = append(w.rotations, v)
	case *snapshotIdempotentResult:
		w.idempotentResults.load(*v)
	case *Domain:
		w.domains.set(encodeDomain(v))
	default:
		t.Fatalf("checksumWith cannot load a %T", v)
	}
	if w.Checksum() == Empty().Checksum() {
		t.Errorf("%+v was not loaded, or the checksum ignores it", v)
	}
	return w.Checksum()
}

// newFilledObject returns a pointer to a value of typ in which no field is zero.
func newFilledObject(typ reflect.Type) any {
	object := reflect.New(typ)
	walkFields(object.Elem(), "", func(_ string, v reflect.Value) {
		switch {
		case isLeaf(v):
			changeLeaf(v)
		case v.Kind() == reflect.Slice:
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		case v.Kind() == reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
		}
	})
	switch v := object.Interface().(type) {
	case *Domain:
		v.Name = mustName("x.x.x.test") // its registered domain must be a suffix
	case *accounts.AccessToken:
		v.Tenant = "" // a tenant would allow no other role
	}
	return object.Interface()
}

// walkFields calls visit for v, and then for all stored values in it. Paths omit indexes.
func walkFields(v reflect.Value, path string, visit func(path string, v reflect.Value)) {
	visit(path, v)
	switch {
	case isLeaf(v):
	case v.Kind() == reflect.Pointer:
		if !v.IsNil() {
			walkFields(v.Elem(), path, visit)
		}
	case v.Kind() == reflect.Struct:
		isCBOR := false
		for f := range v.Type().Fields() {
			isCBOR = isCBOR || f.Tag.Get("cbor") != ""
		}
		for f, value := range v.Fields() {
			isStored := f.IsExported() || f.Anonymous || !isCBOR
			if isStored && f.Tag.Get("cbor") != "-" {
				settable := reflect.NewAt(f.Type, value.Addr().UnsafePointer()).Elem()
				walkFields(settable, path+"."+f.Name, visit)
			}
		}
	default:
		for i := range v.Len() {
			walkFields(v.Index(i), path, visit)
		}
	}
}

func isLeaf(v reflect.Value) bool {
	switch v.Interface().(type) {
	case netip.Addr, netip.Prefix:
		return true
	}
	return v.CanInt() || v.CanUint() || v.Kind() == reflect.Bool || v.Kind() == reflect.String
}

// changeLeaf gives v another value that its encoding can hold.
func changeLeaf(v reflect.Value) {
	switch p := v.Addr().Interface().(type) {
	case *netip.Addr:
		*p = cmp.Or(*p, netip.MustParseAddr("192.0.2.0")).Next()
	case *netip.Prefix:
		*p = netip.PrefixFrom(netip.MustParseAddr("2001:db8::"), max(p.Bits(), 32)+1)
	case *dnsdata.Name:
		*p = mustName("x." + cmp.Or(*p, mustName("test")).Host())
	case *accounts.Role:
		*p = map[accounts.Role]accounts.Role{"": accounts.RoleSigner, accounts.RoleSigner: accounts.RoleAdmin}[*p]
	default:
		switch {
		case v.Kind() == reflect.Bool:
			v.SetBool(!v.Bool())
		case v.Kind() == reflect.String:
			v.SetString(v.String() + "x")
		case v.Kind() == reflect.Int64:
			v.SetInt(v.Int() + 24*60*60) // some times are stored as days
		case v.CanInt():
			v.SetInt(v.Int() + 1)
		default:
			v.SetUint(v.Uint() + 1)
		}
	}
}

// Two logs share a prefix and then fork, possibly reusing the same terms. A state must accept every
// position of its own log, and reject a forked one unless its own log has merely continued in the
// term in which they forked.
func TestContradictsDetectsForkedLogs(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nextID := uint64(0)
		extend := func(st State, name string) (_ State, positions []LogPosition) {
			term := max(st.History().Position().Term, 1)
			for _, newTerm := range rapid.SliceOfN(rapid.Bool(), 1, 8).Draw(t, name) {
				if newTerm {
					term++
				}
				nextID++
				a := st.NewApplier()
				a.RecordEntry(st.Index()+1, term, nextID)
				a.Apply(st.Index()+1, nil)
				st, _ = a.Finish()
				positions = append(positions, st.History().Position())
			}
			return st, positions
		}
		fork, shared := extend(Empty(), "shared")
		st, own := extend(fork, "own")
		_, foreign := extend(fork, "foreign")
		for _, p := range append(shared, own...) {
			if st.History().Contradicts(p) {
				t.Fatalf("Contradicts(%+v) = true for a position of the state's own log", p)
			}
		}
		for i, p := range foreign[:min(len(foreign), len(own))] {
			withinSharedTerm := p.Term == fork.History().Position().Term && own[i].Term == p.Term
			if !withinSharedTerm && !st.History().Contradicts(p) {
				t.Fatalf("Contradicts(%+v) = false for a forked position; own log: %+v", p, own)
			}
		}
	})
}
