package state

import (
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// CustomerNames holds the owner names of the CNAME records that a customer adds in CNAME mode,
// relative to the domain.
type CustomerNames struct {
	// DKIMSelectors has one selector for each slot, grouped by algorithm.
	DKIMSelectors []string `cbor:"1,keyasint,omitempty"`
	Bounce        string   `cbor:"2,keyasint,omitempty"`
	Tracking      string   `cbor:"3,keyasint,omitempty"`
}

func (n CustomerNames) isEmpty() bool {
	return len(n.DKIMSelectors) == 0 && n.Bounce == "" && n.Tracking == ""
}

// relativeNames returns all owner names relative to the domain, with _domainkey appended to the
// selectors.
func (n CustomerNames) relativeNames() []string {
	var list []string
	for _, s := range n.DKIMSelectors {
		list = append(list, s+"."+domainKeyLabel)
	}
	return append(list, n.Bounce, n.Tracking)
}

// domainKeyLabel is the label below which DKIM keys are published (RFC 6376, section 3.6.2.1).
const domainKeyLabel = "_domainkey"

func isValidLabel(s string) bool { return apply.CheckID("", s) == nil }

// brand implements [State.Brand].
func (t *tables) brand() string {
	if t.settings().Brand != "" {
		return t.settings().Brand
	}
	if first, ok := t.platformConfig.FirstZone(); ok {
		return first.Apex.FirstLabel()
	}
	return "mail"
}

// Brand returns the word with which the default names of customers' records begin. See
// [Settings.Brand].
func (st State) Brand() string { return st.tables().brand() }

// chooseCustomerNames returns the owner names for a new domain in CNAME mode. Names that c does not
// request come from the pool's pattern, with a suffix that makes them unique, so that they never
// have to change because of other records in the customer's DNS.
func (w domainRules) chooseCustomerNames(d *Domain, c AddDomain, pattern platform.RecordNamePattern, slots int) (CustomerNames, *apply.Rejection) {
	names := namesFromPattern(pattern, w.brand(), d.Algorithms, slots).withSuffix(defaultRecordNameSuffix(d.Name, d.Tenant))
	return w.withRequestedNames(d, names, c.CustomerNames, w.recordNamesInUse(d), slots)
}

// defaultRecordNameSuffix returns the suffix of the default record names for a domain and tenant.
// It depends on nothing else, so that authd can find the records again after losing all data.
func defaultRecordNameSuffix(domain zone.Name, tenant string) string {
	sum := sha256.Sum256([]byte(domain.Host() + " " + tenant))
	return "-" + strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])[:4])
}

// withSuffix returns n with suffix appended to every name.
func (n CustomerNames) withSuffix(suffix string) CustomerNames {
	out := CustomerNames{Bounce: n.Bounce + suffix, Tracking: n.Tracking + suffix}
	for _, s := range n.DKIMSelectors {
		out.DKIMSelectors = append(out.DKIMSelectors, s+suffix)
	}
	return out
}

// namesFromPattern expands a pool's name pattern for the given algorithms and number of slots.
func namesFromPattern(p platform.RecordNamePattern, brand string, algorithms []keys.Algorithm, slots int) CustomerNames {
	names := CustomerNames{Bounce: p.Bounce, Tracking: p.Tracking}
	if names.Bounce == "" {
		names.Bounce = brand + "-bounce"
	}
	if names.Tracking == "" {
		names.Tracking = "links"
	}
	for _, a := range algorithms {
		for slot := range slots {
			names.DKIMSelectors = append(names.DKIMSelectors, p.Selector(brand, ifElse(a == keys.Ed25519, "-ed", "")+strconv.Itoa(slot+1)))
		}
	}
	return names
}

// withRequestedNames returns names with the nonempty fields of requested substituted. It rejects
// names that are invalid, repeated or in taken.
func (w domainRules) withRequestedNames(d *Domain, names, requested CustomerNames, taken map[string]*Domain, slots int) (CustomerNames, *apply.Rejection) {
	if n := len(requested.DKIMSelectors); n > 0 {
		if n != slots*len(d.Algorithms) {
			return names, apply.Invalid("cname_labels.dkim", "got %s, but %d are required per key algorithm, and the pool uses %s", apply.Pluralize(n, "selector"), slots, apply.Pluralize(len(d.Algorithms), "algorithm"))
		}
		for i, s := range requested.DKIMSelectors {
			if err := keys.CheckSelector(s); err != nil {
				return names, apply.Invalid(apply.IndexedFieldName("cname_labels.dkim", i), "%v", err)
			}
		}
		names.DKIMSelectors = slices.Clone(requested.DKIMSelectors)
	}
	for _, host := range []struct {
		field, name string
		dst         *string
	}{{"cname_labels.bounce", requested.Bounce, &names.Bounce}, {"cname_labels.tracking", requested.Tracking, &names.Tracking}} {
		if host.name == "" {
			continue
		}
		if !isValidLabel(host.name) {
			return names, apply.Invalid(host.field, "%s must be a single DNS label of a-z, 0-9 and hyphens", apply.Quote(host.name))
		}
		*host.dst = host.name
	}
	list := names.relativeNames()
	for i, n := range list {
		if slices.Contains(list[:i], n) {
			return names, apply.Invalid("cname_labels", "%s is listed twice", apply.Quote(n))
		}
		if other := taken[n]; other != nil {
			return names, domainConflict([]ID{other.ID}, "cname_labels", "domain %s already uses the label %s at %s: choose another", other.ID, apply.Quote(n), apply.QuoteName(d.Name))
		}
		if _, err := d.Name.Child(strings.Split(n, ".")...); err != nil {
			return names, apply.Invalid("domain", "%s is too long for the record names that authd needs below it: %v", apply.QuoteName(d.Name), err)
		}
	}
	return names, nil
}

// recordNamesInUse maps the record names that are verified for other domains with the same name as
// d to those domains.
func (t *tables) recordNamesInUse(d *Domain) map[string]*Domain {
	taken := make(map[string]*Domain)
	for _, other := range t.domainsNamed(d.Name) {
		if other.Mode == zone.ModeCNAME && other.ID != d.ID && other.hasOwnershipProof() {
			for _, n := range other.CustomerNames.relativeNames() {
				taken[n] = other
			}
		}
	}
	return taken
}

// A RecordPurpose identifies the function of a record that a customer adds.
type RecordPurpose string

// These values are part of the API.
const (
	PurposeDelegation RecordPurpose = "delegation"
	PurposeDKIM       RecordPurpose = "dkim"
	PurposeBounce     RecordPurpose = "bounce"
	PurposeTracking   RecordPurpose = "tracking"
	PurposeDMARC      RecordPurpose = "dmarc"
)

// A CustomerRecord is a record that a customer must add to their own DNS.
type CustomerRecord struct {
	// Owner is the name that receivers look up.
	Owner   zone.Name
	Type    string
	Value   string // in zone file syntax; names end with a dot
	TTL     uint32
	Purpose RecordPurpose
	// Target is the name to which the record points.
	Target zone.Name
	// ObservedIndex is the record's index in [Domain.Observed], or -1 if it is not tracked there.
	ObservedIndex int
}

// CustomerRecordTTL is the TTL recommended for customers' records, in seconds. Only their targets
// change, so the TTL matters only for correcting a misconfiguration, for which an hour is short
// enough.
const CustomerRecordTTL = 3600

// CustomerRecords returns the records that the customer must add to set up d.
func (d *Domain) CustomerRecords() []CustomerRecord {
	if d.Mode == zone.ModeDelegated {
		records := make([]CustomerRecord, 0, len(d.Servers))
		for _, s := range d.Servers {
			records = append(records, CustomerRecord{Owner: d.Name, Type: "NS", Value: s.Name.String(), TTL: CustomerRecordTTL, Purpose: PurposeDelegation, Target: s.Name})
		}
		return records
	}
	var records []CustomerRecord
	add := func(p RecordPurpose, index int, t zone.Target, name string) {
		if t.Name == "" {
			return
		}
		if n, err := d.Name.Child(strings.Split(name, ".")...); err == nil {
			// AddDomain rejects names that are too long.
			records = append(records, CustomerRecord{Owner: n, Type: "CNAME", Value: t.Name.String(), TTL: CustomerRecordTTL, Purpose: p, Target: t.Name, ObservedIndex: index})
		}
	}
	for i, t := range d.Targets.Keys {
		add(PurposeDKIM, i, t, d.CustomerNames.DKIMSelectors[i]+"."+domainKeyLabel)
	}
	add(PurposeBounce, len(d.Targets.Keys), d.Targets.Bounce, d.CustomerNames.Bounce)
	add(PurposeTracking, len(d.Targets.Keys)+1, d.Targets.Tracking, d.CustomerNames.Tracking)
	if d.DMARC != "" {
		add(PurposeDMARC, -1, d.Targets.DMARC, "_dmarc")
	}
	return records
}

// Observation returns the stored result of checking r in the customer's DNS, or the zero value if
// there is none.
func (d *Domain) Observation(r CustomerRecord) ObservedRecord {
	if r.ObservedIndex < 0 || r.ObservedIndex >= len(d.Observed) {
		return ObservedRecord{}
	}
	return d.Observed[r.ObservedIndex]
}

// slotIndex returns the index in d.Targets.Keys of the slot with the given label, such as "k1", or
// -1.
func (d *Domain) slotIndex(label string) int {
	for i := range d.Targets.Keys {
		if d.slotLabelAt(i) == label {
			return i
		}
	}
	return -1
}

// slotLabelAt returns the label, such as "k1", of the slot at index i in d.Targets.Keys.
func (d *Domain) slotLabelAt(i int) string {
	return labelOfSlot(d.Algorithms, d.SlotsPerAlgorithm(), i)
}

func labelOfSlot(algorithms []keys.Algorithm, slots, i int) string {
	if slots == 0 || i/slots >= len(algorithms) {
		return ""
	}
	return keys.SlotLabel(algorithms[i/slots], uint8(i%slots)+1)
}

// KeyBySelector returns the key in ring, the ring of d, that has the given DKIM selector.
func (d *Domain) KeyBySelector(ring keys.Ring, selector string) (keys.Key, bool) {
	for _, k := range ring.Keys {
		if d.Selector(k) == selector {
			return k, true
		}
	}
	return keys.Key{}, false
}

// Selector returns the DKIM selector of k, as it appears in signatures. In a delegated zone it is
// the key's own selector, and in CNAME mode it is the customer's name for the key's slot.
func (d *Domain) Selector(k keys.Key) string {
	if d.Mode != zone.ModeCNAME {
		return k.Selector
	}
	if pos := d.slotIndex(k.Selector); pos >= 0 && pos < len(d.CustomerNames.DKIMSelectors) {
		return d.CustomerNames.DKIMSelectors[pos]
	}
	panic(fmt.Sprintf("key %s of domain %s has no slot", k.Selector, d.ID))
}

// SlotLabel returns the label, such as "k1", of the slot to which the DKIM record r points.
func (d *Domain) SlotLabel(r CustomerRecord) string { return d.slotLabelAt(r.ObservedIndex) }

// DomainOfTarget returns the domain that owns n, a bound or generated name in a platform zone.
func (st State) DomainOfTarget(n zone.Name) (*Domain, bool) {
	t := st.tables()
	if holders := t.indexes[indexByBoundTarget].lookup(n); len(holders) > 0 {
		return t.findDomain(holders[0])
	}
	if id, ok := FindIDInName(n); ok {
		return t.findDomain(id)
	}
	return nil, false
}

// FindIDInName returns the first label of n that is a valid domain ID.
func FindIDInName(n zone.Name) (ID, bool) {
	for n := range n.Suffixes() {
		if id, err := ParseID(n.FirstLabel()); err == nil {
			return id, true
		}
	}
	return ID{}, false
}

// MissingZoneAndServerFor returns the platform zone and the name server label that must be added
// before n, a name that authd once generated for a customer, can be served again. Each is empty if
// it exists or is not needed.
func (st State) MissingZoneAndServerFor(n zone.Name) (apex zone.Name, server string) {
	for n := range n.Suffixes() {
		if _, err := ParseID(n.FirstLabel()); err != nil {
			continue
		}
		n = n.Parent()
		if n == zone.Root {
			// The ID is followed by one label and then the zone's apex.
			break
		}
		if _, ok := st.PlatformConfig().ZoneByApex(n.Parent()); !ok {
			apex = n.Parent()
		}
		if _, ok := st.PlatformConfig().NameServer(n.FirstLabel()); !ok && platform.IsNameServerLabel(n.FirstLabel()) {
			server = n.FirstLabel()
		}
		break
	}
	return apex, server
}

// The customer's DNS determines which key can sign next, so a domain sometimes has to wait for its
// customer to add or delete a record.

// RecordsNeededForNextKey returns the records of which the customer must add one before the next
// key in ring, the ring of d, can sign. It returns none if d is not waiting for its customer.
func (d *Domain) RecordsNeededForNextKey(ring keys.Ring) []CustomerRecord {
	needsRecord := func(a keys.Algorithm) bool { return ring.NeedsCustomerRecord(a) }
	if !slices.ContainsFunc(d.Algorithms, needsRecord) {
		return nil
	}
	return slices.DeleteFunc(d.CustomerRecords(), func(r CustomerRecord) bool {
		switch {
		case r.Purpose == PurposeDelegation:
			return !d.Observation(r).isMissingOrWrong()
		case r.Purpose != PurposeDKIM || !needsRecord(d.Algorithms[r.ObservedIndex/d.SlotsPerAlgorithm()]):
			return true
		}
		active, _ := ring.ActiveKey(d.Algorithms[r.ObservedIndex/d.SlotsPerAlgorithm()])
		return d.SlotLabel(r) == active.Selector || !d.Observation(r).isMissingOrWrong() && !d.IsObsoleteTXTKeyRecord(r, ring)
	})
}

// OwnerNames returns the owner names of records as host names.
func OwnerNames(records []CustomerRecord) (names []string) {
	for _, r := range records {
		names = append(names, r.Owner.Host())
	}
	return names
}

// IsObsoleteTXTKeyRecord reports whether the customer can delete r, because it is a pasted TXT
// record whose key has been revoked or removed.
func (d *Domain) IsObsoleteTXTKeyRecord(r CustomerRecord, ring keys.Ring) bool {
	observed := d.Observation(r)
	if r.Purpose != PurposeDKIM || observed.Status != StatusFound || observed.TXTKeyID == 0 {
		return false
	}
	k, ok := ring.KeyByID(observed.TXTKeyID)
	return !ok || k.Stage == keys.Revoked
}

// CompromisedTXTKeyRecords returns the customer's pasted TXT records that still publish a
// compromised key.
func (d *Domain) CompromisedTXTKeyRecords(ring keys.Ring) []CustomerRecord {
	stolen := ring.RevokedKeysWithTXTCopy()
	if len(stolen) == 0 {
		return nil
	}
	return slices.DeleteFunc(d.CustomerRecords(), func(r CustomerRecord) bool {
		return r.Purpose != PurposeDKIM || !slices.Contains(stolen, d.Observation(r).TXTKeyID)
	})
}

// HasAnyTXTKey reports whether the customer publishes any key of d as a TXT record instead of a
// CNAME.
func (d *Domain) HasAnyTXTKey() bool {
	return d.Mode == zone.ModeCNAME && slices.ContainsFunc(d.ownershipObservations(), func(s ObservedRecord) bool { return s.Status == StatusFound && s.TXTKeyID != 0 })
}

// WorkingHostFor returns the bounce host or tracking host that currently works for d. If the
// customer's record was found, that is the customer's name and isCustomers is true. Otherwise it is
// the target in the platform zone, or "" for a delegated domain.
func (d *Domain) WorkingHostFor(p RecordPurpose) (host string, isCustomers bool) {
	if d.Mode == zone.ModeDelegated {
		if len(d.Observed) == 0 || d.Observed[0].Status != StatusFound {
			return "", false
		}
		return ifElse(p == PurposeBounce, platform.BounceSubtreeLabel, platform.TrackingSubtreeLabel) + "." + d.Name.Host(), true
	}
	pos := len(d.Targets.Keys)
	name := d.CustomerNames.Bounce
	target := d.Targets.Bounce
	if p == PurposeTracking {
		pos = pos + 1
		name = d.CustomerNames.Tracking
		target = d.Targets.Tracking
	}
	if target.Name != "" && pos < len(d.Observed) && d.Observed[pos].Status == StatusFound {
		return name + "." + d.Name.Host(), true
	}
	return target.Name.Host(), false
}
