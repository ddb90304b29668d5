package dnscheck_test

import (
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/state"
	"authd/state/health"
	"authd/zone"
)

// A customer is one generated case of [TestDifferential].
type customer struct {
	*simulation
	seed       int
	rand       *rand.Rand
	apex, host string // the customer's zone and the domain, without a trailing dot
	from       string // the domain of the From address
	records    string // the zone's text
	keyZone    string // the text of a separate zone at _domainkey, or ""

	isSigned      bool
	badSignatures string // the start of the owner names whose signatures have expired, or ""
	lacksNSEC     bool
	hasDMARCTypo  bool
	hasNameInUse  bool // the bounce host has other records

	hasCopies     bool   // the customer copied the records of a wildcard
	forgottenCopy string // the record that the customer left out, or ""

	answersBefore map[dns.Question]string
	warned        []string // names about which authd warned; "*.x" stands for all below x
	check         health.Check
}

func (c *customer) pick(choices ...string) string { return choices[c.rand.IntN(len(choices))] }
func (c *customer) oneIn(n int) bool              { return c.rand.IntN(n) == 0 }

// add adds records, each given as type and value, at a name without a trailing dot.
func (c *customer) add(owner string, records ...string) {
	for _, r := range records {
		if c.keyZone != "" && strings.HasSuffix(owner, "._domainkey."+c.host) {
			c.keyZone += owner + ". " + r + "\n"
		} else {
			c.records += owner + ". " + r + "\n"
		}
	}
}

// txt returns the type and value of a TXT record, split into short strings.
func txt(text string) string {
	record := "TXT"
	for part := range slices.Chunk([]byte(text), 200) {
		record += " " + strconv.Quote(string(part))
	}
	return record
}

// newCustomer generates the zone of a customer who has not added authd's records yet.
func newCustomer(t *testing.T, seed int) *customer {
	apex := fmt.Sprintf("c%d.test", seed)
	c := &customer{
		simulation: newSimulation(apex),
		seed:       seed,
		rand:       rand.New(rand.NewPCG(uint64(seed), 1)),
		apex:       apex,
	}
	c.host = c.pick("", "shop.", "shop.", "shop.eu.") + apex
	c.from = c.pick(c.host, apex, "news."+c.host)
	mode := "cname"
	if c.host != apex && c.oneIn(3) {
		mode = "delegated"
	}
	pool := [...]string{"default", "relay"}[seed%2] // both authorize the same addresses
	// The receivers need a signature to judge, even where the records are wrong.
	if err := c.addDomain([]string{c.host, mode, "shop", "pool", pool, "from", c.from, "key", "rsa"}); err != nil {
		t.Fatal(err)
	}
	c.isSigned = c.oneIn(3)
	c.add(apex, "NS ns.test.", "MX 10 mail")
	c.add("mail."+apex, "A 192.0.2.25")
	switch c.rand.IntN(6) {
	case 0:
		c.add("*."+apex, "A 192.0.2.99", "MX 10 mail")
	case 1:
		c.add("*."+apex, "CNAME mail")
	case 2:
		c.add(c.pick("*.", "*.eu.", "*.shop.")+apex, c.pick("A 192.0.2.99", txt("v=spf1 -all")))
	}
	if c.oneIn(4) {
		c.add(c.pick("", "www.", "unguessable.")+c.host, c.pick("A 192.0.2.98", "MX 20 mail"))
	}
	if mode == "cname" && c.oneIn(12) {
		c.hasNameInUse = true
		c.add("letters-bounce."+c.host, c.pick("A 192.0.2.97", "MX 30 mail", "CNAME ns.test."))
	}
	if mode == "cname" && c.oneIn(12) {
		c.add("_domainkey."+c.host, "NS ns.test.")
		c.keyZone = "@ NS ns.test.\n"
	}
	c.addDMARC()
	return c
}

// addDMARC generates only records on which RFC 7489 and RFC 9989 agree, because Mail::DMARC
// implements the former. Package mailauth tests the others.
func (c *customer) addDMARC() {
	valid := func() string {
		return txt(c.pick("v=DMARC1; p=reject", "v=DMARC1;p=none;",
			"v=DMARC1; p=Quarantine; future=1", "v=DMARC1; p=reject; aspf=s",
			"v=DMARC1; p=reject; adkim=s", "v=DMARC1 ; p = reject ; adkim = S",
			"v=DMARC1; p=none; sp=reject; ADKIM=s; pct=all"))
	}
	owner := "_dmarc." + c.apex
	switch c.rand.IntN(10) {
	case 0:
		return
	case 1, 2:
		c.hasDMARCTypo = true
		c.add(owner, txt(c.pick(`"v=DMARC1; p=reject; adkim=s"`,
			"v=DMARC1, p=reject, adkim=s", "v=DMARC1 p=reject", "v=DMARC; p=reject",
			"p=reject; v=DMARC1", "v=DMARC1; p=rejct; adkim=s",
			"v=DMARC1; p=reject adkim=s", " v=DMARC1; p=reject; adkim=s")))
		return
	case 3:
		c.hasDMARCTypo = true
		if c.oneIn(2) {
			c.add(owner+"."+c.apex, valid())
		} else {
			c.add(owner, valid(), txt("v=DMARC1; p=quarantine; adkim=s"))
		}
		return
	case 4:
		c.add(owner, "CNAME policy")
		c.add("policy."+c.apex, valid())
	case 5:
		c.add(owner, valid(), txt("verification=1"))
	default:
		c.add(owner, valid())
	}
	if c.from != c.apex && c.domain(0).Mode == zone.ModeCNAME && c.oneIn(3) {
		c.add("_dmarc."+c.from, valid())
	}
}

// addCopies adds the copies of a wildcard's records. It may forget an MX record, which leaves the
// set of names unchanged because the wildcard also has an address.
func (c *customer) addCopies(lines []string) {
	c.hasCopies = true
	for i, line := range lines {
		owner, _, isMX := strings.Cut(line, " MX ")
		if isMX && i == c.seed%len(lines) && c.domain(0).Mode == zone.ModeCNAME {
			c.forgottenCopy = line
			c.warned = append(c.warned, owner+"."+c.apex)
			continue
		}
		c.records += line + "\n"
	}
}

// addRecord adds one of authd's records in the given style, or makes a mistake.
func (c *customer) addRecord(r state.CustomerRecord, style string) {
	owner := r.Owner.Host()
	switch {
	case r.Type == "NS":
		c.add(owner, "NS "+r.Value)
	case c.oneIn(10): // forgotten
	case c.oneIn(20) && r.Type == "CNAME":
		c.add(owner, c.pick("CNAME "+strings.TrimSuffix(r.Value, "."), txt(r.Value)))
	case style == "chain":
		alias := fmt.Sprintf("alias%d.%s", r.Subject, c.apex)
		c.add(owner, "CNAME "+alias+".")
		c.add(alias, "CNAME "+strings.ToUpper(r.Value))
	case style == "wildcard" && r.Subject == health.KeyRecord(0):
		c.add("*._domainkey."+c.host, "CNAME "+r.Value)
	case style != "flatten" && style != "paste":
		c.add(owner, "CNAME "+r.Value)
	case r.Purpose == state.PurposeDKIM:
		text := r.Value
		if r.Type == "CNAME" {
			text, _ = c.domain(0).Answers.LookupTXT(r.Target)
		}
		if _, key, _ := strings.Cut(text, "p="); key != "" && style == "paste" {
			text = c.pick("p="+key, text+";",
				"v = DKIM1; h=sha1:sha256; s=email; t=s; n=note; p = "+key[:40]+" "+key[40:], text+"; future=1",
				text[:255], `"`+text+`"`, text+"; k=rsa", text+"; h=sha1",
				text+"; s=web", "v=DKIM1; k=ed25519; p="+key, "v=DKIM1;; p="+key,
				"v=DKIM1; k=RSA; p="+key, "v=dkim1; p="+key, "v=DKIM1 k=rsa; p="+key, "v=DKIM1; P="+key)
			if c.seed%3 != 0 {
				text = strings.NewReplacer("; t=s", "; t=y : s", "; future=1", "; t=y").Replace(text)
			}
		}
		c.add(owner, txt(text))
	case r.Purpose == state.PurposeBounce:
		c.add(owner, "MX 10 mx1.letters.test.")
		c.addBounceSPF(owner, style)
	default:
		c.add(owner, "A 192.0.2.80")
	}
}

// addBounceSPF adds the SPF record of a bounce host that is not an alias.
func (c *customer) addBounceSPF(owner, style string) {
	pool := c.domain(0).Pool + ".spf.letters.test"
	terms := "ip4:192.0.2.0/24 ~all"
	if style == "paste" {
		c.add("spf."+c.apex, txt("v=spf1 include:"+pool+" -all"))
		terms = c.pick("+include:"+pool+" ~all", "INCLUDE:"+pool+"  -all",
			"redirect="+pool, "include:spf."+c.apex, "ip4:192.0.0.0/16 ip4=x",
			"-all include:"+pool, "~include:"+pool, "include: "+pool,
			"include:"+pool+" ipv4:192.0.2.1", "ip4:192.0.2.0/25 -all",
			"include:mail."+c.apex+" include:"+pool,
			strings.Repeat("a:mail."+c.apex+" ", 9+c.rand.IntN(2))+"include:"+pool)
	}
	c.add(owner, txt("v=spf1 "+terms))
	switch c.rand.IntN(12) {
	case 0:
		c.add(owner, txt("v=spf1 mx -all"))
	case 1:
		for i := range 20 {
			c.add(owner, txt(fmt.Sprint("site-verification=", i)))
		}
	}
}

// zoneKey returns the DNSSEC key of the zone at apex. All zones have the same one.
func zoneKey(apex string) (*dns.DNSKEY, ed25519.PrivateKey) {
	private := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	return &dns.DNSKEY{
		Hdr:       dns.RR_Header{Name: apex, Rrtype: dns.TypeDNSKEY, Class: dns.ClassINET, Ttl: 3600},
		Flags:     257,
		Protocol:  3,
		Algorithm: dns.ED25519,
		PublicKey: base64.StdEncoding.EncodeToString(private[ed25519.SeedSize:]),
	}, private
}

// signZone returns a signed zone file, with the faults described at [customer]. Knot could sign it,
// but not incorrectly.
func signZone(t *testing.T, apex, text, badSignatures string, lacksNSEC bool) string {
	key, private := zoneKey(apex)
	text = "@ 3600 SOA ns.test. hostmaster.test. 1 3600 600 86400 300\n" + key.String() + "\n" + text
	sets := map[string]map[uint16][]dns.RR{}
	parser := dns.NewZoneParser(strings.NewReader(text), apex, "")
	for rr, ok := parser.Next(); ok; rr, ok = parser.Next() {
		h := rr.Header()
		if sets[h.Name] == nil {
			sets[h.Name] = map[uint16][]dns.RR{}
		}
		sets[h.Name][h.Rrtype] = append(sets[h.Name][h.Rrtype], rr)
	}
	if err := parser.Err(); err != nil {
		t.Fatal(err)
	}
	isCut := func(name string) bool { return name != apex && sets[name][dns.TypeNS] != nil }
	names := slices.DeleteFunc(slices.Collect(maps.Keys(sets)), func(name string) bool {
		return slices.ContainsFunc(dns.Split(name)[1:], func(i int) bool { return isCut(name[i:]) })
	})
	labels := func(name string) []string { l := dns.SplitDomainName(name); slices.Reverse(l); return l }
	slices.SortFunc(names, func(a, b string) int { return slices.Compare(labels(a), labels(b)) })
	var b strings.Builder
	for i, name := range names {
		types := append(slices.Collect(maps.Keys(sets[name])), dns.TypeRRSIG, dns.TypeNSEC)
		slices.Sort(types)
		if !lacksNSEC || !strings.Contains(name, "._domainkey.") {
			header := dns.RR_Header{Name: name, Rrtype: dns.TypeNSEC, Class: dns.ClassINET, Ttl: 300}
			nsec := &dns.NSEC{Hdr: header, NextDomain: names[(i+1)%len(names)], TypeBitMap: types}
			sets[name][dns.TypeNSEC] = []dns.RR{nsec}
			fmt.Fprintln(&b, nsec)
		}
		for rrType, set := range sets[name] {
			if isCut(name) && rrType != dns.TypeDS && rrType != dns.TypeNSEC {
				continue
			}
			const week = 7 * 24 * 3600
			now := uint32(time.Now().Unix())
			sig := &dns.RRSIG{
				Algorithm:  key.Algorithm,
				KeyTag:     key.KeyTag(),
				SignerName: apex,
				Inception:  now - 2*week,
				Expiration: now + week,
			}
			sig.Hdr.Ttl = set[0].Header().Ttl
			if badSignatures != "" && strings.HasPrefix(name, badSignatures) && rrType != dns.TypeNSEC {
				sig.Expiration = now - week
			}
			if err := sig.Sign(private, set); err != nil {
				t.Fatal(err)
			}
			fmt.Fprintln(&b, sig)
		}
	}
	return text + b.String()
}
