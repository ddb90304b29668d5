package e2e_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"authd/zone/zonetest"
)

// reportHost gets the DMARC reports of the pool default.
const reportHost = "reports.p-dns.test"

// askedOwners is how many owners of records are asked for after each change, with the names around them.
const askedOwners = 40

// answersAlike asks a node and a secondary for names of a zone that they have alike: for names with records, for
// those above them, and for made-up ones. Both must say which ones exist.
func (f *followed) answersAlike(node int, s *follower, apex string, records map[string]bool) error {
	questions := map[question]bool{}
	around := func(n string) {
		for ; dns.IsSubDomain(apex, n); n = n[strings.IndexByte(n, '.')+1:] {
			questions[question{n, dns.TypeTXT}], questions[question{"made-up." + n, dns.TypeTXT}] = true, true
		}
	}
	for _, label := range []string{"dkim", "bounce", "click", "dmarc", "spf", "ns9", "_report._dmarc"} {
		around(label + "." + apex + ".")
	}
	around("customer.test._report._dmarc." + reportHost + ".")
	asked := 0
	for r := range records {
		if asked++; asked > askedOwners {
			break
		}
		around(r[:strings.IndexByte(r, '\t')])
	}
	return answeredAlike(f.dns(node), s.Address+":53", questions)
}

type question struct {
	name string
	kind uint16
}

// answeredAlike asks a node and a secondary the same questions.
func answeredAlike(node, secondary string, questions map[question]bool) error {
	ours, err := sections(node, questions)
	if err != nil {
		return err
	}
	theirs, err := sections(secondary, questions)
	if err != nil {
		return err
	}
	for q := range questions {
		if ours[q] != theirs[q] {
			return fmt.Errorf("%s %s: a node answers\n%s\nand the secondary\n%s\n%w", q.name, dns.TypeToString[q.kind], ours[q], theirs[q], zonetest.ErrStopWaiting)
		}
	}
	return nil
}

// sections asks a server some questions. Each reply is its RCODE, its answers, and the SOA record if there are none:
// servers add other records as they like. They also end connections that ask for long, so each has 1,000 questions.
func sections(server string, questions map[question]bool) (map[question]string, error) {
	all := make(map[question]string, len(questions))
	for some := range slices.Chunk(slices.Collect(maps.Keys(questions)), 1000) {
		if err := sectionsOf(server, some, all); err != nil {
			return nil, err
		}
	}
	return all, nil
}

func sectionsOf(server string, questions []question, all map[question]string) error {
	c := dns.Client{Net: "tcp", Timeout: dnsPatience}
	conn, err := c.Dial(server)
	if err != nil {
		return err
	}
	defer conn.Close()
	for _, q := range questions {
		r, _, err := c.ExchangeWithConn(new(dns.Msg).SetQuestion(q.name, q.kind), conn)
		if err != nil {
			return fmt.Errorf("asking %s for %s: %w", server, q.name, err)
		}
		r.Ns = slices.DeleteFunc(r.Ns, func(rr dns.RR) bool { return rr.Header().Rrtype != dns.TypeSOA })
		all[q] = fmt.Sprintf("%s aa=%v\n%s\n%s", dns.RcodeToString[r.Rcode], r.Authoritative, canonical(r.Answer), canonical(r.Ns))
	}
	return nil
}
