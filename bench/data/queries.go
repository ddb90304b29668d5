//go:build lab

package main

import (
	"fmt"
	"os"
	"path/filepath"
)

// queryMix is the distribution of the queries that receivers of a platform's mail send.
var queryMix = [...]struct {
	kind    string
	percent int
}{{"dkim", 45}, {"spf", 25}, {"mx", 15}, {"click", 10}, {"dmarc", 3}, {"nx", 2}}

// activeKeyQueryFraction is the fraction of DKIM queries that ask for the active key. The rest ask
// for the standby key, which stands in for the retired key after a rotation.
const activeKeyQueryFraction = 0.8

// writeQueries writes the file "queries" for dnsperf. Each line has the form "name TYPE". Names
// that begin with "nx-" do not exist, and all others have records of the given type.
func (g *generator) writeQueries() error {
	var text []byte
	for range g.numQueries {
		text = fmt.Appendln(text, g.queryLine(g.random.IntN(len(g.domains)), g.randomQueryKind()))
	}
	return os.WriteFile(filepath.Join(g.outputDir, "queries"), text, 0o644)
}

// randomQueryKind returns a kind of query, drawn according to queryMix.
func (g *generator) randomQueryKind() string {
	n := g.random.IntN(100)
	for _, m := range queryMix {
		n -= m.percent
		if n < 0 {
			return m.kind
		}
	}
	panic("queryMix does not add up to 100 percent")
}

// queryLine returns a query of the given kind for the i'th domain, in the form "name TYPE".
func (g *generator) queryLine(i int, kind string) string {
	c := &g.domains[i]
	selector := c.selectors[0]
	if kind == "dkim" && g.random.Float64() >= activeKeyQueryFraction {
		selector = c.selectors[1]
	}
	owner := map[string]string{}
	if i < g.numCNAMEDomains {
		id := c.id.String()
		owner["dkim"] = selector + "." + id + ".dkim." + platformApex
		owner["spf"] = id + ".bounce." + platformApex
		owner["click"] = id + ".click." + platformApex
		owner["dmarc"] = id + ".dmarc." + platformApex
		owner["nx"] = fmt.Sprintf("nx-%x.%s.dkim.%s", g.random.Uint32(), id, platformApex)
	} else {
		z := delegatedZoneName(i - g.numCNAMEDomains)
		owner["dkim"] = selector + "._domainkey." + z
		owner["spf"] = z
		owner["click"] = "click." + z
		owner["dmarc"] = "_dmarc." + z
		owner["nx"] = fmt.Sprintf("nx-%x._domainkey.%s", g.random.Uint32(), z)
	}
	switch kind {
	case "mx":
		return owner["spf"] + " MX"
	case "click":
		if g.random.Float64() < 0.6 {
			return owner["click"] + " A"
		}
		return owner["click"] + " AAAA"
	}
	return owner[kind] + " TXT"
}
