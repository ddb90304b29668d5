package state

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"

	"authd/cluster/state/apply"
	"authd/cluster/state/platform"
	"authd/keys"
	"authd/zone"
)

// domainFrame is one frame of domains, decoded.
type domainFrame struct {
	list []record
	err  error
}

// domainIndexes collects what the indexes hold of the domains that one core decoded: the keys for
// each index, which are sorted before they go into it, and counts.
type domainIndexes struct {
	indexes [indexCount][]string
	own     indexKeys // of the domain that is added

	uses   []domainKeys // where answers are made anew; else the snapshot has the index of keys
	keys   int          // whose private keys are here
	sealed map[uint16]int
	sum    apply.Checksum // of the records

	servers, pools, slots map[string]int
	platforms             map[uint32]int
	tenants, sizes        map[string]int // as Tenant.Domains and Tenant.Bytes
	unproven              map[string]int // as Tenant.Unproven
	vendors               map[vendorState]int
	groups                [groups]int
}

// vendorState is a vendor's number, and how domains stand there.
type vendorState struct {
	vendor uint32
	state  VendorState
}

type domainKeys struct {
	domain ID
	use    keyUse
}

// job is one frame that a decoder works on.
type job struct {
	frame frame
	out   chan domainFrame
}

// domains reads the domains, and gives what indexes hold of them and the first frame that
// is none of them. Frames are decoded on all cores, a bounded number at a time.
func (r *snapshotReader) domains(w *writer, f frame) (*domainIndexes, frame, error) {
	workers := runtime.GOMAXPROCS(0)
	jobs := make(chan job)
	order := make(chan job, 2*workers)
	r.spare = make(chan []byte, 4*workers)
	var failed error
	var all sync.WaitGroup
	decoders := make([]domainDecoder, workers)
	for i := range decoders {
		d := &decoders[i]
		*d = domainDecoder{tables: w.tables, near: r.near, anew: r.anew, domainIndexes: newDomainIndexes()}
		all.Go(func() {
			for j := range jobs {
				j.out <- d.frame(j.frame)
			}
		})
	}
	all.Go(func() {
		defer close(order)
		defer close(jobs)
		f, failed = r.send(f, order, jobs)
	})
	var err error
	var list [][]record
	last := ""
	for j := range order {
		batch := <-j.out
		select {
		case r.spare <- j.frame.body:
		default:
		}
		if err == nil {
			err = batch.err
		}
		for _, c := range batch.list {
			if err != nil {
				break
			}
			key := c.meta[:len(ID{})]
			if id := idOf(key); key <= last || strings.HasPrefix(last, key[:idStart]) || w.gone.Has(id) {
				err = fmt.Errorf("domain %s: %w", id, apply.ErrCorrupt)
			}
			last = key
		}
		if err == nil {
			list = append(list, batch.list)
		}
	}
	all.Wait()
	if failed != nil {
		err = failed
	}
	if err != nil {
		return nil, f, err
	}
	sum := &decoders[0].domainIndexes
	for i := range decoders[1:] {
		sum.merge(&decoders[1+i].domainIndexes)
	}
	w.loadDomains(list, sum.sum)
	r.keys = sum.keys
	return sum, f, nil
}

// send hands the frames of domains to the decoders, and to the goroutine that stores
// them in the same order.
func (r *snapshotReader) send(f frame, order, jobs chan<- job) (next frame, err error) {
	for f.section == sectionDomains {
		j := job{f, make(chan domainFrame, 1)}
		order <- j
		jobs <- j
		if f, err = r.next(); err != nil {
			return f, err
		}
	}
	return f, nil
}

// domainDecoder decodes domains, one core's share of them.
type domainDecoder struct {
	tables    *tables
	near      *tables
	anew      bool
	inspector zone.AnswersValidator
	domainIndexes

	// Of the domain being decoded.
	domain Domain
	meta   []byte
	held   keys.Ring
}

func (c *domainDecoder) frame(f frame) (out domainFrame) {
	for rest := f.body; len(rest) > 0; {
		var meta, branch []byte
		if meta, rest, out.err = cutText(rest); out.err == nil {
			branch, rest, out.err = cutText(rest)
		}
		if out.err != nil {
			return out
		}
		r, err := c.decode(meta, branch)
		if err != nil {
			out.err = err
			return out
		}
		out.list = append(out.list, r)
	}
	return out
}

// cutText takes a text with its length in front off a frame.
func cutText(b []byte) (text, rest []byte, err error) {
	r := reading(string(b[:min(len(b), 10)]))
	before := len(r.s)
	size := r.uvarint()
	b = b[before-len(r.s):]
	if r.err != nil || size > uint64(len(b)) {
		return nil, nil, apply.ErrCorrupt
	}
	return b[:size], b[size:], nil
}

// decode decodes one domain and adds it to what the indexes hold.
func (c *domainDecoder) decode(meta, branch []byte) (record, error) {
	r := c.own(meta, branch)
	d := &c.domain
	*d = Domain{}
	if err := d.decode(r.meta, c.tables); err != nil {
		return r, err
	}
	if c.meta = d.appendTo(c.meta[:0]); !d.sound() || string(c.meta) != r.meta {
		return r, fmt.Errorf("domain %s: %w", d.ID, apply.ErrCorrupt)
	}
	if err := c.inspector.Check(r.branch); err != nil {
		return r, fmt.Errorf("domain %s: %w", d.ID, err)
	}
	d.Answers = r.branch
	ring, err := c.ring(d)
	if err != nil {
		return r, fmt.Errorf("domain %s: %w", d.ID, err)
	}
	if c.anew {
		branch, err := c.tables.render(d, ring)
		if err != nil {
			return r, fmt.Errorf("domain %s: %w", d.ID, err)
		}
		if r.branch != branch { // else it may be shared
			r.branch = branch
		}
	} else if !c.tables.carries(d) {
		return r, fmt.Errorf("domain %s: its answers are another's: %w", d.ID, apply.ErrCorrupt)
	}
	c.add(c.tables, d)
	c.sizes[d.Tenant] += r.unusual()
	c.sum += r.sum()
	return r, c.learn(d.ID, ring, c.anew)
}

// own is the domain in memory of its own, since the frame's is used again; or, where it
// is the same, in that of the machine nearby: a node that takes over a later state of
// its own cluster has most of it already.
func (c *domainDecoder) own(meta, branch []byte) (r record) {
	if c.near != nil && len(meta) >= len(ID{}) {
		r, _ = c.near.domains.Get(string(meta[:len(ID{})]))
	}
	if r.meta != string(meta) {
		r.meta = string(meta)
	}
	if string(r.branch) != string(branch) {
		r.branch = zone.Answers(branch)
	}
	return r
}

// ring decodes a domain's keys. Their payloads are only looked for where they are
// needed: nothing else is learnt from them.
func (c *domainDecoder) ring(d *Domain) (keys.Ring, error) {
	payload := d.payload
	if !c.anew {
		payload = func(string) string { return "not looked for" }
	}
	ring, err := c.held.DecodeReusing(d.Answers.Attachment(), payload)
	if c.held = ring; err != nil {
		return ring, err
	}
	if ring.Mode != d.ringMode() {
		return ring, apply.ErrCorrupt
	}
	ring.Observed = d.seenByKeys(ring)
	return ring, nil
}

// carries says whether a branch is one of the domain's: its tenant's, its pool's.
func (t *tables) carries(d *Domain) bool {
	tenant, ok := t.accounts.Tenant(d.Tenant)
	if !ok || tenant.Number != d.Answers.Tenant() {
		return false
	}
	pool, ok := t.zones.Pool(d.Pool)
	return ok && pool.Number == d.Answers.Pool() && d.Serial == d.Answers.Serial()
}

// learn adds what the indexes hold of a ring.
func (s *domainIndexes) learn(id ID, ring keys.Ring, anew bool) error {
	if anew {
		if sharesWithin(ring) {
			return fmt.Errorf("domain %s: %w", id, apply.ErrCorrupt)
		}
		s.uses = append(s.uses, domainKeys{id, useOf(ring, keys.Ring{})})
		return nil
	}
	for i := range ring.Keys {
		k := &ring.Keys[i]
		if k.Payload != "" && !k.PublicOnly {
			s.keys++
		}
		if len(k.Sealed) > 0 {
			s.sealed[keys.SealedVersion(k.Sealed)]++
		}
	}
	return nil
}

// add adds a domain as link and put do.
func (s *domainIndexes) add(t *tables, d *Domain) {
	s.own.clear()
	t.appendKeys(&s.own, d)
	s.own.each(nil, func(index int, key []byte) { s.indexes[index] = append(s.indexes[index], string(key)) })
	s.groups[d.Group()]++
	s.pools[d.Pool]++
	s.tenants[d.Tenant]++
	if d.unproven() {
		s.unproven[d.Tenant]++
	}
	for _, at := range d.awaited() {
		s.vendors[vendorState{at.Vendor, at.State}]++
	}
	if d.Mode == zone.ModeCNAME {
		s.slots[d.Pool]++
	}
	for _, server := range d.Servers {
		s.servers[server.Server]++
	}
	for _, number := range d.platformNumbers() {
		s.platforms[number]++
	}
}

func newDomainIndexes() domainIndexes {
	return domainIndexes{
		sealed: make(map[uint16]int), platforms: make(map[uint32]int),
		servers: make(map[string]int), pools: make(map[string]int), slots: make(map[string]int), tenants: make(map[string]int),
		sizes: make(map[string]int), unproven: make(map[string]int), vendors: make(map[vendorState]int),
	}
}

// merge adds what another core decoded.
func (s *domainIndexes) merge(o *domainIndexes) {
	for i, more := range o.indexes {
		s.indexes[i] = append(s.indexes[i], more...)
	}
	s.uses = append(s.uses, o.uses...)
	for i, n := range o.groups {
		s.groups[i] += n
	}
	s.keys, s.sum = s.keys+o.keys, s.sum+o.sum
	addCounts(s.sealed, o.sealed)
	addCounts(s.servers, o.servers)
	addCounts(s.pools, o.pools)
	addCounts(s.slots, o.slots)
	addCounts(s.platforms, o.platforms)
	addCounts(s.tenants, o.tenants)
	addCounts(s.sizes, o.sizes)
	addCounts(s.unproven, o.unproven)
	addCounts(s.vendors, o.vendors)
}

func addCounts[K comparable](to, from map[K]int) {
	for k, n := range from {
		to[k] += n
	}
}

// indexAll begins to fill the indexes of domains. What is no domain may be read meanwhile.
func (w *writer) indexAll(s *domainIndexes) *sync.WaitGroup {
	all := new(sync.WaitGroup)
	for i, list := range s.indexes {
		all.Go(func() { fillSorted(&w.indexes[i], list) })
	}
	return all
}

// fillSorted sets keys in order, each copied to memory of its own: where they were
// decoded they lie between garbage, whose pages they would keep.
func fillSorted(t *index, list []string) {
	slices.Sort(list)
	t.BulkLoad(func(yield func(string, struct{}) bool) {
		for _, key := range slices.Compact(list) {
			yield(strings.Clone(key), struct{}{})
		}
	})
}

// countAll is count for all domains of a snapshot, and learns their keys where it is to.
func (w *writer) countAll(s *domainIndexes) {
	w.groups = s.groups
	for _, u := range s.uses {
		w.learnKeys(u.domain, u.use)
	}
	for version, n := range s.sealed {
		w.countSealed([]uint16{version}, n)
	}
	for id, n := range s.pools {
		w.zones.AdjustPoolUsage(id, n, s.slots[id])
	}
	for id, n := range s.tenants {
		w.accounts.AdjustTenantUsage(id, n, s.sizes[id])
		w.accounts.AdjustUnprovenCount(id, s.unproven[id])
	}
	for at, n := range s.vendors {
		w.countVendor(at.vendor, at.state, n)
	}
	for label, n := range s.servers {
		w.zones.AdjustServerUsage(label, n)
	}
	for number, n := range s.platforms {
		w.zones.AdjustZoneUsage(number, n)
	}
}

// sound says whether a decoded domain holds values that the machine can have.
func (d *Domain) sound() bool {
	ok := apply.IsCanonicalName(d.Name) && (d.RegisteredDomain == "" || apply.IsCanonicalName(d.RegisteredDomain)) && (d.PaidDomain == "" || apply.IsCanonicalName(d.PaidDomain)) &&
		(d.Mode == zone.ModeDelegated || d.Mode == zone.ModeCNAME) && d.State >= DomainPending && d.State <= DomainLost && d.Priority < turns &&
		len(d.Algorithms) > 0
	ok = ok && int(max(d.ScopeLabels, d.ScopeLimitLabels, d.ZoneLabels)) <= d.Name.NumLabels() && (len(d.Observed) == 0 || len(d.Observed) == d.minSeenCount() || d.wildcardSlot() >= 0 && len(d.Observed) == d.minSeenCount()+1)
	if d.Mode == zone.ModeCNAME {
		slots := d.SlotCount()
		ok = ok && (slots == 2 || slots == platform.DefaultSlotCount) && len(d.Targets.Keys) == slots*len(d.Algorithms) && len(d.Names.DKIM) == len(d.Targets.Keys)
	}
	ok = ok && d.soundVendors() && d.soundMail() && apply.ValidOwnerNames(d.Records) && len(d.FormerPoolRotations) <= MaxRotations
	for _, t := range d.Targets.Keys {
		ok = ok && apply.IsCanonicalName(t.Name)
	}
	for _, t := range []zone.Target{d.Targets.Bounce, d.Targets.Tracking, d.Targets.DMARC} {
		ok = ok && (apply.IsCanonicalName(t.Name) || d.Mode == zone.ModeDelegated && t.Name == "")
	}
	return ok
}
