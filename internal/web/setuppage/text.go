package setuppage

import (
	"html/template"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/web/snippet"
	"authd/internal/web/webui"
)

// Heading returns the heading that names the next step. It returns "" if the customer has not
// started yet.
func (v *setupView) Heading() string {
	code, numTasks := v.headingCode(), v.NumRemaining()-v.countRows(statusUnchecked)+v.NumOtherTasks
	isPolicyTip := func(p api.DomainProblem) bool {
		hasRow := v.DMARCRecord != nil && p.Record == v.DMARCRecord.Name
		isAboutPolicy := hasRow || i18n.ReportsMissingPolicy(i18n.MessageCode(p.Code))
		return isAboutPolicy && p.Severity == api.SeverityTip
	}
	if slices.ContainsFunc(v.Domain.Problems, isPolicyTip) {
		numTasks++
		if v.IsComplete() || code == "verifying" {
			code = "misconfigured"
		}
	} else if v.IsComplete() {
		code = "done"
	}
	return v.lang.Text(code, "count", strconv.Itoa(numTasks), "platform", v.Appearance.Name)
}

// headingCode returns the message code of the heading for a domain that is not ready, or "" if the
// customer has not started yet. The domain's status decides who must act. If that is the customer,
// the status of the records selects the heading.
func (v *setupView) headingCode() string {
	doubt := v.Domain.MailDoubt
	switch status := v.Domain.Status; {
	case status == api.StatusNeedsOperator:
		return "needs-operator"
	case status == api.StatusWaiting && v.NumRemaining() == 0 && (doubt == "" || doubt == api.DoubtDelay):
		return "verifying"
	case status == api.StatusWaiting && doubt != api.DoubtRecord: // the customer can repair that now
		return "rechecking"
	case v.serversAreSilent():
		return "no-answer"
	case v.NumMisconfigured > 0, v.NumOtherTasks > 0:
		return "misconfigured"
	case v.countRows(statusPropagating) == v.NumRemaining():
		return "propagating"
	case v.lacksSecondKeyRecord():
		return "incomplete"
	case v.Domain.VerifiedAt == nil:
		return ""
	case v.NumFound == 0 && !v.Domain.CanSend:
		return "records-lost"
	}
	return "incomplete"
}

// LeadText returns the paragraph below the heading, which explains the next step. It returns "" if
// the one-click button is the first step.
func (v *setupView) LeadText() string {
	platform := v.Appearance.Name
	if code := v.headingCode(); code != "" {
		lead := v.lang.Text(code+"-lead", "platform", platform, "provider", v.ProviderName, "zone", v.Zone,
			"domain", v.SendsAs)
		switch {
		case v.Domain.CanSendFromAll() && v.Domain.MailDoubt == "":
			return v.lang.Text("can-send", "platform", platform) + " " + lead
		case v.lacksSecondKeyRecord() && !v.IsWaiting():
			return v.lang.Text("second-key-record") + " " + lead
		case snippet.HasMailStopped(v.Setup) && code != "records-lost": // whose lead says so
			return v.lang.Text("cannot-send", "platform", platform, "domain", v.SendsAs) + " " + lead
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
	hasTaglineInLanguage := v.Appearance.Tagline != "" && v.lang.HasBaseOf(v.Appearance.TaglineLanguage)
	if isCustom || hasTaglineInLanguage {
		return i18n.Expand(template, map[string]string{"text": v.Appearance.Tagline})
	}
	return v.lang.Text("default-tagline")
}

// A checkSummary is the combined status of all records.
type checkSummary struct {
	Text            string
	Class           string // CSS class
	IsPrimaryAction bool   // checking again is the customer's next step
}

// Summary returns the combined status of all records.
func (v *setupView) Summary() checkSummary {
	s := checkSummary{Class: "wait", IsPrimaryAction: v.templateName() == "setup" && !v.OffersOneClick() && !v.IsWaiting()}
	if v.IsComplete() && !v.LacksPolicy() {
		s.Class = "good"
	}
	numFound := v.NumFound
	if v.DMARCRecord != nil && v.DMARCRecord.Status == api.RecordFound {
		numFound++
	}
	switch {
	case v.serversAreSilent():
		s.Text = v.lang.Text("no-answer")
	case v.countRows(statusUnchecked) == len(v.Records):
		s.Text = v.lang.Text(statusUnchecked)
	case numFound > 0 || v.NumMisconfigured > 0:
		s.Text = v.lang.Text("some-found", "found", strconv.Itoa(numFound), "count", strconv.Itoa(len(v.Rows())))
	default:
		s.Text = v.lang.Text("waiting")
	}
	return s
}

// ListedNamesText returns all names for which the domain signs: its From names and its own.
func (v *setupView) ListedNamesText() string {
	if slices.Contains(v.Domain.FromDomains, v.Domain.Name) {
		return v.FromNamesText()
	}
	return v.FromNamesText() + ", " + webui.UnicodeName(v.Domain.Name)
}

// FromNamesText returns the names from which the customer wants to send.
func (v *setupView) FromNamesText() string {
	var names []string
	for _, name := range v.Domain.FromDomains {
		names = append(names, webui.UnicodeName(name))
	}
	return strings.Join(names, ", ")
}

// The page's language is the one in the URL, which the customer chose or the link specified, or
// else the browser's preference.

// A languageLink points to the setup page in another language.
type languageLink struct{ Tag, Name, URL string }

// newPage returns the template data for a page in the customer's language, including the language
// menu.
func (h *Handler) newPage(r *http.Request, brand api.Appearance, data any) page {
	params := parsePageParams(r.URL.Query())
	p := page{Page: webui.Page{Language: h.config.Language(r), Brand: brand, Now: h.config.Now()}, Data: data}
	p.EmbeddingOrigin = h.config.Appearance().EmbeddingOrigin()
	// Only the browser sets this header, and it shows the response only if the policy allows the parent
	// page. A link therefore cannot make the page count as embedded.
	p.IsEmbedded = p.EmbeddingOrigin != "" && r.Header.Get("Sec-Fetch-Dest") == "iframe"
	for _, l := range h.config.Catalog.Languages {
		params.Language = l.Tag
		p.Languages = append(p.Languages, languageLink{l.Tag, l.Text("language"), setupPath(r, params)})
	}
	return p
}

// ShowsSetup reports whether p shows a domain's setup, as opposed to an error.
func (p page) ShowsSetup() bool {
	_, ok := p.Data.(*setupView)
	return ok
}

// RichText is like T, but returns HTML in which domain names are highlighted, and values may wrap
// before each dot.
func (p page) RichText(code string, pairs ...string) template.HTML {
	values := map[string]string{}
	for i := 0; i+1 < len(pairs); i += 2 {
		name, text := pairs[i], string(webui.BreakAtDots(pairs[i+1]))
		if name == "domain" || name == "zone" {
			text = `<span class="name">` + text + `</span>`
		}
		values[name] = text
	}
	return template.HTML(i18n.Expand(template.HTMLEscapeString(p.Language.Template(code)), values))
}

// FormatDate formats the UTC date of t in the page's language.
func (p page) FormatDate(t time.Time) string { return t.UTC().Format(p.T("date")) }

// TimeUntil returns a time element for a future time. The page's script keeps it up to date, in the
// page's language.
func (p page) TimeUntil(t time.Time) template.HTML {
	text := template.HTMLEscapeString(p.T("in-a-moment"))
	if d := t.Sub(p.Now); d >= time.Second {
		text = formatShortDuration(d)
	}
	return template.HTML(`<time datetime="` + webui.ISOTime(t) + `" data-relative>` + text + `</time>`)
}

// TimeSince returns a time element for a past time, which the page's script makes relative.
func (p page) TimeSince(t time.Time) template.HTML {
	text := template.HTMLEscapeString(p.FormatDate(t)) + t.UTC().Format(", 15:04 MST")
	return template.HTML(`<time datetime="` + webui.ISOTime(t) + `" data-ago>` + text + `</time>`)
}

// formatShortDuration formats d in its largest whole unit, with a symbol that needs no translation,
// such as "3 h".
func formatShortDuration(d time.Duration) string {
	for _, u := range []struct {
		length time.Duration
		name   string
	}{{24 * time.Hour, "d"}, {time.Hour, "h"}, {time.Minute, "min"}} {
		if d >= u.length {
			return strconv.Itoa(int(d/u.length)) + " " + u.name
		}
	}
	return strconv.Itoa(int(d/time.Second)) + " s"
}

// templateFuncs are available in the templates, in addition to those of package webui.
var templateFuncs = template.FuncMap{
	"helpURL":        helpURL,
	"isEmailAddress": isEmailAddress,
}

// helpURL returns the link target for the platform's help contact, which is an email address or a
// URL.
func helpURL(contact string) string {
	if isEmailAddress(contact) {
		return "mailto:" + contact
	}
	return contact
}

func isEmailAddress(contact string) bool {
	return strings.Contains(contact, "@") && !strings.Contains(contact, "/")
}
