package console

import (
	"cmp"
	"net/url"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/i18n"
)

// == Tenants ==

func askSuspend(v *visit) (question, error) {
	t, err := v.Client.Tenant(v.ctx, v.r.PathValue("tenant"))
	q := question{Back: choice{"/tenants/" + t.ID, t.Name}, Title: "Suspend " + t.Name + "?", SubmitLabel: "Suspend", IsDangerous: true, Fields: []field{why(false)}}
	q.Effects = [][]piece{
		phrase("Mail servers get no keys for its " + i18n.FormatCount(t.Domains, "domain") + ". Its mail goes out unsigned, or not at all: your mail servers decide."),
		phrase("DNS stays as it is, so mail under way stays valid."), phrase("You can end this at any time."),
	}
	return q, err
}

func doSuspend(v *visit) error {
	_, err := v.SuspendTenant(v.ctx, v.r.PathValue("tenant"), v.because())
	return v.backToTenant(err, "suspended")
}

func askResume(v *visit) (question, error) {
	t, err := v.Client.Tenant(v.ctx, v.r.PathValue("tenant"))
	return question{
		Back: choice{"/tenants/" + t.ID, t.Name}, Title: "Let " + t.Name + " send again?", SubmitLabel: "End the suspension", Fields: []field{why(false)},
		Effects: [][]piece{phrase("Mail servers get its keys again, at their next request.")},
	}, err
}

func doResume(v *visit) error {
	_, err := v.ResumeTenant(v.ctx, v.r.PathValue("tenant"), v.because())
	return v.backToTenant(err, "resumed")
}

func (v *visit) backToTenant(err error, done string) error {
	if err != nil {
		return err
	}
	return v.goTo("/tenants/"+url.PathEscape(v.r.PathValue("tenant")), done)
}

func askTenant(*visit) (question, error) {
	return question{
		Back: choice{"/tenants", "Tenants"}, Title: "Add a tenant", SubmitLabel: "Add the tenant", CancelLabel: "Back",
		Effects: [][]piece{phrase("A tenant is an account at your platform. It has domains, and can have access tokens of its own.")},
		Fields: []field{
			{Name: "id", Label: "Id", Hint: "As your own system names the account. It cannot change.", Placeholder: "initech", Required: true},
			{Name: "name", Label: "Name", Hint: "Customers see it on the set-up page", Placeholder: "Initech"},
		},
	}, nil
}

func doTenant(v *visit) error {
	t, err := v.AddTenant(v.ctx, api.NewTenant{ID: v.value("id"), Name: v.value("name")})
	if err != nil {
		return err
	}
	return v.goTo("/tenants/"+t.ID, "tenant")
}

// == Domains and tokens ==

func askDomain(v *visit) (question, error) {
	q := question{
		Back: choice{"/domains", "Domains"}, Title: "Add a customer’s domain", SubmitLabel: "Add the domain", CancelLabel: "Back",
		Effects: [][]piece{phrase("You get a link for the customer. They open it, and add a few DNS records, once.")},
	}
	q.Fields = []field{
		{Name: "domain", Label: "Domain", Hint: "The part after the @ in the customer’s addresses", Placeholder: "initech.example", Required: true, Value: v.r.FormValue("domain")},
		{Name: "mode", Label: "The customer adds", Value: "cname", Options: []option{
			{Value: "cname", Text: "Five CNAMEs", Hint: "For any name"},
			{Value: "delegated", Text: "One delegation", Hint: "Of a name that is used for nothing else, such as send.initech.example"},
		}},
	}
	if v.ownTenant() != "" {
		return q, nil
	}
	q.Fields = slices.Insert(q.Fields, 1, v.tenantField("Tenant", "The account that sends. Type a part of its name", true))
	pools, err := v.poolOptions()
	if err == nil && len(pools) > 1 {
		q.Fields = append(q.Fields, field{Name: "pool", Label: "Pool", Value: "default", Options: pools})
	}
	return q, err
}

func (v *visit) poolOptions() (list []option, err error) {
	pools, err := first(v.Pools(v.ctx), 100)
	for _, p := range pools {
		list = append(list, option{Value: p.ID, Text: p.ID})
	}
	return list, err
}

func doDomain(v *visit) error {
	tenant, err := v.tenantOf()
	if err != nil {
		return err
	}
	if tenant = cmp.Or(v.ownTenant(), tenant); tenant == "" {
		return &api.Problem{Status: 422, Code: api.CodeInvalid, Detail: "a tenant is missing"}
	}
	d, err := v.AddDomain(v.ctx, api.NewDomain{Tenant: tenant, From: v.value("domain"), Mode: v.value("mode"), Pool: v.value("pool")})
	if err != nil {
		return err
	}
	return v.goTo("/domains/"+d.ID, "added")
}

func askToken(v *visit) (question, error) {
	q := question{Back: choice{"/", "Overview"}, Title: "Make a token", SubmitLabel: "Make the token", CancelLabel: "Back"}
	q.Effects = [][]piece{phrase("Make one for each mail server, so that you can see which one uses which key. The token is shown once.")}
	q.Fields = []field{
		{Name: "note", Label: "For whom?", Hint: "The history shows this name", Placeholder: "mta-fra-1", Required: true, Value: v.r.FormValue("note")},
		{Name: "scope", Label: "It may", Value: "signer", Options: []option{
			{Value: "signer", Text: "Fetch signing keys", Hint: "For mail servers"},
			{Value: "read", Text: "Read everything, and change nothing"},
			{Value: "support", Text: "Read everything, check customers’ DNS and create set-up links", Hint: "For support staff"},
			{Value: "tenant", Text: "Change what belongs to one tenant"},
			{Value: "backup", Text: "Save backups"},
			{Value: "edge", Text: "Ask which hosts get certificates", Hint: "For web servers of links"},
			{Value: "metrics", Text: "Read metrics", Hint: "For Prometheus"},
			{Value: "admin", Text: "Change everything", Hint: "It expires after 90 days"},
		}},
		v.tenantField("Which tenant?", "For a tenant’s token. A mail server’s token is limited to it.", false),
		{Name: "checks", Label: "These mail servers let each tenant use only its own From: domains", Hint: "For mail servers that cannot say which tenant is sending", IsCheckbox: true},
	}
	return q, nil
}

// madePage shows a token, this once.
type madePage struct{ Secret, Note, Warning string }

func doToken(v *visit) error {
	t := api.NewToken{Scope: v.value("scope"), Note: v.value("note"), EnforcesFrom: v.value("checks") != ""}
	tenant, err := v.tenantOf()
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
		t.Tenant = tenant // if the scope has no use for it, the API refuses it
	}
	made, err := v.AddToken(v.ctx, t)
	if err != nil {
		return err
	}
	return v.show("", "made", madePage{string(made.Token), t.Note, made.Warning})
}

// == Rotations ==

func (v *visit) backToRotation(err error, done string) error {
	if err != nil {
		return err
	}
	return v.goTo("/rotations/"+url.PathEscape(v.r.PathValue("id")), done)
}

func doPause(v *visit) error {
	_, err := v.PauseRotation(v.ctx, v.r.PathValue("id"))
	return v.backToRotation(err, "paused")
}

func doContinue(v *visit) error {
	_, err := v.ResumeRotation(v.ctx, v.r.PathValue("id"))
	return v.backToRotation(err, "continued")
}

func (v *visit) aboutRotation() (api.BulkRotation, question, error) {
	r, err := v.Client.Rotation(v.ctx, v.r.PathValue("id"))
	return r, question{Back: choice{"/rotations/" + r.ID, rotationOf(r, v.now).Name}, Fields: []field{why(false)}}, err
}

func askAbort(v *visit) (question, error) {
	r, q, err := v.aboutRotation()
	q.Title, q.SubmitLabel, q.IsDangerous = "Abort this rotation?", "Abort it", true
	q.Effects = [][]piece{
		phrase("No further domains are started. You can’t undo this, but you can start another rotation."),
		phrase(i18n.FormatCount(r.Switched, "domain") + " with a new key keep it."), phrase("Domains that wait for their next key still switch."),
	}
	return q, err
}

func doAbort(v *visit) error {
	_, err := v.AbortRotation(v.ctx, v.r.PathValue("id"), v.because())
	return v.backToRotation(err, "aborted")
}

func askRollBack(v *visit) (question, error) {
	_, q, err := v.aboutRotation()
	q.Title, q.SubmitLabel, q.IsDangerous = "Let the previous keys sign again?", "Roll it back", true
	q.Effects = [][]piece{phrase("Each domain goes back to its previous key, if that is not revoked or too old."), phrase("The new keys are retired, and mail that they signed stays valid.")}
	return q, err
}

func doRollBack(v *visit) error {
	_, err := v.RollBackRotation(v.ctx, v.r.PathValue("id"), v.because())
	return v.backToRotation(err, "rollback")
}

func askRotation(v *visit) (question, error) {
	q := question{Back: choice{"/rotations", "Rotations"}, Title: "Rotate many keys", SubmitLabel: "Start the rotation", CancelLabel: "Back"}
	q.Effects = [][]piece{phrase("Each domain signs with its next key once that is ready. The old keys stay for mail under way."), phrase("You can pause the rotation, and undo it.")}
	if v.admin() {
		pools, err := v.poolOptions()
		if err != nil {
			return q, err
		}
		q.Fields = append(q.Fields,
			v.tenantField("Keys of one tenant", "Type a part of its name", false), field{Name: "pool", Label: "Or of one pool", Suggestions: pools},
			field{Name: "all", Label: "Or keys of all domains", IsCheckbox: true})
	}
	q.Fields = append(q.Fields, field{Name: "how", Label: "How?", Value: "stages", Options: []option{
		{Value: "stages", Text: "In stages", Hint: "1 % of the domains first, then 10 %, then all, with an hour between them"},
		{Value: "once", Text: "All at once"},
		{Value: "emergency", Text: "At once, because the keys were stolen", Hint: "The old keys are revoked. Mail under way may fail DKIM."},
	}}, why(true))
	return q, nil
}

func doRotation(v *visit) error {
	tenant, err := v.tenantOf()
	if err != nil {
		return err
	}
	r := api.NewBulkRotation{Reason: v.value("reason")}
	r.Scope = api.RotationScope{Tenant: cmp.Or(v.ownTenant(), tenant), Pool: v.value("pool"), All: v.value("all") != ""}
	switch v.value("how") {
	case "stages":
		r.Canary, r.Pause = []int{1, 10, 100}, "1h"
	case "emergency":
		r.Emergency = true
	}
	if strings.TrimSpace(r.Reason) == "" {
		return &api.Problem{Status: 422, Code: api.CodeInvalid, Detail: "say why, for the history"}
	}
	started, err := v.StartRotation(v.ctx, r)
	if err != nil {
		return err
	}
	return v.goTo("/rotations/"+started.ID, "started")
}
