package state

import (
	"cmp"
	"crypto/sha256"
	"slices"
	"strconv"
	"strings"

	"authd/api/english"
	"authd/keys"
	"authd/state/apply"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// CustomerNames holds the owner names of the CNAME records that a customer adds in CNAME mode,
// relative to the domain.
type CustomerNames struct {
	// DKIMSelectors has one selector for each slot, grouped by algorithm.
	DKIMSelectors []string `cbor:"1,keyasint,omitempty"`
	Bounce        string   `cbor:"2,keyasint,omitempty"`
	Tracking      string   `cbor:"3,keyasint,omitempty"`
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

// Brand returns the word with which the default names of customers' records begin. See
// [Settings.Brand].
func (st State) Brand() string {
	if brand := st.Settings().Brand; brand != "" {
		return brand
	}
	if first, ok := st.PlatformConfig().FirstZone(); ok {
		return first.Apex.FirstLabel()
	}
	return "mail"
}

// chooseCustomerNames returns the owner names for a new domain in CNAME mode. Names that c does not
// request come from the brand, with a suffix that makes them unique, so that they never
// have to change because of other records in the customer's DNS.
func (w *writer) chooseCustomerNames(d *Domain, c AddDomain, slots int) (CustomerNames, *apply.Rejection) {
	brand, suffix := w.Brand(), defaultRecordNameSuffix(d.Name, d.Tenant)
	names := w.defaultHostLabels(d)
	for _, r := range d.Rings {
		prefix := brand
		if r.Algorithm == keys.Ed25519 {
			prefix += "-ed"
		}
		for slot := range slots {
			names.DKIMSelectors = append(names.DKIMSelectors, prefix+strconv.Itoa(slot+1)+suffix)
		}
	}
	// assignCNAMETargets has checked the number of selectors.
	requested := c.CustomerNames
	if len(requested.DKIMSelectors) > 0 {
		names.DKIMSelectors = slices.Clone(requested.DKIMSelectors)
	}
	// The brand can yield an invalid selector too.
	others := w.OnceVerifiedDomainsNamed(d.Name)
	for i, s := range names.DKIMSelectors {
		field := apply.IndexedField("dkim_selectors", i)
		if err := keys.CheckSelector(s); err != nil {
			return names, apply.Invalid(field, "%v", err)
		}
		if slices.Contains(names.DKIMSelectors[:i], s) {
			return names, apply.Invalid(field, "%s is listed twice", apply.Quote(s))
		}
		for _, other := range others {
			if other.health.HasProof() && slices.Contains(other.CustomerNames.DKIMSelectors, s) {
				return names, domainConflict(other.ID, field,
					"domain %s already uses the selector %s at %s: choose another",
					other.ID, apply.Quote(s), apply.QuoteName(d.Name))
			}
		}
	}
	names.Bounce = cmp.Or(requested.Bounce, names.Bounce)
	names.Tracking = cmp.Or(requested.Tracking, names.Tracking)
	r := cmp.Or(w.checkChosenHost(d, "return_path_domain", requested.Bounce, names.Tracking),
		w.checkChosenHost(d, "tracking_domain", requested.Tracking, names.Bounce))
	if r != nil {
		return names, r
	}
	for _, n := range names.relativeNames() {
		if _, err := d.Name.Child(strings.Split(n, ".")...); err != nil {
			return names, apply.Invalid("domain",
				"%s is too long for the record names that authd needs below it: %v", apply.QuoteName(d.Name), err)
		}
	}
	return names, nil
}

// defaultHostLabels returns the labels of the bounce and link hosts that d gets by default.
func (st State) defaultHostLabels(d *Domain) CustomerNames {
	suffix := defaultRecordNameSuffix(d.Name, d.Tenant)
	return CustomerNames{Bounce: st.Brand() + "-bounce" + suffix, Tracking: "links" + suffix}
}

// HasGeneratedName reports whether r, a CNAME record of d, has the name that authd generates for it
// with the current brand label. If so, nothing else in the customer's DNS should be using that
// name, which cannot be assumed of a name that the tenant chose.
func (st State) HasGeneratedName(d *Domain, r CustomerRecord) bool {
	label, hosts := r.Owner.FirstLabel(), st.defaultHostLabels(d)
	if r.Purpose == PurposeDKIM {
		return strings.HasPrefix(label, st.Brand()) && strings.HasSuffix(label, defaultRecordNameSuffix(d.Name, d.Tenant))
	}
	return label == hosts.Bounce || label == hosts.Tracking
}

// checkChosenHost validates the label that was requested for the bounce or link host of d. sibling
// is the label of the other of those hosts. It rejects a name that another verified domain uses.
//
// An empty label selects the default, and is always accepted. Another tenant can predict a default
// label, and could otherwise block d by choosing that name first.
func (st State) checkChosenHost(d *Domain, field, label, sibling string) *apply.Rejection {
	switch {
	case label == "":
		return nil
	case !isValidLabel(label):
		return apply.Invalid(field, "%s must be a single DNS label of a-z, 0-9 and hyphens", apply.Quote(label))
	case label == sibling:
		return apply.Invalid(field, "%s is used twice: the bounce and link hosts must differ", apply.Quote(label))
	}
	host, err := d.Name.Child(label)
	if err != nil {
		return apply.Invalid(field, "%v", err)
	}
	for _, other := range st.provenDomainsAtOrJustAbove(host) {
		isAtHost := func(s dnsdata.RRset) bool { return s.Owner == host }
		isTaken := other.Name == host || other.ReturnPathDomain() == host || other.TrackingDomain() == host ||
			slices.ContainsFunc(other.Records, isAtHost)
		if isTaken && other.ID != d.ID && other.State == DomainVerified {
			return domainConflict(other.ID, field,
				"domain %s already uses %s: choose another name", other.ID, apply.QuoteName(host))
		}
	}
	return nil
}

// provenDomainsAtOrJustAbove returns the domains named n or its parent to which the customer's DNS
// leads. It does not read domains that were never verified, of which anyone can add any number.
func (st State) provenDomainsAtOrJustAbove(n dnsdata.Name) []*Domain {
	list := append(st.OnceVerifiedDomainsNamed(n), st.OnceVerifiedDomainsNamed(n.Parent())...)
	return slices.DeleteFunc(list, func(d *Domain) bool { return !d.health.HasProof() })
}

// defaultRecordNameSuffix returns the suffix of the default record names for a domain and tenant.
// It depends on nothing else, so a domain that is imported again, as after the loss of a cluster,
// gets the names that its customer has already added.
func defaultRecordNameSuffix(domain dnsdata.Name, tenant string) string {
	sum := sha256.Sum256([]byte(domain.Host() + " " + tenant))
	return "-" + idEncoding.EncodeToString(sum[:])[:4]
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
	Owner   dnsdata.Name
	Type    string
	Value   string // in zone file syntax; names end with a dot
	TTL     uint32
	Purpose RecordPurpose
	// Target is the name to which the record points. It is empty for the TXT record of a pasted
	// key.
	Target dnsdata.Name
	// Subject identifies the record in checks and problems.
	Subject health.Subject
}

// CustomerRecordTTL is the TTL recommended for customers' records, in seconds. These records never
// need to change, because authd changes the data to which they point. So the TTL matters only for
// correcting a mistake, for which an hour is short enough.
const CustomerRecordTTL = 3600

// CustomerRecords returns all records that a customer could add for d: an NS record for each name
// server, or the CNAMEs. It includes the bounce and link hosts even if the pool does not use them,
// unlike [State.RequiredRecords].
func (d *Domain) CustomerRecords() (records []CustomerRecord) {
	add := func(p RecordPurpose, s health.Subject, typ string, owner, target dnsdata.Name) {
		records = append(records, CustomerRecord{owner, typ, target.String(), CustomerRecordTTL, p, target, s})
	}
	for i, s := range d.Servers {
		add(PurposeDelegation, health.Delegation(i), "NS", d.Name, s.Name)
	}
	if d.Mode == zone.ModeDelegated {
		return records
	}
	names := d.CustomerNames
	for i, t := range d.Targets.Keys {
		add(PurposeDKIM, health.KeyRecord(i), "CNAME", d.childName(names.DKIMSelectors[i]+"."+domainKeyLabel), t.Name)
	}
	add(PurposeBounce, health.Bounce, "CNAME", d.childName(names.Bounce), d.Targets.Bounce.Name)
	add(PurposeTracking, health.Tracking, "CNAME", d.childName(names.Tracking), d.Targets.Tracking.Name)
	if d.DMARC != "" {
		add(PurposeDMARC, health.DMARC, "CNAME", d.childName("_dmarc"), d.Targets.DMARC.Name)
	}
	return records
}

// RequiredRecords returns the records that the customer must add to set up d.
func (st State) RequiredRecords(d *Domain) []CustomerRecord {
	return slices.DeleteFunc(d.CustomerRecords(), func(r CustomerRecord) bool {
		return !st.requiresRecord(d, r.Subject)
	})
}

// CheckedRecords returns the records at which a DNS check of d looks: the required ones, and the
// TXT record of each imported key whose selector gets no CNAME. The Value of such a TXT record is
// the unquoted text of the key record, or "" once the key is revoked.
func (st State) CheckedRecords(d *Domain) []CustomerRecord {
	records := st.RequiredRecords(d)
	for i := range d.Rings {
		r := &d.Rings[i]
		for j, s := range r.Slots {
			if d.Mode == zone.ModeCNAME && d.TargetIndex(r, j) < 0 {
				records = append(records, CustomerRecord{
					Owner:   d.childName(s.Selector + "." + domainKeyLabel),
					Type:    "TXT",
					Value:   s.Key.Payload,
					TTL:     CustomerRecordTTL,
					Purpose: PurposeDKIM,
					Subject: d.keySubject(r, j),
				})
			}
		}
	}
	return records
}

// ReturnPathDomain returns the name of the bounce host of d, whether or not its record was found.
func (d *Domain) ReturnPathDomain() dnsdata.Name {
	return d.hostName(d.CustomerNames.Bounce, platform.BounceSubtreeLabel)
}

// TrackingDomain returns the name of the link host of d, whether or not its record was found.
func (d *Domain) TrackingDomain() dnsdata.Name {
	return d.hostName(d.CustomerNames.Tracking, platform.TrackingSubtreeLabel)
}

func (d *Domain) hostName(cnameLabel, delegatedLabel string) dnsdata.Name {
	if d.Mode == zone.ModeDelegated {
		return d.childName(delegatedLabel)
	}
	return d.childName(cnameLabel)
}

func (d *Domain) childName(relative string) dnsdata.Name {
	n, _ := d.Name.Child(strings.Split(relative, ".")...) // AddDomain rejects names that are too long
	return n
}

func (st State) requiresRecord(d *Domain, s health.Subject) bool {
	pool, ok := st.platformConfig.Pool(d.Pool)
	switch s {
	case health.Bounce:
		return ok && usesBounceHost(pool)
	case health.Tracking:
		return ok && usesTrackingHost(pool)
	case health.DMARC:
		return d.DMARC != ""
	}
	return true
}

func usesBounceHost(p *platform.Pool) bool { return len(p.MX) > 0 || len(p.SPF) > 0 }

func usesTrackingHost(p *platform.Pool) bool {
	return len(p.TrackingAddresses) > 0 || p.TrackingCNAME != ""
}

// slotLabelAt returns the label, such as "k1", of the slot at index i in d.Targets.Keys. If authd
// chose the name of that slot's target, the name begins with this label. slotLabelAt returns "" if
// d is corrupt.
func (d *Domain) slotLabelAt(i int) string {
	slots := len(d.CustomerNames.DKIMSelectors) / max(len(d.Rings), 1)
	if slots > platform.DefaultSlotCount || i >= slots*len(d.Rings) {
		return ""
	}
	return keys.SlotLabel(d.Rings[i/slots].Algorithm, uint8(i%slots)+1)
}

// assignNameServers chooses the NS names of a delegated domain, which never change afterward. There
// is one for each name server, distributed over the platform zones, which ideally are under
// different TLDs.
func assignNameServers(cfg *platform.Config, d *Domain) *apply.Rejection {
	zones := cfg.ZonesForCustomers()
	servers := slices.Collect(cfg.NameServers())
	if len(servers) == 0 || len(zones) == 0 {
		return apply.Conflict("domain", "a delegated domain needs a name server and a platform zone: add them first")
	}
	id := d.ID.label()
	for i, s := range servers {
		p := zones[i%len(zones)]
		n, err := id.generatedName(p.Apex, s.Label)
		if err != nil {
			return apply.Invalid("domain", "%v", err)
		}
		d.Servers = append(d.Servers, zone.ServerName{Name: n, Platform: p.Number, Server: s.Label})
		if len(d.Servers) == maxCustomerNSRecords {
			break
		}
	}
	return nil
}

// assignCNAMETargets chooses the names of a domain in CNAME mode: the owners of the customer's
// CNAME records, and their targets in the platform zones. An admin may instead give existing names
// as targets, if the customer's CNAMEs already point there.
//
// Slots 1 and 3 and the bounce host are in the first platform zone, and slot 2 and the link host in
// the second. If one zone stops resolving, signing can switch to the other.
func (w *writer) assignCNAMETargets(d *Domain, c AddDomain) *apply.Rejection {
	zones := w.platformConfig.ZonesForCustomers()
	if len(zones) == 0 {
		return apply.Conflict("domain", "a domain in CNAME mode needs a platform zone: add one first")
	}
	b := c.BoundTargets
	slots := platform.DefaultSlotCount
	for _, list := range []struct {
		field string
		count int
	}{{"cname_targets.dkim", len(b.Keys)}, {"dkim_selectors", len(c.CustomerNames.DKIMSelectors)}} {
		if list.count == 0 {
			continue
		}
		slots = list.count / len(d.Rings)
		isAllowedCount := slots == 2 || slots == platform.DefaultSlotCount
		if slots*len(d.Rings) != list.count || !isAllowedCount {
			return apply.Invalid(list.field, "got %s, but 2 or 3 are required per key algorithm, and the pool uses %s",
				english.Count(list.count, "name"), english.Count(len(d.Rings), "algorithm"))
		}
	}
	if n := len(c.CustomerNames.DKIMSelectors); n > 0 && len(b.Keys) > 0 && n != len(b.Keys) {
		return apply.Invalid("dkim_selectors",
			"the number of selectors (%d) must match the number of DKIM targets (%d)", n, len(b.Keys))
	}
	var r *apply.Rejection
	d.CustomerNames, r = w.chooseCustomerNames(d, c, slots)
	if r != nil {
		return r
	}
	var taken []dnsdata.Name
	id := d.ID.label()
	assign := func(field string, bound dnsdata.Name, nth int, labels ...string) (zone.Target, *apply.Rejection) {
		if bound == "" {
			p := zones[nth%min(len(zones), 2)]
			n, err := id.generatedName(p.Apex, labels...)
			if err != nil {
				return zone.Target{}, apply.Invalid("domain", "%v", err)
			}
			return zone.Target{Name: n, Platform: p.Number}, nil
		}
		p, r := w.checkBindable(field, bound)
		if r != nil {
			return zone.Target{}, r
		}
		if slices.Contains(taken, bound) {
			return zone.Target{}, apply.Invalid(field, "%s is listed twice", apply.QuoteName(bound))
		}
		taken = append(taken, bound)
		return zone.Target{Name: bound, Platform: p.Number}, nil
	}
	for i := range slots * len(d.Rings) {
		var bound dnsdata.Name
		if len(b.Keys) > 0 {
			bound = b.Keys[i]
		}
		t, r := assign(apply.IndexedField("cname_targets.dkim", i), bound, i%slots, d.slotLabelAt(i),
			platform.DKIMSubtreeLabel)
		if r != nil {
			return r
		}
		d.Targets.Keys = append(d.Targets.Keys, t)
	}
	d.Targets.Bounce, r = assign("cname_targets.bounce", b.Bounce, 0, platform.BounceSubtreeLabel)
	if r != nil {
		return r
	}
	d.Targets.Tracking, r = assign("cname_targets.tracking", b.Tracking, 1, platform.TrackingSubtreeLabel)
	if r != nil {
		return r
	}
	d.Targets.DMARC, r = assign("cname_targets.dmarc", b.DMARC, 0, platform.DMARCSubtreeLabel)
	return r
}

// checkBindable verifies that an admin may choose n, to which a customer's CNAME already points, as
// a domain's target in place of a generated name. It returns the platform zone that contains n.
func (w *writer) checkBindable(field string, n dnsdata.Name) (*platform.Zone, *apply.Rejection) {
	if !n.IsCanonical() {
		return nil, apply.Invalid(field, "%s is not a domain name", apply.Quote(string(n)))
	}
	p := w.platformConfig.EnclosingZone(n)
	if p == nil || p.Apex == n {
		return nil, apply.Invalid(field, "%s is not below a platform zone", apply.QuoteName(n))
	}
	if !platform.IsBindableAsTarget(n, p.Apex) {
		return nil, apply.Invalid(field,
			"%s is managed by authd, which reserves ns1 to ns99, dkim, bounce, click, dmarc, "+
				"spf and the names below spf", apply.QuoteName(n))
	}
	serial, _ := zone.SerialName(p.Apex)
	reports := w.Settings().DMARCReportHost
	isForReports := reports != "" && n.In(reports)
	if n == serial || isForReports || slices.ContainsFunc(platform.SetupAndAPIHosts(p.Apex), n.In) {
		return nil, apply.Conflict(field,
			"%s is reserved for authd's own records: choose another name", apply.QuoteName(n))
	}
	if s := w.platformConfig.SecondaryOwningName(n, p.Apex); s != nil {
		return nil, apply.Conflict(field, "%s belongs to the secondary %s", apply.QuoteName(n), s.Name)
	}
	for rest := range n.SuffixesBelow(p.Apex) {
		// A label that looks like an ID would be mistaken for a generated name.
		if w.IsDomainID(rest.FirstLabel()) || rest.FirstLabel() == "*" {
			return nil, apply.Invalid(field,
				"%s cannot be a CNAME target: it must not contain a wildcard or a label that looks like a "+
					"domain ID (%d base32 characters)", apply.QuoteName(n), IDTextLength)
		}
	}
	if holders := w.indexes[indexByBoundTarget].lookup(n); holders != nil {
		return nil, domainConflict(holders[0], field,
			"%s is a CNAME target of domain %s", apply.QuoteName(n), holders[0])
	}
	if w.WasBound(n) {
		return nil, apply.Conflict(field,
			"%s was a CNAME target of a deleted domain and cannot be reused", apply.QuoteName(n))
	}
	for i := range p.Records {
		s := &p.Records[i]
		if s.Owner == n {
			return nil, apply.Conflict(field,
				"%s has %s records in the platform zone: delete them first, "+
					"or omit this target if other customers' CNAMEs also point there", apply.QuoteName(n), s.Type)
		}
		if s.Type == dnsdata.TypeNS && n.In(s.Owner) {
			return nil, apply.Conflict(field,
				"%s is below the delegation (%s records) at %s", apply.QuoteName(n), s.Type, apply.QuoteName(s.Owner))
		}
	}
	return p, nil
}

// dmarcTarget returns the name in a platform zone that holds the DMARC policy of d. A delegated
// domain, such as send.shop.example, has its policy in its own zone too. But receivers look at
// _dmarc.shop.example for mail from shop.example, so the customer can point a CNAME there to this
// name.
func (d *Domain) dmarcTarget() zone.Target {
	if d.Mode == zone.ModeCNAME {
		return d.Targets.DMARC
	}
	server := d.Servers[0] // ID.ns1.<platform zone>
	id := d.ID.label()
	n, err := id.generatedName(server.Name.Parent().Parent(), platform.DMARCSubtreeLabel)
	if err != nil {
		// This cannot happen, because the server name is about as long.
		panic("build DMARC target of domain " + d.ID.String() + ": " + err.Error())
	}
	return zone.Target{Name: n, Platform: server.Platform}
}
