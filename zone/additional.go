package zone

// addAdditional fills the additional section with the addresses of the hosts named by MX, SRV, NS,
// SVCB and HTTPS records in the answer and authority sections (RFC 1034, section 4.3.2, step 6).
func (idx *Index) addAdditional(res *lookupResult) {
	firstAdditional := res.numAnswerRefs + res.numAuthorityRefs
	hosts := 0
	for i := range firstAdditional {
		r := &res.rrsetRefs[i]
		offset, ok := rdataTargetOffset(r.rrtype)
		if !ok || r.rrtype == TypeCNAME || r.rrtype == TypePTR {
			continue
		}
		for off := 0; off < len(r.wire); {
			data := off + recordHeaderSize
			off = data + bigEndian16(r.wire[off+10:])
			p := &res.scratchHostName
			owner := nameLocation{rrsetRefIndex: int16(i), offset: uint16(data + offset)}
			switch target := r.wire[data+offset:]; {
			case target[0] != 0:
				p.setName(target[:nameLength(target)])
			case !r.rrtype.hasSVCBLayout() || r.wire[data:data+offset] == "\x00\x00":
				continue // a root target means no such host or service (RFC 9460, section 2.5.1)
			default:
				p, owner = res.currentName, r.owner // the service is at the owner name (RFC 9460, section 2.5.2)
			}
			idx.addHostAddresses(res, firstAdditional, p, owner, r.rrtype)
			isFull := res.numRefs >= firstAdditional+maxAdditionalRRsets && res.outcome != OutcomeReferral
			hosts++
			if hosts == maxAdditionalHosts || res.labelsFollowed > maxFollowedLabels || isFull {
				return
			}
		}
	}
}

// addHostAddresses adds the addresses of host p, which a record of referrerType names, unless they
// are already in the additional section or belong to another tenant.
func (idx *Index) addHostAddresses(
	res *lookupResult, firstAdditional int, p *hashedName, owner nameLocation, referrerType Type,
) {
	res.labelsFollowed += p.numLabels
	host := p.hash()
	for i := firstAdditional; i < res.numRefs; i++ {
		if res.rrsetRefs[i].hostHash == host {
			return
		}
	}
	var v zoneView
	n, _, ok := idx.locateName(&v, p, false)
	isSameTenant := ok && res.hasChainTenant && readUint32(v.block, blockOffsetTenant) == res.chainTenant
	if !ok || v.anchor.kind != anchorPlatformZone && !isSameTenant {
		return
	}
	if !n.isValid() || n.hasFlag(nodeFlagAtOrBelowCut) && res.outcome != OutcomeReferral {
		return // data below a zone cut is only served as glue in a referral
	}
	types := [maxRRsetsPerHost]Type{TypeA, TypeAAAA}
	if referrerType.hasSVCBLayout() && host != res.currentName.hash() {
		types[2] = referrerType // also add the target's own SVCB or HTTPS records (RFC 9460, section 4.1)
	}
	for _, typ := range types {
		r := v.sharedRRset(n, typ)
		if r.numRecords == 0 {
			r = n.findRRset(typ)
		}
		if res.add(r, owner) {
			res.rrsetRefs[res.numRefs-1].hostHash = host
			res.rrsetRefs[res.numRefs-1].isGlue = n.hasFlag(nodeFlagAtOrBelowCut)
		}
	}
}
