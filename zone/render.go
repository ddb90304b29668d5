package zone

import (
	"fmt"
)

// Render checks a plan and makes its branch. It refuses records outside the
// zone, at managed names, beside a CNAME (RFC 1034 section 3.6.2), and RRsets
// whose TTL differs from a managed record's they join. It depends on the plan
// alone.
//
// Never make Render stricter. The replicated machine calls it. While a cluster is upgraded, nodes of
// two releases apply the same commands, and later releases must still render what is stored. So what
// Render refuses belongs to Plan.StorageVersion, as its answers do: a storage version never refuses more than it did, and a
// new storage version accepts all that the old ones accepted. The same holds for RenderPool and RenderPlatform.
//
// A rule about what people should write belongs in CheckRecord or CheckPolicy. Only the API calls
// these, before it proposes a command.
func Render(p Plan) (Answers, error) {
	b := builder{tenant: p.Tenant, pool: p.Pool, serial: p.Serial, attachment: p.Attachment}
	if p.KeysFrom != "" {
		b.attachment = []byte(p.KeysFrom.Attachment())
	}
	var err error
	switch p.Mode {
	case ModeDelegated:
		err = b.delegated(&p)
	case ModeCNAME:
		err = b.cname(&p)
	default:
		err = fmt.Errorf("mode %d is neither delegated nor CNAME", p.Mode)
	}
	if err != nil {
		return "", fmt.Errorf("rendering %s: %w", p.subject(), err)
	}
	out, err := b.build()
	if err != nil {
		return "", fmt.Errorf("rendering %s: %w", p.subject(), err)
	}
	return Answers(out), nil
}

// subject is how errors name a plan.
func (p *Plan) subject() string {
	switch {
	case p.Zone != "":
		return p.Zone.String()
	case len(p.Targets.Keys) > 0:
		return p.Targets.Keys[0].Name.String()
	}
	return "a plan"
}

// maxServers is how many name-server names a delegated domain is given at most.
const maxServers = 4

func (b *builder) delegated(p *Plan) error {
	switch {
	case p.Zone == "" || p.Zone.NumLabels() < 2:
		return fmt.Errorf("the zone %q needs at least two labels", p.Zone)
	case len(p.Servers) == 0 || len(p.Servers) > maxServers:
		return fmt.Errorf("%d name servers, a delegated domain has 1 to %d", len(p.Servers), maxServers)
	case p.KeysFrom != "" && (len(p.Keys) > 0 || len(p.Attachment) > 0):
		return fmt.Errorf("keys, and a branch to take them of")
	case len(p.Targets.Keys) > 0 || p.Targets.Bounce.Name != "" || p.Targets.Tracking.Name != "":
		return fmt.Errorf("a delegated domain has no targets but that of its policy")
	}
	kind := anchorHidden
	if p.Proven {
		kind = anchorZone
	}
	apex := b.anchorAt(kind, p.Servers[0].Platform, p.Zone)
	apex.flags |= nodeApex | nodeMail
	names := make([]Name, 0, maxServers)
	for _, s := range p.Servers {
		if s.Name == "" || s.Name.In(p.Zone) || !serverLabel(s.Server) {
			return fmt.Errorf("server name %q for %q: it must lie in a platform zone and name a server ns1, ns2, …", s.Name, s.Server)
		}
		at := b.anchorAt(anchorTarget, s.Platform, s.Name)
		if at.flags&nodeServer != 0 {
			return fmt.Errorf("server name %s is there twice", s.Name)
		}
		at.flags |= nodeServer | nodeBelow // a name server has addresses
		at.server = s.Server
		names = append(names, s.Name)
	}
	if err := apex.add(namesRRset(p.Zone, TypeNS, TTLNS, names)); err != nil {
		return err
	}
	managed, err := b.managed(p)
	if err != nil {
		return err
	}
	if p.Targets.DMARC.Name != "" {
		if err := b.policyTarget(p); err != nil {
			return err
		}
	}
	return b.records(p, managed)
}

// Labels of managed names in a delegated zone.
const (
	labelBounce = "bounce"
	labelClick  = "click"
	labelDMARC  = "_dmarc"
	labelKeys   = "_domainkey"
)

// managedNames are names of a delegated zone whose records are ours.
type managedNames struct{ bounce, click, dmarc, keys Name }

// managedNamesOf are those of a zone. Where the apex is too long for one there
// is none, and Render refuses the zone.
func managedNamesOf(apex Name) (m managedNames) {
	m.bounce, _ = apex.Child(labelBounce)
	m.click, _ = apex.Child(labelClick)
	m.dmarc, _ = apex.Child(labelDMARC)
	m.keys, _ = apex.Child(labelKeys)
	return m
}

// managed adds what every delegated zone has: the pool's mail and tracking
// names, the policy and the keys.
func (b *builder) managed(p *Plan) (m managedNames, err error) {
	for _, c := range []struct {
		label string
		name  *Name
		flags int
	}{{labelBounce, &m.bounce, nodeMail}, {labelClick, &m.click, nodeClick}, {labelDMARC, &m.dmarc, nodePolicy}, {labelKeys, &m.keys, nodeBelow}} {
		if *c.name, err = p.Zone.Child(c.label); err != nil {
			return m, err
		}
		b.node(0, *c.name).flags |= c.flags
	}
	if p.DMARC != "" {
		if err := b.policy(b.node(0, m.dmarc), p.DMARC); err != nil {
			return m, err
		}
	}
	for _, k := range p.Keys {
		if k.Owner == m.keys || !k.Owner.In(m.keys) {
			return m, fmt.Errorf("key %s: not below %s", k.Owner, m.keys)
		}
		if err := b.key(b.node(0, k.Owner), k); err != nil {
			return m, err
		}
	}
	if p.KeysFrom == "" {
		return m, nil
	}
	return m, b.keysOf(block(p.KeysFrom))
}

// keysOf takes the keys as a branch has them.
func (b *builder) keysOf(from block) error {
	for i := range int(u32(from, atNodes)) {
		n := node{b: from, at: int(u32(from, blockHeader+i*indexEntry+4))}
		if n.anchor() != 0 || !n.has(nodeKey) {
			continue
		}
		owner := Name(n.labels() + b.anchors[0].name)
		at := b.node(0, owner)
		at.flags |= n.flags() & (nodeKey | nodeCounted)
		if err := at.add(n.set(TypeTXT).rrset(owner)); err != nil {
			return err
		}
	}
	return nil
}

// policy gives a node the domain's own DMARC policy in place of the pool's.
func (b *builder) policy(at *buildNode, text string) error {
	if err := checkPolicySize(text); err != nil {
		return err
	}
	at.flags &^= nodePolicy
	return at.add(TextRRset(at.name, TTLDMARC, text))
}

// key gives a node a key's record.
func (b *builder) key(at *buildNode, k KeyRecord) error {
	s := TextRRset(k.Owner, k.TTL, k.Payload)
	if k.Payload == "" {
		return fmt.Errorf("key %s: no payload", k.Owner)
	}
	if err := checkStoredRRset(s); err != nil {
		return err
	}
	at.flags |= nodeKey
	if k.CountQueries {
		at.flags |= nodeCounted
	}
	return at.add(s)
}

func (b *builder) cname(p *Plan) error {
	if p.Zone != "" || len(p.Servers) > 0 || len(p.Records) > 0 || p.KeysFrom != "" {
		return fmt.Errorf("a domain in CNAME mode has neither zone nor servers nor extra records")
	}
	for _, t := range p.Targets.Keys {
		if t.Name == "" {
			return fmt.Errorf("a key slot without a target")
		}
		if _, err := b.target(t); err != nil {
			return err
		}
	}
	for _, k := range p.Keys {
		at := b.nodes.at(k.Owner)
		if at == nil || !hasTarget(p.Targets.Keys, k.Owner) {
			return fmt.Errorf("key %s: not one of the targets", k.Owner)
		}
		if err := b.key(at, k); err != nil {
			return err
		}
	}
	for _, c := range []struct {
		target Target
		flags  int
	}{{p.Targets.Bounce, nodeMail}, {p.Targets.Tracking, nodeClick}} {
		if c.target.Name == "" {
			continue
		}
		at, err := b.target(c.target)
		if err != nil {
			return err
		}
		at.flags |= c.flags
	}
	if p.DMARC == "" {
		return nil
	}
	if p.Targets.DMARC.Name == "" {
		return fmt.Errorf("a DMARC policy without a target to publish it at")
	}
	return b.policyTarget(p)
}

// policyTarget adds the domain's own policy in the platform zone. Customers' DMARC records point to it.
func (b *builder) policyTarget(p *Plan) error {
	at, err := b.target(p.Targets.DMARC)
	if err != nil {
		return err
	}
	return b.policy(at, p.DMARC)
}

func hasTarget(list []Target, n Name) bool {
	for _, t := range list {
		if t.Name == n {
			return true
		}
	}
	return false
}

// target adds the node of a target. Slots of one domain share an anchor: their
// parent, T.dkim.P, where T is an ID; any other target is its own anchor.
func (b *builder) target(t Target) (*buildNode, error) {
	if b.nodes.at(t.Name) != nil || t.Name.NumLabels() < 3 {
		return nil, fmt.Errorf("target %s: used twice, or not below a platform zone", t.Name)
	}
	parent := t.Name.Parent()
	if !idShaped([]byte(parent.FirstLabel())) || parent.Parent().FirstLabel() != "dkim" {
		return b.anchorAt(anchorTarget, t.Platform, t.Name), nil
	}
	b.anchorAt(anchorTarget, t.Platform, parent)
	return b.node(b.nodes.at(parent).anchor, t.Name), nil
}
