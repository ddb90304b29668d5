package zone

// addresses fills the additional section: the addresses of the hosts that MX, SRV, NS, SVCB and HTTPS
// records in the answer or the authority section name (RFC 1034 section 4.3.2 step 6).
func (t *Index) addresses(a *answer) {
	filled, hosts := a.answers+a.authority, 0
	for i := range filled {
		r := &a.refs[i]
		offset, ok := targetOffset(r.t)
		if !ok || r.kind != refRecords || r.t == TypeCNAME || r.t == TypePTR {
			continue
		}
		for begin := 0; begin < len(r.wire); {
			data := begin + recordHead
			begin = data + int(r.wire[begin+10])<<8 + int(r.wire[begin+11])
			p, at := &a.other, place{ref: int16(i), at: uint16(data + offset)}
			switch target := r.wire[data+offset:]; {
			case target[0] != 0:
				p.setName(target[:wireName(target)])
			case !r.t.isService() || r.wire[data:data+offset] == "\x00\x00":
				continue // there is no such host or service (RFC 9460 section 2.5.1)
			default:
				p, at = a.name, r.owner // the service is at the owner itself (RFC 9460 section 2.5.2)
			}
			t.address(a, filled, p, at, r.t)
			enough := a.used >= filled+maxAddresses && a.outcome != OutcomeReferral
			if hosts++; hosts == maxHosts || a.labels > maxFollowed || enough {
				return
			}
		}
	}
}

// address adds the addresses of one host that a record of a type names.
func (t *Index) address(a *answer, filled int, p *path, at place, by Type) {
	a.labels += p.count
	host := p.hash[p.count]
	for i := filled; i < a.used; i++ {
		if a.refs[i].host == host {
			return
		}
	}
	var v view
	n, _, ok := t.locate(&v, p, false)
	if !ok || v.anchor.kind != anchorPlatform && (!a.bound || u32(v.b, atTenant) != a.tenant) {
		return
	}
	if !n.there() || n.has(nodeHidden) && a.outcome != OutcomeReferral {
		return // below a cut we are no authority: only as glue of a delegation
	}
	types := [perHost]Type{TypeA, TypeAAAA}
	if by.isService() && host != a.name.hash[a.name.count] {
		types[2] = by // what the service's own name says of it (RFC 9460 section 4.1)
	}
	for _, typ := range types {
		r := v.shared(n, typ)
		if r.count == 0 {
			r = n.set(typ)
		}
		if a.add(r, at) {
			a.refs[a.used-1].host, a.refs[a.used-1].glue = host, n.has(nodeHidden)
		}
	}
}
