package leadertest

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"authd/internal/dnscheck"
	"authd/internal/dnscheck/dnsprobe"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/zone"
	"authd/zone/dnsdata"
)

// An OldInternet serves the zones KIND-N.test. The kinds are ok, nobounce, left (the records are
// gone), expired, lame (the provider refuses the zone), silent, pending, and import (a pending
// domain that an admin imported). The top-level domain has 13 addresses, and each provider has two.
type OldInternet struct {
	*Cluster
	numProviders          int
	toResolver, toServers atomic.Int64
}

func NewOldInternet(tc *Cluster, numProviders int) *OldInternet {
	in := &OldInternet{Cluster: tc, numProviders: numProviders}
	prober, err := dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort("10.0.0.1:53")},
		Exchange:        in.Exchange,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
	})
	must(tc.T, err)
	tc.Prober = prober
	return in
}

func (in *OldInternet) Exchange(_ context.Context, _ string, question *dns.Msg, to netip.AddrPort) (*dns.Msg, error) {
	const resolver, tld, provider, silent = 0, 1, 2, 3
	role := int(to.Addr().As4()[1])
	if role == resolver {
		in.toResolver.Add(1)
	} else {
		in.toServers.Add(1)
	}
	q := question.Question[0]
	name, _ := dnsdata.ParseName(q.Name)
	apex := RegistrableDomainOf(name)
	kind, number, _ := strings.Cut(apex.FirstLabel(), "-")
	resolvesSilentZone := role == resolver && kind == "silent"
	if role == silent || resolvesSilentZone {
		time.Sleep(2 * time.Second)
		return nil, os.ErrDeadlineExceeded
	}
	time.Sleep(20 * time.Millisecond)
	header := func(owner dnsdata.Name, t uint16) dns.RR_Header {
		return dns.RR_Header{Name: owner.String(), Rrtype: t, Class: dns.ClassINET, Ttl: 3600}
	}
	servers := func() (ns []dns.RR) {
		n, _ := strconv.Atoi(number)
		first, count := provider<<16+n%in.numProviders*2, 2
		switch kind {
		case "test":
			first, count = tld<<16, 13
		case "silent":
			first = silent<<16 + n%30_000*2
		}
		for i := range count {
			ns = append(ns, &dns.NS{Hdr: header(apex, dns.TypeNS), Ns: fmt.Sprintf("ns%d.host.test.", first+i)})
		}
		return ns
	}
	var target dnsdata.Name
	in.CustomerDNS.Locked(func() {
		if !in.CustomerDNS.ZonesWithRecordsRemoved[apex] {
			target = in.CustomerDNS.CnameTargetByName[name]
		}
	})
	m := new(dns.Msg).SetReply(question)
	m.Authoritative = role != resolver
	switch {
	case kind == "expired" || (name.FirstLabel() == "_dmarc" && name == apex):
		m.Rcode = dns.RcodeNameError
		m.Ns = []dns.RR{&dns.SOA{Hdr: header(apex.Parent(), dns.TypeSOA), Minttl: 900}}
	case role == tld && kind != "test":
		m.Authoritative, m.Ns = false, servers()
	case kind == "lame" && role == resolver:
		m.Rcode = dns.RcodeServerFailure
	case kind == "lame":
		m.Authoritative, m.Rcode = false, dns.RcodeRefused
	case q.Qtype == dns.TypeNS && name == apex:
		m.Answer = servers()
	case q.Qtype == dns.TypeA && kind == "host":
		n, _ := strconv.Atoi(name.FirstLabel()[2:])
		m.Answer = []dns.RR{&dns.A{Hdr: header(name, dns.TypeA), A: []byte{10, byte(n >> 16), byte(n >> 8), byte(n)}}}
	case target != "" && (kind != "nobounce" || strings.Contains(q.Name, "_domainkey")):
		m.Answer = []dns.RR{&dns.CNAME{Hdr: header(name, dns.TypeCNAME), Target: target.String()}}
	default:
		m.Ns = []dns.RR{&dns.SOA{Hdr: header(apex, dns.TypeSOA), Minttl: 300}}
		if name != apex && name.FirstLabel() != "_domainkey" {
			m.Rcode = dns.RcodeNameError
		}
	}
	return m, nil
}

// Add adds count tenants with one domain each.
func (in *OldInternet) Add(kind string, count int) (ids []state.ID) {
	isPending := kind == "pending" || kind == "import"
	if settings := in.State().Settings(); !isPending {
		defer in.Apply(state.SetSettings{Settings: settings})
		settings.VerificationDisabled = true
		in.Apply(state.SetSettings{Settings: settings})
	}
	for range count {
		n := in.State().DomainCount() + 1
		tenant := fmt.Sprint(kind, "-", n)
		name := parseName(in.T, tenant+".test.")
		c := state.AddDomain{Name: name, Mode: zone.ModeCNAME, Tenant: tenant, Pool: "default",
			RegisteredDomain: name, PurchasedDomain: name, Imported: kind == "import"}
		binary.BigEndian.PutUint64(c.ID[:8], uint64(n)*0x9e3779b97f4a7c15)
		record := "v=DKIM1; k=rsa; p=" + base64.StdEncoding.EncodeToString(c.ID[:])
		c.Keys = []keys.Key{{Payload: record, SealedPrivateKey: []byte("sealed")}}
		in.Apply(accounts.AddTenant{ID: tenant, Name: tenant}, c)
		if !isPending && kind != "left" {
			in.AddCustomerRecords(c.ID)
		}
		ids = append(ids, c.ID)
	}
	return ids
}

// Record stores the result of one real check in all of ids, which are of one kind.
func (in *OldInternet) Record(ids []state.ID) {
	if len(ids) == 0 {
		return
	}
	ctx, budget := dnsprobe.WithQueryBudget(context.Background(), dnsprobe.PriorityProven)
	defer budget.Release()
	seen, err := dnscheck.Check(ctx, in.Prober, in.State(), in.Domain(ids[0]), state.ID{})
	must(in.T, err)
	seen.CountsAtOnce = true
	for _, id := range ids {
		in.Apply(state.NewDNSCheck(in.Domain(id), seen))
	}
}

// Age adds the given number of customers of each kind. Their DNS last changed 200 days ago, or 10
// days for pending domains.
func (in *OldInternet) Age(counts map[string]int) map[string][]state.ID {
	byKind := map[string][]state.ID{}
	for _, kind := range slices.Sorted(maps.Keys(counts)) {
		if kind != "pending" {
			byKind[kind] = in.Add(kind, counts[kind])
			in.Record(byKind[kind])
		}
	}
	time.Sleep(4 * day)
	for _, kind := range []string{"left", "expired"} {
		in.Record(byKind[kind])
	}
	for _, id := range slices.Concat(byKind["lame"], byKind["silent"]) {
		in.Apply(state.AdvanceDomain{ID: id}) // its mail stops
	}
	time.Sleep(186 * day)
	byKind["pending"] = in.Add("pending", counts["pending"])
	in.Record(byKind["pending"])
	// A check asks the servers in random order, so its duration varies. The state has whole seconds,
	// and the fraction left here must not decide in which of them a later check ends.
	time.Sleep(time.Until(time.Now().Add(10 * day).Truncate(time.Second)))
	in.TakeCounts()
	return byKind
}

// TakeCounts returns the queries to the resolver and to name servers since the last call.
func (in *OldInternet) TakeCounts() (resolver, servers int) {
	return int(in.toResolver.Swap(0)), int(in.toServers.Swap(0))
}
