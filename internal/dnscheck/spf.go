package dnscheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"blitiri.com.ar/go/spf"

	"authd/internal/dnscheck/dnsprobe"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file predicts what receivers make of an SPF record.
//
// A bounce host is normally a CNAME, which leads to the pool's SPF record. But a customer may
// publish MX records and an SPF record of their own there. That record can authorize the pool's
// servers in many ways, so we evaluate it with an SPF library instead of comparing text.
//
// The library only says whether one address passes, so [checker.evaluatePoolSPF] tests each of the
// pool's mechanisms in turn. Suppose that the pool has these two:
//
//   - For ip4:192.0.2.0/24, both 192.0.2.0 and 192.0.2.255 must pass.
//   - For include:relay.example, the customer's record must reach that include within the limits on
//     lookups. Or it must be flattened, which means that it lists the addresses of relay.example.

// Receivers reject an SPF record that needs more DNS lookups, or more void lookups, than these
// limits (RFC 7208, section 4.6.4).
const (
	MaxSPFLookups     = 10
	MaxSPFVoidLookups = 2
)

// An SPFCost counts the DNS lookups that receivers need to evaluate an included SPF record.
type SPFCost struct {
	Include dnsdata.Name
	// Lookups is the number of lookups, including the one for the record itself. Counting stops
	// once the others exceed MaxSPFLookups.
	Lookups int
	// VoidLookups is the number of lookups that return no records.
	VoidLookups int
	// PermError, if not empty, describes why receivers reject any record that includes this one.
	PermError string
	// TempError, if not empty, describes the DNS failure that left the count incomplete.
	TempError string
}

// CountSPFLookups follows the SPF record at include and counts the DNS lookups that it causes. Its
// queries count against the rate limit of requester.
func CountSPFLookups(ctx context.Context, prober Prober, requester dnsprobe.Requester, include dnsdata.Name) SPFCost {
	cache := map[zone.Question]dnsprobe.Trace{}
	lookup := func(ctx context.Context, q zone.Question) ([]dnsprobe.RR, error) {
		if _, ok := cache[q]; !ok {
			traces, err := prober.Trace(ctx, dnsprobe.TraceRequest{
				Questions:      []zone.Question{q},
				ServersPerZone: 1,
				Requester:      requester,
			})
			if err != nil {
				return nil, err
			}
			cache[q] = traces[0]
		}
		return recordsInTrace(q, cache[q])
	}
	// The library does not report its counts, so raise its limits until they suffice.
	c := SPFCost{Include: include, Lookups: 1}
	for c.Lookups-1 <= MaxSPFLookups {
		result, err := evaluateSPF(ctx, lookup, unlistedAddr(), include,
			spf.OverrideLookupLimit(uint(c.Lookups-1)), spf.OverrideVoidLookupLimit(uint(c.VoidLookups)))
		switch {
		case errors.Is(err, spf.ErrLookupLimitReached):
			c.Lookups++
			continue
		case errors.Is(err, spf.ErrVoidLookupLimitReached):
			c.VoidLookups++
			continue
		case result == spf.PermError:
			c.PermError = err.Error()
		case result == spf.TempError:
			c.TempError = err.Error()
		}
		break
	}
	return c
}

// A lookupFunc returns the records for a question, or an error if it could not be resolved.
type lookupFunc func(context.Context, zone.Question) ([]dnsprobe.RR, error)

// unlistedAddr returns a reserved address that no SPF record lists, so that its evaluation visits
// every term.
func unlistedAddr() netip.Addr { return netip.AddrFrom4([4]byte{240, 0, 0, 1}) }

// evaluateSPF returns the SPF result for mail from ip with the MAIL FROM domain n. The error gives
// the reason for the result, which need not be a failure.
func evaluateSPF(
	ctx context.Context, lookup lookupFunc, ip netip.Addr, n dnsdata.Name, options ...spf.Option,
) (spf.Result, error) {
	options = append(options, spf.WithContext(ctx), spf.WithResolver(spfResolver{lookup, ip}))
	return spf.CheckHostWithSender(ip.AsSlice(), n.Host(), "postmaster@"+n.Host(), options...)
}

// evaluateSPFInclude returns the SPF result at n for a server that only the given include mechanism
// authorizes. We know no address of such a server. So it pretends that the included record is
// "v=spf1 +all", and tests an address that nothing else lists. The lookups within the real included
// record are therefore not counted.
func evaluateSPFInclude(
	ctx context.Context, lookup lookupFunc, include string, n dnsdata.Name, options ...spf.Option,
) spf.Result {
	result, _ := evaluateSPF(ctx, func(ctx context.Context, q zone.Question) ([]dnsprobe.RR, error) {
		if q.Type == dnsdata.TypeTXT && "include:"+q.Name.Host() == include {
			return txtRRset("v=spf1 +all"), nil
		}
		return lookup(ctx, q)
	}, unlistedAddr(), n, options...)
	return result
}

// evaluateSPFIncludeWithCost is like [evaluateSPFInclude], but also applies the receivers' limit of
// ten DNS lookups to those within the included record. For example, if that record needs four
// lookups, and the include itself one, then five may precede the include. A sixth gives PermError.
func (c *checker) evaluateSPFIncludeWithCost(ctx context.Context, include string, n dnsdata.Name) spf.Result {
	// A customer who includes the pool's record reaches the include in two lookups. If this record
	// needs no more, we save the queries for counting. Exceeding the limit gives PermError.
	const lookupsThroughPool = 2
	result := evaluateSPFInclude(ctx, c.lookup, include, n, spf.OverrideLookupLimit(lookupsThroughPool))
	if result != spf.PermError {
		return result
	}
	cost := CountSPFLookups(ctx, c.prober, c.requester(), parseNameOrEmpty(strings.TrimPrefix(include, "include:")))
	result = evaluateSPFInclude(ctx, c.lookup, include, n,
		spf.OverrideLookupLimit(uint(max(0, MaxSPFLookups-(cost.Lookups-1)))),
		spf.OverrideVoidLookupLimit(uint(max(0, MaxSPFVoidLookups-cost.VoidLookups))))
	if result == spf.Pass && cost.TempError != "" {
		return spf.TempError
	}
	return result
}

// evaluateIncludeOrFlattened returns the result of the SPF record at n for the servers that the
// mechanism include authorizes. The record passes if it has that mechanism, or is flattened, that
// is, lists the same addresses itself. An error within the included record does not count, because
// the customer cannot fix it.
func (c *checker) evaluateIncludeOrFlattened(ctx context.Context, include string, n dnsdata.Name) spf.Result {
	result := c.evaluateSPFIncludeWithCost(ctx, include, n)
	if result == spf.Pass {
		return result
	}
	flat := c.evaluateFlattenedSPF(ctx, include, n)
	// A flattened record that could not be compared may be right, so TempError wins. But a
	// permanent error in the customer's record stands.
	isUndecided := flat == spf.TempError && result != spf.PermError
	if flat == spf.Pass || isUndecided {
		return flat
	}
	return result
}

// evaluateFlattenedSPF returns Pass if the SPF record at n authorizes the addresses that the include
// mechanism does, and otherwise the first other result. It returns None if either has no addresses.
func (c *checker) evaluateFlattenedSPF(ctx context.Context, include string, n dnsdata.Name) spf.Result {
	if own, _ := c.spfAddresses(ctx, n); len(own) == 0 {
		return spf.None // without any queries for the included record
	}
	ctx, release := dnsprobe.WithOptionalQueries(ctx)
	defer release()
	included := parseNameOrEmpty(strings.TrimPrefix(include, "include:"))
	addresses, answered := c.spfAddresses(ctx, included)
	if !answered {
		return spf.TempError
	}
	result := spf.None
	for _, ip := range addresses {
		// The included record may mention an address only to exclude it, as with -ip4. A flattened
		// one needs only those that pass the original.
		switch original, _ := evaluateSPF(ctx, c.lookup, ip, included); original {
		case spf.TempError:
			return original
		case spf.Pass:
			if result, _ = evaluateSPF(ctx, c.lookup, ip, n); result != spf.Pass {
				return result
			}
		}
	}
	return result
}

// maxSPFAddresses limits the addresses with which a flattened record is tested.
const maxSPFAddresses = 256

// spfAddresses returns the hosts' addresses and the ends of the ranges that the SPF record at n
// mentions, directly or through other records. It also reports whether all queries were answered.
func (c *checker) spfAddresses(ctx context.Context, n dnsdata.Name) (addresses []netip.Addr, answered bool) {
	collect := func(ctx context.Context, q zone.Question) ([]dnsprobe.RR, error) {
		records, err := c.lookup(ctx, q)
		for _, rr := range records {
			if rr.Address.IsValid() {
				addresses = append(addresses, rr.Address)
			}
			if text := strings.Join(rr.TXTStrings, ""); dnsdata.IsSPF(text) {
				for term := range strings.FieldsSeq(text) {
					_, value, _ := strings.Cut(term, ":")
					addresses = append(addresses, rangeEnds(value)...)
				}
			}
		}
		return records, err
	}
	result, _ := evaluateSPF(ctx, collect, unlistedAddr(), n)
	return addresses[:min(len(addresses), maxSPFAddresses)], result != spf.TempError
}

// evaluatePoolSPF returns Pass if the SPF record at n authorizes the servers of the domain's pool,
// and otherwise the first other result. It tests both ends of each address range.
func (c *checker) evaluatePoolSPF(ctx context.Context, n dnsdata.Name) spf.Result {
	pool, ok := c.pool()
	if !ok {
		return spf.None
	}
	for _, mechanism := range pool.SPF {
		kind, value, _ := strings.Cut(mechanism, ":")
		if kind == "include" {
			if result := c.evaluateIncludeOrFlattened(ctx, mechanism, n); result != spf.Pass {
				return result
			}
		}
		for _, ip := range rangeEnds(value) {
			if result, _ := evaluateSPF(ctx, c.lookup, ip, n); result != spf.Pass {
				return result
			}
		}
	}
	return spf.Pass
}

// rangeEnds returns the first and last address of a prefix or single address, and nil for any other
// text.
func rangeEnds(text string) []netip.Addr {
	if ip, err := netip.ParseAddr(text); err == nil {
		return []netip.Addr{ip}
	}
	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		return nil
	}
	b := prefix.Addr().AsSlice()
	for i := prefix.Bits(); i < 8*len(b); i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	last, _ := netip.AddrFromSlice(b)
	return []netip.Addr{prefix.Masked().Addr(), last}
}

// An spfResolver implements [spf.DNSResolver] for mail from one address.
type spfResolver struct {
	lookup lookupFunc
	ip     netip.Addr
}

func (r spfResolver) records(ctx context.Context, name string, t dnsdata.Type) ([]dnsprobe.RR, error) {
	n, err := dnsdata.ParseName(name)
	if err != nil || n == dnsdata.Root {
		return nil, nil // such a name does not exist (RFC 7208, section 4.3)
	}
	var records []dnsprobe.RR
	if err = ctx.Err(); err == nil { // neither the library nor a cached lookup checks it
		records, err = r.lookup(ctx, zone.Question{Name: n, Type: t})
	}
	if err != nil {
		return nil, &net.DNSError{Err: err.Error(), Name: n.Host(), IsTemporary: true}
	}
	return records, nil
}

// maxSPFMacroTermLen limits a term with macros, which the library expands in quadratic time. It
// leaves room for the longest domain name.
const maxSPFMacroTermLen = 300

// LookupTXT returns the SPF record of name, or an error that the library treats as permanent. It
// checks the syntax, because the library stops reading at the first match, whereas receivers reject
// a record with an error anywhere (RFC 7208, section 4.6).
func (r spfResolver) LookupTXT(ctx context.Context, name string) ([]string, error) {
	records, err := r.records(ctx, name, dnsdata.TypeTXT)
	if err != nil {
		return nil, err
	}
	texts := slices.DeleteFunc(joinTXTRecords(records), func(text string) bool { return !dnsdata.IsSPF(text) })
	if len(texts) == 0 {
		return nil, fmt.Errorf("%.253s has no SPF record", name)
	}
	if len(texts) > 1 {
		return nil, fmt.Errorf("%s has %d SPF records, but only one is allowed", name, len(texts))
	}
	for term := range strings.FieldsSeq(texts[0]) {
		if len(term) > maxSPFMacroTermLen && strings.Contains(term, "%") {
			return nil, fmt.Errorf("the SPF record of %s has a term of more than %d characters", name,
				maxSPFMacroTermLen)
		}
	}
	if err := dnsdata.CheckSPFSyntax(texts[0]); err != nil {
		return nil, fmt.Errorf("the SPF record of %s is invalid: %w", name, err)
	}
	return texts, nil
}

func (r spfResolver) LookupMX(ctx context.Context, name string) (hosts []*net.MX, err error) {
	records, err := r.records(ctx, name, dnsdata.TypeMX)
	for _, rr := range records {
		hosts = append(hosts, &net.MX{Host: cmp.Or(rr.TargetName, dnsdata.Root).String()})
	}
	return hosts, err
}

func (r spfResolver) LookupIPAddr(ctx context.Context, name string) (addresses []net.IPAddr, err error) {
	t := dnsdata.TypeA
	if r.ip.Is6() {
		t = dnsdata.TypeAAAA
	}
	records, err := r.records(ctx, name, t)
	for _, rr := range records {
		// The prober withholds addresses that are not public.
		addresses = append(addresses, net.IPAddr{IP: cmp.Or(rr.Address, netip.IPv4Unspecified()).AsSlice()})
	}
	return addresses, err
}

// LookupAddr makes the ptr mechanism cost a lookup, but never match.
func (spfResolver) LookupAddr(context.Context, string) ([]string, error) {
	return nil, errors.ErrUnsupported
}
