package console

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/html"

	"authd/api"
	"authd/internal/testenv"
	"authd/internal/web/webui/webuitest"
)

const mistakenZone = "boots.example"

// A panelEntry is a record as a customer entered it. It has no effect if its name is empty.
type panelEntry struct{ rrType, name, value string }

// A mistake is a common way to enter a record wrongly.
type mistake struct {
	name   string
	status string // what the page must say about a record that has only this mistake
	// apply changes e. It may use the value of another required record.
	apply func(e *panelEntry, otherValue string)
}

var commonMistakes = []mistake{
	{"zone twice", "Wrong name", func(e *panelEntry, _ string) { e.name += "." + mistakenZone }},
	{"no underscore", "Wrong name", func(e *panelEntry, _ string) { e.name = strings.Replace(e.name, "_", "", 1) }},
	{"swapped", "Wrong name", func(e *panelEntry, _ string) { e.name, e.value = e.value, e.name }},
	{"other value", "", func(e *panelEntry, other string) { e.value = other }},
	{"zone appended", "Wrong value", func(e *panelEntry, _ string) { e.value += "." + mistakenZone }},
	{"end cut off", "Wrong value", func(e *panelEntry, _ string) { e.value = e.value[:max(1, len(e.value)-3)] }},
	{"cut off in the ID", "Wrong value", func(e *panelEntry, _ string) { e.value = e.value[:min(len(e.value), 8)] }},
	{"mistyped ID", "Wrong value", func(e *panelEntry, _ string) {
		if b := []byte(e.value); len(b) > 20 {
			b[20] = 'a' + (b[20]+1)%26
			e.value = string(b)
		}
	}},
	{"TXT", "Wrong type", func(e *panelEntry, _ string) { e.rrType = "TXT" }},
	{"left out", "Not there yet", func(e *panelEntry, _ string) { e.name = "" }},
}

// A customer makes two mistakes, in one record or in two, and then does only what the page says.
func TestAdviceRepairsEveryPairOfMistakes(t *testing.T) {
	testenv.MarkSlow(t)
	for _, c := range []struct {
		domain, mode  string
		first, second int // the records with the mistakes
	}{
		{mistakenZone, "cname", 0, 0},
		{mistakenZone, "cname", 2, 0},
		{mistakenZone, "cname", 3, 1},
		{"send." + mistakenZone, "delegated", 1, 1},
		{"send." + mistakenZone, "delegated", 0, 1},
	} {
		for i, a := range commonMistakes {
			for _, b := range commonMistakes[i:] {
				t.Run(fmt.Sprintf("%s/%s in %d, %s in %d", c.mode, a.name, c.first, b.name, c.second), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						customer := newSetupCustomer(t, customerZones{mistakenZone: ""}, c.domain, c.mode, "en")
						customer.makeAndRepair([]int{c.first, c.second}, []mistake{a, b})
					})
				})
			}
		}
	}
}

// makeAndRepair enters the page's records, with each of the mistakes in the record at the same index
// of at, and follows the page until the setup is finished.
func (c *setupCustomer) makeAndRepair(at []int, mistakes []mistake) {
	var right []panelEntry
	var wantStatus []string // "" if several are right
	for _, r := range c.GetSetup().Domain.Records {
		right = append(right, panelEntry{r.Type, r.RelativeName, strings.TrimSuffix(r.Value, ".")})
		wantStatus = append(wantStatus, "Found")
	}
	entries := slices.Clone(right)
	for n, i := range at {
		before := entries[i]
		mistakes[n].apply(&entries[i], right[(i+1)%len(right)].value)
		switch {
		case entries[i] == before:
		case before == right[i]:
			wantStatus[i] = mistakes[n].status
		case entries[i].name == right[i].name+"."+mistakenZone:
			wantStatus[i] = "Wrong name" // whatever its value and type
		default:
			wantStatus[i] = ""
		}
	}
	// NS records share a name, so a mistake in one can hide the other.
	if c.mode == string(api.ModeDelegated) {
		if entries[0] == entries[1] {
			entries[1].name, wantStatus[1] = "", "" // the panel stores it once
		}
		isMistyped := func(status string) bool { return status == "Wrong value" || status == "Found" }
		if !isMistyped(wantStatus[0]) || !isMistyped(wantStatus[1]) {
			clear(wantStatus)
		}
	}
	// The zone has no DMARC record, so the page lists one after the others.
	entries, wantStatus = append(entries, panelEntry{}), append(wantStatus, "Not there yet")

	const maxRounds = 4
	for round := range maxRounds {
		page := c.publishAndCheck(entries)
		rows := page.recordRows()
		if strings.Contains(page.mainText, "earlier setup") {
			c.Errorf("with %q, the page blames an earlier setup:\n%s", entries, page.mainText)
		}
		download := c.open("GET", "/s/"+c.setupLink+"/steps.txt", nil).source
		for i, row := range rows {
			if round == 0 && wantStatus[i] != "" && row.status != wantStatus[i] {
				c.Errorf("with %q, record %d is %q, want %q:\n%s", entries, i, row.status, wantStatus[i], page.mainText)
			}
			if row.status != "Found" && !strings.Contains(download, "Value: "+row.value+"\n") {
				c.Errorf("with %q, the download lacks the value %s:\n%s", entries, row.value, download)
			}
		}
		if !slices.ContainsFunc(rows, func(r pageRow) bool { return r.status != "Found" }) && len(rows) > 0 {
			c.AdvanceTime(2 * time.Hour) // for caches, and the first key
			c.RunKeyJobs()
			if page := c.publishAndCheck(entries); !strings.Contains(page.mainText, "All set") {
				c.Errorf("with %q, all records are found, but the page says:\n%s", entries, page.mainText)
			}
			return
		}
		if len(rows) == 0 {
			c.Fatalf("with %q, the page shows no records:\n%s", entries, page.mainText)
		}
		for i, row := range rows {
			switch e := &entries[i]; row.status {
			case "Found":
			case "Not there yet":
				entries = append(entries, row.panelEntry)
			case "Wrong name":
				e.name = row.name
				if strings.Contains(page.mainText, "wrong way round") {
					e.value = row.value
				}
			case "Wrong value":
				e.value = row.value
			case "Wrong type":
				*e = row.panelEntry
			default:
				c.Fatalf("with %q, record %d is %q, and the page offers no repair:\n%s", entries, i, row.status, page.mainText)
			}
		}
	}
	c.Errorf("after all advice, the customer has %q, and reads:\n%s", entries, c.publishAndCheck(entries).mainText)
}

// publishAndCheck makes entries the customer's zone, and presses "Check now".
func (c *setupCustomer) publishAndCheck(entries []panelEntry) htmlPage {
	var lines []string
	for _, e := range entries {
		value := strings.TrimSuffix(e.value, ".") + "."
		if e.rrType == "TXT" {
			value = strconv.Quote(e.value)
		}
		if line := e.name + " " + e.rrType + " " + value; e.name != "" && !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
	}
	c.dns[mistakenZone] = strings.Join(lines, "\n")
	time.Sleep(time.Minute) // in simulated time, for the limits on checks
	c.AdvanceTime(time.Minute)
	return c.open("POST", "/s/"+c.setupLink+"/check", nil)
}

// A pageRow is a row of the setup page's table of records.
type pageRow struct {
	panelEntry
	status string
}

func (p *htmlPage) recordRows() (rows []pageRow) {
	withClass := func(prefix string, root *html.Node) []*html.Node {
		return webuitest.FindAll(root, func(n *html.Node) bool { return strings.HasPrefix(webuitest.Attr(n, "class"), prefix) })
	}
	types := withClass("type", p.root)
	for i, r := range p.copyableRecords() {
		status := withClass("state ", types[i].Parent)[0]
		rows = append(rows, pageRow{panelEntry{textContent(types[i]), r[0], r[1]}, textContent(status)})
	}
	return rows
}
