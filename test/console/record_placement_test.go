package console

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
	"authd/internal/apiserver/servertest"
	"authd/internal/dnscheck/dnsprobe"
	"authd/internal/testenv"
	"authd/internal/web/snippet"
	"authd/internal/web/webui/webuitest"
	"authd/test/testnet"
)

// customerZones maps the apex of each customer zone to its records, one per line. A single name
// server is authoritative for all of them and is also the resolver, so only the answers reveal
// where a zone begins.
type customerZones map[string]string

func (z customerZones) exchange(_ context.Context, proto string, query *dns.Msg, _ netip.AddrPort) (*dns.Msg, error) {
	records := []string{". SOA a.root. h.root. 1 3600 600 86400 60",
		"ns.host.example. A 192.0.2.63", "kiki.ns.cloudflare.com. A 192.0.2.64"}
	for apex, text := range z {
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
	m := new(dns.Msg).SetReply(query)
	testnet.AuthoritativeHandler(records...)(m, query.Question[0], proto == "tcp")
	m.RecursionAvailable = true
	return m, nil
}

// add adds a record to a zone, as a customer would in a DNS control panel. It replaces other
// records at that name, except that NS records accumulate.
func (z customerZones) add(apex, host, rrtype, value string) {
	var kept []string
	for line := range strings.Lines(z[apex]) {
		if f := strings.Fields(line); f[0] != host || f[1] == "NS" && rrtype == "NS" && f[2] != value {
			kept = append(kept, strings.TrimSpace(line))
		}
	}
	z[apex] = strings.Join(append(kept, host+" "+rrtype+" "+value), "\n")
}

// zoneAndHostFor returns the zone in which a record for name belongs, and its relative name there.
// That is the closest enclosing zone, after following any DNAME record.
func (z customerZones) zoneAndHostFor(name string) (apex, host string) {
	for suffix := name; suffix != ""; _, suffix, _ = strings.Cut(suffix, ".") {
		text, ok := z[suffix]
		if !ok {
			continue
		}
		host = strings.TrimSuffix(name, "."+suffix)
		for line := range strings.Lines(text) {
			if f := strings.Fields(line); len(f) == 3 && f[1] == "DNAME" && strings.HasSuffix(host, "."+f[0]) {
				return z.zoneAndHostFor(strings.TrimSuffix(host, f[0]) + strings.TrimSuffix(f[2], "."))
			}
		}
		return suffix, host
	}
	return "", name
}

// A customer reads on the setup page, in their own language, which record belongs in which zone,
// and enters exactly that. All records must then be found. Every other view that names a zone or a
// host must agree with the page.
func TestSetupInstructionsNameCorrectZone(t *testing.T) {
	testenv.MarkSlow(t)
	for _, c := range []struct {
		name, domain, mode string
		zones              customerZones
		proxied            bool // the customer first adds proxied records
	}{
		{
			name:   "registered domain",
			domain: "boots.example",
			mode:   "cname",
			zones:  customerZones{"boots.example": "@ MX 10 mail.boots.example."},
		},
		{
			name:   "delegation",
			domain: "send.boots.example",
			mode:   "delegated",
			zones:  customerZones{"boots.example": "@ MX 10 mail.boots.example."},
		},
		{
			name:   "subdomain",
			domain: "shop.boots.example",
			mode:   "cname",
			zones:  customerZones{"boots.example": "shop MX 10 mail.boots.example."},
		},
		{
			name:   "subdomain as a zone of its own",
			domain: "shop.boots.example",
			mode:   "cname",
			zones:  customerZones{"boots.example": "", "shop.boots.example": "@ MX 10 mail.boots.example."},
		},
		{
			name:   "delegation below a subdomain zone",
			domain: "send.shop.boots.example",
			mode:   "delegated",
			zones:  customerZones{"boots.example": "", "shop.boots.example": ""},
		},
		{
			name:    "proxied records",
			domain:  "shoes.example",
			mode:    "cname",
			zones:   customerZones{"shoes.example": "@ A 192.0.2.80"},
			proxied: true,
		},
		{
			name:   "names in use",
			domain: "boots.example",
			mode:   "cname",
			zones: customerZones{
				"boots.example": "links A 192.0.2.80\nk-bounce MX 10 mail.boots.example.\nk1._domainkey TXT \"v=DKIM1; p=\"",
			},
		},
		{
			name:   "_domainkey delegated to a third party",
			domain: "boots.example",
			mode:   "cname",
			zones:  customerZones{"boots.example": "", "_domainkey.boots.example": ""},
		},
		{
			name:   "keys behind a DNAME record",
			domain: "boots.example",
			mode:   "cname",
			zones:  customerZones{"boots.example": "_domainkey DNAME boots.keys.example.", "keys.example": ""},
		},
	} {
		for _, language := range []string{"de", "ja"} {
			t.Run(c.name+"/"+language, func(t *testing.T) {
				zones := maps.Clone(c.zones)
				synctest.Test(t, func(t *testing.T) {
					newSetupCustomer(t, zones, c.domain, c.mode, language).followInstructions(c.proxied)
				})
			})
		}
	}
}

// A setupCustomer is a customer who follows the instructions on the setup page.
type setupCustomer struct {
	*browser
	dns                               customerZones
	domainID, setupLink, domain, mode string
	language                          string
}

func newSetupCustomer(t *testing.T, zones customerZones, domain, mode, language string) *setupCustomer {
	prober, err := dnsprobe.New(dnsprobe.Config{
		Resolvers:       []netip.AddrPort{netip.MustParseAddrPort("192.0.2.100:53")},
		Exchange:        zones.exchange,
		AllowedNetworks: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")},
	})
	if err != nil {
		t.Fatal(err)
	}
	env := newTestEnv(t, func(c *apiserver.Config) { c.CustomerDNS = prober })
	env.SetDNSVerification(true)
	c := &setupCustomer{browser: newBrowser(env), dns: zones, domain: domain, mode: mode, language: language}
	added := servertest.Decode[api.AddDomainResult](env, env.MustDo(http.StatusCreated, "POST",
		"/v1/domains", fmt.Sprintf(`{"tenant":"acme","from":%q,"mode":%q}`, domain, mode)))
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"domain_connect_provider":"acme.example"}`)
	c.domainID, c.setupLink = added.ID, env.AddSetupLink(added.ID)
	env.Tokens["link"] = c.setupLink
	// Omit the DKIM records, because only a DNS check reveals whether a third party serves their
	// names.
	isDKIM := func(r api.Record) bool { return r.Purpose == api.PurposeDKIM }
	c.checkRecordPlacement("creation response", slices.DeleteFunc(slices.Clone(added.Records), isDKIM), "")
	return c
}

// checkRecordPlacement checks the zone and host of each record that a view shows against the
// customer's DNS. If zoneName is not empty, it must be the zone of the last record.
func (c *setupCustomer) checkRecordPlacement(view string, records []api.Record, zoneName string) {
	c.Helper()
	for _, r := range records {
		apex, host := c.dns.zoneAndHostFor(r.Name)
		if r.Status == api.RecordFound && r.Purpose == api.PurposeDKIM {
			// The customer does not need to add it again.
			continue
		}
		if r.Zone != apex || r.RelativeName != host {
			c.Errorf("%s: %s is placed at %s in zone %s, want %s in zone %s",
				view, r.Name, r.RelativeName, r.Zone, host, apex)
		}
	}
	if apex, _ := c.dns.zoneAndHostFor(records[len(records)-1].Name); zoneName != "" && zoneName != apex {
		c.Errorf("%s: zone = %s, want %s", view, zoneName, apex)
	}
}

// checkAllViews checks that every view places the records correctly, and returns the data of the
// setup page.
func (c *setupCustomer) checkAllViews() api.Setup {
	c.Helper()
	s := c.testEnv.GetSetup()
	c.checkRecordPlacement("setup page", s.Domain.Records, s.Zone)
	d := servertest.Decode[api.Domain](c.testEnv, c.MustDo(http.StatusOK, "GET", "/v1/domains/"+c.domainID, ""))
	c.checkRecordPlacement("domain", d.Records, "")
	for _, r := range d.Records {
		if p := d.ProblemOf(r); r.Fix == api.FixAdd && !strings.Contains(p.Text(), " "+r.RelativeName+",") {
			c.Errorf("advice = %q, want it to name the host %s", p.Text(), r.RelativeName)
		}
	}
	for _, format := range snippet.Formats {
		text := c.Snippet(c.domainID, format)
		if !strings.Contains(text, s.Zone) {
			c.Errorf("snippet in format %s does not name the zone %s:\n%s", format, s.Zone, text)
		}
		for _, r := range d.Records {
			if format == "text" && r.Status != api.RecordFound && !strings.Contains(text, ": "+r.RelativeName+"\n") {
				c.Errorf("text snippet does not name the host %s:\n%s", r.RelativeName, text)
			}
		}
	}
	return s
}

// followInstructions adds the records that the setup page shows until the page reports that setup
// is complete.
func (c *setupCustomer) followInstructions(proxied bool) {
	c.Helper()
	const maxAttempts = 4 // times that the customer reads the page
	for range maxAttempts {
		time.Sleep(time.Minute)
		c.SetTime(c.Now.Add(time.Minute))
		page := c.open("POST", "/s/"+c.setupLink+"/check?language="+c.language, nil)
		s := c.checkAllViews()
		if s.Domain.Status == api.StatusReady || s.Domain.Status == api.StatusWaiting {
			return
		}
		// This customer leaves out the DMARC record, for which mail does not wait.
		rows := slices.DeleteFunc(page.copyableRecords(), func(r [2]string) bool { return r[0] == s.DMARCRecordName })
		if len(rows) != len(s.Domain.Records) {
			c.Fatalf("page has %d records to copy, want %d:\n%s", len(rows), len(s.Domain.Records), page.mainText)
		}
		for i, r := range rows {
			zoneName := s.Domain.Records[i].Zone
			if !strings.Contains(page.mainText, zoneName) {
				c.Errorf("page does not show that %s belongs in zone %s:\n%s", r[0], zoneName, page.mainText)
			}
			if proxied {
				c.dns.add(zoneName, r[0], "A", "192.0.2.91")
			} else {
				c.dns.add(zoneName, r[0], s.Domain.Records[i].Type, strings.TrimSuffix(r[1], ".")+".")
			}
		}
		proxied = false
	}
	page := c.open("GET", "/s/"+c.setupLink+"?language="+c.language, nil)
	c.Errorf("setup is incomplete after following the instructions; the page shows:\n%s", page.mainText)
}

// copyableRecords returns the name and value of each record in the page's table.
func (p *htmlPage) copyableRecords() (list [][2]string) {
	for n := range p.root.Descendants() {
		if n.Data != "tr" || webuitest.Attr(n, "class") == "fix" {
			continue
		}
		var texts []string
		for child := range n.Descendants() {
			if text := webuitest.Attr(child, "data-copy"); text != "" {
				texts = append(texts, text)
			}
		}
		if len(texts) > 1 {
			list = append(list, [2]string{texts[0], texts[1]})
		}
	}
	return list
}
