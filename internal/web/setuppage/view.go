package setuppage

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/publicsuffix"

	"authd/api"
	"authd/internal/i18n"
	"authd/internal/web/snippet"
	"authd/internal/web/webui"
)

// A setupView is the data of the setup page's templates.
type setupView struct {
	*api.Setup
	Params     pageParams
	LinkSecret string
	// ShareURL is the absolute URL of this page, for forwarding to a colleague.
	ShareURL string
	lang     *i18n.Language
	// awaitsProvider is set while the DNS provider may be publishing the records of one-click setup.
	awaitsProvider bool

	// Name, SendsAs and Zone are the Unicode forms of the domain, the highest domain that it signs
	// for, and the customer's DNS zone.
	Name, SendsAs, Zone string
	// ProviderName is the name of the DNS provider, or a generic description if it is unknown.
	ProviderName string

	ModeChoices []modeChoice
	// Records holds the records to add, in the API's order.
	Records          []recordRow
	NumFound         int
	NumMisconfigured int
	// policyRow is the offered DMARC record, if any. It is not among Records, because mail does not
	// wait for it.
	policyRow *recordRow
	// Callouts holds the problems that concern several records or none. The customer must solve
	// NumOtherTasks of the latter.
	Callouts      []callout
	NumOtherTasks int
	// Conflicts holds the existing records that a delegation would hide.
	Conflicts []conflictRow
}

// A modeChoice is a button that selects a setup mode.
type modeChoice struct {
	Mode        api.DomainMode
	Title, Text string
	Current     bool
}

// newSetupView builds the view of s. It does no I/O, so the same arguments always produce the same
// page.
func newSetupView(s *api.Setup, linkSecret string, params pageParams, l *i18n.Language, now time.Time) *setupView {
	v := &setupView{
		Setup: s, Params: params, LinkSecret: linkSecret, lang: l,
		Name: webui.UnicodeName(s.Domain.Name), SendsAs: webui.UnicodeName(s.FromDomain),
		Zone: webui.UnicodeName(s.Zone), awaitsProvider: params.hasJustReturned(now),
	}
	v.ProviderName = cmp.Or(s.DNSProvider, l.Text("provider"))
	v.addModeChoices()
	v.addRecordRows()
	// After the verification, the mode and the name are fixed, and the customer needs the records.
	if v.Domain.Mode == api.ModeDelegated && v.NumFound == 0 && s.Domain.VerifiedAt == nil {
		v.Conflicts = delegationConflicts(s, l)
	}
	return v
}

// hasOneClickArrived reports whether the records that the customer has accepted at the DNS provider
// have reached DNS. A record that is missing after that was deleted, and is not on its way.
func hasOneClickArrived(s *api.Setup, params pageParams) bool {
	d := &s.Domain
	if !slices.ContainsFunc(d.Records, func(r api.Record) bool { return r.Status != api.RecordFound }) {
		return true
	}
	wasVerifiedByIt := d.VerifiedAt != nil && params.hasJustReturned(*d.VerifiedAt)
	hasBrokenSince := d.NeedsRepair || d.MailDoubt == api.DoubtRecord
	return wasVerifiedByIt && hasBrokenSince
}

// templateName returns the template for the current state of the setup.
func (v *setupView) templateName() string {
	switch {
	case v.IsComplete():
		return "done"
	case len(v.Conflicts) > 0:
		return "conflict"
	}
	return "setup"
}

// HasStarted reports whether the customer is past the first step, and now has to fix or complete
// the records, or wait.
func (v *setupView) HasStarted() bool {
	return v.headingCode() != ""
}

// OffersOneClick reports whether the page offers to let the DNS provider add or repair the records.
func (v *setupView) OffersOneClick() bool {
	return v.OneClickURL != "" && !v.IsWaiting()
}

// OneClickHost returns the host that the one-click button links to. The page shows it, because it
// comes from the customer's DNS and is not trusted.
func (v *setupView) OneClickHost() string {
	u, err := url.Parse(v.OneClickURL)
	if err != nil {
		return ""
	}
	return u.Hostname()
}

// HasDeclined reports whether the customer has canceled one-click setup, and no record has arrived.
func (v *setupView) HasDeclined() bool {
	return v.Params.Declined && v.countRows(statusMissing)+v.countRows(statusUnchecked) == len(v.Records)
}

// serversAreSilent reports whether none of the customer's name servers answers. The status of each
// record is then that of an earlier check.
func (v *setupView) serversAreSilent() bool { return slices.ContainsFunc(v.Domain.Problems, isSilence) }

func isSilence(p api.DomainProblem) bool {
	return p.Code == api.ProblemNameserversUnreachable && p.Record == ""
}

// IsWaiting reports whether the customer can only wait.
func (v *setupView) IsWaiting() bool {
	code := v.headingCode()
	return code == "verifying" || code == "propagating"
}

// IsComplete reports whether the setup is finished.
func (v *setupView) IsComplete() bool { return v.Domain.Status == api.StatusReady }

// LacksPolicy reports whether a DMARC policy is still to do. The setup can be complete without one.
func (v *setupView) LacksPolicy() bool { return snippet.LacksPolicy(v.Setup) }

// FoundNothing reports whether a customer who adds records by hand has no correct or misconfigured
// record yet. The page then suggests why.
func (v *setupView) FoundNothing() bool {
	return !v.OffersOneClick() && v.NumFound == 0 && v.NumMisconfigured == 0 && v.countRows(statusMissing) > 0
}

// NumRemaining returns the number of records that the customer must still add or fix.
func (v *setupView) NumRemaining() int { return len(v.Records) - v.NumFound }

// lacksSecondKeyRecord reports whether the customer of a domain that was never verified has added
// one DKIM record, but must add more before the domain can be verified.
func (v *setupView) lacksSecondKeyRecord() bool {
	d := &v.Domain
	isFoundKey := func(r api.Record) bool { return r.Purpose == api.PurposeDKIM && r.Status == api.RecordFound }
	awaitsOnlyCheck := d.HasProblem(api.ProblemOldAnswerCached)
	needsRecords := d.VerifiedAt == nil && d.Status == api.StatusNeedsCustomer && !awaitsOnlyCheck
	return needsRecords && slices.ContainsFunc(d.Records, isFoundKey)
}

// addModeChoices lists the available setup modes, if there is more than one.
func (v *setupView) addModeChoices() {
	add := func(mode api.DomainMode, recordType string) {
		isCurrent := mode == v.Domain.Mode
		if isCurrent || slices.Contains(v.AvailableModes, mode) {
			title := v.lang.Text("mode-title", "type", recordType)
			text := v.lang.Text("mode-" + string(mode))
			v.ModeChoices = append(v.ModeChoices, modeChoice{mode, title, text, isCurrent})
		}
	}
	add(api.ModeCNAME, "CNAME")
	add(api.ModeDelegated, "NS")
	if len(v.ModeChoices) == 1 {
		v.ModeChoices = nil
	}
}

// ColumnHeading returns a heading for the record table, using the DNS provider's own label if it is
// known. column is "name", or a record type for the value column.
func (v *setupView) ColumnHeading(column string) string {
	heading := v.lang.Text("value")
	if column == "name" {
		heading = v.lang.Text(column)
	}
	switch {
	case v.ProviderHints == nil || v.ProviderHints.FieldLabels[column] == "":
		return heading
	case v.lang.Tag == i18n.English().Tag:
		return v.ProviderHints.FieldLabels[column]
	}
	return heading + " (" + v.ProviderHints.FieldLabels[column] + ")" // the control panel may or may not be in English
}

// ValueHeading returns the heading of the value column. It uses the provider's label only if that
// is the same for all rows.
func (v *setupView) ValueHeading() string {
	for _, r := range v.Rows() {
		if v.ColumnHeading(r.Type) != v.ColumnHeading(v.Records[0].Type) {
			return v.lang.Text("value")
		}
	}
	if len(v.Records) == 0 {
		return v.lang.Text("value")
	}
	return v.ColumnHeading(v.Records[0].Type)
}

// ShowsModeChoicesFirst reports whether the mode choices precede the records, because the DNS
// provider does not support the delegation that they describe.
func (v *setupView) ShowsModeChoicesFirst() bool {
	cannotDelegate := v.ProviderHints != nil && v.ProviderHints.DelegationUnsupported
	return len(v.ModeChoices) > 0 && v.Domain.Mode == api.ModeDelegated && cannotDelegate && !v.HasStarted()
}

// ShowsModeChoicesLast reports whether the mode choices follow the records.
func (v *setupView) ShowsModeChoicesLast() bool {
	return len(v.ModeChoices) > 0 && !v.ShowsModeChoicesFirst()
}

// CanChoose reports whether the page offers the given setup mode.
func (v *setupView) CanChoose(mode api.DomainMode) bool {
	return slices.ContainsFunc(v.ModeChoices, func(choice modeChoice) bool { return choice.Mode == mode })
}

// MailtoURL returns a mailto URL that drafts an email with the setup link for a colleague.
func (v *setupView) MailtoURL() string {
	subject := v.lang.Text("mail-subject", "zone", v.Zone)
	body := v.lang.Text("mail-body", "platform", v.Appearance.Name, "domain", v.SendsAs,
		"link", v.ShareURL, "date", v.LinkExpiresAt.UTC().Format(v.lang.Text("date")))
	return "mailto:?subject=" + mailtoEscape(subject) + "&body=" + mailtoEscape(body)
}

// mailtoEscape escapes text for a mailto URL, in which a space must not be a plus sign (RFC 6068,
// section 5).
func mailtoEscape(text string) string {
	return strings.ReplaceAll(url.QueryEscape(strings.ReplaceAll(text, "\n", "\r\n")), "+", "%20")
}

// ViewID identifies the page's layout. If it changes, the script takes the reader back to the top.
func (v *setupView) ViewID() string {
	if name := v.templateName(); name != "setup" {
		return "setup-" + name
	}
	return "setup-" + string(v.Domain.Mode) + "-" + strconv.Itoa(len(v.Records))
}

// DelegatesWholeDomain reports whether the delegated name is the customer's registrable domain, so
// that all existing records would be hidden.
func (v *setupView) DelegatesWholeDomain() bool {
	registered, _ := publicsuffix.EffectiveTLDPlusOne(v.Domain.Name)
	return v.Domain.Mode == api.ModeDelegated && v.Domain.Name == registered
}

// KeepsOtherRecords reports whether the setup is known not to affect the customer's other records.
func (v *setupView) KeepsOtherRecords() bool {
	return len(v.Setup.Conflicts) == 0 && !slices.ContainsFunc(v.Domain.Problems, api.DomainProblem.IsAboutExistingRecords)
}

// Tips returns the tips that belong in the given place on the page.
func (v *setupView) Tips(place string) (list []string) {
	for _, p := range v.Domain.Problems {
		if p.Severity == api.SeverityTip && placeOfTip(p) == place {
			p.Message = webui.DisplayNames(p.Message)
			list = append(list, p.Text())
		}
	}
	return list
}

// Notes returns the tips that have no other place on the page.
func (v *setupView) Notes() (list []string) {
	for _, p := range v.Domain.Problems {
		hasRow := v.DMARCRecord != nil && p.Record == v.DMARCRecord.Name
		if p.Severity == api.SeverityTip && placeOfTip(p) == "notes" && !hasRow {
			list = append(list, webui.DisplayNames(p.Summary())+" "+p.Remedy)
		}
	}
	return list
}

// placeOfTip returns the name of the place on the setup page where the tip p is shown, such as
// "wildcards". The templates ask for tips by these names.
func placeOfTip(p api.DomainProblem) string {
	switch {
	case strings.HasPrefix(p.Code, "preflight_wildcard_"):
		return "wildcards"
	case strings.HasPrefix(p.Code, "preflight_"), strings.HasPrefix(p.Code, "provider_"):
		return "hints"
	case p.Code == api.ProblemDNSAtOtherProvider:
		return "provider"
	case p.Code == api.ProblemRecordObsolete, p.Code == api.ProblemKeyCopyObsolete:
		return "leftovers"
	}
	return "notes"
}

// ActionURL returns the URL of subpath below this page, with the page's query parameters.
func (v *setupView) ActionURL(subpath string) string {
	return "/s/" + url.PathEscape(v.LinkSecret) + subpath + v.Params.Query()
}

// SnippetURL returns the URL of the records as text in the given format. The empty format is the
// one for people.
func (v *setupView) SnippetURL(format string) string {
	q := pageParams{Language: v.Params.Language}.Query()
	if format != "" {
		separator := "&"
		if q == "" {
			separator = "?"
		}
		q += separator + "format=" + format
	}
	return "/s/" + url.PathEscape(v.LinkSecret) + "/steps.txt" + q
}
