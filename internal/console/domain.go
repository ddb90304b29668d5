package console

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/webui"
)

// domainPage is all about one domain.
type domainPage struct {
	api.Domain
	Path                 string
	ExplainPath          string // the page that says why mail from it fails
	Badge                badge
	Summary              string
	ShowTXTKeys          bool
	VerificationDisabled bool   // authd does not look at the customer's DNS
	PoolPath             string // empty: the token may not see the pool
	Keys                 keyPicture
	RotationDays         int // for which a key signs
	Rows                 []recordRow
	Servers              []serverRow
	ServersCaveat        string // why Servers may lack some; empty: it has all
	Grants               []api.Grant
	Tenant               api.Tenant
	History              []change
	NumEvents            int
	CanEdit              bool // the token may change the domain
	CanSupport           bool // it may help the customer
	IsAdmin              bool
	CanRollBack          bool
	DangerLinks          []choice // changes that can stop mail, or that nobody can undo
}

type recordRow struct {
	api.Record
	Badge badge
}

// rowOf is a record as staff read it. One that is missing needs no advice: the row says what to add.
func rowOf(r api.Record) recordRow {
	if r.Type != "TXT" {
		r.Value, r.Answer = typed(r.Value), typed(r.Answer)
	}
	if r.Fix == "add" {
		r.Advice = ""
	}
	return recordRow{r, recordMark(&r)}
}

// serverRow is a mail server that has a key of the domain.
type serverRow struct {
	Name, Address string
	Selector      string
	FetchedAt     time.Time
	Badge         badge
	Note          string
}

// serversTime is how long the page waits for the nodes to say who fetched keys. A node that is off would
// hold it up for longer.
const serversTime = 700 * time.Millisecond

func (v *visit) domain() error { return v.showDomain(nil) }

// check does a DNS check now, and shows what it found.
func (v *visit) check() error {
	seen, err := v.VerifyDomain(v.ctx, v.r.PathValue("domain"))
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeUpstreamDNSFailure {
		v.frame.Alert = v.sentence(p.Detail)
		return v.showDomain(&api.Domain{DNSCheck: &api.DNSCheck{At: &v.now, UnreachableSince: &v.now}})
	}
	if err != nil {
		return err
	}
	v.showResult(seen.Complete, v.sentence(seen.Detail))
	return v.showDomain(&seen.Domain)
}

// showDomain shows a domain. seen has the records as a DNS check found them a moment ago.
func (v *visit) showDomain(seen *api.Domain) error {
	d, err := v.Domain(v.ctx, v.r.PathValue("domain"))
	if err != nil {
		return err
	}
	switch {
	case seen == nil:
	case silentSince(seen) == nil:
		d.Records, d.Notes = seen.Records, seen.Notes
	case silentSince(&d) == nil: // the leader has not checked yet
		d.DNSCheck = seen.DNSCheck
	}
	line, err := v.DomainTimeline(v.ctx, d.ID)
	if err != nil {
		return err
	}
	tenant, err := v.Client.Tenant(v.ctx, d.Tenant)
	if err != nil {
		return err
	}
	signs := (d.State == "verified" || d.State == "degraded") && !tenant.Suspended
	known := v.names()
	p := domainPage{
		Domain: d, Path: "/domains/" + d.ID, ExplainPath: explainPath(d.Domain, d.Tenant), Badge: stateOf(d), ShowTXTKeys: d.UsesTXTKeys, Keys: drawKeys(line, signs, v.now),
		RotationDays: int(durationOf(line.Policy.Period) / (24 * time.Hour)), Tenant: tenant, NumEvents: len(line.Changes),
		CanEdit: v.changes(), CanSupport: v.helps(), IsAdmin: v.admin(),
	}
	p.VerificationDisabled, p.PoolPath = d.Mail != nil && d.Mail.VerificationDisabled && seen == nil, v.poolPath(d.Pool)
	for _, r := range d.CustomerRecords() {
		if r.Type == "TXT" {
			r.Value = webui.TruncateValue(r.Value)
		}
		row := rowOf(r)
		if silentSince(&d) != nil {
			row.Badge, row.Advice = badge{"wait", "Not known"}, ""
		} else if p.VerificationDisabled {
			row.Badge = badge{"wait", "Not checked"}
		}
		p.Rows = append(p.Rows, row)
	}
	if p.Grants, err = v.Grants(v.ctx, d.ID); err != nil {
		return err
	}
	p.Servers, p.ServersCaveat = v.servers(d, known)
	p.Summary = p.summary(v.now)
	if c := compromiseOf(&d); c != nil {
		p.Summary = strings.TrimSpace(describeCompromise(c, v.now) + " " + p.Summary)
	}
	p.CanRollBack = slices.ContainsFunc(d.Keys, func(k api.Key) bool {
		return k.Stage == "retired" && k.RetiredAt != nil && v.now.Before(k.RetiredAt.Add(durationOf(line.Policy.RollbackPeriod)))
	})
	if p.CanEdit && d.State != "leaving" {
		p.DangerLinks = p.dangers()
	}
	for _, e := range slices.Backward(line.Changes) {
		if len(p.History) == 8 {
			break
		}
		p.History = append(p.History, changeOf(v.now, e, known))
	}
	return v.show("/domains", "domain", p)
}

func (p *domainPage) dangers() []choice {
	list := []choice{{p.Path + "/replace", "Replace a stolen key…"}}
	for _, k := range p.Domain.Keys {
		if k.Stage == "retired" {
			list = append(list, choice{address(p.Path+"/revoke", url.Values{"key": {k.Selector}}), "Revoke the key " + k.Selector + "…"})
		}
	}
	list = append(list, choice{p.Path + "/unlink", "Revoke its set-up links…"})
	if p.IsAdmin {
		list = append(list, choice{p.Path + "/move", "Move it to another tenant…"})
	}
	list = append(list, choice{p.Path + "/leave", "Remove " + p.Domain.Domain + "…"})
	if p.IsAdmin && !p.Tenant.Suspended {
		list = append(list, choice{"/tenants/" + p.Tenant.ID + "/suspend", "Suspend " + p.Tenant.Name + ", with all its domains…"})
	}
	return list
}

// summary says what there is to do, and what comes next.
func (p *domainPage) summary(now time.Time) string {
	d := &p.Domain
	if p.Tenant.Suspended && d.State != "leaving" {
		return "The tenant " + p.Tenant.Name + " is suspended, so mail from this domain is not signed."
	}
	switch d.State {
	case "pending":
		return strings.TrimSpace(cmp.Or(troubleWith(d, now), "The customer has not added the records yet.") + " " + removal(d, now))
	case "lost":
		return troubleWith(d, now) + " So mail is no longer signed. It is signed again when the records are right."
	case "degraded":
		text := troubleWith(d, now) + " Receivers cannot check the mail."
		if silentSince(d) == nil && !d.Unresolvable && slices.ContainsFunc(d.Keys, func(k api.Key) bool { return k.Stage == "active" }) {
			text += " After three days, it is no longer signed."
		}
		return text
	case "leaving":
		if d.DeleteAt == nil {
			return "Its mail is no longer signed."
		}
		return "Its mail is no longer signed. You can restore it until " + when(now, *d.DeleteAt) + "."
	}
	if silentSince(d) != nil {
		return troubleWith(d, now) + " Receivers cannot check the mail while that lasts."
	}
	if problem := timed(now, p.problem()); problem != "" {
		return problem
	}
	if d.Mail != nil && d.Mail.VerificationDisabled {
		return "Mail can be signed. authd does not check this customer’s DNS, so nobody knows whether receivers can verify it."
	}
	if received := d.DMARCResults.FailureMessage(); received != "" {
		return received
	}
	wrong := troubleWith(d, now)
	switch n := lacks(*d); {
	case d.NeedsRecord != nil:
		return "The next key waits. The customer has to add the record of " + strings.Join(d.NeedsRecord.Records, " or ") + " first. The key that signs stays."
	case n > 0 && !p.ShowTXTKeys:
		return "Mail can be signed. " + i18n.FormatCount(n, "record") + " for the next keys " + either(n == 1, "is", "are") + " missing, so rotation is limited."
	case slices.ContainsFunc(d.Records, func(r api.Record) bool { return r.HasUnconfirmedFailure() }):
		return "Mail can be signed. The customer’s DNS has changed, and authd checks again before it acts. " + wrong
	case wrong != "":
		return "Mail can be signed. " + wrong
	case len(d.Keys) == 0:
		return "Its first key is being made."
	case compromiseOf(d) != nil:
		return ""
	}
	for _, k := range d.Keys {
		if k.Stage == "retired" && k.DueAt != nil && k.DueAt.After(now) {
			return "Nothing to do. The old key ends " + onDay(now, *k.DueAt) + "."
		}
	}
	for _, k := range d.Keys {
		if k.Stage == "standby" && k.NextStep == "activate" && k.DueAt != nil && k.DueAt.After(now) {
			return "Nothing to do. The next key signs from " + when(now, *k.DueAt) + "."
		}
	}
	return "Nothing to do."
}

// problem says why mail cannot be sent, and what to do; empty: it can.
func (p *domainPage) problem() string {
	if p.Mail == nil || p.Mail.Problem == nil {
		return ""
	}
	return i18n.ToSentence(p.Mail.Problem.Message) + " " + i18n.ToSentence(p.Mail.Problem.Remedy)
}

// removal says when a domain that waits for its customer ends; empty: it stays.
func removal(d *api.Domain, now time.Time) string {
	if d.State != "pending" || d.DeleteAt == nil {
		return ""
	}
	return "Without its records, authd removes the domain " + onDay(now, *d.DeleteAt) + "."
}

func either(is bool, yes, no string) string {
	if is {
		return yes
	}
	return no
}

// servers are the mail servers that have a key of a domain, each with the latest key that it is known to have fetched. unsure says why there may
// be others, or later keys; empty: there are none.
func (v *visit) servers(d api.Domain, known names) (rows []serverRow, unsure string) {
	ctx, cancel := context.WithTimeout(v.ctx, serversTime)
	defer cancel()
	pages := make([]api.KeyDetail, len(d.Keys))
	failed := make([]error, len(d.Keys))
	var all sync.WaitGroup
	for i, k := range d.Keys {
		if k.Stage == "active" || k.Stage == "retired" {
			all.Go(func() { pages[i], failed[i] = v.Key(ctx, d.ID, k.Selector) })
		}
	}
	all.Wait()
	latest := map[api.Signer]serverRow{}
	var missing []string
	later := false // a mail server may have fetched the current key, and nobody knows
	for i, page := range pages {
		if failed[i] != nil {
			missing = append(missing, "some nodes")
		}
		missing = append(missing, page.Usage.UnreachableNodes...)
		if failed[i] != nil || page.Usage.SignersIncomplete {
			unsure = "a node lost count, as after a crash"
			later = later || d.Keys[i].Stage == "active"
		}
	}
	for _, page := range pages {
		for _, s := range page.Usage.Signers {
			old := page.Stage == "retired"
			if s.FetchedAt == nil || s.Name == "" && s.FetchedAt.Before(latest[s.Signer].FetchedAt) {
				continue
			}
			if _, there := latest[s.Signer]; s.Name != "" && (!s.MayUseKey() || there && !old) {
				continue // the server says which key it uses; what it fetched comes after that
			}
			row := serverRow{Name: either(s.Name != "", s.Name, known.of(s.Token)), Address: s.Address, Selector: page.Selector, FetchedAt: *s.FetchedAt, Badge: badge{"good", "Current key"}}
			if old {
				row.Badge = badge{"wait", "Old key"}
				if page.DueAt != nil && page.DueAt.After(v.now) {
					row.Note = "It ends " + onDay(v.now, *page.DueAt)
				}
				if later {
					row.Badge, row.Note = badge{"wait", "Not known"}, "It may have a later key"
				}
			}
			latest[s.Signer] = row
		}
	}
	for _, row := range latest {
		rows = append(rows, row)
	}
	slices.SortFunc(rows, func(a, b serverRow) int { return strings.Compare(a.Name+a.Address, b.Name+b.Address) })
	if len(missing) > 0 {
		slices.Sort(missing)
		unsure = listOf(slices.Compact(missing)) + " did not say who fetched keys"
	}
	return rows, unsure
}

// historyPage is all that is remembered of a domain.
type historyPage struct {
	Name, Path string
	Events     []change
	Complete   bool
}

func (v *visit) history() error {
	line, err := v.DomainTimeline(v.ctx, v.r.PathValue("domain"))
	if err != nil {
		return err
	}
	known := v.names()
	p := historyPage{Name: line.Domain, Path: "/domains/" + line.ID, Complete: line.Complete}
	for _, e := range slices.Backward(line.Changes) {
		if len(p.Events) == 1000 {
			p.Complete = false
			break
		}
		p.Events = append(p.Events, changeOf(v.now, e, known))
	}
	return v.show("/domains", "history", p)
}
