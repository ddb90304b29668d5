package setuppage

import (
	"strconv"
	"strings"

	"authd/internal/i18n"
)

// Heading is the answer to "what now?". Empty: the page asks for the records for the first time.
func (v *setupView) Heading() string {
	if code := v.nextStepCode(); code != "" {
		return v.lang.Text(code, "count", strconv.Itoa(v.NumRequired()-v.NumFound))
	}
	return ""
}

// step is the code of what comes next.
func (v *setupView) nextStepCode() string {
	switch {
	case v.IsGeneratingKey():
		return "making"
	case v.NumMisconfigured > 0:
		return "mistakes"
	case v.IsPropagating():
		return "spreads"
	case v.RecordsDisappeared():
		return "gone"
	case v.needsOnlyWildcard():
		return "wildcard-left"
	case v.IsPartlySetUp():
		return "partly"
	case v.NeedsNextKey():
		return "next-key"
	case v.NeedsOnlyDeletions():
		return "delete"
	case v.AwaitsVerification():
		return "checks"
	}
	return ""
}

// Lead is what somebody needs to know who reads nothing else. Before anything is added, that is what the page is about.
func (v *setupView) LeadText() string {
	platform := v.Appearance.Name
	if code := v.nextStepCode(); code != "" {
		lead := v.lang.Text(code+"-lead", "platform", platform, "provider", v.ProviderName, "zone", v.Zone, "domain", v.SendsAs)
		if (code == "partly" || code == "mistakes") && v.CanSend {
			return v.lang.Text("sends-on", "platform", platform) + " " + lead
		}
		return lead
	}
	return v.AboutText()
}

// About says who will send as whom, and what for. Who comes back after weeks may have forgotten it.
func (v *setupView) AboutText() string {
	platform := v.Appearance.Name
	sender := v.lang.Text("who", "platform", platform, "domain", v.SendsAs)
	if v.Account != "" && !v.Appearance.TenantSpecific {
		sender = v.lang.Text("who-account", "platform", platform, "account", v.Account, "domain", v.SendsAs)
	}
	return sender + " " + v.taglineText()
}

// gain is what the customer gets: the platform's own sentence, or ours if the platform has none in the customer's language.
func (v *setupView) taglineText() string {
	template := v.lang.Template("lead")
	isCustom := !strings.Contains(template, "{text}") // the operator wrote it for this language
	if isCustom || v.Appearance.Tagline != "" && sameLanguage(v.Appearance.TaglineLanguage, v.lang.Tag) {
		return i18n.Expand(template, map[string]string{"text": v.Appearance.Tagline})
	}
	return v.lang.Text("gain")
}

// sameLanguage says whether people who read one language also read the other, as de and de-AT.
func sameLanguage(a, b string) bool {
	a, _, _ = strings.Cut(a, "-")
	b, _, _ = strings.Cut(b, "-")
	return strings.EqualFold(a, b)
}

// Takes says how long the first set-up lasts.
func (v *setupView) DurationText() string {
	if v.nextStepCode() != "" {
		return ""
	}
	return v.lang.Text("takes")
}

// summary is the state of all records together.
type checkSummary struct {
	Class, Text     string
	IsPrimaryAction bool // to check is the next step
}

// Summary says how far it is.
func (v *setupView) Summary() checkSummary {
	s := checkSummary{Class: "wait", IsPrimaryAction: !v.OffersOneClick() && !v.IsWaiting()}
	unknown := 0
	for _, r := range v.Records {
		if r.Class == "warn" {
			unknown++
		}
	}
	switch {
	case unknown > 0 && unknown == v.NumTotal():
		s.Class, s.Text = "warn", v.lang.Text("is-silent")
	case v.NumFound > 0 || v.NumMisconfigured > 0:
		s.Text = v.lang.Text("some-found", "found", strconv.Itoa(v.NumFound), "count", strconv.Itoa(v.NumRequired()))
	default:
		s.Text = v.lang.Text("waits")
	}
	return s
}
