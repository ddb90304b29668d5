package state

import (
	"cmp"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"

	"authd/state/apply"
	"authd/state/health"
	"authd/state/internal/codec"
	"authd/state/internal/cow"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A decodedDomainFrame is the result of decoding one frame of domains.
type decodedDomainFrame struct {
	domains []storedDomain
	err     error
}

// An indexBuilder accumulates the index keys and counters of the domains that one goroutine has
// decoded. The keys are later sorted and loaded in bulk.
type indexBuilder struct {
	keysByIndex [numIndexes][]string
	keyChunks   [numIndexes]strings.Builder // see addIndexKey
	scratch     indexKeys                   // keys of the current domain

	counts   map[counter]int
	checksum apply.Checksum // of the stored domains
}

// A frameDecodeJob is a frame to decode, with the channel for its result.
type frameDecodeJob struct {
	frame snapshotFrame
	out   chan decodedDomainFrame
}

// readDomains reads the section of domains, starting with the frame f. It returns their index data
// and the first frame of the next section. Frames are decoded on all CPUs, a limited number at a
// time.
func (r *snapshotReader) readDomains(w *writer, f snapshotFrame) (*indexBuilder, snapshotFrame, error) {
	workers := runtime.GOMAXPROCS(0)
	jobs := make(chan frameDecodeJob)
	order := make(chan frameDecodeJob, 2*workers)
	r.freeBuffers = make(chan []byte, 4*workers)
	var readErr error
	var wg sync.WaitGroup
	decoders := make([]domainDecoder, workers)
	for i := range decoders {
		d := &decoders[i]
		*d = domainDecoder{
			st:              w.State,
			shareMemoryWith: r.shareMemoryWith,
			rerender:        r.rerender,
			indexBuilder:    indexBuilder{counts: map[counter]int{}},
		}
		wg.Go(func() {
			for j := range jobs {
				j.out <- d.decodeFrame(j.frame)
			}
		})
	}
	wg.Go(func() {
		defer close(order)
		defer close(jobs)
		// Each frame also goes to order, so that the results are collected in sequence.
		for readErr == nil && f.section == sectionDomains {
			j := frameDecodeJob{f, make(chan decodedDomainFrame, 1)}
			order <- j
			jobs <- j
			f, readErr = r.nextFrame()
		}
	})
	var err error
	var list [][]storedDomain
	last := ""
	for j := range order {
		batch := <-j.out
		r.recycle(j.frame)
		if err == nil {
			err = batch.err
		}
		for _, stored := range batch.domains {
			if err != nil {
				break
			}
			key := stored.encodedFields[:len(ID{})]
			id := idFromTableKey(key)
			if key <= last || w.tombstones.ids.Has(id) {
				err = fmt.Errorf("domain %s: %w", id, apply.ErrCorrupt)
			}
			last = key
		}
		if err == nil {
			list = append(list, batch.domains)
		}
	}
	wg.Wait()
	if err := cmp.Or(readErr, err); err != nil {
		return nil, f, err
	}
	total := &decoders[0].indexBuilder
	for i := range decoders[1:] {
		total.merge(&decoders[1+i].indexBuilder)
	}
	w.domains.load(list, total.checksum)
	return total, f, nil
}

// A domainDecoder decodes and validates domains on one goroutine.
type domainDecoder struct {
	st               State
	shareMemoryWith  State
	rerender         bool
	answersValidator zone.AnswersValidator
	indexBuilder

	// These buffers are reused for each domain.
	domainBuf   Domain
	metadataBuf []byte
}

func (dec *domainDecoder) decodeFrame(f snapshotFrame) (out decodedDomainFrame) {
	for rest := f.body; len(rest) > 0; {
		var meta, answers []byte
		if meta, rest, out.err = cutLengthPrefixed(rest); out.err == nil {
			answers, rest, out.err = cutLengthPrefixed(rest)
		}
		if out.err != nil {
			return out
		}
		r, err := dec.decode(meta, answers)
		if err != nil {
			out.err = err
			return out
		}
		out.domains = append(out.domains, r)
	}
	return out
}

// cutLengthPrefixed splits a length-prefixed string off the front of b.
func cutLengthPrefixed(b []byte) (text, rest []byte, err error) {
	c := codec.NewDecoder(string(b[:min(len(b), 10)]))
	before := len(c.Rest())
	var size int
	codec.Number(&c, &size, len(b))
	b = b[before-len(c.Rest()):]
	if c.Err() != nil || size > len(b) {
		return nil, nil, apply.ErrCorrupt
	}
	return b[:size], b[size:], nil
}

// decode decodes and validates one domain, and adds it to the index data.
func (dec *domainDecoder) decode(meta, answers []byte) (storedDomain, error) {
	r := dec.copyOrShare(meta, answers)
	d := &dec.domainBuf
	*d = Domain{}
	if err := dec.st.decodeInto(d, r.encodedFields); err != nil {
		return r, err
	}
	dec.metadataBuf = d.appendTo(dec.metadataBuf[:0])
	if !d.isValid() || string(dec.metadataBuf) != r.encodedFields {
		return r, fmt.Errorf("domain %s: %w", d.ID, apply.ErrCorrupt)
	}
	if err := dec.answersValidator.Check(r.answers); err != nil {
		return r, fmt.Errorf("domain %s: %w", d.ID, err)
	}
	d.Answers = r.answers
	if dec.rerender || d.hasImportedKey() { // for indexByImportedKey
		d.loadPublicKeys()
	}
	if dec.rerender {
		answers, err := dec.st.renderAnswers(d)
		if err != nil {
			return r, fmt.Errorf("domain %s: %w", d.ID, err)
		}
		if r.answers != answers {
			// Keep equal answers, whose memory may be shared with the base state.
			r.answers = answers
		}
	} else if !dec.st.answersAreCurrent(d) {
		return r, fmt.Errorf("domain %s: answers do not match its tenant, pool or serial: %w", d.ID, apply.ErrCorrupt)
	}
	dec.add(dec.st, d)
	dec.checksum += r.checksum()
	return r, nil
}

// copyOrShare copies a domain out of the frame's buffer, which is reused. If the state that the
// node had before has identical data, it shares that memory instead, because a node that loads a
// newer snapshot of its own cluster already has most of it.
func (dec *domainDecoder) copyOrShare(meta, answers []byte) (r storedDomain) {
	if len(meta) >= len(ID{}) {
		r, _ = dec.shareMemoryWith.domains.Get(string(meta[:len(ID{})]))
	}
	if r.encodedFields != string(meta) {
		r.encodedFields = string(meta)
	}
	if string(r.answers) != string(answers) {
		r.answers = zone.Answers(answers)
	}
	return r
}

// answersAreCurrent reports whether the answers of d were rendered for its tenant, pool and serial.
func (st State) answersAreCurrent(d *Domain) bool {
	tenant, ok := st.accounts.Tenant(d.Tenant)
	if !ok || tenant.Number != d.Answers.Tenant() {
		return false
	}
	pool, ok := st.platformConfig.Pool(d.Pool)
	return ok && pool.Number == d.Answers.Pool() && d.Serial == d.Answers.Serial()
}

// add adds the index keys and counters of d.
func (b *indexBuilder) add(st State, d *Domain) {
	b.scratch.clear()
	st.appendIndexKeys(&b.scratch, d)
	b.scratch.forEach(nil, b.addIndexKey)
	for _, c := range appendCounters(make([]counter, 0, typicalCounters), d) {
		b.counts[c]++
	}
}

// indexKeyChunkSize is the size in bytes of an allocation that loaded index keys share.
const indexKeyChunkSize = 4 << 10

// addIndexKey adds a copy of key to the given index. It copies many keys into one large chunk.
// Separate small allocations would lie among the garbage that decoding produces, and keep those
// pages from being freed. A chunk is freed with the last of its keys.
func (b *indexBuilder) addIndexKey(index int, key []byte) {
	chunk := &b.keyChunks[index]
	if chunk.Len()+len(key) > chunk.Cap() {
		chunk.Reset()
		chunk.Grow(indexKeyChunkSize)
	}
	chunk.Write(key)
	b.keysByIndex[index] = append(b.keysByIndex[index], chunk.String()[chunk.Len()-len(key):])
}

// merge moves the data of other to b.
func (b *indexBuilder) merge(other *indexBuilder) {
	for i, entries := range other.keysByIndex {
		b.keysByIndex[i] = append(b.keysByIndex[i], entries...)
	}
	clear(other.keysByIndex[:])
	for c, n := range other.counts {
		b.counts[c] += n
	}
	b.checksum += other.checksum
}

// startIndexing fills the domain indexes in the background. The caller may read other sections
// until it waits for the result.
func (b *indexBuilder) startIndexing(w *writer) *sync.WaitGroup {
	wg := new(sync.WaitGroup)
	for i, list := range b.keysByIndex {
		wg.Go(func() { sortAndLoadIndex(&w.indexes[i], list) })
	}
	clear(b.keysByIndex[:]) // free each list as soon as it is loaded
	return wg
}

// sortAndLoadIndex sorts list and loads it into t.
func sortAndLoadIndex(t *domainIndex, list []string) {
	slices.Sort(list)
	cow.BulkLoad(&t.Table, func(yield func(string, struct{}) bool) {
		for _, key := range slices.Compact(list) {
			yield(key, struct{}{})
		}
	})
}

// storeCounts stores the counters of all domains in a snapshot.
func (b *indexBuilder) storeCounts(w *writer) {
	for c, n := range b.counts { // The order does not affect the result.
		w.adjustCounter(c, n)
	}
}

// isValid reports whether the fields of a decoded domain satisfy the state's invariants.
func (d *Domain) isValid() bool {
	isOptionalName := func(n dnsdata.Name) bool { return n == "" || n.IsCanonical() }
	ok := d.Name.IsCanonical() && isOptionalName(d.RegisteredDomain) && isOptionalName(d.PurchasedDomain)
	ok = ok && (d.Mode == zone.ModeDelegated || d.Mode == zone.ModeCNAME)
	ok = ok && d.State >= DomainPending && d.State <= DomainLost
	ok = ok && d.validRings()
	labels := max(d.SigningScopeLabelCount, d.ScopeLimitLabelCount, d.ZoneApexLabelCount)
	ok = ok && int(labels) <= d.Name.NumLabels()
	ok = ok && len(d.FromNames) > 0 && len(d.FromNames) <= health.MaxFromNames
	for _, n := range d.FromNames {
		ok = ok && n.IsCanonical() && mayListFromName(d.Name, d.RegisteredDomain, n)
	}
	ok = ok && d.DMARCTotals.isValid() && apply.ValidOwnerNames(d.Records)
	for _, t := range d.Targets.Keys {
		ok = ok && t.Name.IsCanonical()
	}
	for _, t := range []zone.Target{d.Targets.Bounce, d.Targets.Tracking, d.Targets.DMARC} {
		isRightlyAbsent := d.Mode == zone.ModeDelegated && t.Name == ""
		ok = ok && (t.Name.IsCanonical() || isRightlyAbsent)
	}
	return ok
}
