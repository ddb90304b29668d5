package state

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	"authd/cluster/state/apply"
)

// Vendor is an account at a mail vendor, such as Amazon SES in one region, that sends customers' mail. Mail servers are
// forgotten when they are silent. A vendor keeps its keys permanently, so what it last said counts until it says something else.
type Vendor struct {
	Number uint32 `cbor:"1,keyasint"` // never reused
	// Name is what its connector calls itself.
	Name string `cbor:"2,keyasint"`
	// ReportedAt is when the connector last reported, to within reportedWithin, in seconds since 1970, as all times here.
	ReportedAt int64 `cbor:"3,keyasint"`
	// Account is how the whole account stands, and AccountSince since when it has this problem, or has none.
	Account      VendorAccount `cbor:"6,keyasint"`
	AccountSince int64         `cbor:"7,keyasint"`
	// Queue is what is still to do there.
	Queue VendorQueue `cbor:"4,keyasint"`
	// BusySince is since when there has always been something to do; 0: there is nothing.
	BusySince int64 `cbor:"5,keyasint,omitempty"`
	// KeysUntil is until when staff let the vendor's connector publish any number of new keys; 0: never.
	UnlimitedKeysUntil int64 `cbor:"8,keyasint,omitempty"`
	// Token is the ID of the access token that reports for the account. Another one takes its place when it is revoked.
	Token string `cbor:"9,keyasint,omitempty"`
	// Domains counts the domains in each VendorState. It follows from the domains, and is not in the snapshot.
	DomainCounts [VendorFailed + 1]int `cbor:"-"`
}

// VendorAccount is how an account at a vendor stands, whatever its domains do.
type VendorAccount struct {
	// Kind is the vendor, as pools name it in PoolSpec.Vendor.
	Kind string `cbor:"1,keyasint,omitempty"`
	// Problem is what keeps the account from working, as a word for programs; empty: nothing.
	Problem string `cbor:"2,keyasint,omitempty"`
	// Message is what the vendor says of it.
	Message string `cbor:"3,keyasint,omitempty"`
}

// VendorQueue is how many domains wait for a key at a vendor, and when the last of them is expected to be ready.
type VendorQueue struct {
	Domains uint32 `cbor:"1,keyasint,omitempty"`
	DoneAt  int64  `cbor:"2,keyasint,omitempty"`
}

// VendorState is how a domain stands at a vendor. Values are kept in the log.
type VendorState uint8

const (
	VendorRemoved VendorState = 0 // the vendor does not have the domain
	VendorReady   VendorState = 1 // it signs, and receivers accept that
	VendorWaiting VendorState = 2 // it will, without anybody's help
	VendorFailed  VendorState = 3 // somebody has to do something
)

// String is the state's name in the API.
func (s VendorState) String() string {
	return [...]string{"removed", "ready", "waiting", "failed"}[s]
}

// VendorReport is what a vendor's connector says of a domain.
type VendorReport struct {
	State  VendorState `cbor:"2,keyasint,omitempty"`
	Reason string      `cbor:"3,keyasint,omitempty"` // why it is not ready
	// Keys are the IDs of the domain's keys that the vendor may sign with, rising.
	Keys []uint32 `cbor:"4,keyasint,omitempty"`
}

func (s *VendorReport) equal(other *VendorReport) bool {
	return s.State == other.State && s.Reason == other.Reason && slices.Equal(s.Keys, other.Keys)
}

// AtVendor is how a domain stands at one vendor.
type VendorStatus struct {
	Vendor uint32 // its number
	Since  int64  // since when the domain has this state there
	VendorReport
}

const (
	// maxVendors bounds the table: one for each account and region.
	maxVendors = 100
	// MaxVendorReport is the number of domains in one report: at 50 µs each, it is applied within 50 ms. So many are new at
	// once only in an emergency.
	MaxVendorReportDomains = 1000
	// MaxVendorReason is the longest reason, in bytes.
	MaxVendorReasonLen = 300
	// maxVendorWord is the longest name of a vendor or a problem, in bytes.
	maxVendorIdentLen = 32
	// maxVendorKeys bounds the keys of a domain that a vendor has. Usually it has one.
	maxVendorKeys = 16
	// reportedWithin is for how many seconds a report without news is not written down.
	vendorHeartbeatInterval = 120
	// doneAtMoves is by how many seconds the expected end of a queue must move before that is news.
	minDoneAtChange = 60
)

// NoteVendor is what the connector of a vendor reports. Propose it only if VendorNews says that it changes something.
type RecordVendorStatus struct {
	Name    string               `cbor:"1,keyasint"`
	Domains []VendorDomainReport `cbor:"2,keyasint,omitempty"`
	Queue   *VendorQueue         `cbor:"3,keyasint,omitempty"` // nil: as it was
	Account *VendorAccount       `cbor:"4,keyasint,omitempty"` // nil: as it was
	// KeysUntil is Vendor.KeysUntil; 0: as it was. Staff say it, and no connector.
	UnlimitedKeysUntil int64 `cbor:"5,keyasint,omitempty"`
	// Token is the access token of the report; empty: staff say it.
	Token string `cbor:"6,keyasint,omitempty"`
}

// DomainAtVendor is how a domain stands at a vendor now.
type VendorDomainReport struct {
	Domain ID `cbor:"1,keyasint"`
	VendorReport
}

func (RecordVendorStatus) Code() apply.Code { return 55 }

// DropVendor forgets a vendor whose account is gone. Domains keep what they say of its number until they change.
// Nobody reads that.
type ForgetVendor struct {
	Name string `cbor:"1,keyasint"`
}

func (ForgetVendor) Code() apply.Code { return 56 }

// Vendors walks the vendors in the order in which they were first heard of.
func (st State) Vendors() iter.Seq[*Vendor] {
	return func(yield func(*Vendor) bool) {
		st.tables().vendors.Scan(func(_ uint32, v *Vendor) bool { return yield(v) })
	}
}

// Vendor finds a vendor by its name.
func (st State) Vendor(name string) (*Vendor, bool) { return st.tables().vendorNamed(name) }

func (t *tables) vendorNamed(name string) (*Vendor, bool) {
	for _, v := range t.vendors.Values() {
		if v.Name == name {
			return v, true
		}
	}
	return nil, false
}

// AtVendors walks how a domain stands at the vendors that are known.
func (st State) VendorStatuses(d *Domain) iter.Seq2[*Vendor, *VendorStatus] {
	return func(yield func(*Vendor, *VendorStatus) bool) {
		for i := range d.Vendors {
			if v, ok := st.tables().vendors.Get(d.Vendors[i].Vendor); ok && !yield(v, &d.Vendors[i]) {
				return
			}
		}
	}
}

// at is how a domain stands at a vendor; zero: the vendor does not have it.
func (d *Domain) statusAt(v *Vendor) (statusAt VendorStatus) {
	if i, ok := d.findVendor(v.Number); ok {
		return d.Vendors[i]
	}
	return statusAt
}

func (d *Domain) findVendor(vendor uint32) (int, bool) {
	return slices.BinarySearchFunc(d.Vendors, vendor, func(a VendorStatus, vendor uint32) int { return cmp.Compare(a.Vendor, vendor) })
}

// VendorNews is what is new in a report that comes at a time. False: nothing is, so the log needs no entry. That the connector still
// reports is news every two minutes. The machine does not decide that again: it would miss that the connector works.
func (st State) DiffVendorReport(c RecordVendorStatus, at int64) (RecordVendorStatus, bool) {
	if v, known := st.Vendor(c.Name); known && c.Account != nil && *c.Account == v.Account && at < v.ReportedAt+vendorHeartbeatInterval {
		c.Account = nil
	}
	return st.tables().diffVendorReport(c)
}

// vendorNews leaves out what is known of domains and the queue. To apply it twice changes nothing.
func (t *tables) diffVendorReport(c RecordVendorStatus) (RecordVendorStatus, bool) {
	v, known := t.vendorNamed(c.Name)
	if !known {
		v = &Vendor{}
	}
	diff := RecordVendorStatus{Name: c.Name, Account: c.Account}
	for i := range c.Domains {
		if d, ok := t.find(c.Domains[i].Domain); ok {
			if before := d.statusAt(v); !before.equal(&c.Domains[i].VendorReport) {
				diff.Domains = append(diff.Domains, c.Domains[i])
			}
		}
	}
	if q := c.Queue; q != nil && (q.Domains != v.Queue.Domains || q.Domains > 0 && max(q.DoneAt-v.Queue.DoneAt, v.Queue.DoneAt-q.DoneAt) >= minDoneAtChange) {
		diff.Queue = q
	}
	if c.UnlimitedKeysUntil > v.UnlimitedKeysUntil {
		diff.UnlimitedKeysUntil = c.UnlimitedKeysUntil
	}
	if _, valid := t.accounts.Token(v.Token); !valid && c.Token != v.Token {
		diff.Token = c.Token
	}
	return diff, known && diff.Token != "" || diff.UnlimitedKeysUntil != 0 || len(diff.Domains) > 0 || diff.Queue != nil || diff.Account != nil
}

// noteVendor notes what is new in a report. Domains that ended since are left out.
func (w domainRules) recordVendorStatus(c RecordVendorStatus) Result {
	if r := checkVendorReport(&c); r != nil {
		return rejected(r)
	}
	c, changed := w.diffVendorReport(c)
	if !changed {
		return resultUnchanged
	}
	v, known := w.vendorNamed(c.Name)
	if !known {
		if w.vendors.Len() >= maxVendors {
			return rejected(apply.Invalid("name", "%d mail vendors already: forget one that is gone: authd signer forget NAME", maxVendors))
		}
		w.lastVendorNumber++
		v = &Vendor{Number: w.lastVendorNumber, Name: c.Name}
	}
	next := *v
	next.Token = cmp.Or(c.Token, v.Token)
	if next.UnlimitedKeysUntil = max(v.UnlimitedKeysUntil, c.UnlimitedKeysUntil); c.UnlimitedKeysUntil == 0 {
		next.ReportedAt = w.time
	}
	if c.Queue != nil {
		next.Queue, next.BusySince = VendorQueue{}, 0
		if c.Queue.Domains > 0 {
			next.Queue, next.BusySince = *c.Queue, cmp.Or(v.BusySince, w.time)
		}
	}
	if c.Account != nil {
		if next.Account = *c.Account; next.Account.Problem != v.Account.Problem || !known {
			next.AccountSince = w.time
		}
	}
	w.vendors.Set(next.Number, &next)
	if next.Account.Problem != v.Account.Problem {
		w.emitVendorChanged(&next)
	}
	for i := range c.Domains {
		old, _ := w.find(c.Domains[i].Domain)
		w.setVendorStatus(old, next.Number, c.Domains[i].VendorReport)
	}
	return resultChanged
}

// tellVendor tells that the account has a problem, or none any more.
func (w *writer) emitVendorChanged(v *Vendor) {
	data := apply.NewEventData()
	data.AddString("name", v.Name)
	data.AddString("problem", v.Account.Problem)
	data.AddString("message", v.Account.Message)
	w.Emit("vendor.changed", "", data)
}

// setAtVendor replaces what a domain says of one vendor. An event tells it, unless only the keys changed.
func (w *writer) setVendorStatus(old *Domain, vendor uint32, reported VendorReport) {
	d, prev, next := *old, VendorStatus{}, VendorStatus{vendor, w.time, reported}
	i, found := old.findVendor(vendor)
	if found {
		prev = old.Vendors[i]
	}
	if next.State == prev.State {
		next.Since = prev.Since
	}
	d.Vendors = slices.Clone(old.Vendors)
	switch {
	case next.State == VendorRemoved:
		d.Vendors = slices.Delete(d.Vendors, i, i+1)
	case found:
		d.Vendors[i] = next
	default:
		d.Vendors = slices.Insert(d.Vendors, i, next)
	}
	w.storeDomain(old, &d)
	if next.State != prev.State || next.Reason != prev.Reason {
		v, _ := w.vendors.Get(vendor)
		data := apply.NewEventData()
		data.AddString("vendor", v.Name)
		data.AddString("state", next.State.String())
		data.AddString("reason", next.Reason)
		data.AddStrings("ready_at", w.readyVendors(&d))
		w.emitForDomain("domain.vendor_changed", &d, data)
	}
}

// readyAt are the vendors through which a domain's mail can be sent now.
func (t *tables) readyVendors(d *Domain) (names []string) {
	for v, status := range (State{t: t}).VendorStatuses(d) {
		if status.State == VendorReady {
			names = append(names, v.Name)
		}
	}
	return names
}

func checkVendorReport(c *RecordVendorStatus) *apply.Rejection {
	if r := apply.CheckDisplayText("name", c.Name); r != nil || c.Name == "" {
		return cmp.Or(r, apply.Invalid("name", "a mail vendor needs a name"))
	}
	if len(c.Domains) > MaxVendorReportDomains {
		return apply.Invalid("items", "%d domains, at most %d", len(c.Domains), MaxVendorReportDomains)
	}
	if a := c.Account; a != nil && !a.isValid() {
		return apply.Invalid("account", "what is said of the account makes no sense")
	}
	seen := make(map[ID]bool, len(c.Domains))
	for i := range c.Domains {
		d := &c.Domains[i]
		if !d.isValid() || d.State == VendorRemoved && (d.Reason != "" || len(d.Keys) > 0) || seen[d.Domain] {
			return apply.Invalid("items", "what is said of domain %s makes no sense, or is said twice", d.Domain)
		}
		seen[d.Domain] = true
	}
	return nil
}

func (a *VendorAccount) isValid() bool {
	isIdent := func(s string) bool {
		return len(s) <= maxVendorIdentLen && strings.Trim(s, "abcdefghijklmnopqrstuvwxyz0123456789_-") == ""
	}
	return isIdent(a.Kind) && isIdent(a.Problem) && len(a.Message) <= MaxVendorReasonLen && !apply.HasControlChars(a.Message) && (a.Problem != "" || a.Message == "")
}

// sound says whether the machine can have these values.
func (s *VendorReport) isValid() bool {
	ascending := slices.IsSorted(s.Keys) && len(slices.Compact(slices.Clone(s.Keys))) == len(s.Keys)
	return s.State <= VendorFailed && len(s.Reason) <= MaxVendorReasonLen && !apply.HasControlChars(s.Reason) && len(s.Keys) <= maxVendorKeys && ascending
}

// dropVendor takes as long with a million domains as with none.
func (w domainRules) forgetVendor(c ForgetVendor) Result {
	v, ok := w.vendorNamed(c.Name)
	if !ok {
		return rejected(apply.NotFound("name", "no mail vendor %s: authd signer list shows them. Mail servers are forgotten by themselves", apply.Quote(c.Name)))
	}
	w.vendors.Delete(v.Number)
	data := apply.NewEventData()
	data.AddString("name", v.Name)
	w.Emit("vendor.removed", "", data)
	return resultChanged
}

// settleVendors is called for each domain that is stored, new (old is nil) or removed (d is nil). It takes out what the
// domain says of vendors that were forgotten, and keeps the vendors' counts.
func (w *writer) updateVendorCounts(old, d *Domain) {
	if d != nil && slices.ContainsFunc(d.Vendors, w.isVendorRemoved) {
		d.Vendors = slices.DeleteFunc(slices.Clone(d.Vendors), w.isVendorRemoved)
	}
	count := func(d *Domain, delta int) {
		if d == nil {
			return
		}
		for _, status := range d.countedVendorStatuses() {
			w.adjustVendorCount(status.Vendor, status.State, delta)
		}
	}
	if old != nil && d != nil && (old.State == DomainDeleting) == (d.State == DomainDeleting) && slices.EqualFunc(old.Vendors, d.Vendors, func(a, b VendorStatus) bool { return a.Vendor == b.Vendor && a.State == b.State }) {
		return
	}
	count(old, -1)
	count(d, 1)
}

// awaited is how the domain stands at the vendors that count it. Nobody waits for one that leaves.
func (d *Domain) countedVendorStatuses() []VendorStatus {
	if d.State == DomainDeleting {
		return nil
	}
	return d.Vendors
}

func (t *tables) isVendorRemoved(a VendorStatus) bool {
	_, ok := t.vendors.Get(a.Vendor)
	return !ok
}

func (t *tables) adjustVendorCount(number uint32, s VendorState, delta int) {
	if v, ok := t.vendors.Get(number); ok {
		next := *v
		next.DomainCounts[s] += delta
		t.vendors.Set(number, &next)
	}
}

// atVendors is the part of a record about vendors.
func (d *Domain) codeVendors(c *codec) {
	list := codeSliceLen(c, &d.Vendors)
	for i := range list {
		a := &list[i]
		c.uint32(&a.Vendor)
		c.byte((*byte)(&a.State))
		c.string(&a.Reason)
		keys := codeSliceLen(c, &a.Keys)
		for j := range keys {
			c.uint32(&keys[j])
		}
		c.time(&a.Since)
	}
}

// soundVendors says whether a domain's entries could have been applied.
func (d *Domain) validVendorStatuses() bool {
	for i := range d.Vendors {
		if a := &d.Vendors[i]; !a.isValid() || a.State == VendorRemoved || i > 0 && d.Vendors[i-1].Vendor >= a.Vendor {
			return false
		}
	}
	return len(d.Vendors) <= maxVendors
}

// vendorList is the vendors as the snapshot holds them.
func (t *tables) vendorList() (list []Vendor) {
	t.vendors.Scan(func(_ uint32, v *Vendor) bool {
		list = append(list, *v)
		return true
	})
	return list
}

// readVendors takes the vendors of a snapshot. False: they are not sound.
func (t *tables) loadVendors(list []Vendor, last uint32) bool {
	t.lastVendorNumber = last
	for i := range list {
		v := list[i]
		_, nameTaken := t.vendorNamed(v.Name)
		_, numberTaken := t.vendors.Set(v.Number, &v)
		if numberTaken || nameTaken || v.Number == 0 || v.Number > last || v.Name == "" || apply.CheckDisplayText("name", v.Name) != nil || !v.Account.isValid() {
			return false
		}
	}
	return len(list) <= maxVendors
}
