package console

import (
	"net/url"
	"strings"
	"time"

	"authd/api"
	"authd/internal/webui"
)

// domainConfirmPage returns the domain in the request's path, and a confirmation page that links
// back to it.
func (req *request) domainConfirmPage() (api.Domain, confirmPage, error) {
	d, err := req.GetDomain(req.ctx, req.r.PathValue("domain"))
	return d, confirmPage{Back: pageLink{"/domains/" + d.ID, d.Domain}}, err
}

// redirectToDomain returns err if it is not nil. Otherwise it redirects to the domain's page, with
// the given key of [successNotices].
func (req *request) redirectToDomain(err error, notice string) error {
	if err != nil {
		return err
	}
	return req.redirect("/domains/"+url.PathEscape(req.r.PathValue("domain")), notice)
}

func (req *request) runCreateSetupLink() error {
	d, err := req.GetDomain(req.ctx, req.r.PathValue("domain"))
	if err != nil {
		return err
	}
	link, err := req.createSetupLink(&d)
	if err != nil {
		return err
	}
	return req.render("/domains", "setup-link", link)
}

// createSetupLink creates a setup link for d, and drafts an email that contains it.
func (req *request) createSetupLink(d *api.Domain) (setupLinkPage, error) {
	link, err := req.AddSetupLink(req.ctx, d.ID, api.AddSetupLinkRequest{})
	if err != nil {
		return setupLinkPage{}, err
	}
	if !strings.HasPrefix(link.URL, "http") {
		// The public URL of the pages is not configured, so use this host.
		link.URL = ifElse(sessionCookie(req.r).Secure, "https://", "http://") + req.r.Host + "/s/" + string(link.Secret)
	}
	text := "Please open this page, and add the DNS records that it shows. Then we can send mail as " + d.Domain + ".\r\n\r\n" + link.URL
	mailto := "mailto:?subject=" + url.PathEscape("Set up "+d.Domain) + "&body=" + url.PathEscape(text)
	return setupLinkPage{link, d.Domain, "/domains/" + d.ID, mailto}, nil
}

func confirmRevokeSetupLinks(req *request) (confirmPage, error) {
	d, p, err := req.domainConfirmPage()
	p.Title = "Revoke its set-up links?"
	p.SubmitLabel = "Revoke the links"
	p.IsDangerous = true
	p.Effects = [][]textPart{textWithValues("All links to the set-up page of " + d.Domain + " that were made so far stop working."), textWithValues("The records that the customer added stay as they are."), textWithValues("You can make a new link at any time.")}
	return p, err
}

func runRevokeSetupLinks(req *request) error {
	return req.redirectToDomain(req.RevokeSetupLinks(req.ctx, req.r.PathValue("domain")), "links_revoked")
}

// activeAndStandbyKeys returns the keys of d that sign now, and those that will sign next.
func activeAndStandbyKeys(d api.Domain) (active, standby []api.Key) {
	for _, k := range d.Keys {
		switch k.Stage {
		case api.KeyActive:
			active = append(active, k)
		case api.KeyStandby:
			standby = append(standby, k)
		}
	}
	return active, standby
}

func joinSelectors(keys []api.Key) string {
	var names []string
	for _, k := range keys {
		names = append(names, k.Selector)
	}
	return joinWithAnd(names)
}

func confirmRotate(req *request) (confirmPage, error) {
	d, p, err := req.domainConfirmPage()
	if err != nil {
		return p, err
	}
	timeline, err := req.GetDomainTimeline(req.ctx, d.ID)
	if err != nil {
		return p, err
	}
	p.Title = "Rotate its key now?"
	p.SubmitLabel = "Rotate the key"
	p.Related = pageLink{p.Back.Path + "/emergency-rotate", "Has the key leaked? Then replace it, and revoke the old one"}
	active, standby := activeAndStandbyKeys(d)
	var ready time.Time
	for _, k := range standby {
		if k.CanActivateAt != nil && k.CanActivateAt.After(ready) {
			ready = *k.CanActivateAt
		}
	}
	switch {
	case d.RecordNeededForNextKey != nil:
		p.Title = "Its key cannot change yet"
		p.SubmitLabel = ""
		p.Effects = [][]textPart{textWithValues("The customer has to add the record of ", strings.Join(d.RecordNeededForNextKey.CandidateNames, " or "), " first."), textWithValues("Until then, the key that signs stays.")}
	case len(standby) == 0:
		p.Title = "Its next key does not exist yet"
		p.SubmitLabel = ""
		p.Effects = [][]textPart{textWithValues("It is being created, or waits for a place in DNS. Try again in a few minutes.")}
	case ready.IsZero() || ready.After(req.now):
		p.Title = "Its next key is not ready yet"
		p.SubmitLabel = ""
		text := "Caches may still say that it does not exist."
		if !ready.IsZero() {
			text += " It is ready " + formatOnDay(req.now, ready) + ifElse(formatDay(req.now, ready) == "today", "", ", at "+formatTimeOfDay(req.now, ready)) + "."
		}
		p.Effects = [][]textPart{textWithValues("The next key is ", joinSelectors(standby), ". "+text)}
	default:
		retiredUntil := req.now.Add(parseDurationOrZero(timeline.Policy.SignerCacheTTL) + parseDurationOrZero(timeline.Policy.RetirePeriod))
		p.Effects = [][]textPart{
			textWithValues("Mail servers sign with ", joinSelectors(standby), " from now on."),
			textWithValues("The old key, ", joinSelectors(active), ", stays in DNS until about "+formatDay(req.now, retiredUntil)+", so that mail under way stays valid."),
		}
		if rollbackPeriod := parseDurationOrZero(timeline.Policy.RollbackWindow); rollbackPeriod > 0 {
			p.Effects = append(p.Effects, textWithValues("For "+webui.FormatDuration(rollbackPeriod)+" you can go back."))
		}
		if d.UsesTXTKeys {
			p.Effects = append(p.Effects, textWithValues("The customer pastes keys. They have to add the record of the key after this one before the next rotation."))
		} else {
			p.Effects = append(p.Effects, textWithValues("The customer has nothing to do."))
		}
		p.Fields = []formField{reasonField(false)}
	}
	return p, nil
}

func runRotate(req *request) error {
	_, err := req.RotateKey(req.ctx, req.r.PathValue("domain"), api.RotateRequest{Reason: req.formValue("reason")})
	return req.redirectToDomain(err, "rotated")
}

func confirmEmergencyRotate(req *request) (confirmPage, error) {
	d, p, err := req.domainConfirmPage()
	active, _ := activeAndStandbyKeys(d)
	p.Title = "Replace a stolen key?"
	p.SubmitLabel = "Replace the key"
	p.IsDangerous = true
	p.Effects = [][]textPart{
		textWithValues("The next key signs as soon as receivers can see it."),
		textWithValues("The stolen key, ", joinSelectors(active), ", is revoked when all mail servers have the next one, or when the emergency_revoke_timeout of the pool is over."),
		textWithValues("Mail that was signed with it and is still under way fails DKIM then."),
		textWithValues("This cannot be undone."),
	}
	var from []string
	for _, k := range active {
		from = append(from, k.Selector)
	}
	p.Fields = []formField{{Name: "expected_selectors", Value: strings.Join(from, " ")}, reasonField(true)}
	return p, err
}

// runEmergencyRotate replaces the keys that the confirmation page listed, one for each algorithm.
// If another operator has already replaced them, the new keys are kept.
func runEmergencyRotate(req *request) error {
	for _, from := range strings.Split(req.formValue("expected_selectors"), " ") {
		if _, err := req.RotateKey(req.ctx, req.r.PathValue("domain"), api.RotateRequest{ExpectedSelector: from, Emergency: true, Reason: req.formValue("reason")}); err != nil {
			return err
		}
	}
	return req.redirectToDomain(nil, "emergency_started")
}

func confirmRollBackKey(req *request) (confirmPage, error) {
	d, p, err := req.domainConfirmPage()
	active, _ := activeAndStandbyKeys(d)
	p.Title = "Go back to the previous key?"
	p.SubmitLabel = "Go back"
	p.Effects = [][]textPart{textWithValues("The key before ", joinSelectors(active), " signs again."), textWithValues("The newer key is retired, and mail that it signed stays valid.")}
	p.Fields = []formField{reasonField(false)}
	return p, err
}

func runRollBackKey(req *request) error {
	_, err := req.RollBackKey(req.ctx, req.r.PathValue("domain"), api.RollBackKeyRequest{Reason: req.formValue("reason")})
	return req.redirectToDomain(err, "key_rolled_back")
}

func confirmRevokeKey(req *request) (confirmPage, error) {
	d, p, err := req.domainConfirmPage()
	if err != nil {
		return p, err
	}
	k, err := req.GetKey(req.ctx, d.ID, req.r.FormValue("key"))
	if err != nil {
		return p, err
	}
	p.Title = "Revoke the key " + k.Selector + "?"
	p.SubmitLabel = "Revoke the key"
	p.IsDangerous = true
	p.Effects = [][]textPart{textWithValues("DNS says at once that ", k.Selector, " is invalid. Mail that it signed fails DKIM from now on."), textWithValues(ifElse(k.SafeToRevoke, "This breaks no mail, as far as authd knows: ", "This may break mail: ") + strings.TrimSuffix(localizeTimes(req.now, k.SafeToRevokeReason), ".") + "."), textWithValues("This cannot be undone.")}
	p.Fields = []formField{{Name: "key", Value: k.Selector}, reasonField(true)}
	return p, nil
}

func runRevokeKey(req *request) error {
	_, err := req.RevokeKey(req.ctx, req.r.PathValue("domain"), req.formValue("key"), api.RevokeKeyRequest{Reason: req.formValue("reason")})
	return req.redirectToDomain(err, "revoked")
}

func confirmTransferDomain(req *request) (confirmPage, error) {
	d, p, err := req.domainConfirmPage()
	p.Title = "Move it to another tenant?"
	p.SubmitLabel = "Move the domain"
	p.IsDangerous = true
	p.Effects = [][]textPart{
		textWithValues("The records in the customer’s own DNS stay, so the customer has nothing to do."), textWithValues("The links and the access of ", d.Tenant, " end."),
		textWithValues("Its keys are replaced as after a theft, because " + d.Tenant + " may have read them."),
	}
	if err != nil {
		return p, err
	}
	grants, err := req.ListSendAsGrants(req.ctx, d.ID)
	for _, g := range grants {
		if g.Kind == api.GrantKindRecord {
			p.Effects = append(p.Effects, textWithValues("This record is removed: ", g.RecordName+" "+g.RecordType+" "+strings.Join(g.RecordValues, " ")))
		}
	}
	p.Fields = []formField{req.tenantField("The new tenant", "Type a part of its name", true), reasonField(false)}
	return p, err
}

func runTransferDomain(req *request) error {
	tenant, err := req.formTenant()
	if err != nil {
		return err
	}
	_, err = req.TransferDomain(req.ctx, req.r.PathValue("domain"), tenant, req.reasonOption())
	return req.redirectToDomain(err, "transferred")
}

func confirmDeleteDomain(req *request) (confirmPage, error) {
	d, p, err := req.domainConfirmPage()
	p.Title = "Remove " + d.Domain + "?"
	p.SubmitLabel = "Remove it"
	p.IsDangerous = true
	p.Effects = [][]textPart{textWithValues("From now on, its mail is not signed."), textWithValues("For 16 days, DNS answers as before, and you can restore the domain."), textWithValues("Then it is permanently deleted. To add it again, the customer needs new records.")}
	p.Fields = []formField{reasonField(false)}
	return p, err
}

func runDeleteDomain(req *request) error {
	_, err := req.DeleteDomain(req.ctx, req.r.PathValue("domain"), req.reasonOption(), api.WithConfirmCount(1_000_000)) // the user has confirmed each removal
	return req.redirectToDomain(err, "deletion_scheduled")
}

func runRestoreDomain(req *request) error {
	_, err := req.RestoreDomain(req.ctx, req.r.PathValue("domain"))
	return req.redirectToDomain(err, "restored")
}
