package dns

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// dmarcReportHost receives the DMARC reports for the default pool.
const dmarcReportHost = "reports.p-dns.test"

// maxSampledOwnerNames limits the owner names that are queried each time a secondary is compared
// with a node.
const maxSampledOwnerNames = 40

// compareSampledNames queries a node and a secondary for a sample of the owner names in records,
// their ancestors, and a nonexistent child of each. It returns an error if the replies differ, for
// example on whether a name exists.
func (f *secondaryLab) compareSampledNames(node int, s *labSecondary, apex string, records map[string]bool) error {
	questions := map[dnsQuestion]bool{}
	addWithAncestors := func(n string) {
		for ; dns.IsSubDomain(apex, n); n = n[strings.IndexByte(n, '.')+1:] {
			questions[dnsQuestion{n, dns.TypeTXT}] = true
			questions[dnsQuestion{"made-up." + n, dns.TypeTXT}] = true
		}
	}
	for _, label := range []string{"dkim", "bounce", "click", "dmarc", "spf", "ns9", "_report._dmarc"} {
		addWithAncestors(label + "." + apex + ".")
	}
	addWithAncestors("customer.test._report._dmarc." + dmarcReportHost + ".")
	numOwners := 0
	for r := range records {
		numOwners++
		if numOwners > maxSampledOwnerNames {
			break
		}
		addWithAncestors(r[:strings.IndexByte(r, '\t')])
	}
	return compareReplies(f.DNSAddr(node), s.Address+":53", questions)
}

type dnsQuestion struct {
	name  string
	qtype uint16
}

// compareReplies sends the same queries to a node and a secondary. If a reply differs, it returns
// an error that wraps [testnet.ErrStopWaiting].
func compareReplies(node, secondary string, questions map[dnsQuestion]bool) error {
	want, err := collectReplies(node, questions)
	if err != nil {
		return err
	}
	got, err := collectReplies(secondary, questions)
	if err != nil {
		return err
	}
	for q := range questions {
		if want[q] != got[q] {
			return fmt.Errorf("%s %s: the node answers\n%s\nbut the secondary answers\n%s\n%w",
				q.name, dns.TypeToString[q.qtype], want[q], got[q], testnet.ErrStopWaiting)
		}
	}
	return nil
}

// collectReplies queries a server and returns a summary of each reply: the RCODE, the AA flag, the
// answers and any SOA record in the authority section. Other records vary between implementations.
// Servers close long-lived connections, so it uses a new one for every 1,000 queries.
func collectReplies(server string, questions map[dnsQuestion]bool) (map[dnsQuestion]string, error) {
	replies := make(map[dnsQuestion]string, len(questions))
	for batch := range slices.Chunk(slices.Collect(maps.Keys(questions)), 1000) {
		if err := collectReplyBatch(server, batch, replies); err != nil {
			return nil, err
		}
	}
	return replies, nil
}

func collectReplyBatch(server string, questions []dnsQuestion, replies map[dnsQuestion]string) error {
	c := dns.Client{Net: "tcp", Timeout: testbed.QueryTimeout}
	conn, err := c.Dial(server)
	if err != nil {
		return err
	}
	defer conn.Close()
	for _, q := range questions {
		r, _, err := c.ExchangeWithConn(new(dns.Msg).SetQuestion(q.name, q.qtype), conn)
		if err != nil {
			return fmt.Errorf("querying %s for %s: %w", server, q.name, err)
		}
		r.Ns = slices.DeleteFunc(r.Ns, func(rr dns.RR) bool { return rr.Header().Rrtype != dns.TypeSOA })
		replies[q] = fmt.Sprintf("%s aa=%v\n%s\n%s",
			dns.RcodeToString[r.Rcode], r.Authoritative, testbed.FormatRRset(r.Answer), testbed.FormatRRset(r.Ns))
	}
	return nil
}
