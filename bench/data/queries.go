//go:build lab

package main

import (
	"bufio"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"sort"
	"strings"
)

// queryMix is the distribution of the queries that receivers of a platform's mail send.
var queryMix = [...]struct {
	kind    string
	percent int
}{{"dkim", 45}, {"spf", 25}, {"mx", 15}, {"click", 10}, {"dmarc", 3}, {"nx", 2}}

// activeKeyQueryFraction is the fraction of DKIM queries that ask for the active key. The rest ask
// for the standby key, which stands in for the retired key after a rotation.
const activeKeyQueryFraction = 0.8

// writeQueryFiles writes one query file per workload. Each line has the form "name TYPE". Names
// that begin with "nx-" do not exist, and all others have records of the given type.
func (g *generator) writeQueryFiles() error {
	if err := os.MkdirAll(filepath.Join(g.outputDir, "q"), 0o755); err != nil {
		return err
	}
	total := len(g.domains)
	uniform := func() int { return g.random.IntN(total) }
	zipfian := g.newZipfSampler(total)
	victim := delegatedZoneName(0)
	files := []struct {
		name string
		next func() string
	}{
		{"uniform", func() string { return g.queryLine(uniform(), g.randomQueryKind()) }},
		{"zipf", func() string { return g.queryLine(zipfian(), g.randomQueryKind()) }},
		{"txt", func() string { return g.queryLine(uniform(), "active") }},
		{"case", func() string { return g.randomizeCase(g.queryLine(uniform(), g.randomQueryKind())) }},
		// This workload is a random-subdomain attack on one tenant's zone.
		{"nx", func() string { return fmt.Sprintf("nx-%x.%s A", g.random.Uint64(), victim) }},
		{"cname", func() string { return g.queryLine(g.random.IntN(g.numCNAMEDomains), g.randomQueryKind()) }},
		{"deleg", func() string {
			return g.queryLine(g.numCNAMEDomains+g.random.IntN(g.numDelegatedDomains), g.randomQueryKind())
		}},
	}
	for _, f := range files {
		if err := g.writeWorkloadQueries(f.name, f.next); err != nil {
			return err
		}
	}
	// A server has finished loading once it answers for the first and last domain of each mode.
	boundaries := []int{0, g.numCNAMEDomains - 1, g.numCNAMEDomains, total - 1}
	pos := 0
	return g.writeQueryFile("ready", len(boundaries), func() string {
		pos++
		return g.queryLine(boundaries[pos-1], "active")
	})
}

func (g *generator) writeWorkloadQueries(name string, next func() string) error {
	return g.writeQueryFile(name, g.numQueries, next)
}

func (g *generator) writeQueryFile(name string, count int, next func() string) error {
	f, err := os.Create(filepath.Join(g.outputDir, "q", name+".q"))
	if err != nil {
		return err
	}
	defer f.Close()
	out := bufio.NewWriterSize(f, 1<<20)
	for range count {
		fmt.Fprintln(out, next())
	}
	return errors.Join(out.Flush(), f.Close())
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

// newZipfSampler returns a function that draws domain indexes with a probability proportional to
// 1/rank. Ranks are assigned at random.
func (g *generator) newZipfSampler(total int) func() int {
	byRank := g.random.Perm(total)
	cumulative := make([]float64, total)
	sum := 0.0
	for i := range cumulative {
		sum += 1 / float64(i+1)
		cumulative[i] = sum
	}
	return func() int {
		pos := sort.SearchFloat64s(cumulative, math.Nextafter(g.random.Float64()*sum, 0))
		return byRank[min(pos, total-1)]
	}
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
	case "active":
		return owner["dkim"] + " TXT"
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

// randomizeCase randomizes the case of each letter in the query's name (0x20 encoding).
func (g *generator) randomizeCase(query string) string {
	owner, qtype, _ := strings.Cut(query, " ")
	b := []byte(owner)
	start := 0
	if strings.HasPrefix(owner, "nx-") {
		start = 3 // the load generator recognizes nonexistent names by this prefix
	}
	for i := start; i < len(b); i++ {
		if c := b[i] | 0x20; c >= 'a' && c <= 'z' && g.random.IntN(2) == 0 {
			b[i] ^= 0x20
		}
	}
	return string(b) + " " + qtype
}
