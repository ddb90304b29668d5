package e2e

import (
	"bytes"
	"encoding/csv"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
)

//go:generate go test -run CustomersFile -update

// update makes [TestCustomersFileMatchesGenerator] rewrite testdata/customers.csv, which holds a
// thousand varied customers under .test and .example (RFC 2606). The output is deterministic.
var update = flag.Bool("update", false, "rewrite generated files in testdata")

const (
	customersFile       = "../../testdata/customers.csv"
	numFixtureCustomers = 1000
)

// A customerRow is one row of testdata/customers.csv.
type customerRow struct{ tenant, domain, mode, pool string }

func TestCustomersFileMatchesGenerator(t *testing.T) {
	want := customersCSV(t, generateCustomers())
	if *update {
		if err := os.WriteFile(customersFile, want, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(customersFile)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want) {
		t.Fatalf("%s differs from the generator's output; run go generate ./... and review the diff",
			customersFile)
	}
}

func TestGeneratedCustomersAreVaried(t *testing.T) {
	rows := generateCustomers()
	if len(rows) != numFixtureCustomers {
		t.Errorf("generated %d customers, want %d", len(rows), numFixtureCustomers)
	}
	count := map[string]int{}
	domains := map[string]bool{}
	perTenant := map[string]int{}
	for _, c := range rows {
		if domains[c.domain] {
			t.Errorf("domain %s appears twice, want once", c.domain)
		}
		domains[c.domain] = true
		perTenant[c.tenant]++
		count[c.mode]++
		count["pool "+c.pool]++
		labels := strings.Split(c.domain, ".")
		if tld := labels[len(labels)-1]; tld != "test" && tld != "example" {
			t.Errorf("domain %s is not under .test or .example", c.domain)
		}
		// A selector is the longest prefix that authd adds to a domain.
		if len("k-ed1-abcdef._domainkey."+c.domain) > 253 {
			t.Errorf("domain %s exceeds 253 bytes with a selector", c.domain)
		}
		longest := 0
		for _, l := range labels {
			longest = max(longest, len(l))
		}
		count["longest label"] += btoi(longest == 63)
		count["deep"] += btoi(len(labels) >= 7)
		count["idn"] += btoi(strings.Contains(c.domain, "xn--"))
		count["hyphens"] += btoi(strings.Contains(strings.ReplaceAll(c.domain, "xn--", ""), "-"))
		count["digits first"] += btoi(c.domain[0] >= '0' && c.domain[0] <= '9')
		count["very long"] += btoi(len(c.domain) > 180)
	}
	for _, n := range perTenant {
		count["several domains"] += btoi(n > 1)
	}
	for category, wantMin := range map[string]int{
		"delegated": 400, "cname": 300, "pool default": 500, "pool bulk": 200, "longest label": 10, "deep": 20,
		"idn": 50, "hyphens": 100, "digits first": 10, "very long": 5, "several domains": 50,
	} {
		if count[category] < wantMin {
			t.Errorf("%s: got %d, want at least %d", category, count[category], wantMin)
		}
	}
}

func btoi(b bool) int {
	if b {
		return 1
	}
	return 0
}

func customersCSV(t *testing.T, customers []customerRow) []byte {
	t.Helper()
	var b bytes.Buffer
	w := csv.NewWriter(&b)
	rows := [][]string{{"tenant", "domain", "mode", "pool"}}
	for _, c := range customers {
		rows = append(rows, []string{c.tenant, c.domain, c.mode, c.pool})
	}
	if err := w.WriteAll(rows); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// These words make up the generated domain names.
var (
	companyNameWords = []string{
		"acorn", "amber", "arrow", "aspen", "basil", "beacon", "birch", "bloom", "bramble", "brook", "cedar", "clover",
		"copper", "coral", "crane", "dahlia", "delta", "ember", "falcon", "fern", "flint", "garnet", "ginger", "harbor",
		"hazel", "heron", "indigo", "iris", "ivory", "jasper",
		"juniper", "kestrel", "lantern", "larch", "lilac", "linden",
		"lotus", "maple", "marble", "meadow", "nectar", "north", "oak", "olive", "opal", "orchid", "otter", "pebble",
		"pine", "plum", "quartz", "raven", "reed", "river", "rowan", "saffron", "sage", "sorrel", "spruce", "swift",
		"thistle", "tulip", "umber", "violet", "walnut", "willow", "winter", "yarrow", "zephyr",
	}
	industryNameWords = []string{
		"bakery", "bikes", "books", "clinic", "coffee", "dental", "design", "events", "farms", "fitness", "foods",
		"games", "health", "homes", "hotel", "insurance", "lab", "law", "legal", "logistics", "media", "motors",
		"music", "news", "optics", "press", "shop", "sports", "studio",
		"supply", "tickets", "tools", "toys", "travel", "yoga",
	}
	// idnLabels are A-labels of real words in several scripts (RFC 5890, section 2.3.2.1).
	idnLabels = []string{
		"xn--bcher-kva", "xn--mnchen-3ya", "xn--caf-dma", "xn--strae-oqa", "xn--fiqs8s", "xn--e1afmkfd", "xn--r8jz45g",
		"xn--hxajbheg2az3al", "xn--zckzah", "xn--kgbechtv", "xn--hgbk6aj7f53bba", "xn--11b5bs3a9aj6g", "xn--9t4b11yi5a",
	}
	// sendingSubdomainLabels are typical subdomains from which customers send mail.
	sendingSubdomainLabels = []string{"send", "mail", "em", "e", "news", "mailer",
		"mktg", "post", "hello", "notify", "team-mail", "m1", "go", "bounce", "click"}
)

// generateCustomers deterministically generates the rows of testdata/customers.csv.
func generateCustomers() []customerRow {
	r := rand.New(rand.NewPCG(20261121, 1000)) // arbitrary, but the committed file depends on it
	used := map[string]bool{}
	var rows []customerRow
	for i := 0; len(rows) < numFixtureCustomers; i++ {
		base := randomCompanyDomain(r, i)
		if used[base] {
			continue
		}
		used[base] = true
		tenant := fmt.Sprintf("t%04d", i)
		if i%3 == 0 {
			// Some platforms derive tenant IDs from a name.
			tenant = strings.NewReplacer(".", "-", "xn--", "idn-").Replace(base[:min(len(base), 30)])
			tenant = strings.Trim(tenant, "-") + fmt.Sprintf("-%d", i)
		}
		for _, domain := range randomSendingDomains(r, base, i) {
			if len(rows) < numFixtureCustomers {
				rows = append(rows, customerRow{tenant, domain.name, domain.mode,
					pickRandom(r, "default", "default", "default", "bulk", "bulk")})
			}
		}
	}
	// In real import files, a tenant's domains are not adjacent.
	r.Shuffle(len(rows), func(i, j int) { rows[i], rows[j] = rows[j], rows[i] })
	return rows
}

func pickRandom(r *rand.Rand, choices ...string) string { return choices[r.IntN(len(choices))] }

// randomCompanyDomain returns a registrable domain for customer i.
func randomCompanyDomain(r *rand.Rand, i int) string {
	tld := pickRandom(r, "test", "example")
	name := pickRandom(r, companyNameWords...) + pickRandom(r, "", "-", "") + pickRandom(r, industryNameWords...)
	switch i % 25 {
	case 13:
		name = pickRandom(r, idnLabels...)
	case 5:
		name = fmt.Sprintf("%d%s", r.IntN(900)+100, name)
	case 7:
		name = name + "-" + pickRandom(r, industryNameWords...) + "-and-" + pickRandom(r, industryNameWords...)
	case 9:
		name = pickRandom(r, "a", "b", "q", "x", "z") + fmt.Sprint(i)
	case 11: // maximum label length (RFC 1035, section 2.3.4)
		name = maxLengthLabel(r, i)
	}
	return name + "." + tld
}

func maxLengthLabel(r *rand.Rand, i int) string {
	const maxLabel = 63
	label := fmt.Sprintf("the-%s-%s-company-number-%d-of-",
		pickRandom(r, companyNameWords...), pickRandom(r, industryNameWords...), i)
	for len(label) < maxLabel {
		label += pickRandom(r, companyNameWords...)
	}
	label = label[:maxLabel]
	return strings.TrimSuffix(label, "-") + strings.Repeat("x", maxLabel-len(strings.TrimSuffix(label, "-")))
}

type sendingDomain struct{ name, mode string }

// randomSendingDomains returns the domains at or below base from which customer i sends mail. Most
// customers have one.
func randomSendingDomains(r *rand.Rand, base string, i int) []sendingDomain {
	switch {
	case i%13 == 3: // an internationalized brand
		return []sendingDomain{{pickRandom(r, idnLabels...) + "." + base, pickRandom(r, "delegated", "cname")}}
	case i%30 == 17: // many labels
		return []sendingDomain{
			{"a.b.eu-west.prod.mail." + pickRandom(r, sendingSubdomainLabels...) + "." + base, "delegated"},
		}
	case i%90 == 23: // close to the maximum name length
		return []sendingDomain{
			{maxLengthLabel(r, i) + "." + maxLengthLabel(r, i+1) + "." +
				strings.TrimRight(maxLengthLabel(r, i+2)[:40], "-") + "." + base, pickRandom(r, "delegated", "cname")},
		}
	case i%12 == 2: // several brands or regions
		var domains []sendingDomain
		labels := slices.Clone(sendingSubdomainLabels)
		r.Shuffle(len(labels), func(a, b int) { labels[a], labels[b] = labels[b], labels[a] })
		for _, l := range labels[:2+r.IntN(4)] {
			domains = append(domains, sendingDomain{l + "." + base, pickRandom(r, "delegated", "delegated", "cname")})
		}
		return append(domains, sendingDomain{base, "cname"})
	case i%9 == 4: // the same customer in both modes
		return []sendingDomain{{pickRandom(r, sendingSubdomainLabels...) + "." + base, "delegated"}, {base, "cname"}}
	case r.IntN(100) < 55:
		return []sendingDomain{{pickRandom(r, sendingSubdomainLabels...) + "." + base, "delegated"}}
	default:
		return []sendingDomain{{base, "cname"}}
	}
}
