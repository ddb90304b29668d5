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

// A domainFrame is the result of decoding one frame of domains.
type domainFrame struct {
	list []storedDomain
	err  error
}

// An indexBuilder accumulates the index keys and counters of the domains that one goroutine has
// decoded. The keys are later sorted and loaded in bulk.
type indexBuilder struct {
	indexes [numIndexes][]string
	scratch indexKeys // keys of the current domain

	keyData  []domainKeyData // only when rerendering; otherwise the snapshot's key index is used
	numKeys  int             // keys whose private key is stored
	sealed   map[uint16]int
	checksum apply.Checksum // of the stored domains

	servers, pools, slots map[string]int
	platforms             map[uint32]int
	tenants, sizes        map[string]int // for Tenant.DomainCount and Tenant.ExcessBytes
	unproven              map[string]int // for Tenant.UnprovenCount
	vendors               map[vendorStateKey]int
	groups                [numGroups]int
}

// A vendorStateKey identifies the counter of domains that have one state at one vendor.
type vendorStateKey struct {
	vendor uint32
	state  VendorState
}

type domainKeyData struct {
	domain ID
	data   keyIndexData
}

// A decodeJob is a frame to decode, with the channel for its result.
type decodeJob struct {
	frame frame
	out   chan domainFrame
}

// readDomains reads the section of domains, starting with the frame f. It returns their index data
// and the first frame of the next section. Frames are decoded on all CPUs, a limited number at a
// time.
func (r *snapshotReader) readDomains(w *writer, f frame) (*indexBuilder, frame, error) {
	workers := runtime.GOMAXPROCS(0)
	jobs := make(chan decodeJob)
	order := make(chan decodeJob, 2*workers)
	r.spare = make(chan []byte, 4*workers)
	var readErr error
	var wg sync.WaitGroup
	decoders := make([]domainDecoder, workers)
	for i := range decoders {
		d := &decoders[i]
		*d = domainDecoder{tables: w.tables, base: r.base, rerender: r.rerender, indexBuilder: newIndexBuilder()}
		wg.Go(func() {
			for j := range jobs {
				j.out <- d.decodeFrame(j.frame)
			}
		})
	}
	wg.Go(func() {
		defer close(order)
		defer close(jobs)
		f, readErr = r.dispatchFrames(f, order, jobs)
	})
	var err error
	var list [][]storedDomain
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
		for _, stored := range batch.list {
			if err != nil {
				break
			}
			key := stored.meta[:len(ID{})]
			if id := idFromKey(key); key <= last || strings.HasPrefix(last, key[:idPrefixSize]) || w.tombstones.Has(id) {
				err = fmt.Errorf("domain %s: %w", id, apply.ErrCorrupt)
			}
			last = key
		}
		if err == nil {
			list = append(list, batch.list)
		}
	}
	wg.Wait()
	if readErr != nil {
		err = readErr
	}
	if err != nil {
		return nil, f, err
	}
	total := &decoders[0].indexBuilder
	for i := range decoders[1:] {
		total.merge(&decoders[1+i].indexBuilder)
	}
	w.loadDomains(list, total.checksum)
	r.numKeys = total.numKeys
	return total, f, nil
}

// dispatchFrames sends each frame of domains to the decoders through jobs, and to order, so that
// the results are collected in sequence. It returns the first frame of the next section.
func (r *snapshotReader) dispatchFrames(f frame, order, jobs chan<- decodeJob) (next frame, err error) {
	for f.section == sectionDomains {
		j := decodeJob{f, make(chan domainFrame, 1)}
		order <- j
		jobs <- j
		if f, err = r.nextFrame(); err != nil {
			return f, err
		}
	}
	return f, nil
}

// A domainDecoder decodes and validates domains on one goroutine.
type domainDecoder struct {
	tables    *tables
	base      *tables
	rerender  bool
	inspector zone.AnswersValidator
	indexBuilder

	// These buffers are reused for each domain.
	domain  Domain
	meta    []byte
	ringBuf keys.Ring
}

func (c *domainDecoder) decodeFrame(f frame) (out domainFrame) {
	for rest := f.body; len(rest) > 0; {
		var meta, answers []byte
		if meta, rest, out.err = cutLengthPrefixed(rest); out.err == nil {
			answers, rest, out.err = cutLengthPrefixed(rest)
		}
		if out.err != nil {
			return out
		}
		r, err := c.decode(meta, answers)
		if err != nil {
			out.err = err
			return out
		}
		out.list = append(out.list, r)
	}
	return out
}

// cutLengthPrefixed splits a length-prefixed string off the front of b.
func cutLengthPrefixed(b []byte) (text, rest []byte, err error) {
	r := newDecoder(string(b[:min(len(b), 10)]))
	before := len(r.in)
	size := r.uvarint()
	b = b[before-len(r.in):]
	if r.err != nil || size > uint64(len(b)) {
		return nil, nil, apply.ErrCorrupt
	}
	return b[:size], b[size:], nil
}

// decode decodes and validates one domain, and adds it to the index data.
func (c *domainDecoder) decode(meta, answers []byte) (storedDomain, error) {
	r := c.copyOrShare(meta, answers)
	d := &c.domain
	*d = Domain{}
	if err := d.decode(r.meta, c.tables); err != nil {
		return r, err
	}
	c.meta = d.appendTo(c.meta[:0])
	if !d.isValid() || string(c.meta) != r.meta {
		return r, fmt.Errorf("domain %s: %w", d.ID, apply.ErrCorrupt)
	}
	if err := c.inspector.Check(r.answers); err != nil {
		return r, fmt.Errorf("domain %s: %w", d.ID, err)
	}
	d.Answers = r.answers
	ring, err := c.decodeRing(d)
	if err != nil {
		return r, fmt.Errorf("domain %s: %w", d.ID, err)
	}
	if c.rerender {
		answers, err := c.tables.render(d, ring)
		if err != nil {
			return r, fmt.Errorf("domain %s: %w", d.ID, err)
		}
		if r.answers != answers {
			// Keep equal answers, whose memory may be shared with the base state.
			r.answers = answers
		}
	} else if !c.tables.answersMatch(d) {
		return r, fmt.Errorf("domain %s: answers do not match its tenant, pool or serial: %w", d.ID, apply.ErrCorrupt)
	}
	c.add(c.tables, d)
	c.sizes[d.Tenant] += r.excessSize()
	c.checksum += r.checksum()
	return r, c.addKeys(d.ID, ring, c.rerender)
}

// copyOrShare copies a domain out of the frame's buffer, which is reused. If the base state has
// identical data, it shares that memory instead, because a node that loads a newer snapshot of its
// own cluster already has most of it.
func (c *domainDecoder) copyOrShare(meta, answers []byte) (r storedDomain) {
	if c.base != nil && len(meta) >= len(ID{}) {
		r, _ = c.base.domains.Get(string(meta[:len(ID{})]))
	}
	if r.meta != string(meta) {
		r.meta = string(meta)
	}
	if string(r.answers) != string(answers) {
		r.answers = zone.Answers(answers)
	}
	return r
}

// decodeRing decodes the keys of d. It looks up their payloads only when rerendering, because they
// are not needed otherwise.
func (c *domainDecoder) decodeRing(d *Domain) (keys.Ring, error) {
	payload := d.servedPayload
	if !c.rerender {
		payload = func(string) string { return "not looked for" }
	}
	ring, err := c.ringBuf.DecodeReusing(d.Answers.Attachment(), payload)
	c.ringBuf = ring
	if err != nil {
		return ring, err
	}
	if ring.Mode != d.keyRingMode() {
		return ring, apply.ErrCorrupt
	}
	ring.Observed = d.observedForRing(ring)
	return ring, nil
}

// answersMatch reports whether the answers of d were rendered for its tenant, pool and serial.
func (t *tables) answersMatch(d *Domain) bool {
	tenant, ok := t.accounts.Tenant(d.Tenant)
	if !ok || tenant.Number != d.Answers.Tenant() {
		return false
	}
	pool, ok := t.platformConfig.Pool(d.Pool)
	return ok && pool.Number == d.Answers.Pool() && d.Serial == d.Answers.Serial()
}

// addKeys adds the keys in ring to the index data.
func (b *indexBuilder) addKeys(id ID, ring keys.Ring, rerender bool) error {
	if rerender {
		if hasDuplicateKeys(ring) {
			return fmt.Errorf("domain %s: %w", id, apply.ErrCorrupt)
		}
		b.keyData = append(b.keyData, domainKeyData{id, indexDataOf(ring, keys.Ring{})})
		return nil
	}
	for i := range ring.Keys {
		k := &ring.Keys[i]
		if k.Payload != "" && !k.PublicOnly {
			b.numKeys++
		}
		if len(k.Sealed) > 0 {
			b.sealed[keys.SealedVersion(k.Sealed)]++
		}
	}
	return nil
}

// add adds the index keys and counters of d. It must agree with registerDomain and storeDomain.
func (b *indexBuilder) add(t *tables, d *Domain) {
	b.scratch.clear()
	t.appendIndexKeys(&b.scratch, d)
	b.scratch.forEach(nil, func(index int, key []byte) { b.indexes[index] = append(b.indexes[index], string(key)) })
	b.groups[d.Group()]++
	b.pools[d.Pool]++
	b.tenants[d.Tenant]++
	if d.isUnproven() {
		b.unproven[d.Tenant]++
	}
	for _, status := range d.countedVendorStatuses() {
		b.vendors[vendorStateKey{status.Vendor, status.State}]++
	}
	if d.Mode == zone.ModeCNAME {
		b.slots[d.Pool]++
	}
	for _, server := range d.Servers {
		b.servers[server.Server]++
	}
	for _, number := range d.platformZoneNumbers() {
		b.platforms[number]++
	}
}

func newIndexBuilder() indexBuilder {
	return indexBuilder{
		sealed: make(map[uint16]int), platforms: make(map[uint32]int),
		servers: make(map[string]int), pools: make(map[string]int), slots: make(map[string]int), tenants: make(map[string]int),
		sizes: make(map[string]int), unproven: make(map[string]int), vendors: make(map[vendorStateKey]int),
	}
}

// merge adds the data of other to b.
func (b *indexBuilder) merge(other *indexBuilder) {
	for i, entries := range other.indexes {
		b.indexes[i] = append(b.indexes[i], entries...)
	}
	b.keyData = append(b.keyData, other.keyData...)
	for i, n := range other.groups {
		b.groups[i] += n
	}
	b.numKeys = b.numKeys + other.numKeys
	b.checksum = b.checksum + other.checksum
	addCounts(b.sealed, other.sealed)
	addCounts(b.servers, other.servers)
	addCounts(b.pools, other.pools)
	addCounts(b.slots, other.slots)
	addCounts(b.platforms, other.platforms)
	addCounts(b.tenants, other.tenants)
	addCounts(b.sizes, other.sizes)
	addCounts(b.unproven, other.unproven)
	addCounts(b.vendors, other.vendors)
}

func addCounts[K comparable](to, from map[K]int) {
	for k, n := range from {
		to[k] += n
	}
}

// startIndexing fills the domain indexes in the background. The caller may read other sections
// until it waits for the result.
func (w *writer) startIndexing(b *indexBuilder) *sync.WaitGroup {
	wg := new(sync.WaitGroup)
	for i, list := range b.indexes {
		wg.Go(func() { fillSorted(&w.indexes[i], list) })
	}
	return wg
}

// fillSorted sorts list and loads it into t. It copies each key, because the originals are
// interleaved with garbage and would pin its pages.
func fillSorted(t *domainIndex, list []string) {
	slices.Sort(list)
	t.BulkLoad(func(yield func(string, struct{}) bool) {
		for _, key := range slices.Compact(list) {
			yield(strings.Clone(key), struct{}{})
		}
	})
}

// applyCounts stores the counters of all domains in a snapshot. When rerendering, it also rebuilds
// the public key index.
func (w *writer) applyCounts(b *indexBuilder) {
	w.groupCounts = b.groups
	for _, u := range b.keyData {
		w.addToKeyIndex(u.domain, u.data)
	}
	for version, n := range b.sealed {
		w.adjustSealedCounts([]uint16{version}, n)
	}
	for id, n := range b.pools {
		w.platformConfig.AdjustPoolUsage(id, n, b.slots[id])
	}
	for id, n := range b.tenants {
		w.accounts.AdjustTenantUsage(id, n, b.sizes[id])
		w.accounts.AdjustUnprovenCount(id, b.unproven[id])
	}
	for status, n := range b.vendors {
		w.adjustVendorCount(status.vendor, status.state, n)
	}
	for label, n := range b.servers {
		w.platformConfig.AdjustServerUsage(label, n)
	}
	for number, n := range b.platforms {
		w.platformConfig.AdjustZoneUsage(number, n)
	}
}

// isValid reports whether the fields of a decoded domain satisfy the state's invariants.
func (d *Domain) isValid() bool {
	ok := apply.IsCanonicalName(d.Name) && (d.RegisteredDomain == "" || apply.IsCanonicalName(d.RegisteredDomain)) && (d.PaidDomain == "" || apply.IsCanonicalName(d.PaidDomain)) &&
		(d.Mode == zone.ModeDelegated || d.Mode == zone.ModeCNAME) && d.State >= DomainPending && d.State <= DomainLost && d.Priority < numPriorities &&
		len(d.Algorithms) > 0
	ok = ok && int(max(d.ScopeLabels, d.ScopeLimitLabels, d.ZoneLabels)) <= d.Name.NumLabels() && (len(d.Observed) == 0 || len(d.Observed) == d.minObservedCount() || d.wildcardSlot() >= 0 && len(d.Observed) == d.minObservedCount()+1)
	if d.Mode == zone.ModeCNAME {
		slots := d.SlotCount()
		ok = ok && (slots == 2 || slots == platform.DefaultSlotCount) && len(d.Targets.Keys) == slots*len(d.Algorithms) && len(d.Names.DKIM) == len(d.Targets.Keys)
	}
	ok = ok && d.validVendorStatuses() && d.validDMARCTotals() && apply.ValidOwnerNames(d.Records) && len(d.FormerPoolRotations) <= MaxRotations
	for _, t := range d.Targets.Keys {
		ok = ok && apply.IsCanonicalName(t.Name)
	}
	for _, t := range []zone.Target{d.Targets.Bounce, d.Targets.Tracking, d.Targets.DMARC} {
		ok = ok && (apply.IsCanonicalName(t.Name) || d.Mode == zone.ModeDelegated && t.Name == "")
	}
	return ok
}
