package console

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/testenv"
	"authd/internal/web/snippet"
)

func (c *setupCustomer) collectReports() {
	c.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"dmarc_report_host":"reports.p-dns.test"}`)
}

func (c *setupCustomer) download(format string) string {
	return c.open("GET", "/s/"+c.setupLink+"/steps.txt?format="+format, nil).source
}

// listedEntries returns the records that the page lists for a zone with the given entries.
func (c *setupCustomer) listedEntries(entries ...panelEntry) (list []panelEntry) {
	page := c.publishAndCheck(entries)
	for _, row := range page.recordRows() {
		list = append(list, row.panelEntry)
	}
	return list
}

// finish publishes entries, and returns the page once caches and the first key are no obstacle.
func (c *setupCustomer) finish(entries []panelEntry) htmlPage {
	c.publishAndCheck(entries)
	c.AdvanceTime(2 * time.Hour)
	c.RunKeyJobs()
	return c.publishAndCheck(entries)
}

func newEntry(rrType, name, value string) panelEntry {
	name = strings.TrimSuffix(strings.TrimSuffix(name, "."), "."+mistakenZone)
	return panelEntry{rrType, name, strings.TrimSuffix(strings.Trim(value, `"`), ".")}
}

var (
	stepPattern    = regexp.MustCompile(`Type: (.+)\n +Name: (.+)\n +Value: (.+)`)
	mustGoPattern  = regexp.MustCompile(`must go first: (\S+) (\S+) (.+)`)
	addressPattern = regexp.MustCompile(`^[a-z0-9.-]+$`)
)

// entriesOf returns the records of a download, as the program for its format reads them.
func entriesOf(t *testing.T, format, text string) (list []panelEntry) {
	switch format {
	case "text":
		for _, m := range stepPattern.FindAllStringSubmatch(text, -1) {
			list = append(list, newEntry(m[1], m[2], m[3]))
		}
		return list
	case "zone":
		parser := dns.NewZoneParser(strings.NewReader(text), "", "")
		for rr, ok := parser.Next(); ok; rr, ok = parser.Next() {
			h := rr.Header()
			list = append(list, newEntry(dns.TypeToString[h.Rrtype], h.Name, strings.TrimPrefix(rr.String(), h.String())))
		}
		if err := parser.Err(); err != nil {
			t.Fatalf("parse zone file: %v in:\n%s", err, text)
		}
		return list
	}
	file, diags := hclsyntax.ParseConfig([]byte(text), "records.tf", hcl.InitialPos)
	if diags.HasErrors() {
		t.Fatalf("parse Terraform: %s in:\n%s", diags, text)
	}
	for _, block := range file.Body.(*hclsyntax.Body).Blocks[1:] {
		texts := map[string][]string{}
		for _, name := range []string{"type", "name", "content", "records"} {
			if a, ok := block.Body.Attributes[name]; ok {
				v, _ := a.Expr.Value(nil)
				if !v.CanIterateElements() {
					texts[name] = []string{v.AsString()}
					continue
				}
				for _, element := range v.AsValueSlice() {
					texts[name] = append(texts[name], element.AsString())
				}
			}
		}
		for _, value := range append(texts["content"], texts["records"]...) {
			list = append(list, newEntry(texts["type"][0], texts["name"][0], value))
		}
	}
	return list
}

// applyDownload takes the records out of entries that the download says must go, and adds its own.
func applyDownload(t *testing.T, entries []panelEntry, format, text string) []panelEntry {
	for _, m := range mustGoPattern.FindAllStringSubmatch(text, -1) {
		old := newEntry(m[2], m[1], m[3])
		if !slices.Contains(entries, old) {
			t.Errorf("the download says that %q must go, but the zone has %q", old, entries)
		}
		entries = slices.DeleteFunc(entries, func(e panelEntry) bool { return e == old })
	}
	for _, e := range entriesOf(t, format, text) {
		if !slices.Contains(entries, e) {
			entries = append(entries, e)
		}
	}
	return entries
}

// A customer enters the records with random mistakes, or still has those of an earlier account. They
// then apply one download, once, and must be done.
func TestEveryDownloadFinishesSetup(t *testing.T) {
	ownPolicy := panelEntry{"TXT", "_dmarc", "v=DMARC1; p=reject"}
	for seed := range testenv.Size(16, 400) {
		format := snippet.Formats[seed%len(snippet.Formats)]
		t.Run(fmt.Sprint(format, seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				random := rand.New(rand.NewPCG(uint64(seed), 0))
				mode := []string{"cname", "delegated"}[random.IntN(2)]
				c := newSetupCustomer(t, customerZones{mistakenZone: ""}, mistakenZone, mode, "en")
				if random.IntN(3) > 0 {
					c.collectReports()
				}
				var entries []panelEntry
				hasOwnPolicy, hasReturned := random.IntN(4) == 0, random.IntN(4) == 0
				if hasOwnPolicy {
					entries = append(entries, ownPolicy)
				}
				right := c.listedEntries(entries...)
				for i, e := range right {
					isName := addressPattern.MatchString(e.value)
					if hasReturned {
						e.value = strings.Replace(e.value, c.domainID, "5yga6p4qinol7qu4nyp72ou2bu", 1)
					}
					for range random.IntN(3) {
						// A mistyped policy of the customer's own is not ours to replace.
						if m := commonMistakes[random.IntN(len(commonMistakes))]; isName && !hasReturned && e.name != "" {
							m.apply(&e, right[(i+1)%2].value)
						}
					}
					if e.name != "" && !slices.Contains(entries, e) {
						entries = append(entries, e)
					}
				}
				before := slices.Clone(entries)
				c.publishAndCheck(entries)
				text := c.download(format)
				entries = applyDownload(t, entries, format, text)

				page := c.finish(entries)
				policies := slices.DeleteFunc(slices.Clone(entries), func(e panelEntry) bool { return e.name != "_dmarc" })
				if !strings.Contains(page.mainText, "All set") || len(policies) != 1 || hasOwnPolicy != (policies[0] == ownPolicy) {
					t.Fatalf("the zone had %q, and the download is:\n%s\nThe policies are then %q, and the page says:\n%s",
						before, text, policies, page.mainText)
				}
				// Terraform deletes what a later file lacks.
				kept := entriesOf(t, format, c.download(format))
				if listed := c.listedEntries(entries...); !slices.Equal(kept, listed) || slices.Contains(kept, policies[0]) == hasOwnPolicy {
					t.Errorf("with the policy %q, the next download has %q, and the page %q", policies[0], kept, listed)
				}
			})
		})
	}
}

func TestMistakesInDMARCRecordAreNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSetupCustomer(t, customerZones{mistakenZone: ""}, mistakenZone, "cname", "en")
		c.collectReports()
		right := c.listedEntries()
		last := len(right) - 1
		for _, m := range commonMistakes {
			if !slices.Contains([]string{"zone twice", "zone appended", "end cut off", "cut off in the ID", "TXT"}, m.name) {
				continue
			}
			entries := slices.Clone(right)
			m.apply(&entries[last], "")
			page := c.finish(entries)
			rows := page.recordRows()
			row := rows[len(rows)-1]
			row.value = strings.TrimSuffix(row.value, ".")
			if row != (pageRow{right[last], m.status}) || !strings.Contains(page.mainText, "Still to do: 1") {
				t.Errorf("%s: the last row is %q, want %q for %q:\n%s", m.name, row, m.status, right[last], page.mainText)
			}
		}
		page := c.finish(right)
		if rows := page.recordRows(); rows[len(rows)-1] != (pageRow{right[last], "Found"}) {
			t.Errorf("the finished page lists %q, want the DMARC record as found", rows)
		}
		if d := c.GetDomainAs("app", c.domainID); len(d.Records) != last || d.HasProblem("dmarc_offer_accepted") {
			t.Errorf("the application gets the records %v and the problems %v, want neither to have the DMARC record", d.Records, d.Problems)
		}
		if got := c.listedEntries(right[:last]...); !slices.Equal(got, right) {
			t.Errorf("after the loss of our record, the page lists %q, want %q", got, right)
		}
	})
}

func TestLostPolicyIsNotReplacedByWeakerOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSetupCustomer(t, customerZones{mistakenZone: ""}, mistakenZone, "cname", "en")
		offered := c.listedEntries()
		required := offered[:len(offered)-1]
		c.finish(offered)
		c.finish(append(slices.Clone(required), panelEntry{"TXT", "_dmarc", "v=DMARC1; p=reject"}))
		for range 2 {
			texts := []string{c.finish(required).mainText}
			for _, format := range snippet.Formats {
				texts = append(texts, c.download(format))
			}
			for _, text := range texts {
				if !strings.Contains(text, "Restore the record _dmarc") || strings.Contains(text, "p=none") || strings.Contains(text, ".dmarc.") {
					t.Errorf("want the advice to restore the policy, and no other record:\n%s", text)
				}
			}
			c.collectReports()
		}
	})
}

func TestPageAsksForSecondDKIMRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSetupCustomer(t, customerZones{mistakenZone: ""}, mistakenZone, "cname", "en")
		right := c.listedEntries()
		for n := range 3 {
			text := c.publishAndCheck(right[:n]).mainText
			if got := strings.Contains(text, "waits for a second DKIM record"); got != (n == 1) {
				t.Errorf("with %d DKIM records, the page asks for a second: %t:\n%s", n, got, text)
			}
		}
	})
}

func TestDeletedRecordIsNotOnItsWay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newSetupCustomer(t, customerZones{mistakenZone: ""}, mistakenZone, string(api.ModeCNAME), "en")
		right := c.listedEntries()
		c.publishAndCheck(right)
		returned := fmt.Sprintf("/s/%s?returned=%d", c.setupLink, c.Now.Unix())
		if page := c.open("GET", returned, nil); page.path != "/s/"+c.setupLink {
			t.Errorf("with all records, the page stays at %s", page.path)
		}
		c.publishAndCheck(slices.Delete(right, 3, 4))
		c.wantText(returned, "Not there yet")
	})
}
