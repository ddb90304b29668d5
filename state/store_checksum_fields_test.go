package state

import (
	"cmp"
	"maps"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"authd/state/accounts"
	"authd/state/apply"
	"authd/state/platform"
	"authd/zone/dnsdata"
)

// outsideChecksum lists the fields that do not affect the checksum by themselves, with the reason.
// An entry also covers all fields below it.
var outsideChecksum = map[string]string{
	"snapshotCore.Audit":                   "it is derived from the events; see TestChecksumDistinguishesStates",
	"snapshotCore.Nodes.OldKeyAccessHeads": "loading drops it",
	"snapshotCore.Settings.Settings":       "it is stored in PlatformConfig",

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
	"Domain.OldLinksEnded":               fixedAtCreation,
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
	"Domain.LeakCachedUntil":             keyProgress,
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
