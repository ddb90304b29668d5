package console

import (
	"net/http"
	"net/url"
	"time"

	"authd/api"
)

type auditPage struct {
	TypeFilters     []choiceOf // filters
	ActorName       string     // whose changes these are; empty: everybody's
	AllActorsURL    string     // the same list with everybody's
	ManualFilter    choiceOf   // leaves out what authd did by itself
	Domain          string     // of which domain these are; empty: of all
	From, To        string     // days; empty: all
	OtherParams     url.Values // the other filters, for the form with the days
	CanViewWebhooks bool       // the token may see webhooks
	Events          []change
	NextURL         string
	HasOlderInFiles bool // the list ends because older changes are in files
}

// auditKinds are the filters of the audit, by the types of events.
var auditKinds = [][2]string{
	{"", "All"}, {"domain.*", "Domains"}, {"key.*", "Keys"}, {"rotation.*", "Rotations"}, {"tenant.*", "Tenants"}, {"token.*", "Tokens"}, {"pool.*", "Pools"}, {"cluster.*", "Cluster"},
}

// maxEmpty is how many parts of the audit a page goes through to find one with changes that pass the filter.
const maxEmpty = 5

// auditQuery are the parts of an address that limit the audit.
func auditQuery(query url.Values) url.Values {
	out := url.Values{}
	for _, name := range []string{"type", "actor", "domain", "people", "from", "to"} {
		if text := query.Get(name); text != "" {
			out.Set(name, text)
		}
	}
	return out
}

// auditFilter reads them. The days are whole ones in a time zone.
func auditFilter(query url.Values, zone *time.Location) (f api.AuditFilter, err error) {
	f = api.AuditFilter{Type: query.Get("type"), Actor: query.Get("actor"), Domain: query.Get("domain"), ManualOnly: query.Get("people") != ""}
	if text := query.Get("from"); text != "" {
		if f.Since, err = time.ParseInLocation(time.DateOnly, text, zone); err != nil {
			return f, badQuery("day", text)
		}
	}
	if text := query.Get("to"); text != "" {
		if f.Until, err = time.ParseInLocation(time.DateOnly, text, zone); err != nil {
			return f, badQuery("day", text)
		}
		f.Until = f.Until.AddDate(0, 0, 1)
	}
	return f, nil
}

func (v *visit) audit() error {
	before, err := parseSeq(v.r.FormValue("before"))
	if err != nil {
		return err
	}
	query := auditQuery(v.r.URL.Query())
	filter, err := auditFilter(query, v.now.Location())
	if err != nil {
		return err
	}
	list, err := v.LatestAudit(v.ctx, filter, before, listLength)
	for range maxEmpty {
		if err != nil || len(list.Items) > 0 || list.Next == nil {
			break
		}
		list, err = v.LatestAudit(v.ctx, filter, *list.Next, listLength)
	}
	if err != nil {
		return err
	}
	// with is the address of this list with another filter.
	with := func(name, value string) string {
		at := auditQuery(query)
		if at.Set(name, value); value == "" {
			at.Del(name)
		}
		return address("/audit", at)
	}
	known := v.names()
	p := auditPage{
		HasOlderInFiles: list.Next == nil && list.First > 1, Domain: filter.Domain, AllActorsURL: with("actor", ""), CanViewWebhooks: v.changes(),
		ManualFilter: choiceOf{Path: with("people", either(filter.ManualOnly, "", "1")), Name: "By people", Current: filter.ManualOnly},
		From:         query.Get("from"), To: query.Get("to"), OtherParams: auditQuery(query),
	}
	p.OtherParams.Del("from")
	p.OtherParams.Del("to")
	if filter.Actor != "" {
		p.ActorName = known.of(filter.Actor)
	}
	for _, kind := range auditKinds {
		p.TypeFilters = append(p.TypeFilters, choiceOf{Path: with("type", kind[0]), Name: kind[1], Current: kind[0] == filter.Type})
	}
	for _, e := range list.Items {
		one := changeOf(v.now, e, known)
		one.ActorURL = with("actor", e.Actor)
		if e.Undo() != nil && v.changes() {
			one.UndoURL = "/audit/" + number64(e.Seq) + "/undo"
		}
		p.Events = append(p.Events, one)
	}
	if list.Next != nil {
		p.NextURL = with("before", number64(*list.Next))
	}
	return v.show("/audit", "audit", p)
}

// undoable finds the change that a page undoes.
func (v *visit) undoable() (e api.Event, u *api.UndoRequest, err error) {
	seq, err := parseSeq(v.r.PathValue("id"))
	if err != nil || seq == 0 {
		return e, nil, badQuery("change", v.r.PathValue("id"))
	}
	page, err := v.Audit(v.ctx, api.AuditFilter{}, int64(seq)-1, 1)
	if err != nil {
		return e, nil, err
	}
	if len(page.Items) > 0 && page.Items[0].Seq == seq {
		e = page.Items[0]
		u = e.Undo()
	}
	if u == nil {
		return e, nil, &api.Problem{Status: http.StatusNotFound, Code: api.CodeNotFound, Detail: "this change cannot be undone"}
	}
	return e, u, nil
}

func askUndo(v *visit) (question, error) {
	e, u, err := v.undoable()
	if err != nil {
		return question{}, err
	}
	q := question{Back: choice{"/audit", "Audit"}, Title: "Undo this change?", SubmitLabel: "Undo it", Fields: []field{why(false)}}
	effect := "The old values come back, even if somebody has changed them again since."
	if u.Method == http.MethodDelete {
		effect = "This removes what the change added, even if it is in use now."
	}
	q.Effects = [][]piece{describeEvent(v.now, e), phrase(effect)}
	if len(u.Body) > 0 {
		q.Effects = append(q.Effects, phrase("The request is "+u.Method+" "+u.Path+" "+string(u.Body)))
	}
	return q, nil
}

func doUndo(v *visit) error {
	_, u, err := v.undoable()
	if err == nil {
		err = v.Undo(v.ctx, *u, v.because())
	}
	if err != nil {
		return err
	}
	return v.goTo("/audit", "")
}
