package setuppage

import (
	"strconv"
	"strings"

	"authd/internal/i18n"
)

// Heading is the answer to "what now?". Empty: the page asks for the records for the first time.
func (v *setupView) Heading() string {
	if code := v.step(); code != "" {
		return v.words.Text(code, "count", strconv.Itoa(v.NumRequired()-v.NumFound))
	}
	return ""
}

// step is the code of what comes next.
func (v *setupView) step() string {
	switch {
	case v.IsGeneratingKey():
		return "making"
	case v.NumMisconfigured > 0:
		return "mistakes"
	case v.IsPropagating():
		return "spreads"
	case v.RecordsDisappeared():
		return "gone"
	case v.onlyWildcardLeft():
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
	if code := v.step(); code != "" {
		lead := v.words.Text(code+"-lead", "platform", platform, "provider", v.ProviderName, "zone", v.Zone, "domain", v.SendsAs)
		if (code == "partly" || code == "mistakes") && v.CanSend {
			return v.words.Text("sends-on", "platform", platform) + " " + lead
		}
		return lead
	}
	return v.AboutText()
}

// About says who will send as whom, and what for. Who comes back after weeks may have forgotten it.
func (v *setupView) AboutText() string {
	platform := v.Appearance.Name
	who := v.words.Text("who", "platform", platform, "domain", v.SendsAs)
	if v.Account != "" && !v.Appearance.TenantSpecific {
		who = v.words.Text("who-account", "platform", platform, "account", v.Account, "domain", v.SendsAs)
	}
	return who + " " + v.gain()
}

// gain is what the customer gets: the platform's own sentence, or ours if the platform has none in the customer's language.
func (v *setupView) gain() string {
	sentence := v.words.Template("lead")
	own := !strings.Contains(sentence, "{text}") // the operator wrote it for this language
	if own || v.Appearance.Tagline != "" && sameLanguage(v.Appearance.TaglineLanguage, v.words.Tag) {
		return i18n.Expand(sentence, map[string]string{"text": v.Appearance.Tagline})
	}
	return v.words.Text("gain")
}

// sameLanguage says whether people who read one language also read the other, as de and de-AT.
func sameLanguage(a, b string) bool {
	a, _, _ = strings.Cut(a, "-")
	b, _, _ = strings.Cut(b, "-")
	return strings.EqualFold(a, b)
}

// Takes says how long the first set-up lasts.
func (v *setupView) DurationText() string {
	if v.step() != "" {
		return ""
	}
	return v.words.Text("takes")
}

// summary is the state of all records together.
type summary struct {
	Class, Text     string
	IsPrimaryAction bool // to check is the next step
}

// Summary says how far it is.
func (v *setupView) Summary() summary {
	s := summary{Class: "wait", IsPrimaryAction: !v.OffersOneClick() && !v.IsWaiting()}
	unknown := 0
	for _, r := range v.Records {
		if r.Class == "warn" {
			unknown++
		}
	}
	switch {
	case unknown > 0 && unknown == v.NumTotal():
		s.Class, s.Text = "warn", v.words.Text("is-silent")
	case v.NumFound > 0 || v.NumMisconfigured > 0:
		s.Text = v.words.Text("some-found", "found", strconv.Itoa(v.NumFound), "count", strconv.Itoa(v.NumRequired()))
	default:
		s.Text = v.words.Text("waits")
	}
	return s
}
