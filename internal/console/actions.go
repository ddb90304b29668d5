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
type confirmPage struct {
	Back        pageLink // what it is about
	Title       string
	Effects     [][]textPart // what follows
	Fields      []formField
	SubmitLabel string // the change, as a verb; empty: it is not possible now, and Then says why
	IsDangerous bool
	CancelLabel string   // how to leave
	Related     pageLink // a related change
	ErrorText   string   // why the form came back
	Path        string
}

// field is an input of a form.
type formField struct {
	Name, Label, Hint, Value, Placeholder string
	Required                              bool
	Options                               []formOption // a choice of one
	Suggestions                           []formOption // what people may type
	LiveSearch                            bool         // the list follows what is typed
	IsCheckbox                            bool         // yes or no
}

type formOption struct {
	Value, Text, Hint string
	Selected          bool
}

// action is one change.
type action struct {
	allowed func(*request) bool
	// ask says what follows; nil: the change needs no question.
	confirm func(*request) (confirmPage, error)
	run     func(*request) error
}

// actions are the changes by their path below /domains/{domain}, /tenants/{tenant}, /rotations/{id}, /audit/{id} and /new.
var actions = map[string]action{
	"domains/link":     {(*request).canSupport, nil, (*request).runCreateLink},
	"domains/unlink":   {(*request).canEdit, confirmRevokeLinks, runRevokeLinks},
	"domains/rotate":   {(*request).canEdit, confirmRotate, runRotate},
	"domains/replace":  {(*request).canEdit, confirmEmergencyRotate, runEmergencyRotate},
	"domains/back":     {(*request).canEdit, confirmRollBackKey, runRollBackKey},
	"domains/revoke":   {(*request).canEdit, confirmRevokeKey, runRevokeKey},
	"domains/move":     {(*request).isAdmin, confirmTransfer, runTransfer},
	"domains/leave":    {(*request).canEdit, confirmRemoveDomain, runRemoveDomain},
	"domains/restore":  {(*request).canEdit, nil, runRestoreDomain},
	"tenants/suspend":  {(*request).isAdmin, confirmSuspendTenant, runSuspendTenant},
	"tenants/resume":   {(*request).isAdmin, confirmResumeTenant, runResumeTenant},
	"rotations/pause":  {(*request).canEdit, nil, runPauseRotation},
	"rotations/resume": {(*request).canEdit, nil, runResumeRotation},
	"rotations/abort":  {(*request).canEdit, confirmAbortRotation, runAbortRotation},
	"rotations/back":   {(*request).canEdit, confirmRollBackRotation, runRollBackRotation},
	"audit/undo":       {(*request).canEdit, confirmUndo, runUndo},
	"new/domain":       {(*request).canEdit, confirmAddDomain, runAddDomain},
	"new/tenant":       {(*request).isAdmin, confirmAddTenant, runAddTenant},
	"new/token":        {(*request).isAdmin, confirmAddToken, runAddToken},
	"new/rotation":     {(*request).canEdit, confirmStartRotation, runStartRotation},
}

// notices say what was done, after the form led to another page.
var successNotices = map[string]string{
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
func (req *request) findAction() (a action, path string, err error) {
	full := strings.TrimPrefix(req.r.URL.EscapedPath(), "/")
	kind, rest, _ := strings.Cut(full, "/")
	verb := req.r.PathValue("action")
	a, ok := actions[kind+"/"+verb]
	if !ok {
		return a, "", &api.Problem{Status: http.StatusNotFound, Code: api.CodeNotFound, Detail: "there is no such page"}
	}
	if !a.allowed(req) {
		return a, "", &api.Problem{Status: http.StatusForbidden, Code: api.CodeForbidden}
	}
	path = "/" + kind + "/" + strings.TrimSuffix(rest, "/"+verb)
	if kind == "new" {
		path = "/"
	}
	return a, path, nil
}

// ask shows what follows from a change.
func (req *request) serveConfirmPage() error {
	if verb := req.r.PathValue("action"); verb == "check" { // the page after a check, loaded again
		return req.redirectToDomain(nil, "")
	}
	a, path, err := req.findAction()
	if err != nil {
		return err
	}
	if a.confirm == nil {
		return req.redirect(path, "")
	}
	return req.renderConfirmPage(a, http.StatusOK, "")
}

func (req *request) renderConfirmPage(a action, status int, errorText string) error {
	p, err := a.confirm(req)
	if err != nil {
		return err
	}
	p.ErrorText, p.Path, p.CancelLabel = errorText, req.r.URL.Path, cmp.Or(p.CancelLabel, "Leave it as it is")
	p.Fields = append(p.Fields, formField{Name: "sure"})
	for i := range p.Fields {
		f := &p.Fields[i]
		if values, ok := req.r.Form[f.Name]; ok {
			f.Value = values[0]
		}
		for j := range f.Options {
			f.Options[j].Selected = f.Options[j].Value == f.Value
		}
	}
	req.renderStatus(status, req.actionSection(), "ask", p)
	return nil
}

// partOf is the part of the console that a change belongs to.
func (req *request) actionSection() string {
	kind, _, _ := strings.Cut(strings.TrimPrefix(req.r.URL.Path, "/"), "/")
	if kind == "new" {
		kind = map[string]string{"domain": "domains", "tenant": "tenants", "rotation": "rotations"}[req.r.PathValue("action")]
	}
	return "/" + kind
}

// act carries out a change. If the API refuses it, the question comes back with the reason and what was typed.
func (req *request) serveAction() error {
	a, _, err := req.findAction()
	if err != nil {
		return err
	}
	err = a.run(req)
	p, isProblem := errors.AsType[*api.Problem](err)
	if !isProblem || a.confirm == nil {
		return err
	}
	switch p.Code {
	case api.CodeConfirmationRequired: // the same form asks again, and has the numbers that somebody agrees to
		summary, _, _ := strings.Cut(p.Detail, "\n")
		req.r.Form.Set("sure", summary)
		return req.renderConfirmPage(a, p.Status, req.formatSentence(p.Detail))
	case api.CodeConflict, api.CodeTooEarly, api.CodeInvalid, api.CodePreconditionFailed:
		return req.renderConfirmPage(a, p.Status, req.formatSentence(p.Detail))
	}
	return err
}

func (req *request) formValue(name string) string {
	return strings.TrimSpace(req.r.PostFormValue(name))
}

// why is the reason that an audit keeps.
func reasonField(required bool) formField {
	return formField{Name: "reason", Label: "Why?", Hint: ifElse(required, "For the history", "For the history, if you like"), Required: required}
}

func (req *request) reasonOption() api.Option { return api.WithReason(req.formValue("reason")) }

// tenantField is a field for a tenant, with a list of those that fit what is typed. Without the list, an ID can be typed.
func (req *request) tenantField(label, hint string, required bool) formField {
	f := formField{Name: "tenant", Label: label, Hint: hint, Required: required, LiveSearch: true, Value: req.r.FormValue("tenant")}
	var found api.SearchResults
	if f.Value == "" {
		list, _ := req.TenantPage(req.ctx, "", 20)
		found.Tenants = list.Items
	} else {
		found, _ = req.Client.Search(req.ctx, f.Value)
	}
	known := false
	for _, t := range found.Tenants {
		f.Suggestions = append(f.Suggestions, formOption{Value: t.ID, Text: t.Name, Hint: t.ID})
		known = known || t.ID == f.Value
	}
	// Who typed a name gets those that it may mean.
	if submitted := req.r.Method == http.MethodPost; submitted && f.Value != "" && !known && 0 < len(f.Suggestions) && len(f.Suggestions) < 6 {
		f.Options = append(f.Suggestions, formOption{Text: "Another one", Hint: "You can type again"})
	}
	return f
}

// tenantOf is the tenant that a form names; empty: none. If it is mistyped, the question comes back.
func (req *request) formTenant() (string, error) {
	id := req.formValue("tenant")
	if id == "" {
		return "", nil
	}
	_, err := req.Tenant(req.ctx, id)
	if api.HasCode(err, api.CodeNotFound) {
		err = &api.Problem{Status: 422, Code: api.CodeInvalid, Detail: "there is no tenant " + truncate(id) + ": choose one from the list, or add it first"}
	}
	return id, err
}

// linkPage shows a set-up link that was just made.
type setupLinkPage struct {
	api.SetupLink
	Domain, Path string
	MailtoURL    string // the address of a new e-mail
}
