package zone

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"authd/zone/dnsdata"
)

// A referenceModel answers queries directly from plans, by linear search. It shares no lookup code
// with [Index], and is kept simple enough to be checked against the RFCs by reading.
type referenceModel struct {
	zones []*modelZone
	pools map[uint32]*PoolPlan
}

type modelZone struct {
	apex          dnsdata.Name
	tenant        uint32 // 0 for a platform zone
	soa           string // RDATA in presentation format
	rrsetsByOwner map[dnsdata.Name][]dnsdata.RRset
	alwaysExists  map[dnsdata.Name]bool   // names that exist even without records at or below them
	targetTenants map[dnsdata.Name]uint32 // the tenant of each target in a platform zone
	isTarget      map[dnsdata.Name]bool   // targets in a platform zone, which hide operator records at the same name
}

func newModel(platforms []*PlatformPlan, pools []*PoolPlan, plans []*Plan) *referenceModel {
	m := &referenceModel{pools: map[uint32]*PoolPlan{}}
	for _, p := range pools {
		m.pools[p.Number] = p
	}
	zonesByNumber := map[uint32]*modelZone{}
	servers := map[string]NameServer{}
	contact := map[uint32]dnsdata.Name{}
	for _, p := range platforms {
		z := m.newZone(p.Apex, 0, fmt.Sprintf("%s %s %d 7200 1800 1209600 300", p.NS[0], p.Contact, p.Serial))
		zonesByNumber[p.Number] = z
		contact[p.Number] = p.Contact
		z.add(newNameRRset(p.Apex, dnsdata.TypeNS, TTLNS, p.NS))
		for _, s := range p.Servers {
			servers[s.Label] = s
			z.addAddresses(mustChild(p.Apex, s.Label), TTLNameServer, s)
		}
		for _, s := range p.Records {
			z.add(s)
		}
		z.add(dnsdata.RRset{
			Owner: mustChild(p.Apex, "_serial", "dkim"),
			Type:  dnsdata.TypeTXT,
			TTL:   TTLSerial,
			Data:  [][]byte{dnsdata.EncodeTXT(fmt.Sprint(p.Serial))},
		})
	}
	for _, p := range plans {
		for _, s := range p.Servers {
			z := zonesByNumber[s.Platform]
			z.addTarget(s.Name, p.Tenant, func() { z.addAddresses(s.Name, TTLNameServer, servers[s.Server]) })
		}
		if p.Mode == ModeCNAME {
			m.addTargets(zonesByNumber, p)
		} else if p.Proven {
			m.addZone(p, contact[p.Servers[0].Platform])
		}
	}
	return m
}

func mustChild(n dnsdata.Name, labels ...string) dnsdata.Name {
	c, err := n.Child(labels...)
	if err != nil {
		panic(err)
	}
	return c
}

func (m *referenceModel) newZone(apex dnsdata.Name, tenant uint32, soa string) *modelZone {
	z := &modelZone{
		apex:          apex,
		tenant:        tenant,
		soa:           soa,
		rrsetsByOwner: map[dnsdata.Name][]dnsdata.RRset{},
		alwaysExists:  map[dnsdata.Name]bool{apex: true},
		targetTenants: map[dnsdata.Name]uint32{},
		isTarget:      map[dnsdata.Name]bool{},
	}
	m.zones = append(m.zones, z)
	return z
}

// addTarget calls fill to add the records of the target n. If there are any, they replace the
// operator's records at n, and the name belongs to tenant.
func (z *modelZone) addTarget(n dnsdata.Name, tenant uint32, fill func()) {
	operatorSets := z.rrsetsByOwner[n]
	delete(z.rrsetsByOwner, n)
	fill()
	if len(z.rrsetsByOwner[n]) > 0 {
		z.targetTenants[n], z.isTarget[n] = tenant, true
	} else if operatorSets != nil {
		z.rrsetsByOwner[n] = operatorSets
	}
}

func (z *modelZone) add(s dnsdata.RRset) {
	for i, existing := range z.rrsetsByOwner[s.Owner] {
		if existing.Type == s.Type { // merge the pool's SPF record with the domain's TXT records
			existing.Data = dnsdata.SortRDATA(slices.Concat(existing.Data, s.Data))
			z.rrsetsByOwner[s.Owner][i] = existing
			return
		}
	}
	if len(s.Data) > 0 {
		z.rrsetsByOwner[s.Owner] = append(z.rrsetsByOwner[s.Owner], s)
	}
}

func (z *modelZone) addAddresses(n dnsdata.Name, ttl uint32, s NameServer) {
	for _, a := range s.Addresses {
		t := dnsdata.TypeA
		if a.Is6() {
			t = dnsdata.TypeAAAA
		}
		z.add(dnsdata.RRset{Owner: n, Type: t, TTL: ttl, Data: [][]byte{a.AsSlice()}})
	}
}

func bounceMX(pool *PoolPlan) []MX { return pool.MX }

func (z *modelZone) addMailRecords(n dnsdata.Name, pool *PoolPlan, hosts func(*PoolPlan) []MX) {
	if pool == nil {
		return
	}
	for _, mx := range hosts(pool) {
		z.add(dnsdata.RRset{
			Owner: n,
			Type:  dnsdata.TypeMX,
			TTL:   TTLMail,
			Data:  [][]byte{append([]byte{byte(mx.Preference >> 8), byte(mx.Preference)}, mx.Host...)},
		})
	}
	if len(pool.SPF) > 0 {
		z.add(dnsdata.TextRRset(n, TTLMail, "v=spf1 "+strings.Join(pool.SPF, " ")+" "+pool.SPFAll))
	}
}

func (z *modelZone) addTrackingHost(n dnsdata.Name, pool *PoolPlan) {
	if pool == nil {
		return
	}
	if pool.TrackingCNAME != "" {
		z.add(newNameRRset(n, dnsdata.TypeCNAME, TTLTracking, []dnsdata.Name{pool.TrackingCNAME}))
	}
	z.addAddresses(n, TTLTracking, NameServer{Addresses: pool.TrackingAddresses})
	for _, ca := range pool.CAA {
		z.add(dnsdata.RRset{
			Owner: n,
			Type:  dnsdata.TypeCAA,
			TTL:   TTLTracking,
			Data:  [][]byte{append([]byte{0, 5, 'i', 's', 's', 'u', 'e'}, ca...)},
		})
	}
}

func (m *referenceModel) addTargets(zonesByNumber map[uint32]*modelZone, p *Plan) {
	pool := m.pools[p.Pool]
	put := func(t Target, fill func(z *modelZone)) {
		if t.Name == "" {
			return
		}
		z := zonesByNumber[t.Platform]
		z.addTarget(t.Name, p.Tenant, func() { fill(z) })
	}
	for _, t := range p.Targets.Keys {
		put(t, func(z *modelZone) {
			if parent := t.Name.Parent(); len(parent.FirstLabel()) == domainIDLength {
				z.targetTenants[parent] = p.Tenant // an empty non-terminal that still belongs to the tenant
			}
			for _, k := range p.Keys {
				if k.Owner == t.Name {
					z.add(dnsdata.TextRRset(k.Owner, k.TTL, k.Payload))
				}
			}
		})
	}
	put(p.Targets.Bounce, func(z *modelZone) { z.addMailRecords(p.Targets.Bounce.Name, pool, bounceMX) })
	put(p.Targets.Tracking, func(z *modelZone) { z.addTrackingHost(p.Targets.Tracking.Name, pool) })
	if p.DMARC != "" {
		put(p.Targets.DMARC, func(z *modelZone) { z.add(dnsdata.TextRRset(p.Targets.DMARC.Name, TTLDMARC, p.DMARC)) })
	}
}

func (m *referenceModel) addZone(p *Plan, contact dnsdata.Name) {
	pool := m.pools[p.Pool]
	serial := p.Serial
	if pool != nil {
		serial += pool.Serial
	}
	z := m.newZone(p.Zone, p.Tenant, fmt.Sprintf("%s %s %d 7200 1800 1209600 300", p.Servers[0].Name, contact, serial))
	var ns []dnsdata.Name
	for _, s := range p.Servers {
		ns = append(ns, s.Name)
	}
	z.add(newNameRRset(p.Zone, dnsdata.TypeNS, TTLNS, ns))
	z.addMailRecords(p.Zone, pool, func(pool *PoolPlan) []MX {
		if slices.ContainsFunc(p.Records, func(s dnsdata.RRset) bool { return s.Owner == p.Zone && s.Type == dnsdata.TypeMX }) {
			return nil
		}
		return pool.ReplyMX
	})
	z.addMailRecords(mustChild(p.Zone, "bounce"), pool, bounceMX)
	z.addTrackingHost(mustChild(p.Zone, "click"), pool)
	z.alwaysExists[mustChild(p.Zone, "_domainkey")] = true
	switch {
	case p.DMARC != "":
		z.add(dnsdata.TextRRset(mustChild(p.Zone, "_dmarc"), TTLDMARC, p.DMARC))
	case pool != nil && pool.DMARC != "":
		z.add(dnsdata.TextRRset(mustChild(p.Zone, "_dmarc"), TTLDMARC, pool.DMARC))
	}
	for _, k := range p.Keys {
		z.add(dnsdata.TextRRset(k.Owner, k.TTL, k.Payload))
	}
	for _, s := range p.Records {
		z.add(s)
	}
}

// A modelReply is the reference model's reply, with records in the format of formatReply.
type modelReply struct {
	rcode                         string
	authoritative                 bool
	answer, authority, additional []string
}

func (r *modelReply) lines() []string {
	head := "reply " + r.rcode
	if r.authoritative {
		head += " aa"
	}
	for _, section := range [][]string{r.answer, r.authority, r.additional} {
		slices.Sort(section)
	}
	return slices.Concat([]string{head}, r.answer, r.authority, r.additional)
}

// formatRRset returns the lines that formatReply would produce for s in the given section.
func formatRRset(section string, owner dnsdata.Name, s dnsdata.RRset) []string {
	var lines []string
	for _, v := range s.Values() {
		lines = append(lines, fmt.Sprintf("%s %s %d %s %s", section, owner, s.TTL, s.Type, v))
	}
	return lines
}

func (z *modelZone) formatSOA(section string, ttl int) string {
	return fmt.Sprintf("%s %s %d SOA %s", section, z.apex, ttl, z.soa)
}

// nameExists reports whether n exists in z, because it or a descendant has records or a child zone
// lies below it (RFC 8020).
func (m *referenceModel) nameExists(z *modelZone, n dnsdata.Name) bool {
	for existing := range z.rrsetsByOwner {
		if existing.In(n) {
			return true
		}
	}
	for existing := range z.alwaysExists {
		if existing.In(n) {
			return true
		}
	}
	for _, other := range m.zones {
		if other != z && other.apex.In(z.apex) && other.apex.In(n) && other.apex != n {
			return true
		}
	}
	return false
}

func (z *modelZone) findRRset(n dnsdata.Name, t dnsdata.Type) (dnsdata.RRset, bool) {
	for _, s := range z.rrsetsByOwner[n] {
		if s.Type == t {
			return s, true
		}
	}
	return dnsdata.RRset{}, false
}

// closestZone returns the zone with the longest apex at or above n. If skipApex is set, it ignores
// a zone whose apex is n.
func (m *referenceModel) closestZone(n dnsdata.Name, skipApex bool) *modelZone {
	var best *modelZone
	for _, z := range m.zones {
		if n.In(z.apex) && (!skipApex || n != z.apex) && (best == nil || z.apex.NumLabels() > best.apex.NumLabels()) {
			best = z
		}
	}
	return best
}

// descentPath returns the closest target at or above n, or else the apex, and the names from just
// below it down to n. A target is reachable regardless of the operator's records above it.
func (z *modelZone) descentPath(n dnsdata.Name) (start dnsdata.Name, list []dnsdata.Name) {
	for start = n; start != z.apex && !z.isTarget[start]; start = start.Parent() {
		list = append(list, start)
	}
	slices.Reverse(list)
	return start, list
}

// resolve returns the expected reply to a query for n and t.
func (m *referenceModel) resolve(n dnsdata.Name, t dnsdata.Type) *modelReply {
	r := &modelReply{rcode: "NOERROR"}
	var tenant uint32
	seen := map[dnsdata.Name]bool{n: true}
	var hosts []dnsdata.Name
	var referralZone *modelZone
	for hops := 0; ; hops++ {
		z := m.closestZone(n, false)
		apexDS := t == dnsdata.TypeDS && z != nil && n == z.apex
		if apexDS {
			if parent := m.closestZone(n, true); parent != nil {
				z = parent
			} else {
				apexDS = false
			}
		}
		if z == nil && hops == 0 {
			r.rcode = "REFUSED"
			return r
		}
		r.authoritative = r.authoritative || hops == 0
		if z == nil || hops == maxCNAMEHops {
			return r
		}
		owner := cmp.Or(z.tenant, z.targetTenants[n])
		if owner != 0 && tenant != 0 && owner != tenant {
			return r
		}
		tenant = cmp.Or(tenant, owner)
		next, targets := m.resolveInZone(r, z, n, t, hops, apexDS)
		if next == "" {
			hosts = targets
			if r.rcode == "referral" {
				r.rcode, referralZone = "NOERROR", z
			}
			break
		}
		if seen[next] {
			return r
		}
		n, seen[next] = next, true
	}
	types := []dnsdata.Type{dnsdata.TypeA, dnsdata.TypeAAAA}
	if t.HasSVCBLayout() && referralZone == nil {
		types = append(types, t)
	}
	m.addAdditionalHosts(r, hosts, types, tenant, referralZone)
	return r
}

// resolveInZone looks up n in z. It returns the CNAME target to continue with, or else the hosts
// for the additional section.
func (m *referenceModel) resolveInZone(r *modelReply, z *modelZone,
	n dnsdata.Name, t dnsdata.Type, hops int, apexDS bool) (next dnsdata.Name, hosts []dnsdata.Name) {
	encloser, below := z.descentPath(n)
	for _, s := range below {
		if !m.nameExists(z, s) {
			break
		}
		encloser = s
		if cut, ok := z.findRRset(s, dnsdata.TypeNS); ok && (s != n || t != dnsdata.TypeDS) {
			r.authority = formatRRset("authority", s, cut)
			r.authoritative = r.authoritative && hops > 0
			r.rcode = "referral"
			return "", targetHosts(s, cut)
		}
	}
	source := n
	if encloser != n {
		source = dnsdata.Name("\x01*" + string(encloser))
		if !m.nameExists(z, source) && !apexDS {
			r.rcode = "NXDOMAIN"
		}
		if !m.nameExists(z, source) || apexDS {
			r.authority = []string{z.formatSOA("authority", TTLNegative)}
			return "", nil
		}
	}
	return m.answerFromName(r, z, n, source, t)
}

func (m *referenceModel) answerFromName(r *modelReply, z *modelZone, n, source dnsdata.Name, t dnsdata.Type) (next dnsdata.Name, hosts []dnsdata.Name) {
	if c, ok := z.findRRset(source, dnsdata.TypeCNAME); ok {
		r.answer = append(r.answer, formatRRset("answer", n, c)...)
		if t == dnsdata.TypeCNAME || t == dnsdata.TypeANY {
			return "", nil
		}
		return dnsdata.Name(c.Data[0]), nil
	}
	if t == dnsdata.TypeANY && (len(z.rrsetsByOwner[source]) > 0 || source == z.apex) {
		r.answer = append(r.answer, fmt.Sprintf("answer %s 3600 HINFO \"RFC8482\" \"\"", n))
		return "", nil
	}
	if t == dnsdata.TypeSOA && source == z.apex {
		r.answer = append(r.answer, z.formatSOA("answer", TTLSOA))
		return "", nil
	}
	s, ok := z.findRRset(source, t)
	if !ok {
		r.authority = []string{z.formatSOA("authority", TTLNegative)}
		return "", nil
	}
	r.answer = append(r.answer, formatRRset("answer", n, s)...)
	return "", targetHosts(n, s)
}

// targetHosts returns the distinct hosts that the records in s refer to.
func targetHosts(owner dnsdata.Name, s dnsdata.RRset) []dnsdata.Name {
	off, ok := dnsdata.TargetOffset(s.Type)
	if !ok || s.Type == dnsdata.TypeCNAME || s.Type == dnsdata.TypePTR {
		return nil
	}
	var list []dnsdata.Name
	for _, d := range s.Data {
		n, _ := dnsdata.ReadName(d[off:])
		if n == dnsdata.Root && s.Type.HasSVCBLayout() && bigEndian16(d) > 0 {
			n = owner
		}
		if !slices.Contains(list, n) {
			list = append(list, n)
		}
	}
	return list
}

// addAdditionalHosts adds the records of hosts to the additional section. referralZone is non-nil
// if the reply is a referral, in which case glue is included.
func (m *referenceModel) addAdditionalHosts(r *modelReply,
	hosts []dnsdata.Name, types []dnsdata.Type, tenant uint32, referralZone *modelZone) {
	for _, h := range hosts {
		z := m.closestZone(h, false)
		if z == nil {
			continue
		}
		if owner := cmp.Or(z.tenant, z.targetTenants[h]); owner != 0 && owner != tenant {
			continue
		}
		below := false
		_, list := z.descentPath(h)
		for _, s := range list {
			_, cut := z.findRRset(s, dnsdata.TypeNS)
			below = below || cut
		}
		if below && referralZone == nil {
			continue
		}
		for _, t := range types {
			if s, ok := z.findRRset(h, t); ok && !slices.Contains(r.answer, formatRRset("answer", h, s)[0]) {
				r.additional = append(r.additional, formatRRset("additional", h, s)...)
			}
		}
	}
}
