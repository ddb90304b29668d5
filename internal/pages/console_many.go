package pages

import (
	"bytes"
	"context"
	"encoding/csv"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/internal/i18n"
)

// What staff do with all domains of a list.

// maxSaved bounds the domains in a file, and checkTime how long a page waits for DNS checks of all its domains.
const (
	maxSaved  = 20_000
	checkTime = 20 * time.Second
	// maxLinks is how many set-up links are made at once. Each is a change, so that the audit has it.
	maxLinks = 5_000
)

// forMany does one thing with all domains that a list shows.
func (v *visit) forMany() error {
	if !v.helps() {
		return &api.Problem{Status: http.StatusForbidden, Code: api.CodeForbidden}
	}
	switch do := v.r.PostFormValue("do"); do {
	case "links":
		return v.saveDomains()
	case "check":
		list, err := v.DomainPage(v.ctx, v.wantedDomains(), v.r.URL.Query().Get("cursor"), listLength)
		if err != nil {
			return err
		}
		v.checkAll(list.Items)
		return v.domains()
	default:
		return badQuery("action", do)
	}
}

// checkAll checks the customers' DNS now, a few at a time. It begins with the domains whose last check is oldest. So the
// next try goes on where this one had to stop.
func (v *visit) checkAll(list []api.Domain) {
	list = slices.DeleteFunc(list, func(d api.Domain) bool { return d.Mail != nil && d.Mail.Unchecked })
	if len(list) == 0 {
		v.showResult(false, "authd does not check the DNS of these domains.")
		return
	}
	ctx, cancel := context.WithTimeout(v.ctx, checkTime)
	defer cancel()
	slices.SortStableFunc(list, func(a, b api.Domain) int { return checkedAt(&a).Compare(checkedAt(&b)) })
	seen, failed := make([]api.Verification, len(list)), make([]error, len(list))
	var all sync.WaitGroup
	turns := make(chan struct{}, 8)
	for i, d := range list {
		turns <- struct{}{}
		all.Go(func() {
			defer func() { <-turns }()
			seen[i], failed[i] = v.VerifyDomain(ctx, d.ID)
		})
	}
	all.Wait()
	complete, silent := 0, 0
	var left []string
	for i := range list {
		switch {
		case api.HasCode(failed[i], api.CodeUnasked):
			silent++
		case failed[i] != nil:
			left = append(left, list[i].Domain)
		case seen[i].Complete:
			complete++
		}
	}
	summary := "authd checked the DNS of " + i18n.Count(len(list)-len(left), "domain") + ". " + i18n.Number(complete) + " of them " + either(complete == 1, "has", "have") + " all records."
	if silent > 0 {
		summary += " The name servers of " + i18n.Number(silent) + " did not answer."
	}
	v.showResult(complete == len(list), summary)
	if len(left) > 0 {
		v.frame.Alert = "authd asks only so many questions at once. Check again in a minute: it continues with " + some(left) + "."
	}
}

// checkedAt is when authd last checked a domain's DNS. If it found all records, nobody remembers that: such a domain comes last.
func checkedAt(d *api.Domain) time.Time {
	switch {
	case d.DNSCheck != nil && d.DNSCheck.At != nil:
		return *d.DNSCheck.At
	case d.State == "verified":
		return time.Unix(1<<40, 0)
	}
	return time.Time{}
}

// some names a few of many.
func some(names []string) string {
	if len(names) > 4 {
		names = append(slices.Clone(names[:3]), i18n.Number(len(names)-3)+" others")
	}
	return listOf(names)
}

// linksFor makes a set-up link for each domain, a few at a time.
func (v *visit) linksFor(list []api.Domain) (links []string, err error) {
	// Not every writer (a test's) has deadlines to extend.
	_ = http.NewResponseController(v.w).SetWriteDeadline(time.Now().Add(importTime))
	links = make([]string, len(list))
	var all errgroup.Group
	all.SetLimit(16)
	for i := range list {
		if list[i].State == "leaving" {
			continue
		}
		all.Go(func() error {
			link, err := v.newLink(&list[i])
			links[i] = link.URL
			return err
		})
	}
	return links, all.Wait()
}

// saveDomains sends the whole list as a file for spreadsheets. A form for it also makes a set-up link for each domain.
func (v *visit) saveDomains() error {
	withLinks, most := v.r.Method == http.MethodPost, maxSaved
	if withLinks {
		most = maxLinks
	}
	list, err := first(v.Client.Domains(v.ctx, v.wantedDomains()), most+1)
	if err != nil {
		return err
	}
	if len(list) > most {
		return &api.Problem{Status: http.StatusUnprocessableEntity, Code: api.CodeInvalid, Detail: "this list has more than " + i18n.Count(most, "domain") + ": choose a shorter one, such as that of one tenant, or use the API"}
	}
	var links []string
	if withLinks {
		if links, err = v.linksFor(list); err != nil {
			return err
		}
	}
	var out bytes.Buffer
	w := csv.NewWriter(&out)
	columns := []string{"domain", "tenant", "pool", "mode", "#state", "#customer_must_change", "#added", "#id", "#what_is_wrong"} // an import skips those with #
	if withLinks {
		columns = append(columns, "#link")
	}
	_ = w.Write(columns)
	for i := range list {
		d := &list[i]
		row := []string{d.Domain, d.Tenant, d.Pool, d.Mode, d.State, either(d.Mistaken, "yes", "no"), iso(d.CreatedAt), d.ID, troubleWith(d, v.now)}
		if withLinks {
			row = append(row, links[i])
		}
		_ = w.Write(row)
	}
	w.Flush() // into memory, so nothing fails
	v.w.Header().Set("Content-Type", "text/csv; charset=utf-8")
	v.w.Header().Set("Content-Disposition", `attachment; filename="domains.csv"`)
	_, _ = v.w.Write(out.Bytes()) // the browser is gone
	return nil
}
