package apiserver_test

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/apiserver"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/servertest"
	"authd/internal/dnsprobe"
	"authd/zone/zonetest"
)

// customersDNS has the zones of customers, by apex, with a record a line. One name server answers for all of them, and it is the resolver too. So
// nothing but the answers shows where a zone begins.
type customersDNS map[string]string

func (c customersDNS) exchange(_ context.Context, proto string, question *dns.Msg, _ netip.AddrPort) (*dns.Msg, error) {
	records := []string{". SOA a.root. h.root. 1 3600 600 86400 60", "ns.host.example. A 192.0.2.53", "kiki.ns.cloudflare.com. A 192.0.2.54"}
	for apex, text := range c {
		server := "ns.host.example."
		if strings.HasPrefix(apex, "shoes") {
			server = "kiki.ns.cloudflare.com."
		}
		records = append(records, apex+". SOA "+server+" h.host.example. 1 3600 600 86400 60", apex+". NS "+server)
		for line := range strings.Lines(strings.TrimSpace(text)) {
			name, data, _ := strings.Cut(strings.TrimSpace(line), " ")
			records = append(records, strings.TrimPrefix(name+"."+apex+". "+data, "@."))
		}
	}
	m := new(dns.Msg).SetReply(question)
	zonetest.AuthoritativeHandler(records...)(m, question.Question[0], proto == "tcp")
	m.RecursionAvailable = true
	return m, nil
}

// add is what a customer does in the DNS settings of a zone. What else stands at the name is replaced.
func (c customersDNS) add(apex, host, kind, value string) {
	var kept []string
	for line := range strings.Lines(c[apex]) {
		if f := strings.Fields(line); f[0] != host || f[1] == "NS" && kind == "NS" && f[2] != value {
			kept = append(kept, strings.TrimSpace(line))
		}
	}
	c[apex] = strings.Join(append(kept, host+" "+kind+" "+value), "\n")
}

// place is where a record belongs, and under which name: the lowest zone above it, behind a DNAME record if there is one.
func (c customersDNS) place(name string) (apex, host string) {
	for at := name; at != ""; _, at, _ = strings.Cut(at, ".") {
		text, ok := c[at]
		if !ok {
			continue
		}
		host = strings.TrimSuffix(name, "."+at)
		for line := range strings.Lines(text) {
			if f := strings.Fields(line); len(f) == 3 && f[1] == "DNAME" && strings.HasSuffix(host, "."+f[0]) {
				return c.place(strings.TrimSuffix(host, f[0]) + strings.TrimSuffix(f[2], "."))
			}
		}
		return at, host
	}
	return "", name
}

// TestEachPlaceNamesTheZoneThatAnswers: a customer reads on the set-up page which record belongs into which zone, in their language, and types that.
// Then all records are there. And whoever else names a zone or a name to enter says the same.
func TestEachPlaceNamesTheZoneThatAnswers(t *testing.T) {
	if testing.Short() {
		t.Skip("skipping slow test in short mode")
	}
	for _, c := range []struct {
		about, domain, mode string
		zones               customersDNS
		proxied             bool // at first
	}{
		{about: "registered domain", domain: "boots.example", mode: "cname", zones: customersDNS{"boots.example": "@ MX 10 mail.boots.example."}},
		{about: "delegation", domain: "send.boots.example", mode: "delegated", zones: customersDNS{"boots.example": "@ MX 10 mail.boots.example."}},
		{about: "subdomain", domain: "shop.boots.example", mode: "cname", zones: customersDNS{"boots.example": "shop MX 10 mail.boots.example."}},
		{about: "subdomain as a zone of its own", domain: "shop.boots.example", mode: "cname", zones: customersDNS{"boots.example": "", "shop.boots.example": "@ MX 10 mail.boots.example."}},
		{about: "delegation in such a zone", domain: "send.shop.boots.example", mode: "delegated", zones: customersDNS{"boots.example": "", "shop.boots.example": ""}},
		{about: "proxied records", domain: "shoes.example", mode: "cname", zones: customersDNS{"shoes.example": "@ A 192.0.2.80"}, proxied: true},
		{about: "names in use", domain: "boots.example", mode: "cname", zones: customersDNS{"boots.example": "links A 192.0.2.80\nk-bounce MX 10 mail.boots.example.\nk1._domainkey TXT \"v=DKIM1; p=\""}},
		{about: "keys at another company", domain: "boots.example", mode: "cname", zones: customersDNS{"boots.example": "", "_domainkey.boots.example": ""}},
		{about: "keys behind a DNAME record", domain: "boots.example", mode: "cname", zones: customersDNS{"boots.example": "_domainkey DNAME boots.keys.example.", "keys.example": ""}},
	} {
		for _, language := range []string{"de", "ja"} {
			t.Run(c.about+"/"+language, func(t *testing.T) {
				zones := maps.Clone(c.zones)
				synctest.Test(t, func(t *testing.T) {
					joins(t, zones, c.domain, c.mode, language).setUp(c.proxied)
				})
			})
		}
	}
}

// newcomer is a customer who does what the set-up page says.
type newcomer struct {
	*desk
	dns                    customersDNS
	id, link, domain, mode string
	language               string
}

func joins(t *testing.T, zones customersDNS, domain, mode, language string) *newcomer {
	ask, err := dnsprobe.New(dnsprobe.Config{
		Resolvers: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.100:53")}, Exchange: zones.exchange, AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
	})
	if err != nil {
		t.Fatal(err)
	}
	h := newHouse(t, func(c *apiserver.Config) { c.CustomerDNS = ask })
	h.SetVerification(true)
	c := &newcomer{desk: newDesk(h), dns: zones, domain: domain, mode: mode, language: language}
	added := servertest.Decode[api.AddedDomain](h, h.MustDo(http.StatusCreated, "POST", "/v1/domains", fmt.Sprintf(`{"tenant":"acme","domain":%q,"mode":%q}`, domain, mode)))
	h.MustDo(http.StatusOK, "PUT", "/v1/domain-connect", `{"provider":"acme.example"}`)
	c.id, c.link = added.ID, h.AddSetupLink(added.ID)
	h.Tokens["link"] = c.link
	keys := func(r api.Record) bool { return r.Purpose == "dkim" } // a DNS check tells whether another company answers for these
	c.agrees("the reply about the new domain", slices.DeleteFunc(slices.Clone(added.Records), keys), "")
	return c
}

// agrees compares what names zones with the customer's DNS.
func (c *newcomer) agrees(who string, records []api.Record, in string) {
	c.Helper()
	for _, r := range records {
		apex, host := c.dns.place(r.Name)
		if r.Status == "found" && r.Purpose == "dkim" { // nobody adds it again
			continue
		}
		if r.Zone != apex || r.Host != host {
			c.Errorf("%s: %s is to be added as %s in the zone %s, and not as %s in %s", who, r.Name, r.Host, r.Zone, host, apex)
		}
		if r.Fix == "add" && r.AdviceData.Values["name"] != host {
			c.Errorf("%s: the advice is %q, and the name to enter is %s", who, r.Advice, host)
		}
	}
	if apex, _ := c.dns.place(records[len(records)-1].Name); in != "" && in != apex {
		c.Errorf("%s names the zone %s, and not %s", who, in, apex)
	}
}

// compare has everybody say where the customer adds the records.
func (c *newcomer) compare() api.Setup {
	c.Helper()
	s := c.house.GetSetup()
	c.agrees("the set-up page", s.Domain.Records, s.Zone)
	d := servertest.Decode[api.Domain](c.house, c.MustDo(http.StatusOK, "GET", "/v1/domains/"+c.id, ""))
	c.agrees("the domain", d.Records, "")
	before := servertest.Decode[api.Preflight](c.house, c.MustDo(http.StatusOK, "GET", "/v1/preflight/"+c.domain+"?mode="+c.mode, ""))
	c.agrees("the pre-flight", d.Records, before.Zone)
	if o := c.GetOneClick(d); strings.Contains(o.Detail, "another company") != domains.HasRecordsInOtherZone(&d) && !s.Domain.SetupDone {
		c.Errorf("one click: %+v", o)
	}
	for _, format := range api.SnippetFormats {
		text := servertest.Decode[api.Snippet](c.house, c.MustDo(http.StatusOK, "GET", "/v1/domains/"+c.id+"/snippet?format="+format, "")).Text
		if !strings.Contains(text, s.Zone) {
			c.Errorf("the records as %s do not name the zone %s:\n%s", format, s.Zone, text)
		}
		for _, r := range d.Records {
			if format == "text" && r.Status != "found" && !strings.Contains(text, ": "+r.Host+"\n") {
				c.Errorf("the steps do not say to enter %s:\n%s", r.Host, text)
			}
		}
	}
	return s
}

// setUp goes on until the page says that all is done.
func (c *newcomer) setUp(proxied bool) {
	c.Helper()
	const most = 4 // times that a customer reads the page
	for range most {
		time.Sleep(time.Minute)
		c.SetTime(c.Now.Add(time.Minute))
		page := c.open("POST", "/s/"+c.link+"/check?language="+c.language, nil)
		s := c.compare()
		if s.Domain.SetupDone {
			return
		}
		copied := page.copied()
		if len(copied) != len(s.Domain.Records) {
			c.Fatalf("the page has %d records to copy, and not %d:\n%s", len(copied), len(s.Domain.Records), page.text)
		}
		for i, r := range copied {
			in := s.Domain.Records[i].Zone
			if !strings.Contains(page.text, in) {
				c.Errorf("the page does not say that %s belongs into the zone %s:\n%s", r[0], in, page.text)
			}
			if proxied {
				c.dns.add(in, r[0], "A", "192.0.2.91")
			} else {
				c.dns.add(in, r[0], s.Domain.Records[i].Type, strings.TrimSuffix(r[1], ".")+".")
			}
		}
		proxied = false
	}
	page := c.open("GET", "/s/"+c.link+"?language="+c.language, nil)
	c.Errorf("a customer who did what the page said still reads:\n%s", page.text)
}

// copied are the names and values of the page's table.
func (p *shownPage) copied() (list [][2]string) {
	for n := range p.root.Descendants() {
		if n.Data != "tr" || attribute(n, "class") == "fix" {
			continue
		}
		var texts []string
		for one := range n.Descendants() {
			if text := attribute(one, "data-copy"); text != "" {
				texts = append(texts, text)
			}
		}
		if len(texts) > 1 {
			list = append(list, [2]string{texts[0], texts[1]})
		}
	}
	return list
}
