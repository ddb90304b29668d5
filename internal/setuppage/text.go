package setuppage

import (
	"strconv"
	"strings"

	"authd/internal/i18n"
)

// Heading returns the heading that names the next step. It returns "" if the customer has not
// started yet.
func (v *setupView) Heading() string {
	if code := v.nextStepMessageCode(); code != "" {
		return v.lang.Text(code, "count", strconv.Itoa(v.NumRemaining()))
	}
	return ""
}

// nextStepMessageCode returns the message code for the next step, or "" if the customer has not
// started yet.
func (v *setupView) nextStepMessageCode() string {
	switch {
	case v.NumMisconfigured > 0:
		return "misconfigured"
	case v.IsPropagating():
		return "propagating"
	case v.RecordsDisappeared():
		return "records-lost"
	case v.IsPartlySetUp():
		return "incomplete"
	case v.AwaitsVerification():
		return "verifying"
	}
	return ""
}

// LeadText returns the paragraph below the heading, which explains the next step. It returns "" if
// the one-click button is the first step.
func (v *setupView) LeadText() string {
	platform := v.Appearance.Name
	if code := v.nextStepMessageCode(); code != "" {
		lead := v.lang.Text(code+"-lead", "platform", platform, "provider", v.ProviderName, "zone", v.Zone, "domain", v.SendsAs)
		if (code == "incomplete" || code == "misconfigured") && v.CanSend {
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
	if v.TenantName != "" && !v.Appearance.TenantSpecific {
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
	Class, Text     string
	IsPrimaryAction bool // checking again is the customer's next step
}

// Summary returns the combined status of all records.
func (v *setupView) Summary() checkSummary {
	s := checkSummary{Class: "wait", IsPrimaryAction: !v.OffersOneClick() && !v.IsWaiting()}
	unknown := 0
	for _, r := range v.Records {
		if r.Class == "warn" {
			unknown++
		}
	}
	switch {
	case unknown > 0 && unknown == len(v.Records):
		s.Class, s.Text = "warn", v.lang.Text("status-unreachable")
	case v.NumFound > 0 || v.NumMisconfigured > 0:
		s.Text = v.lang.Text("some-found", "found", strconv.Itoa(v.NumFound), "count", strconv.Itoa(len(v.Records)))
	default:
		s.Text = v.lang.Text("waiting")
	}
	return s
}
