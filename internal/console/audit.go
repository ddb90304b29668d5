package console

import (
	"net/http"
	"net/url"
	"time"

	"authd/api"
)

type auditPage struct {
	TypeFilters     []filterLink // filters
	ActorName       string       // whose changes these are; empty: everybody's
	AllActorsURL    string       // the same list with everybody's
	ManualFilter    filterLink   // leaves out what authd did by itself
	Domain          string       // of which domain these are; empty: of all
	From, To        string       // days; empty: all
	OtherParams     url.Values   // the other filters, for the form with the days
	CanViewWebhooks bool         // the token may see webhooks
	Events          []eventRow
	NextURL         string
	HasOlderInFiles bool // the list ends because older changes are in files
}

// auditKinds are the filters of the audit, by the types of events.
var auditTypeFilters = [][2]string{
	{"", "All"}, {"domain.*", "Domains"}, {"key.*", "Keys"}, {"rotation.*", "Rotations"}, {"tenant.*", "Tenants"}, {"token.*", "Tokens"}, {"pool.*", "Pools"}, {"cluster.*", "Cluster"},
}

// maxEmpty is how many parts of the audit a page goes through to find one with changes that pass the filter.
const maxEmptyAuditPages = 5

// auditQuery are the parts of an address that limit the audit.
func auditFilterParams(query url.Values) url.Values {
	out := url.Values{}
	for _, name := range []string{"type", "actor", "domain", "people", "from", "to"} {
		if text := query.Get(name); text != "" {
			out.Set(name, text)
		}
	}
	return out
}

// auditFilter reads them. The days are whole ones in a time zone.
func parseAuditFilter(query url.Values, loc *time.Location) (f api.AuditFilter, err error) {
	f = api.AuditFilter{Type: query.Get("type"), Actor: query.Get("actor"), Domain: query.Get("domain"), ManualOnly: query.Get("people") != ""}
	if text := query.Get("from"); text != "" {
		if f.Since, err = time.ParseInLocation(time.DateOnly, text, loc); err != nil {
			return f, badParamError("day", text)
		}
	}
	if text := query.Get("to"); text != "" {
		if f.Until, err = time.ParseInLocation(time.DateOnly, text, loc); err != nil {
			return f, badParamError("day", text)
		}
		f.Until = f.Until.AddDate(0, 0, 1)
	}
	return f, nil
}

func (req *request) serveAudit() error {
	before, err := parseSeq(req.r.FormValue("before"))
	if err != nil {
		return err
	}
	query := auditFilterParams(req.r.URL.Query())
	filter, err := parseAuditFilter(query, req.now.Location())
	if err != nil {
		return err
	}
	list, err := req.LatestAudit(req.ctx, filter, before, listPageSize)
	for range maxEmptyAuditPages {
		if err != nil || len(list.Items) > 0 || list.Next == nil {
			break
		}
		list, err = req.LatestAudit(req.ctx, filter, *list.Next, listPageSize)
	}
	if err != nil {
		return err
	}
	// with is the address of this list with another filter.
	urlWith := func(name, value string) string {
		params := auditFilterParams(query)
		if params.Set(name, value); value == "" {
			params.Del(name)
		}
		return urlWithQuery("/audit", params)
	}
	names := req.loadTokenNames()
	p := auditPage{
		HasOlderInFiles: list.Next == nil && list.First > 1, Domain: filter.Domain, AllActorsURL: urlWith("actor", ""), CanViewWebhooks: req.canEdit(),
		ManualFilter: filterLink{Path: urlWith("people", ifElse(filter.ManualOnly, "", "1")), Name: "By people", Current: filter.ManualOnly},
		From:         query.Get("from"), To: query.Get("to"), OtherParams: auditFilterParams(query),
	}
	p.OtherParams.Del("from")
	p.OtherParams.Del("to")
	if filter.Actor != "" {
		p.ActorName = names.actorName(filter.Actor)
	}
	for _, kind := range auditTypeFilters {
		p.TypeFilters = append(p.TypeFilters, filterLink{Path: urlWith("type", kind[0]), Name: kind[1], Current: kind[0] == filter.Type})
	}
	for _, e := range list.Items {
		row := newEventRow(req.now, e, names)
		row.ActorURL = urlWith("actor", e.Actor)
		if e.Undo() != nil && req.canEdit() {
			row.UndoURL = "/audit/" + formatSeq(e.Seq) + "/undo"
		}
		p.Events = append(p.Events, row)
	}
	if list.Next != nil {
		p.NextURL = urlWith("before", formatSeq(*list.Next))
	}
	return req.render("/audit", "audit", p)
}

// undoable finds the change that a page undoes.
func (req *request) findUndo() (e api.Event, u *api.UndoRequest, err error) {
	seq, err := parseSeq(req.r.PathValue("id"))
	if err != nil || seq == 0 {
		return e, nil, badParamError("change", req.r.PathValue("id"))
	}
	page, err := req.Audit(req.ctx, api.AuditFilter{}, int64(seq)-1, 1)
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

func confirmUndo(req *request) (confirmPage, error) {
	e, u, err := req.findUndo()
	if err != nil {
		return confirmPage{}, err
	}
	p := confirmPage{Back: pageLink{"/audit", "Audit"}, Title: "Undo this change?", SubmitLabel: "Undo it", Fields: []formField{reasonField(false)}}
	effect := "The old values come back, even if somebody has changed them again since."
	if u.Method == http.MethodDelete {
		effect = "This removes what the change added, even if it is in use now."
	}
	p.Effects = [][]textPart{describeEvent(req.now, e), textWithValues(effect)}
	if len(u.Body) > 0 {
		p.Effects = append(p.Effects, textWithValues("The request is "+u.Method+" "+u.Path+" "+string(u.Body)))
	}
	return p, nil
}

func runUndo(req *request) error {
	_, u, err := req.findUndo()
	if err == nil {
		err = req.Undo(req.ctx, *u, req.reasonOption())
	}
	if err != nil {
		return err
	}
	return req.redirect("/audit", "")
}
