package console

import (
	"net/url"
	"strings"
	"time"

	"authd/api"
	"authd/internal/webui"
)

// about gives the domain of the page, and the question's beginning.
func (v *visit) about() (api.Domain, question, error) {
	d, err := v.Domain(v.ctx, v.r.PathValue("domain"))
	return d, question{Back: choice{"/domains/" + d.ID, d.Domain}}, err
}

// backToDomain ends a change of a domain.
func (v *visit) backToDomain(err error, done string) error {
	if err != nil {
		return err
	}
	return v.goTo("/domains/"+url.PathEscape(v.r.PathValue("domain")), done)
}

func (v *visit) makeLink() error {
	d, err := v.Domain(v.ctx, v.r.PathValue("domain"))
	if err != nil {
		return err
	}
	link, err := v.newLink(&d)
	if err != nil {
		return err
	}
	return v.show("/domains", "link", link)
}

// newLink makes a set-up link, and an e-mail that has it.
func (v *visit) newLink(d *api.Domain) (linkPage, error) {
	link, err := v.AddSetupLink(v.ctx, d.ID, api.NewSetupLink{})
	if err != nil {
		return linkPage{}, err
	}
	if !strings.HasPrefix(link.URL, "http") { // nobody said where customers reach the pages
		link.URL = either(cookieFor(v.r).Secure, "https://", "http://") + v.r.Host + "/s/" + string(link.Secret)
	}
	text := "Please open this page, and add the DNS records that it shows. Then we can send mail as " + d.Domain + ".\r\n\r\n" + link.URL
	mail := "mailto:?subject=" + url.PathEscape("Set up "+d.Domain) + "&body=" + url.PathEscape(text)
	return linkPage{link, d.Domain, "/domains/" + d.ID, mail}, nil
}

func askUnlink(v *visit) (question, error) {
	d, q, err := v.about()
	q.Title, q.SubmitLabel, q.IsDangerous = "Revoke its set-up links?", "Revoke the links", true
	q.Effects = [][]piece{phrase("All links to the set-up page of " + d.Domain + " that were made so far stop working."), phrase("The records that the customer added stay as they are."), phrase("You can make a new link at any time.")}
	return q, err
}

func doUnlink(v *visit) error {
	return v.backToDomain(v.RevokeSetupLinks(v.ctx, v.r.PathValue("domain")), "unlinked")
}

// signingKeys are the selectors that sign, and the standbys that follow them.
func signingKeys(d api.Domain) (active, next []api.Key) {
	for _, k := range d.Keys {
		switch k.Stage {
		case "active":
			active = append(active, k)
		case "standby":
			next = append(next, k)
		}
	}
	return active, next
}

func selectors(all []api.Key) string {
	var names []string
	for _, k := range all {
		names = append(names, k.Selector)
	}
	return listOf(names)
}

func askRotate(v *visit) (question, error) {
	d, q, err := v.about()
	if err != nil {
		return q, err
	}
	line, err := v.DomainTimeline(v.ctx, d.ID)
	if err != nil {
		return q, err
	}
	q.Title, q.SubmitLabel = "Rotate its key now?", "Rotate the key"
	q.Related = choice{q.Back.Path + "/replace", "Has the key leaked? Then replace it, and revoke the old one"}
	active, next := signingKeys(d)
	var ready time.Time
	for _, k := range next {
		if k.ReadyAt != nil && k.ReadyAt.After(ready) {
			ready = *k.ReadyAt
		}
	}
	switch {
	case d.NeedsRecord != nil:
		q.Title, q.SubmitLabel = "Its key cannot change yet", ""
		q.Effects = [][]piece{phrase("The customer has to add the record of ", strings.Join(d.NeedsRecord.Records, " or "), " first."), phrase("Until then, the key that signs stays.")}
	case len(next) == 0:
		q.Title, q.SubmitLabel = "Its next key does not exist yet", ""
		q.Effects = [][]piece{phrase("It is being created, or waits for a place in DNS. Try again in a few minutes.")}
	case ready.IsZero() || ready.After(v.now):
		q.Title, q.SubmitLabel = "Its next key is not ready yet", ""
		text := "Caches may still say that it does not exist."
		if !ready.IsZero() {
			text += " It is ready " + onDay(v.now, ready) + either(day(v.now, ready) == "today", "", ", at "+hour(v.now, ready)) + "."
		}
		q.Effects = [][]piece{phrase("The next key is ", selectors(next), ". "+text)}
	default:
		stays := v.now.Add(durationOf(line.Policy.SignerCacheTTL) + durationOf(line.Policy.RetireInterval))
		q.Effects = [][]piece{
			phrase("Mail servers sign with ", selectors(next), " from now on."),
			phrase("The old key, ", selectors(active), ", stays in DNS until about "+day(v.now, stays)+", so that mail under way stays valid."),
		}
		if back := durationOf(line.Policy.RollbackPeriod); back > 0 {
			q.Effects = append(q.Effects, phrase("For "+webui.FormatDuration(back)+" you can go back."))
		}
		if d.UsesTXTKeys {
			q.Effects = append(q.Effects, phrase("The customer pastes keys. They have to add the record of the key after this one before the next rotation."))
		} else {
			q.Effects = append(q.Effects, phrase("The customer has nothing to do."))
		}
		q.Fields = []field{why(false)}
	}
	return q, nil
}

func doRotate(v *visit) error {
	_, err := v.RotateKey(v.ctx, v.r.PathValue("domain"), api.RotateRequest{Reason: v.value("reason")})
	return v.backToDomain(err, "rotated")
}

func askReplace(v *visit) (question, error) {
	d, q, err := v.about()
	active, _ := signingKeys(d)
	q.Title, q.SubmitLabel, q.IsDangerous = "Replace a stolen key?", "Replace the key", true
	q.Effects = [][]piece{
		phrase("The next key signs as soon as receivers can see it."),
		phrase("The stolen key, ", selectors(active), ", is revoked when all mail servers have the next one, or when the emergency_wait of the pool is over."),
		phrase("Mail that was signed with it and is still under way fails DKIM then."),
		phrase("This cannot be undone."),
	}
	var from []string
	for _, k := range active {
		from = append(from, k.Selector)
	}
	q.Fields = []field{{Name: "from", Value: strings.Join(from, " ")}, why(true)}
	return q, err
}

// doReplace replaces the keys that the page named: one for each algorithm. If somebody else has pressed the button too, their new keys stay.
func doReplace(v *visit) error {
	for _, from := range strings.Split(v.value("from"), " ") {
		if _, err := v.RotateKey(v.ctx, v.r.PathValue("domain"), api.RotateRequest{From: from, Emergency: true, Reason: v.value("reason")}); err != nil {
			return err
		}
	}
	return v.backToDomain(nil, "replaced")
}

func askBack(v *visit) (question, error) {
	d, q, err := v.about()
	active, _ := signingKeys(d)
	q.Title, q.SubmitLabel = "Go back to the previous key?", "Go back"
	q.Effects = [][]piece{phrase("The key before ", selectors(active), " signs again."), phrase("The newer key is retired, and mail that it signed stays valid.")}
	q.Fields = []field{why(false)}
	return q, err
}

func doBack(v *visit) error {
	_, err := v.RollBackKey(v.ctx, v.r.PathValue("domain"), api.RollbackRequest{Reason: v.value("reason")})
	return v.backToDomain(err, "back")
}

func askRevoke(v *visit) (question, error) {
	d, q, err := v.about()
	if err != nil {
		return q, err
	}
	k, err := v.Key(v.ctx, d.ID, v.r.FormValue("key"))
	if err != nil {
		return q, err
	}
	q.Title, q.SubmitLabel, q.IsDangerous = "Revoke the key "+k.Selector+"?", "Revoke the key", true
	q.Effects = [][]piece{phrase("DNS says at once that ", k.Selector, " is invalid. Mail that it signed fails DKIM from now on."), phrase(either(k.SafeToRevoke, "This breaks no mail, as far as authd knows: ", "This may break mail: ") + strings.TrimSuffix(timed(v.now, k.Reason), ".") + "."), phrase("This cannot be undone.")}
	q.Fields = []field{{Name: "key", Value: k.Selector}, why(true)}
	return q, nil
}

func doRevoke(v *visit) error {
	_, err := v.RevokeKey(v.ctx, v.r.PathValue("domain"), v.value("key"), api.RevokeRequest{Reason: v.value("reason")})
	return v.backToDomain(err, "revoked")
}

func askMove(v *visit) (question, error) {
	d, q, err := v.about()
	q.Title, q.SubmitLabel, q.IsDangerous = "Move it to another tenant?", "Move the domain", true
	q.Effects = [][]piece{
		phrase("The records in the customer’s own DNS stay, so the customer has nothing to do."), phrase("The links and the access of ", d.Tenant, " end."),
		phrase("Its keys are replaced as after a theft, because " + d.Tenant + " may have read them."),
	}
	if err != nil {
		return q, err
	}
	grants, err := v.Grants(v.ctx, d.ID)
	for _, g := range grants {
		if g.Kind == api.GrantRecord {
			q.Effects = append(q.Effects, phrase("This record is removed: ", g.Name+" "+g.Type+" "+strings.Join(g.Values, " ")))
		}
	}
	q.Fields = []field{v.tenantField("The new tenant", "Type a part of its name", true), why(false)}
	return q, err
}

func doMove(v *visit) error {
	tenant, err := v.tenantOf()
	if err != nil {
		return err
	}
	_, err = v.TransferDomain(v.ctx, v.r.PathValue("domain"), tenant, v.because())
	return v.backToDomain(err, "moved")
}

func askLeave(v *visit) (question, error) {
	d, q, err := v.about()
	q.Title, q.SubmitLabel, q.IsDangerous = "Remove "+d.Domain+"?", "Remove it", true
	q.Effects = [][]piece{phrase("From now on, its mail is not signed."), phrase("For 16 days, DNS answers as before, and you can restore the domain."), phrase("Then it is permanently deleted. To add it again, the customer needs new records.")}
	q.Fields = []field{why(false)}
	return q, err
}

func doLeave(v *visit) error {
	_, err := v.RemoveDomain(v.ctx, v.r.PathValue("domain"), v.because(), api.WithConfirmCount(1_000_000)) // a person was asked about each
	return v.backToDomain(err, "left")
}

func doRestore(v *visit) error {
	_, err := v.RestoreDomain(v.ctx, v.r.PathValue("domain"))
	return v.backToDomain(err, "restored")
}
