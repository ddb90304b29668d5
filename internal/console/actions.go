package console

import (
	"cmp"
	"errors"
	"net/http"
	"strings"

	"authd/api"
)

// A change has a page of its own that says what follows. Its form does it. So nothing happens by a link, and
// everything works without the script.

// question is such a page.
type question struct {
	Back        choice // what it is about
	Title       string
	Effects     [][]piece // what follows
	Fields      []field
	SubmitLabel string // the change, as a verb; empty: it is not possible now, and Then says why
	IsDangerous bool
	CancelLabel string // how to leave
	Related     choice // a related change
	ErrorText   string // why the form came back
	Path        string
}

// field is an input of a form.
type field struct {
	Name, Label, Hint, Value, Placeholder string
	Required                              bool
	Options                               []option // a choice of one
	Suggestions                           []option // what people may type
	LiveSearch                            bool     // the list follows what is typed
	IsCheckbox                            bool     // yes or no
}

type option struct {
	Value, Text, Hint string
	Selected          bool
}

// action is one change.
type action struct {
	may func(*visit) bool
	// ask says what follows; nil: the change needs no question.
	ask func(*visit) (question, error)
	do  func(*visit) error
}

// actions are the changes by their path below /domains/{domain}, /tenants/{tenant}, /rotations/{id}, /audit/{id} and /new.
var actions = map[string]action{
	"domains/link":     {(*visit).helps, nil, (*visit).makeLink},
	"domains/unlink":   {(*visit).changes, askUnlink, doUnlink},
	"domains/rotate":   {(*visit).changes, askRotate, doRotate},
	"domains/replace":  {(*visit).changes, askReplace, doReplace},
	"domains/back":     {(*visit).changes, askBack, doBack},
	"domains/revoke":   {(*visit).changes, askRevoke, doRevoke},
	"domains/move":     {(*visit).admin, askMove, doMove},
	"domains/leave":    {(*visit).changes, askLeave, doLeave},
	"domains/restore":  {(*visit).changes, nil, doRestore},
	"tenants/suspend":  {(*visit).admin, askSuspend, doSuspend},
	"tenants/resume":   {(*visit).admin, askResume, doResume},
	"rotations/pause":  {(*visit).changes, nil, doPause},
	"rotations/resume": {(*visit).changes, nil, doContinue},
	"rotations/abort":  {(*visit).changes, askAbort, doAbort},
	"rotations/back":   {(*visit).changes, askRollBack, doRollBack},
	"audit/undo":       {(*visit).changes, askUndo, doUndo},
	"new/domain":       {(*visit).changes, askDomain, doDomain},
	"new/tenant":       {(*visit).admin, askTenant, doTenant},
	"new/token":        {(*visit).admin, askToken, doToken},
	"new/rotation":     {(*visit).changes, askRotation, doRotation},
}

// notices say what was done, after the form led to another page.
var notices = map[string]string{
	"rotated":   "The next key signs from now on.",
	"replaced":  "The key is being replaced. This page shows the progress.",
	"back":      "The previous key signs again.",
	"revoked":   "The key is revoked.",
	"moved":     "The domain has another tenant. Its keys are being replaced.",
	"left":      "This domain’s mail is no longer signed. You can restore the domain for 16 days.",
	"restored":  "The domain is restored. authd is checking the customer’s DNS now.",
	"unlinked":  "The set-up links made so far no longer work.",
	"suspended": "The tenant is suspended. Its mail is no longer signed.",
	"resumed":   "The tenant may send again.",
	"paused":    "The rotation starts no further domains.",
	"continued": "The rotation continues.",
	"aborted":   "The rotation has ended.",
	"rollback":  "The previous keys sign again, one domain after the other.",
	"added":     "The domain is added. Now make a set-up link, and send it to the customer.",
	"tenant":    "The tenant is added. Now add its first domain.",
	"started":   "The rotation has started.",
	"replayed":  "The next attempt starts now.",
}

// action finds the change that a path names. path is that of the thing that it changes.
func (v *visit) action() (a action, path string, err error) {
	full := strings.TrimPrefix(v.r.URL.EscapedPath(), "/")
	kind, rest, _ := strings.Cut(full, "/")
	verb := v.r.PathValue("action")
	a, ok := actions[kind+"/"+verb]
	if !ok {
		return a, "", &api.Problem{Status: http.StatusNotFound, Code: api.CodeNotFound, Detail: "there is no such page"}
	}
	if !a.may(v) {
		return a, "", &api.Problem{Status: http.StatusForbidden, Code: api.CodeForbidden}
	}
	path = "/" + kind + "/" + strings.TrimSuffix(rest, "/"+verb)
	if kind == "new" {
		path = "/"
	}
	return a, path, nil
}

// ask shows what follows from a change.
func (v *visit) ask() error {
	if verb := v.r.PathValue("action"); verb == "check" { // the page after a check, loaded again
		return v.backToDomain(nil, "")
	}
	a, path, err := v.action()
	if err != nil {
		return err
	}
	if a.ask == nil {
		return v.goTo(path, "")
	}
	return v.question(a, http.StatusOK, "")
}

func (v *visit) question(a action, status int, why string) error {
	q, err := a.ask(v)
	if err != nil {
		return err
	}
	q.ErrorText, q.Path, q.CancelLabel = why, v.r.URL.Path, cmp.Or(q.CancelLabel, "Leave it as it is")
	q.Fields = append(q.Fields, field{Name: "sure"})
	for i := range q.Fields {
		f := &q.Fields[i]
		if given, ok := v.r.Form[f.Name]; ok {
			f.Value = given[0]
		}
		for j := range f.Options {
			f.Options[j].Selected = f.Options[j].Value == f.Value
		}
	}
	v.reply(status, v.partOf(), "ask", q)
	return nil
}

// partOf is the part of the console that a change belongs to.
func (v *visit) partOf() string {
	kind, _, _ := strings.Cut(strings.TrimPrefix(v.r.URL.Path, "/"), "/")
	if kind == "new" {
		kind = map[string]string{"domain": "domains", "tenant": "tenants", "rotation": "rotations"}[v.r.PathValue("action")]
	}
	return "/" + kind
}

// act carries out a change. If the API refuses it, the question comes back with the reason and what was typed.
func (v *visit) act() error {
	a, _, err := v.action()
	if err != nil {
		return err
	}
	err = a.do(v)
	p, refused := errors.AsType[*api.Problem](err)
	if !refused || a.ask == nil {
		return err
	}
	switch p.Code {
	case api.CodeConfirmationRequired: // the same form asks again, and has the numbers that somebody agrees to
		numbers, _, _ := strings.Cut(p.Detail, "\n")
		v.r.Form.Set("sure", numbers)
		return v.question(a, p.Status, v.sentence(p.Detail))
	case api.CodeConflict, api.CodeTooEarly, api.CodeInvalid, api.CodePreconditionFailed:
		return v.question(a, p.Status, v.sentence(p.Detail))
	}
	return err
}

func (v *visit) value(name string) string { return strings.TrimSpace(v.r.PostFormValue(name)) }

// why is the reason that an audit keeps.
func why(needed bool) field {
	return field{Name: "reason", Label: "Why?", Hint: either(needed, "For the history", "For the history, if you like"), Required: needed}
}

func (v *visit) because() api.Option { return api.WithReason(v.value("reason")) }

// tenantField is a field for a tenant, with a list of those that fit what is typed. Without the list, an ID can be typed.
func (v *visit) tenantField(label, hint string, needed bool) field {
	f := field{Name: "tenant", Label: label, Hint: hint, Required: needed, LiveSearch: true, Value: v.r.FormValue("tenant")}
	var found api.SearchResults
	if f.Value == "" {
		all, _ := v.TenantPage(v.ctx, "", 20)
		found.Tenants = all.Items
	} else {
		found, _ = v.Client.Search(v.ctx, f.Value)
	}
	known := false
	for _, t := range found.Tenants {
		f.Suggestions = append(f.Suggestions, option{Value: t.ID, Text: t.Name, Hint: t.ID})
		known = known || t.ID == f.Value
	}
	// Who typed a name gets those that it may mean.
	if sent := v.r.Method == http.MethodPost; sent && f.Value != "" && !known && 0 < len(f.Suggestions) && len(f.Suggestions) < 6 {
		f.Options = append(f.Suggestions, option{Text: "Another one", Hint: "You can type again"})
	}
	return f
}

// tenantOf is the tenant that a form names; empty: none. If it is mistyped, the question comes back.
func (v *visit) tenantOf() (string, error) {
	id := v.value("tenant")
	if id == "" {
		return "", nil
	}
	_, err := v.Tenant(v.ctx, id)
	if api.HasCode(err, api.CodeNotFound) {
		err = &api.Problem{Status: 422, Code: api.CodeInvalid, Detail: "there is no tenant " + short(id) + ": choose one from the list, or add it first"}
	}
	return id, err
}

// linkPage shows a set-up link that was just made.
type linkPage struct {
	api.SetupLink
	Domain, Path string
	MailtoURL    string // the address of a new e-mail
}
