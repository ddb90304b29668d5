package setuppage

import (
	"strconv"
	"strings"

	"authd/api"
	"authd/internal/i18n"
)

// Heading returns the heading that names the next step. It returns "" if the customer has not
// started yet.
func (v *setupView) Heading() string {
	numTasks := v.NumRemaining() - v.countRows(statusUnchecked) + v.NumOtherTasks
	return v.lang.Text(v.headingCode(), "count", strconv.Itoa(numTasks), "platform", v.Appearance.Name)
}

// headingCode returns the message code of the heading for a domain that is not ready, or "" if the
// customer has not started yet. The status decides, and the rows only choose the wording.
func (v *setupView) headingCode() string {
	switch status := v.Domain.Status; {
	case status == api.StatusNeedsOperator:
		return "needs-operator"
	case status == api.StatusWaiting && v.NumRemaining() == 0:
		return "verifying"
	case status == api.StatusWaiting:
		return "rechecking"
	case v.NumMisconfigured > 0, v.NumOtherTasks > 0:
		return "misconfigured"
	case v.countRows(statusPropagating) == v.NumRemaining():
		return "propagating"
	case v.Domain.VerifiedAt == nil:
		return ""
	case v.NumFound == 0 && !v.Domain.CanSend():
		return "records-lost"
	}
	return "incomplete"
}

// LeadText returns the paragraph below the heading, which explains the next step. It returns "" if
// the one-click button is the first step.
func (v *setupView) LeadText() string {
	platform := v.Appearance.Name
	if code := v.headingCode(); code != "" {
		lead := v.lang.Text(code+"-lead", "platform", platform, "provider", v.ProviderName, "zone", v.Zone, "domain", v.SendsAs)
		if v.Domain.CanSend() {
			return v.lang.Text("can-send", "platform", platform) + " " + lead
		}
		return lead
	}
	if v.OffersOneClick() {
		return ""
	}
	return v.lang.Text("add-records", "provider", v.ProviderName, "zone", v.Zone)
}

// AboutText returns who will send mail from which domain, and why. A customer who returns after
// weeks may have forgotten that.
func (v *setupView) AboutText() string {
	platform := v.Appearance.Name
	sender := v.lang.Text("sender", "platform", platform, "domain", v.SendsAs)
	if v.TenantName != "" {
		sender = v.lang.Text("sender-with-account", "platform", platform, "account", v.TenantName, "domain", v.SendsAs)
	}
	return sender + " " + v.taglineText()
}

// taglineText returns the platform's tagline, or a default sentence if there is none in the page's
// language.
func (v *setupView) taglineText() string {
	template := v.lang.Template("tagline")
	isCustom := !strings.Contains(template, "{text}") // the operator has overridden it for this language
	if isCustom || v.Appearance.Tagline != "" && sameLanguage(v.Appearance.TaglineLanguage, v.lang.Tag) {
		return i18n.Expand(template, map[string]string{"text": v.Appearance.Tagline})
	}
	return v.lang.Text("default-tagline")
}

// sameLanguage reports whether two tags have the same base language, such as de and de-AT.
func sameLanguage(a, b string) bool {
	a, _, _ = strings.Cut(a, "-")
	b, _, _ = strings.Cut(b, "-")
	return strings.EqualFold(a, b)
}

// A checkSummary is the combined status of all records.
type checkSummary struct {
	Text            string
	IsPrimaryAction bool // checking again is the customer's next step
}

// Summary returns the combined status of all records.
func (v *setupView) Summary() checkSummary {
	s := checkSummary{IsPrimaryAction: !v.OffersOneClick() && !v.IsWaiting()}
	switch {
	case v.countRows(statusUnchecked) == len(v.Records):
		s.Text = v.lang.Text(statusUnchecked)
	case v.NumFound > 0 || v.NumMisconfigured > 0:
		s.Text = v.lang.Text("some-found", "found", strconv.Itoa(v.NumFound), "count", strconv.Itoa(len(v.Records)))
	default:
		s.Text = v.lang.Text("waiting")
	}
	return s
}

// FromNamesText lists the names from which mail is approved. The records may allow more, but authd
// has not checked those.
func (v *setupView) FromNamesText() string {
	var names []string
	for _, name := range v.Domain.FromDomains {
		names = append(names, unicodeName(name))
	}
	return strings.Join(names, ", ")
}
