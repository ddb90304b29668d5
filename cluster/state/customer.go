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

// Names are what a customer calls the names that lead here, in mode cname. They are relative to the
// domain.
type CustomerNames struct {
	// DKIM has the selectors: one for each slot, and an algorithm after the other.
	DKIM     []string `cbor:"1,keyasint,omitempty"`
	Bounce   string   `cbor:"2,keyasint,omitempty"`
	Tracking string   `cbor:"3,keyasint,omitempty"`
}

func (n CustomerNames) isEmpty() bool { return len(n.DKIM) == 0 && n.Bounce == "" && n.Tracking == "" }

// list has all names as they are below the domain.
func (n CustomerNames) relativeNames() []string {
	var list []string
	for _, s := range n.DKIM {
		list = append(list, s+"."+domainKeyLabel)
	}
	return append(list, n.Bounce, n.Tracking)
}

// labelKeys is the label below which keys are (RFC 6376 section 3.6.2.1).
const domainKeyLabel = "_domainkey"

func isValidLabel(s string) bool { return apply.CheckID("", s) == nil }

// brand is the platform's word.
func (t *tables) brand() string {
	if t.settings().Brand != "" {
		return t.settings().Brand
	}
	if first, ok := t.platformConfig.FirstZone(); ok {
		return first.Apex.FirstLabel()
	}
	return "mail"
}

// Brand is the platform's word.
func (st State) Brand() string { return st.tables().brand() }

// namesFor gives a new domain in mode cname the names that its customer adds: those that were asked for, or those of the pool with a tail
// that nobody else has. So they never change, whatever the customer's DNS has or gets.
func (w domainRules) chooseCustomerNames(d *Domain, c AddDomain, pattern platform.NamePattern, slots int) (CustomerNames, *apply.Rejection) {
	names := namesFromPattern(pattern, w.brand(), d.Algorithms, slots).withSuffix(nameSuffix(d.Name, d.Tenant))
	return w.withRequestedNames(d, names, c.Names, w.takenNames(d), slots)
}

// tail ends the names that a customer adds for a tenant. It follows from what everybody concerned knows. So after a loss of all data, authd
// finds the records.
func nameSuffix(domain zone.Name, tenant string) string {
	sum := sha256.Sum256([]byte(domain.Host() + " " + tenant))
	return "-" + strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])[:4])
}

// ending is the same names with a tail.
func (n CustomerNames) withSuffix(suffix string) CustomerNames {
	out := CustomerNames{Bounce: n.Bounce + suffix, Tracking: n.Tracking + suffix}
	for _, s := range n.DKIM {
		out.DKIM = append(out.DKIM, s+suffix)
	}
	return out
}

// namesBy are what a pool's pattern gives a domain.
func namesFromPattern(p platform.NamePattern, brand string, algorithms []keys.Algorithm, slots int) CustomerNames {
	names := CustomerNames{Bounce: p.Bounce, Tracking: p.Tracking}
	if names.Bounce == "" {
		names.Bounce = brand + "-bounce"
	}
	if names.Tracking == "" {
		names.Tracking = "links"
	}
	for _, a := range algorithms {
		for slot := range slots {
			names.DKIM = append(names.DKIM, p.Selector(brand, ifElse(a == keys.Ed25519, "-ed", "")+strconv.Itoa(slot+1)))
		}
	}
	return names
}

// withAsked puts the names that were asked for in place of the others.
//
// Whoever asks for names may have them, unless the customer's DNS has them for another domain.
func (w domainRules) withRequestedNames(d *Domain, names, requested CustomerNames, taken map[string]*Domain, slots int) (CustomerNames, *apply.Rejection) {
	if n := len(requested.DKIM); n > 0 {
		if n != slots*len(d.Algorithms) {
			return names, apply.Invalid("names.dkim", "%d selectors: want %d for each of the pool's %d algorithms", n, slots, len(d.Algorithms))
		}
		for i, s := range requested.DKIM {
			if err := keys.CheckSelector(s); err != nil {
				return names, apply.Invalid(apply.IndexedField("names.dkim", i), "%v", err)
			}
		}
		names.DKIM = slices.Clone(requested.DKIM)
	}
	for _, host := range []struct {
		field, name string
		dst         *string
	}{{"names.bounce", requested.Bounce, &names.Bounce}, {"names.click", requested.Tracking, &names.Tracking}} {
		if host.name == "" {
			continue
		}
		if !isValidLabel(host.name) {
			return names, apply.Invalid(host.field, "%s: want one label of a-z, 0-9 and hyphens", apply.Quote(host.name))
		}
		*host.dst = host.name
	}
	list := names.relativeNames()
	for i, n := range list {
		if slices.Contains(list[:i], n) {
			return names, apply.Invalid("names", "%s is there twice", apply.Quote(n))
		}
		if other := taken[n]; other != nil {
			return names, domainConflict([]ID{other.ID}, "names", "domain %s has the name %s at %s already: choose another", other.ID, apply.Quote(n), apply.QuoteName(d.Name))
		}
		if _, err := d.Name.Child(strings.Split(n, ".")...); err != nil {
			return names, apply.Invalid("domain", "%s is too long for the names below it: %v", apply.QuoteName(d.Name), err)
		}
	}
	return names, nil
}

// namesTaken are the customer-side names of other domains with the same name that the customer's DNS shows, and whose
// they are.
func (t *tables) takenNames(d *Domain) map[string]*Domain {
	taken := make(map[string]*Domain)
	for _, other := range t.domainsNamed(d.Name) {
		if other.Mode == zone.ModeCNAME && other.ID != d.ID && other.hasOwnershipProof() {
			for _, n := range other.Names.relativeNames() {
				taken[n] = other
			}
		}
	}
	return taken
}

// Purpose is what a record that a customer adds is for.
type Purpose string

// The purposes, as the API has them.
const (
	PurposeDelegation Purpose = "delegation"
	PurposeDKIM       Purpose = "dkim"
	PurposeBounce     Purpose = "bounce"
	PurposeTracking   Purpose = "click"
	PurposeWildcard   Purpose = "wildcard"
	PurposeMX         Purpose = "mx"
	PurposeSPF        Purpose = "spf"
	PurposeDMARC      Purpose = "dmarc"
)

// Record is one record the customer must add to their own DNS.
type CustomerRecord struct {
	// Owner is the name that receivers look up.
	Owner   zone.Name
	Type    string
	Value   string // as in a zone file: names with the final dot
	TTL     uint32
	Purpose Purpose
	// Target is where the record leads.
	Target zone.Name
	// Seen is the record's place in Domain.Seen; -1: it has none.
	ObservedIndex int
}

// CustomerTTL is the TTL proposed to customers, in seconds. What changes lies behind their records, so
// it matters only after a mistake: then an hour is short enough.
const CustomerTTL = 3600

// CustomerRecords is what the customer of a domain must add, once.
func (d *Domain) CustomerRecords() []CustomerRecord {
	if d.Mode == zone.ModeDelegated {
		records := make([]CustomerRecord, 0, len(d.Servers))
		for _, s := range d.Servers {
			records = append(records, CustomerRecord{Owner: d.Name, Type: "NS", Value: s.Name.String(), TTL: CustomerTTL, Purpose: PurposeDelegation, Target: s.Name})
		}
		return records
	}
	var records []CustomerRecord
	add := func(p Purpose, index int, t zone.Target, name string) {
		if t.Name == "" {
			return
		}
		if n, err := d.Name.Child(strings.Split(name, ".")...); err == nil { // AddDomain refuses names without room
			records = append(records, CustomerRecord{Owner: n, Type: "CNAME", Value: t.Name.String(), TTL: CustomerTTL, Purpose: p, Target: t.Name, ObservedIndex: index})
		}
	}
	for i, t := range d.Targets.Keys {
		add(PurposeDKIM, i, t, d.Names.DKIM[i]+"."+domainKeyLabel)
	}
	add(PurposeBounce, len(d.Targets.Keys), d.Targets.Bounce, d.Names.Bounce)
	add(PurposeTracking, len(d.Targets.Keys)+1, d.Targets.Tracking, d.Names.Tracking)
	if r, ok := d.WildcardRecord(); ok && d.NeedsWildcard() {
		records = append(records, r)
	}
	if d.DMARC != "" {
		add(PurposeDMARC, -1, d.Targets.DMARC, "_dmarc")
	}
	return records
}

// Status is what the last DNS check that changed something found in place of a record.
func (d *Domain) Observation(r CustomerRecord) ObservedRecord {
	if r.ObservedIndex < 0 || r.ObservedIndex >= len(d.Observed) {
		return ObservedRecord{}
	}
	return d.Observed[r.ObservedIndex]
}

// slotAt is the place of a slot among the targets of keys, by its label in the ring: "k1"; -1: none.
func (d *Domain) slotIndex(label string) int {
	for i := range d.Targets.Keys {
		if d.slotLabelAt(i) == label {
			return i
		}
	}
	return -1
}

// slotLabel is the ring's name of the i-th key target.
func (d *Domain) slotLabelAt(i int) string {
	return labelOfSlot(d.Algorithms, d.SlotCount(), i)
}

func labelOfSlot(algorithms []keys.Algorithm, slots, i int) string {
	if slots == 0 || i/slots >= len(algorithms) {
		return ""
	}
	return keys.SlotLabel(algorithms[i/slots], uint8(i%slots)+1)
}

// KeyAt finds a key of the domain's ring by the selector that signers use.
func (d *Domain) KeyBySelector(ring keys.Ring, selector string) (keys.Key, bool) {
	for _, k := range ring.Keys {
		if d.Selector(k) == selector {
			return k, true
		}
	}
	return keys.Key{}, false
}

// Selector is the selector that signers put into signatures and receivers ask
// for: the key's own in a delegated zone, the customer's name of its slot in mode cname.
func (d *Domain) Selector(k keys.Key) string {
	if d.Mode != zone.ModeCNAME {
		return k.Selector
	}
	if pos := d.slotIndex(k.Selector); pos >= 0 && pos < len(d.Names.DKIM) {
		return d.Names.DKIM[pos]
	}
	panic(fmt.Sprintf("key %s of domain %s has no slot", k.Selector, d.ID))
}

// SlotLabel is the ring's name of the slot that a record of a key points to: "k1".
func (d *Domain) SlotLabel(r CustomerRecord) string {
	if r.Purpose == PurposeWildcard {
		return d.slotLabelAt(d.wildcardSlot())
	}
	return d.slotLabelAt(r.ObservedIndex)
}

// TargetOf finds the domain whose customers' records point to a name in a platform zone.
func (st State) DomainOfTarget(n zone.Name) (*Domain, bool) {
	t := st.tables()
	if holders := t.indexes[byBoundName].lookup(n); len(holders) > 0 {
		return t.find(holders[0])
	}
	if id, ok := FindIDInName(n); ok {
		return t.find(id)
	}
	return nil, false
}

// IDIn is the ID in a name that authd gave to a customer.
func FindIDInName(n zone.Name) (ID, bool) {
	for ; n != zone.Root; n = n.Parent() {
		if id, err := ParseID(n.FirstLabel()); err == nil {
			return id, true
		}
	}
	return ID{}, false
}

// Lacks says what a name that authd once gave to a customer needs, and is not there: a platform zone, or a name server's
// label. Both empty: nothing is missing.
func (st State) MissingPrerequisites(n zone.Name) (apex zone.Name, server string) {
	for ; n != zone.Root; n = n.Parent() {
		if _, err := ParseID(n.FirstLabel()); err != nil {
			continue
		}
		if n = n.Parent(); n == zone.Root { // one label follows the ID, and then the zone
			break
		}
		if _, ok := st.PlatformConfig().ZoneByApex(n.Parent()); !ok {
			apex = n.Parent()
		}
		if _, ok := st.PlatformConfig().NameServer(n.FirstLabel()); !ok && platform.IsServerLabel(n.FirstLabel()) {
			server = n.FirstLabel()
		}
		break
	}
	return apex, server
}

// The customer's DNS decides which key can sign next. So sometimes a domain waits for its customer, who
// has to add a record, or to delete one.

// Awaited are the records of which the customer has to add one, so that the next key can sign; none: it
// does not wait for the customer. ring is the domain's.
func (d *Domain) AwaitedRecords(ring keys.Ring) []CustomerRecord {
	needsRecord := func(a keys.Algorithm) bool { return ring.NeedsCustomerRecord(a) }
	if !slices.ContainsFunc(d.Algorithms, needsRecord) {
		return nil
	}
	return slices.DeleteFunc(d.CustomerRecords(), func(r CustomerRecord) bool {
		switch {
		case r.Purpose == PurposeDelegation:
			return !d.Observation(r).isMissingOrWrong()
		case r.Purpose != PurposeDKIM || !needsRecord(d.Algorithms[r.ObservedIndex/d.SlotCount()]):
			return true
		}
		active, _ := ring.ActiveKey(d.Algorithms[r.ObservedIndex/d.SlotCount()])
		return d.SlotLabel(r) == active.Selector || !d.Observation(r).isMissingOrWrong() && !d.SafeToRemove(r, ring)
	})
}

// Owners are the names of records.
func OwnerNames(records []CustomerRecord) (names []string) {
	for _, r := range records {
		names = append(names, r.Owner.Host())
	}
	return names
}

// SafeToRemove says whether the customer can delete a record: it is a TXT record with a key that is not
// valid any more.
func (d *Domain) SafeToRemove(r CustomerRecord, ring keys.Ring) bool {
	observed := d.Observation(r)
	if r.Purpose != PurposeDKIM || observed.Status != StatusFound || observed.TXTKeyID == 0 {
		return false
	}
	k, ok := ring.KeyByID(observed.TXTKeyID)
	return !ok || k.Stage == keys.Revoked
}

// StillPasted are the customer's TXT records whose keys must not be used any more.
func (d *Domain) CompromisedTXTKeyRecords(ring keys.Ring) []CustomerRecord {
	stolen := ring.RevokedTXTKeys()
	if len(stolen) == 0 {
		return nil
	}
	return slices.DeleteFunc(d.CustomerRecords(), func(r CustomerRecord) bool {
		return r.Purpose != PurposeDKIM || !slices.Contains(stolen, d.Observation(r).TXTKeyID)
	})
}

// HasPasted says whether the customer has keys as TXT records.
func (d *Domain) HasTXTKeys() bool {
	return d.Mode == zone.ModeCNAME && slices.ContainsFunc(d.proofRecords(), func(s ObservedRecord) bool { return s.Status == StatusFound && s.TXTKeyID != 0 })
}

// Pastes says whether the customer pastes keys because they cannot add aliases: authd asked for aliases, and there are only TXT
// records. One that is older than the domain says nothing, because authd had not asked for anything yet.
func (d *Domain) UsesTXTKeys() bool {
	isAlias := func(s ObservedRecord) bool { return s.Status == StatusFound && s.TXTKeyID == 0 }
	addedLater := func(s ObservedRecord) bool { return s.Status == StatusFound && s.Since >= d.CreatedAt }
	return d.HasTXTKeys() && !slices.ContainsFunc(d.proofRecords(), isAlias) && slices.ContainsFunc(d.proofRecords(), addedLater)
}

// HadBefore says whether the customer had a record before the domain was added: it was imported.
func (d *Domain) IsPreexisting(r CustomerRecord) bool {
	observed := d.Observation(r)
	return observed.Status == StatusFound && observed.Since < d.CreatedAt
}

// KeyText is the value of a TXT record that a customer can add in place of the alias to a key; empty:
// there is no key for that record now.
func (d *Domain) KeyTXTValue(r CustomerRecord, ring keys.Ring) string {
	if r.Purpose != PurposeDKIM {
		return ""
	}
	k, ok := ring.KeyBySelector(d.SlotLabel(r))
	if ok && (k.Stage == keys.Active || k.Stage == keys.Standby || k.Stage == keys.Retired && d.Observation(r).TXTKeyID == k.ID) {
		return k.Payload
	}
	return ""
}

// UsedHost is the host for bounces or for links that works now, and whether it is the customer's: their
// record was found. Otherwise it is one of ours.
func (d *Domain) EffectiveHost(p Purpose) (host string, isCustomers bool) {
	if d.Mode == zone.ModeDelegated {
		if len(d.Observed) == 0 || d.Observed[0].Status != StatusFound {
			return "", false
		}
		return ifElse(p == PurposeBounce, platform.LabelBounce, platform.LabelTracking) + "." + d.Name.Host(), true
	}
	pos, name, target := len(d.Targets.Keys), d.Names.Bounce, d.Targets.Bounce
	if p == PurposeTracking {
		pos, name, target = pos+1, d.Names.Tracking, d.Targets.Tracking
	}
	if target.Name != "" && pos < len(d.Observed) && d.Observed[pos].Status == StatusFound {
		return name + "." + d.Name.Host(), true
	}
	return target.Name.Host(), false
}
