package console

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/i18n"
)

// Actions on tenants.

func confirmSuspendTenant(req *request) (confirmPage, error) {
	t, err := req.Client.GetTenant(req.ctx, req.r.PathValue("tenant"))
	p := confirmPage{Back: pageLink{"/tenants/" + t.ID, t.Name}, Title: "Suspend " + t.Name + "?", SubmitLabel: "Suspend", IsDangerous: true, Fields: []formField{reasonField(false)}}
	p.Effects = [][]textPart{
		textWithValues("Mail servers get no keys for its " + i18n.FormatCount(t.DomainCount, "domain") + ". Its mail goes out unsigned, or not at all: your mail servers decide."),
		textWithValues("DNS stays as it is, so mail under way stays valid."), textWithValues("You can end this at any time."),
	}
	return p, err
}

func runSuspendTenant(req *request) error {
	_, err := req.SuspendTenant(req.ctx, req.r.PathValue("tenant"), req.reasonOption())
	return req.redirectToTenant(err, "suspended")
}

func confirmResumeTenant(req *request) (confirmPage, error) {
	t, err := req.Client.GetTenant(req.ctx, req.r.PathValue("tenant"))
	return confirmPage{
		Back: pageLink{"/tenants/" + t.ID, t.Name}, Title: "Let " + t.Name + " send again?", SubmitLabel: "End the suspension", Fields: []formField{reasonField(false)},
		Effects: [][]textPart{textWithValues("Mail servers get its keys again, at their next request.")},
	}, err
}

func runResumeTenant(req *request) error {
	_, err := req.ResumeTenant(req.ctx, req.r.PathValue("tenant"), req.reasonOption())
	return req.redirectToTenant(err, "resumed")
}

func (req *request) redirectToTenant(err error, notice string) error {
	if err != nil {
		return err
	}
	return req.redirect("/tenants/"+url.PathEscape(req.r.PathValue("tenant")), notice)
}

func confirmAddTenant(*request) (confirmPage, error) {
	return confirmPage{
		Back: pageLink{"/tenants", "Tenants"}, Title: "Add a tenant", SubmitLabel: "Add the tenant", CancelLabel: "Back",
		Effects: [][]textPart{textWithValues("A tenant is an account at your platform. It has domains, and can have access tokens of its own.")},
		Fields: []formField{
			{Name: "id", Label: "Id", Hint: "As your own system names the account. It cannot change.", Placeholder: "initech", Required: true},
			{Name: "name", Label: "Name", Hint: "Customers see it on the set-up page", Placeholder: "Initech"},
		},
	}, nil
}

func runAddTenant(req *request) error {
	t, err := req.AddTenant(req.ctx, api.AddTenantRequest{ID: req.formValue("id"), Name: req.formValue("name")})
	if err != nil {
		return err
	}
	return req.redirect("/tenants/"+t.ID, "tenant_added")
}

// Actions that add domains and tokens.

func confirmAddDomain(req *request) (confirmPage, error) {
	p := confirmPage{
		Back: pageLink{"/domains", "Domains"}, Title: "Add a customer’s domain", SubmitLabel: "Add the domain", CancelLabel: "Back",
		Effects: [][]textPart{textWithValues("You get a link for the customer. They open it, and add a few DNS records, once.")},
	}
	p.Fields = []formField{
		{Name: "domain", Label: "Domain", Hint: "The part after the @ in the customer’s addresses", Placeholder: "initech.example", Required: true, Value: req.r.FormValue("domain")},
		{Name: "mode", Label: "The customer adds", Value: string(api.ModeCNAME), Options: []formOption{
			{Value: string(api.ModeCNAME), Text: "Five CNAMEs", Hint: "For any name"},
			{Value: string(api.ModeDelegated), Text: "One delegation", Hint: "Of a name that is used for nothing else, such as send.initech.example"},
		}},
	}
	if req.ownTenant() != "" {
		return p, nil
	}
	p.Fields = slices.Insert(p.Fields, 1, req.tenantField("Tenant", "The account that sends. Type a part of its name", true))
	pools, err := req.poolOptions()
	if err == nil && len(pools) > 1 {
		p.Fields = append(p.Fields, formField{Name: "pool", Label: "Pool", Value: "default", Options: pools})
	}
	return p, err
}

func (req *request) poolOptions() (list []formOption, err error) {
	pools, err := collectUpTo(req.ListPools(req.ctx), 100)
	for _, pool := range pools {
		list = append(list, formOption{Value: pool.ID, Text: pool.ID})
	}
	return list, err
}

func runAddDomain(req *request) error {
	tenant, err := req.formTenant()
	if err != nil {
		return err
	}
	tenant = cmp.Or(req.ownTenant(), tenant)
	if tenant == "" {
		return &api.Problem{Status: 422, Code: api.CodeInvalid, Detail: "a tenant is missing"}
	}
	d, err := req.AddDomain(req.ctx, api.NewDomain{Tenant: tenant, FromAddress: req.formValue("domain"), Mode: api.DomainMode(req.formValue("mode")), Pool: req.formValue("pool")})
	if err != nil {
		return err
	}
	return req.redirect("/domains/"+d.ID, "domain_added")
}

func confirmAddToken(req *request) (confirmPage, error) {
	p := confirmPage{Back: pageLink{"/", "Overview"}, Title: "Make a token", SubmitLabel: "Make the token", CancelLabel: "Back"}
	p.Effects = [][]textPart{textWithValues("Make one for each mail server, so that you can see which one uses which key. The token is shown once.")}
	p.Fields = []formField{
		{Name: "note", Label: "For whom?", Hint: "The history shows this name", Placeholder: "mta-fra-1", Required: true, Value: req.r.FormValue("note")},
		{Name: "scope", Label: "It may", Value: "signer", Options: []formOption{
			{Value: "signer", Text: "Fetch signing keys", Hint: "For mail servers"},
			{Value: "read", Text: "Read everything, and change nothing"},
			{Value: "support", Text: "Read everything, check customers’ DNS and create set-up links", Hint: "For support staff"},
			{Value: "tenant", Text: "Change what belongs to one tenant"},
			{Value: "backup", Text: "Save backups"},
			{Value: "tls_proxy", Text: "Ask which hosts get certificates", Hint: "For web servers of links"},
			{Value: "metrics", Text: "Read metrics", Hint: "For Prometheus"},
			{Value: "admin", Text: "Change everything", Hint: "It expires after 90 days"},
		}},
		req.tenantField("Which tenant?", "For a tenant’s token. A mail server’s token is limited to it.", false),
		{Name: "enforces_from", Label: "These mail servers let each tenant use only its own From: domains", Hint: "For mail servers that cannot say which tenant is sending", IsCheckbox: true},
	}
	return p, nil
}

// A newTokenPage is the data of the only page that shows a new token's secret.
type newTokenPage struct{ Secret, Note, Warning string }

func runAddToken(req *request) error {
	t := api.AddTokenRequest{Scope: req.formValue("scope"), Note: req.formValue("note"), EnforcesFrom: req.formValue("enforces_from") != ""}
	tenant, err := req.formTenant()
	switch {
	case err != nil:
		return err
	case t.Note == "":
		return &api.Problem{Status: 422, Code: api.CodeInvalid, Detail: "say for whom the token is"}
	case t.Scope == "tenant" && tenant == "":
		return &api.Problem{Status: 422, Code: api.CodeInvalid, Detail: "say which tenant the token is for"}
	case t.Scope == "tenant":
		t.Scope += ":" + tenant
	case tenant != "":
		t.Tenant = tenant // the API rejects it for scopes that cannot be limited to a tenant
	}
	created, err := req.AddToken(req.ctx, t)
	if err != nil {
		return err
	}
	return req.render("", "new-token", newTokenPage{string(created.Secret), t.Note, created.PropagationWarning})
}

// Actions on bulk rotations.

func (req *request) redirectToRotation(err error, notice string) error {
	if err != nil {
		return err
	}
	return req.redirect("/rotations/"+url.PathEscape(req.r.PathValue("id")), notice)
}

func runPauseRotation(req *request) error {
	_, err := req.PauseRotation(req.ctx, req.r.PathValue("id"))
	return req.redirectToRotation(err, "paused")
}

func runResumeRotation(req *request) error {
	_, err := req.ResumeRotation(req.ctx, req.r.PathValue("id"))
	return req.redirectToRotation(err, "rotation_resumed")
}

func (req *request) rotationConfirmPage() (api.BulkRotation, confirmPage, error) {
	r, err := req.Client.GetRotation(req.ctx, req.r.PathValue("id"))
	return r, confirmPage{Back: pageLink{"/rotations/" + r.ID, newRotationRow(r, req.now).Name}, Fields: []formField{reasonField(false)}}, err
}

func confirmAbortRotation(req *request) (confirmPage, error) {
	r, p, err := req.rotationConfirmPage()
	p.Title = "Abort this rotation?"
	p.SubmitLabel = "Abort it"
	p.IsDangerous = true
	p.Effects = [][]textPart{
		textWithValues("No further domains are started. You can’t undo this, but you can start another rotation."),
		textWithValues(i18n.FormatCount(r.SwitchedDomains, "domain") + " with a new key keep it."), textWithValues("Domains that wait for their next key still switch."),
	}
	return p, err
}

func runAbortRotation(req *request) error {
	_, err := req.AbortRotation(req.ctx, req.r.PathValue("id"), req.reasonOption())
	return req.redirectToRotation(err, "aborted")
}

func confirmRollBackRotation(req *request) (confirmPage, error) {
	_, p, err := req.rotationConfirmPage()
	p.Title = "Let the previous keys sign again?"
	p.SubmitLabel = "Roll it back"
	p.IsDangerous = true
	p.Effects = [][]textPart{textWithValues("Each domain goes back to its previous key, if that is not revoked or too old."), textWithValues("The new keys are retired, and mail that they signed stays valid.")}
	return p, err
}

func runRollBackRotation(req *request) error {
	_, err := req.RollBackRotation(req.ctx, req.r.PathValue("id"), req.reasonOption())
	return req.redirectToRotation(err, "rollback_started")
}

func confirmStartRotation(req *request) (confirmPage, error) {
	p := confirmPage{Back: pageLink{"/rotations", "Rotations"}, Title: "Rotate many keys", SubmitLabel: "Start the rotation", CancelLabel: "Back"}
	p.Effects = [][]textPart{textWithValues("Each domain signs with its next key once that is ready. The old keys stay for mail under way."), textWithValues("You can pause the rotation, and undo it.")}
	if req.isAdmin() {
		pools, err := req.poolOptions()
		if err != nil {
			return p, err
		}
		p.Fields = append(p.Fields,
			req.tenantField("Keys of one tenant", "Type a part of its name", false), formField{Name: "pool", Label: "Or of one pool", Suggestions: pools},
			formField{Name: "all", Label: "Or keys of all domains", IsCheckbox: true})
	}
	p.Fields = append(p.Fields, formField{Name: "strategy", Label: "How?", Value: "stages", Options: []formOption{
		{Value: "stages", Text: "In stages", Hint: "1 % of the domains first, then 10 %, then all, with an hour between them"},
		{Value: "once", Text: "All at once"},
		{Value: "emergency", Text: "At once, because the keys were stolen", Hint: "The old keys are revoked. Mail under way may fail DKIM."},
	}}, reasonField(true))
	return p, nil
}

func runStartRotation(req *request) error {
	tenant, err := req.formTenant()
	if err != nil {
		return err
	}
	r := api.StartRotationRequest{Reason: req.formValue("reason")}
	r.Scope = api.RotationScope{Tenant: cmp.Or(req.ownTenant(), tenant), Pool: req.formValue("pool"), All: req.formValue("all") != ""}
	switch req.formValue("strategy") {
	case "stages":
		r.CanaryPercentages, r.PauseBetweenStages = []int{1, 10, 100}, "1h"
	case "emergency":
		r.Emergency = true
	}
	if strings.TrimSpace(r.Reason) == "" {
		return &api.Problem{Status: 422, Code: api.CodeInvalid, Detail: "say why, for the history"}
	}
	started, err := req.StartRotation(req.ctx, r)
	if err != nil {
		return err
	}
	return req.redirect("/rotations/"+started.ID, "started")
}
