package zone

import (
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"authd/zone/dnsdata"
)

// A PoolPlan describes the records that all domains of a pool share. [RenderPool] compiles it into
// a [Pool].
type PoolPlan struct {
	StorageVersion    uint16 // see Plan.StorageVersion
	Number            uint32
	ID                string
	Serial            uint32
	SPF               []string     // mechanisms, such as "ip4:192.0.2.0/24" or "include:relay.example"
	SPFAll            string       // "~all" or "-all"
	MX                []MX         // mail exchangers for bounce hosts
	ReplyMX           []MX         // mail exchangers for the apex of a delegated zone, where replies arrive
	TrackingAddresses []netip.Addr // IPv4 and IPv6 addresses of link hosts
	TrackingCNAME     dnsdata.Name // alternative to TrackingAddresses
	CAA               []string     // CAs that may issue certificates for link hosts; see CheckCAAIssuer
	DMARC             string
	// IncludeBase is the name in a platform zone at which the SPF record is published for customers
	// to include. A record longer than [dnsdata.MaxSPFLength] is split into parts at 1.<IncludeBase>,
	// 2.<IncludeBase> and so on.
	IncludeBase dnsdata.Name
}

// An MX is a mail exchanger (RFC 1035, section 3.3.9).
type MX struct {
	Preference uint16       `cbor:"1,keyasint"`
	Host       dnsdata.Name `cbor:"2,keyasint"`
}

// String returns mx as in a zone file.
func (mx MX) String() string { return fmt.Sprintf("%d %s", mx.Preference, mx.Host) }

// A Pool holds the wire-format RRsets that the domains of a pool share, as returned by
// [RenderPool]. It is immutable.
type Pool struct {
	serial uint32
	targetRRsets
	replyMX, dmarc wireRRset
	spfIncludes    []dnsdata.RRset
}

// targetRRsets holds a pool's records for bounce hosts and link hosts. authd serves them in
// delegated zones, and at the targets of the customers' CNAMEs for those hosts.
type targetRRsets struct {
	bounceMX, spf                                       wireRRset
	trackingA, trackingAAAA, trackingCNAME, trackingCAA wireRRset
}

// RenderPool validates and compiles the plan of a pool.
func RenderPool(p PoolPlan) (*Pool, error) {
	out := &Pool{serial: p.Serial}
	steps := []func(*PoolPlan) error{
		out.renderSPF, out.renderMX, out.renderTrackingHost, out.renderCAA, out.renderDMARC,
	}
	for _, step := range steps {
		if err := step(&p); err != nil {
			return nil, fmt.Errorf("rendering pool %s: %w", dnsdata.QuoteInput(p.ID), err)
		}
	}
	return out, nil
}

func (p *Pool) hasMailRecords() bool { return p.bounceMX.numRecords+p.spf.numRecords > 0 }

func (p *Pool) hasTrackingHost() bool {
	return p.trackingA.numRecords+p.trackingAAAA.numRecords+p.trackingCNAME.numRecords+p.trackingCAA.numRecords > 0
}

// Includes returns the RRsets that must be published in the platform zone of
// [PoolPlan.IncludeBase]: the SPF record for customers to include, and its parts if it had to be
// split.
func (p *Pool) Includes() []dnsdata.RRset { return p.spfIncludes }

// maxPoolSPFLookups leaves one lookup for a customer's SPF record that includes the pool's.
const maxPoolSPFLookups = dnsdata.MaxSPFLookups - 1

func (p *Pool) renderSPF(plan *PoolPlan) error {
	if len(plan.SPF) == 0 && plan.SPFAll == "" {
		return nil // the pool publishes no SPF record
	}
	if plan.SPFAll != "~all" && plan.SPFAll != "-all" {
		return fmt.Errorf(`spf_all %s: must be "~all" or "-all"`, dnsdata.QuoteInput(plan.SPFAll))
	}
	for _, m := range plan.SPF {
		if err := checkPoolSPFMechanism(m); err != nil {
			return err
		}
	}
	// An include whose record has vanished is a permanent error, but only for the addresses that no
	// earlier mechanism matches (RFC 7208, sections 4.6.2 and 5.2).
	mechanisms := slices.Clone(plan.SPF)
	slices.SortStableFunc(mechanisms, func(a, b string) int {
		return CountSPFLookups([]string{a}) - CountSPFLookups([]string{b})
	})
	text := formatSPF(mechanisms, plan.SPFAll)
	if len(text) > dnsdata.MaxSPFLength {
		if plan.IncludeBase == "" {
			return fmt.Errorf("spf: the record is too long (%d bytes) and cannot be split without a platform zone",
				len(text))
		}
		var err error
		if text, err = p.splitSPF(plan, mechanisms); err != nil {
			return err
		}
	}
	lookups := CountSPFLookups(plan.SPF) + len(p.spfIncludes)
	if lookups > maxPoolSPFLookups || len(text) > dnsdata.MaxSPFLength {
		return fmt.Errorf("spf: %d mechanisms need %d includes, but the limit is %d (RFC 7208 section 4.6.4): "+
			"merge address ranges, or use fewer includes",
			len(plan.SPF), lookups, maxPoolSPFLookups)
	}
	p.spf = newWireTXT(TTLMail, text)
	if plan.IncludeBase != "" {
		p.spfIncludes = append(p.spfIncludes, dnsdata.TextRRset(plan.IncludeBase, TTLMail, text))
	}
	return nil
}

// checkPoolSPFMechanism returns an error unless m is an ip4, ip6 or include mechanism. Literal
// addresses cost receivers no lookup, and includes cover servers that others operate.
func checkPoolSPFMechanism(m string) error {
	family, text, _ := strings.Cut(m, ":")
	if family == "include" {
		if n, err := dnsdata.ParseHost(text); err != nil || n.Host() != text {
			return fmt.Errorf("spf mechanism %s: %s is not a valid host name", dnsdata.QuoteInput(m), dnsdata.QuoteInput(text))
		}
		return nil
	}
	address, prefix, hasPrefix := strings.Cut(text, "/")
	ip, err := netip.ParseAddr(address)
	matchesIP4 := family == "ip4" && ip.Is4()
	matchesIP6 := family == "ip6" && ip.Is6() && !ip.Is4In6()
	isOfFamily := matchesIP4 || matchesIP6
	if err != nil || ip.Zone() != "" || !isOfFamily {
		return fmt.Errorf(
			"spf mechanism %s: must have the form ip4:192.0.2.0/24, ip6:2001:db8::/32 or include:relay.example",
			dnsdata.QuoteInput(m))
	}
	if !hasPrefix {
		return nil
	}
	if prefix == "0" || !dnsdata.IsValidPrefixLength(prefix, ip.BitLen()) {
		return fmt.Errorf("spf mechanism %s: prefix length must be 1 to %d", dnsdata.QuoteInput(m), ip.BitLen())
	}
	return nil
}

// CountSPFLookups returns the number of a pool's SPF mechanisms that require a DNS lookup.
func CountSPFLookups(mechanisms []string) (count int) {
	for _, m := range mechanisms {
		if strings.HasPrefix(m, "include:") {
			count++
		}
	}
	return count
}

func formatSPF(mechanisms []string, all string) string {
	return strings.Join(append(append([]string{"v=spf1"}, mechanisms...), all), " ")
}

// splitSPF distributes the mechanisms over several records, adds them to p.spfIncludes, and returns an
// SPF record that includes them all. Each part ends in -all, because an include only matches on a
// pass (RFC 7208, section 5.2).
func (p *Pool) splitSPF(plan *PoolPlan, mechanisms []string) (string, error) {
	var includes []string
	for rest := mechanisms; len(rest) > 0; {
		n := len(rest)
		for len(formatSPF(rest[:n], "-all")) > dnsdata.MaxSPFLength {
			n--
		}
		owner, err := plan.IncludeBase.Child(strconv.Itoa(len(includes) + 1))
		if err != nil {
			return "", err
		}
		p.spfIncludes = append(p.spfIncludes, dnsdata.TextRRset(owner, TTLMail, formatSPF(rest[:n], "-all")))
		includes = append(includes, "include:"+owner.Host())
		rest = rest[n:]
	}
	return formatSPF(includes, plan.SPFAll), nil
}

func (p *Pool) renderMX(plan *PoolPlan) (err error) {
	if p.bounceMX, err = newMXRRset(plan.MX); err == nil {
		p.replyMX, err = newMXRRset(plan.ReplyMX)
	}
	return err
}

func newMXRRset(list []MX) (wireRRset, error) {
	var data [][]byte
	for _, mx := range list {
		if !mx.Host.IsCanonical() {
			return wireRRset{}, fmt.Errorf("mx: host %q is not a valid name", mx.Host)
		}
		if mx.Host == dnsdata.Root && len(list) > 1 {
			return wireRRset{}, fmt.Errorf(
				"mx: a null MX cannot be combined with other MX records (RFC 7505 section 3)")
		}
		data = append(data, append([]byte{byte(mx.Preference >> 8), byte(mx.Preference)}, mx.Host...))
	}
	if len(data) > dnsdata.MaxRRsetRecords {
		return wireRRset{}, fmt.Errorf("mx: %d hosts exceed the limit of %d", len(data), dnsdata.MaxRRsetRecords)
	}
	return newWireRRset(dnsdata.TypeMX, TTLMail, dnsdata.SortRDATA(data)), nil
}

func (p *Pool) renderTrackingHost(plan *PoolPlan) error {
	if plan.TrackingCNAME != "" {
		if len(plan.TrackingAddresses) > 0 {
			return fmt.Errorf("tracking: specify either addresses or a CNAME, not both (RFC 1034 section 3.6.2)")
		}
		if !plan.TrackingCNAME.IsCanonical() || plan.TrackingCNAME == dnsdata.Root {
			return fmt.Errorf("tracking: CNAME %q is not a valid host name", plan.TrackingCNAME)
		}
		p.trackingCNAME = newWireRRset(dnsdata.TypeCNAME, TTLTracking, [][]byte{[]byte(plan.TrackingCNAME)})
		return nil
	}
	var err error
	p.trackingA, p.trackingAAAA, err = newAddressRRsets(TTLTracking, plan.TrackingAddresses)
	if err != nil {
		return fmt.Errorf("tracking: %w", err)
	}
	return nil
}

func (p *Pool) renderDMARC(plan *PoolPlan) error {
	if plan.DMARC == "" {
		return nil
	}
	if err := dnsdata.CheckDMARCLength(plan.DMARC); err != nil {
		return err
	}
	p.dmarc = newWireTXT(TTLDMARC, plan.DMARC)
	return nil
}

func newWireTXT(ttl uint32, text string) wireRRset {
	return newWireRRset(dnsdata.TypeTXT, ttl, [][]byte{dnsdata.EncodeTXT(text)})
}

// addressesToRDATA converts addresses to the sorted RDATA of A and AAAA records.
func addressesToRDATA(addresses []netip.Addr) (ipv4, ipv6 [][]byte, err error) {
	for _, a := range addresses {
		switch {
		case a.Is4():
			ipv4 = append(ipv4, a.AsSlice())
		case a.Is6() && !a.Is4In6() && a.Zone() == "":
			ipv6 = append(ipv6, a.AsSlice())
		default:
			return nil, nil, fmt.Errorf("address %q: must be an IPv4 address or a plain IPv6 address", a)
		}
	}
	if len(addresses) > dnsdata.MaxRRsetRecords {
		return nil, nil, fmt.Errorf("%d addresses exceed the limit of %d", len(addresses), dnsdata.MaxRRsetRecords)
	}
	return dnsdata.SortRDATA(ipv4), dnsdata.SortRDATA(ipv6), nil
}

func newAddressRRsets(ttl uint32, addresses []netip.Addr) (a, aaaa wireRRset, err error) {
	ipv4, ipv6, err := addressesToRDATA(addresses)
	if err != nil {
		return wireRRset{}, wireRRset{}, err
	}
	return newWireRRset(dnsdata.TypeA, ttl, ipv4), newWireRRset(dnsdata.TypeAAAA, ttl, ipv6), nil
}

// A pool can list the CAs that may issue certificates for its link hosts. These CAA records take
// precedence over the customer's: a CA first looks for CAA records at the host itself, following
// CNAMEs, and climbs to the parent names in the customer's DNS only if it finds none (RFC 8659,
// section 3).

const (
	maxCAAIssuers      = 8   // per pool, to keep the reply small
	maxCAAIssuerLength = 255 // in bytes, including parameters
)

// renderCAA renders the CAA records of the pool's link hosts.
func (p *Pool) renderCAA(plan *PoolPlan) error {
	if len(plan.CAA) > 0 && plan.TrackingCNAME != "" {
		return fmt.Errorf("caa: CAA records cannot coexist with the link host's CNAME (RFC 1034 section 3.6.2)")
	}
	if len(plan.CAA) > maxCAAIssuers {
		return fmt.Errorf("caa: %d CAs exceed the limit of %d", len(plan.CAA), maxCAAIssuers)
	}
	var data [][]byte
	for _, ca := range plan.CAA {
		if ca == "" || len(ca) > maxCAAIssuerLength {
			return fmt.Errorf("caa: CA value has %d bytes, want 1 to %d", len(ca), maxCAAIssuerLength)
		}
		data = append(data, caaIssueData(ca))
	}
	p.trackingCAA = newWireRRset(dnsdata.TypeCAA, TTLTracking, dnsdata.SortRDATA(data))
	return nil
}

// caaIssueData returns the RDATA of a CAA record that authorizes issuer (RFC 8659, section 4.2).
func caaIssueData(issuer string) []byte { return append([]byte("\x00\x05issue"), issuer...) }

// CheckCAAIssuer returns an error unless text is the issuer domain of a CA, optionally followed by
// parameters, as in "ca.example; accounturi=https://ca.example/acct/1". Like [dnsdata.CheckRecord],
// it is for the API only and must not be called by the state machine.
func CheckCAAIssuer(text string) error {
	if err := checkCAAIssuer(text); err != nil {
		return fmt.Errorf("CA %s: %w", dnsdata.QuoteInput(text), err)
	}
	return nil
}

func checkCAAIssuer(text string) error {
	for _, c := range text {
		if c < ' ' || c > '~' {
			return fmt.Errorf("invalid character %q: only printable ASCII is allowed", c)
		}
	}
	issuer, rest, hasParams := strings.Cut(text, ";")
	if strings.TrimSpace(issuer) == "" {
		return fmt.Errorf("must begin with the CA's domain, such as letsencrypt.org")
	}
	if strings.ContainsAny(strings.TrimSpace(issuer), ` "`) {
		return fmt.Errorf("specify only the CA's domain, such as letsencrypt.org, not the whole record")
	}
	if err := dnsdata.CheckCAA(caaIssueData(text)); err != nil {
		return err
	}
	if !hasParams {
		return nil
	}
	for part := range strings.SplitSeq(rest, ";") {
		name, value, ok := strings.Cut(strings.TrimSpace(part), "=")
		name = strings.TrimSpace(name)
		value = strings.TrimSpace(value)
		if !ok || name == "" || value == "" || strings.Contains(value, " ") {
			return fmt.Errorf("parameters must be name=value pairs separated by semicolons (RFC 8659 section 4.2)")
		}
		if u, err := url.Parse(value); name == "accounturi" && (err != nil || u.Scheme == "" || u.Host == "") {
			return fmt.Errorf("accounturi must be the URL of your account at the CA (RFC 8657 section 3)")
		}
	}
	return nil
}
