package zone

import (
	"cmp"
	"encoding/binary"
	"slices"
	"strings"
)

// Served lists every RRset a branch answers with the given pool and platform
// zones, as a query would see it, in canonical order: for the API, tests and
// exports, never on the query path. Delegations and their glue are listed as the
// zone holds them. The pool may be nil.
func ServedRRsets(b Answers, pool *Pool, platforms []*Platform) []RRset {
	if b == "" {
		return nil
	}
	c := &common{}
	for _, p := range platforms {
		c.platforms = append(c.platforms, p.with(p.serial))
	}
	views := make(map[int]*view)
	for _, a := range b.anchors() {
		v := &view{b: block(b), anchor: a, pool: pool, common: c, platform: c.platform(a.platform)}
		if v.platform != nil || a.kind == anchorZone {
			views[a.index] = v
		}
	}
	return servedBy(block(b), views)
}

// Served lists every RRset of the platform zone itself, with a serial, in canonical
// order. The names of domains in it are not among them.
func (p *Platform) RRsets(serial uint32) []RRset {
	v := &view{b: p.block, anchor: anchors(p.block)[0], platform: p.with(serial), common: &common{}}
	return servedBy(p.block, map[int]*view{0: v})
}

// SOA is the zone's SOA record with a serial.
func (p *Platform) SOA(serial uint32) RRset {
	v := &view{anchor: anchor{kind: anchorPlatform}, platform: &platformEntry{Platform: p, serial: serial}}
	var s soa
	v.soa(&s, TTLSOA)
	return RRset{Owner: p.apex, Type: TypeSOA, TTL: TTLSOA, Data: [][]byte{s.appendData(nil)}}
}

// Targets gives each RRset that a branch answers within the platform zone: those of targets, and of the name
// servers' names that a delegated domain was given. It stops where yield says false, and says so.
func (p *Platform) VisitTargetRRsets(b Answers, pool *Pool, yield func(RRset) bool) bool {
	all := anchors(block(b))
	if !slices.ContainsFunc(all, p.has) {
		return true
	}
	entry := &platformEntry{Platform: p}
	for i := range int(u32(block(b), atNodes)) {
		n := node{b: block(b), at: int(u32(block(b), blockHeader+i*indexEntry+4))}
		a := all[n.anchor()]
		if !p.has(a) {
			continue
		}
		v := view{b: block(b), anchor: a, pool: pool, platform: entry}
		if !v.exists(n) {
			continue
		}
		for _, s := range v.served(n) {
			if !yield(s) {
				return false
			}
		}
	}
	return true
}

// has says whether an anchor is a target in the zone.
func (p *Platform) has(a anchor) bool { return a.kind == anchorTarget && a.platform == p.number }

// Zone is the delegated zone that a branch answers; empty: none.
func (b Answers) Zone() Name {
	if b == "" {
		return ""
	}
	a, _ := anchorAt(block(b), firstAnchor(block(b)))
	if a.kind != anchorZone {
		return ""
	}
	return Name(a.name)
}

// SameTargets says whether two pools give targets in platform zones the same records.
func (p *Pool) SameTargets(o *Pool) bool {
	return p == o || p.mx == o.mx && p.spf == o.spf && p.clickA == o.clickA && p.clickAAAA == o.clickAAAA &&
		p.clickCNAME == o.clickCNAME && p.caa == o.caa
}

// SameAnswers says whether two pools give all domains the same records.
func (p *Pool) SameAnswers(o *Pool) bool {
	return p.SameTargets(o) && p.replies == o.replies && p.policy == o.policy
}

// SameRecords says whether two platform zones have the same records besides those of domains.
func (p *Platform) SameRecords(o *Platform) bool {
	return p == o || p.mname == o.mname && p.contact == o.contact && (p.block == o.block ||
		slices.EqualFunc(p.RRsets(0), o.RRsets(0), func(a, b RRset) bool {
			return a.Owner == b.Owner && a.Type == b.Type && a.TTL == b.TTL && slices.EqualFunc(a.Data, b.Data, slices.Equal)
		}))
}

// ChangedTargets are the numbers of the platform zones in which two branches have different records of their own, or
// records of different pools.
func ChangedPlatformZones(old, new Answers) (changed []uint32) {
	if old != "" && new != "" && old.Pool() == new.Pool() &&
		old[blockHeader:u32(block(old), atAttachment)] == new[blockHeader:u32(block(new), atAttachment)] {
		return nil
	}
	before, after := old.targets(), new.targets()
	for number, records := range before {
		if after[number] != records {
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

// targets has, for each platform zone, the octets that say which records a branch has there.
func (b Answers) targets() map[uint32]string {
	if b == "" {
		return nil
	}
	const shared = nodeMail | nodeClick | nodePolicy | nodeServer
	texts := make(map[uint32][]byte)
	all := anchors(block(b))
	for i := range int(u32(block(b), atNodes)) {
		n := node{b: block(b), at: int(u32(block(b), blockHeader+i*indexEntry+4))}
		a := all[n.anchor()]
		if a.kind != anchorTarget || n.sets() == 0 && !n.has(shared) {
			continue
		}
		text := append(append(texts[a.platform], n.labels()...), a.name...)
		text = binary.LittleEndian.AppendUint16(text, uint16(n.flags()&shared))
		if n.has(shared &^ nodeServer) {
			text = binary.LittleEndian.AppendUint32(text, b.Pool())
		}
		texts[a.platform] = append(text, b[n.at+nodeHead+len(n.labels()):nodeEnd(block(b), i)]...)
	}
	out := make(map[uint32]string, len(texts))
	for number, text := range texts {
		out[number] = string(text)
	}
	return out
}

// servedBy lists the nodes of a block whose anchors have a view.
func servedBy(b block, views map[int]*view) []RRset {
	var out []RRset
	for i := range int(u32(b, atNodes)) {
		n := node{b: b, at: int(u32(b, blockHeader+i*indexEntry+4))}
		if v := views[n.anchor()]; v != nil && v.exists(n) {
			out = append(out, v.served(n)...)
		}
	}
	sortSets(out)
	return out
}

// sortSets puts RRsets into canonical order of their owners, then by type.
func sortSets(sets []RRset) {
	keys := make(map[Name]string, len(sets))
	for _, s := range sets {
		keys[s.Owner] = s.Owner.SortKey()
	}
	slices.SortFunc(sets, func(x, y RRset) int {
		return cmp.Or(strings.Compare(keys[x.Owner], keys[y.Owner]), cmp.Compare(x.Type, y.Type))
	})
}

// served lists the RRsets of one node.
func (v *view) served(n node) []RRset {
	owner := Name(n.labels() + v.anchor.name)
	types := []Type{TypeA, TypeAAAA, TypeCNAME, TypeMX, TypeTXT, TypeCAA} // of which a node may have a share
	at := n.records()
	for range n.sets() {
		r, next := recordsAt(n.b, at)
		if !slices.Contains(types, r.t) {
			types = append(types, r.t)
		}
		at = next
	}
	var out []RRset
	if n.has(nodeApex) {
		var s soa
		v.soa(&s, TTLSOA)
		out = append(out, RRset{Owner: owner, Type: TypeSOA, TTL: TTLSOA, Data: [][]byte{s.appendData(nil)}})
	}
	for _, t := range types {
		set := v.shared(n, t).rrset(owner)
		own := n.set(t).rrset(owner)
		if len(own.Data) > 0 {
			set.Type, set.TTL, set.Data = t, own.TTL, sortData(append(set.Data, own.Data...))
		}
		if len(set.Data) > 0 {
			out = append(out, set)
		}
	}
	return out
}
