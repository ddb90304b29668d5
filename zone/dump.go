package zone

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"reflect"
	"slices"
	"strings"

	"authd/zone/dnsdata"
)

// ServedRRsets returns, in canonical order, every RRset that b serves in combination with the given
// pool and platform zones. The pool may be nil. Delegations and their glue are listed as they are
// stored. It is meant for the API, exports and tests, and is too slow for the query path.
func ServedRRsets(b Answers, pool *Pool, platforms []*Platform) []dnsdata.RRset {
	if b == "" {
		return nil
	}
	c := &sharedTables{}
	for _, p := range platforms {
		c.platforms = append(c.platforms, p.withSerial(p.serial))
	}
	views := make(map[int]*zoneView)
	for _, a := range b.servedAnchors() {
		v := &zoneView{block: recordBlock(b), anchor: a, pool: pool, platform: c.findPlatform(a.platformZoneNumber)}
		if v.platform != nil || a.kind == anchorDelegatedZone {
			views[a.indexInBlock] = v
		}
	}
	return sortRRsets(blockRRsets(recordBlock(b), views))
}

// RRsets returns the platform zone's own RRsets with the given serial, in canonical order. They do
// not include the names of domains within the zone.
func (p *Platform) RRsets(serial uint32) []dnsdata.RRset {
	return sortRRsets(p.rrsetsByHash(serial))
}

// rrsetsByHash is like RRsets, but saves the sorting, and returns the RRsets in their stored order.
// Two zones with the same records still give the same order, because names are stored by an unkeyed
// hash and then by name, and types have a fixed order.
func (p *Platform) rrsetsByHash(serial uint32) []dnsdata.RRset {
	v := &zoneView{block: p.block, anchor: listAnchors(p.block)[0], platform: p.withSerial(serial)}
	return blockRRsets(p.block, map[int]*zoneView{0: v})
}

// SOA returns the zone's SOA record with the given serial.
func (p *Platform) SOA(serial uint32) dnsdata.RRset {
	s := soaRecord{mname: p.mname, rname: p.soaContact, serial: serial}
	return s.rrset(p.apex)
}

// VisitTargetRRsets calls yield for each RRset that b serves within the platform zone: its CNAME
// targets and its name server names. If yield returns false, it stops and returns false.
func (p *Platform) VisitTargetRRsets(b Answers, pool *Pool, yield func(dnsdata.RRset) bool) bool {
	anchors := listAnchors(recordBlock(b))
	entry := &platformEntry{Platform: p}
	for i := range countNodes(recordBlock(b)) {
		n := nodeAt(recordBlock(b), i)
		a := anchors[n.anchorIndex()]
		if a.kind != anchorCNAMETarget || a.platformZoneNumber != p.number {
			continue
		}
		v := zoneView{block: recordBlock(b), anchor: a, pool: pool, platform: entry}
		if !v.nodeExists(n) {
			continue
		}
		for _, s := range v.nodeRRsets(n) {
			if !yield(s) {
				return false
			}
		}
	}
	return true
}

// Zone returns the apex of the delegated zone that ans serves, or "" if the domain is in CNAME mode
// or not verified.
func (ans Answers) Zone() dnsdata.Name {
	if ans == "" {
		return ""
	}
	a, _ := readAnchor(recordBlock(ans), firstAnchorOffset(recordBlock(ans)))
	if a.kind != anchorDelegatedZone {
		return ""
	}
	return dnsdata.Name(a.name)
}

// SameTargets reports whether both pools serve the same records at CNAME targets.
func (p *Pool) SameTargets(other *Pool) bool { return p.targetRRsets == other.targetRRsets }

// SameAnswers reports whether both pools serve the same records for all domains.
func (p *Pool) SameAnswers(other *Pool) bool {
	return p.SameTargets(other) && p.replyMX == other.replyMX && p.dmarc == other.dmarc
}

// SameRecords reports whether both platform zones have the same records. It ignores their serials
// and the records of domains, with one exception: the zones differ if a failed node's addresses
// were taken out of the domains' name server names in only one of them. The result decides whether
// a serial rises, so all releases must agree on it.
func (p *Platform) SameRecords(other *Platform) bool {
	hasWithdrawal := p.whileStale != nil || other.whileStale != nil
	if hasWithdrawal && !slices.Equal(p.nameServers, other.nameServers) {
		return false
	}
	sameSOA := p.mname == other.mname && p.soaContact == other.soaContact
	return sameSOA && (p.block == other.block || reflect.DeepEqual(p.rrsetsByHash(0), other.rrsetsByHash(0)))
}

// ChangedPlatformZones returns the numbers of the platform zones in which old and new have
// different records of their own, or serve records from different pools.
func ChangedPlatformZones(old, new Answers) (changed []uint32) {
	if old != "" && new != "" && old.Pool() == new.Pool() && old[blockHeaderSize:] == new[blockHeaderSize:] {
		return nil
	}
	before := old.fingerprintsByPlatformZone()
	after := new.fingerprintsByPlatformZone()
	for number, fingerprint := range before {
		if !bytes.Equal(after[number], fingerprint) {
			changed = append(changed, number)
		}
	}
	for number := range after {
		if _, ok := before[number]; !ok {
			changed = append(changed, number)
		}
	}
	return changed
}

// fingerprintsByPlatformZone returns, by platform zone number, a comparable encoding of the records
// that ans has in that zone.
func (ans Answers) fingerprintsByPlatformZone() map[uint32][]byte {
	if ans == "" {
		return nil
	}
	const sharedFlags = nodeFlagPoolMail | nodeFlagPoolTracking | nodeFlagPoolDMARC | nodeFlagNameServer
	fingerprints := make(map[uint32][]byte)
	anchors := listAnchors(recordBlock(ans))
	for i := range countNodes(recordBlock(ans)) {
		n := nodeAt(recordBlock(ans), i)
		a := anchors[n.anchorIndex()]
		hasNoRecords := n.numRRsets() == 0 && !n.hasFlag(sharedFlags)
		if a.kind != anchorCNAMETarget || hasNoRecords {
			continue
		}
		fingerprint := append(append(fingerprints[a.platformZoneNumber], n.relativeName()...), a.name...)
		fingerprint = binary.LittleEndian.AppendUint16(fingerprint, uint16(n.flags()&sharedFlags))
		if n.hasFlag(sharedFlags &^ nodeFlagNameServer) {
			fingerprint = binary.LittleEndian.AppendUint32(fingerprint, ans.Pool())
		}
		records := ans[n.offset+nodeHeaderSize+len(n.relativeName()) : nodeEndOffset(n.block, i)]
		fingerprints[a.platformZoneNumber] = append(fingerprint, records...)
	}
	return fingerprints
}

// blockRRsets returns the RRsets of the names in b. views has a zoneView for each [anchor] whose
// names are wanted, by the anchor's position in b. Names below other anchors are skipped.
func blockRRsets(b recordBlock, views map[int]*zoneView) []dnsdata.RRset {
	var out []dnsdata.RRset
	for i := range countNodes(b) {
		n := nodeAt(b, i)
		if v := views[n.anchorIndex()]; v != nil && v.nodeExists(n) {
			out = append(out, v.nodeRRsets(n)...)
		}
	}
	return out
}

// sortRRsets sorts sets by owner name in canonical order, and then by type. It returns sets.
func sortRRsets(sets []dnsdata.RRset) []dnsdata.RRset {
	keys := make(map[dnsdata.Name]string, len(sets))
	for _, s := range sets {
		keys[s.Owner] = s.Owner.SortKey()
	}
	slices.SortFunc(sets, func(x, y dnsdata.RRset) int {
		return cmp.Or(strings.Compare(keys[x.Owner], keys[y.Owner]), cmp.Compare(x.Type, y.Type))
	})
	return sets
}

// nodeRRsets returns the RRsets that n serves, including shared ones.
func (v *zoneView) nodeRRsets(n node) []dnsdata.RRset {
	owner := dnsdata.Name(n.relativeName() + v.anchor.name)
	types := []dnsdata.Type{ // the types that sharedRRset can return
		dnsdata.TypeA, dnsdata.TypeAAAA, dnsdata.TypeCNAME, dnsdata.TypeMX, dnsdata.TypeTXT, dnsdata.TypeCAA,
	}
	off := n.rrsetsOffset()
	for range n.numRRsets() {
		r, next := readRRset(n.block, off)
		if !slices.Contains(types, r.rrtype) {
			types = append(types, r.rrtype)
		}
		off = next
	}
	var out []dnsdata.RRset
	if n.hasFlag(nodeFlagApex) {
		var s soaRecord
		v.fillSOA(&s, TTLSOA)
		out = append(out, s.rrset(owner))
	}
	for _, t := range types {
		set := v.sharedRRset(n, t).decode(owner)
		own := n.findRRset(t).decode(owner)
		if len(own.Data) > 0 {
			set.Type, set.TTL, set.Data = t, own.TTL, dnsdata.SortRDATA(append(set.Data, own.Data...))
		}
		if len(set.Data) > 0 {
			out = append(out, set)
		}
	}
	return out
}
