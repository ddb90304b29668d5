package setuppage

import (
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/internal/i18n"
)

// Ways to set a domain up. The first two are modes of a domain.
const (
	modeDelegated = "delegated"
	modeCNAME     = "cname"
	modeTXTKeys   = "paste"
)

// setupView is what the templates of set-up pages show.
type setupView struct {
	*api.Setup
	Params     pageParams
	LinkSecret string // the secret
	// Address is that of this page, for a colleague.
	ShareURL string
	// Around has the origins of pages that may have this one within them, with blanks between.
	FrameAncestorList string
	Now               time.Time
	lang              *i18n.Language

	// Names as people write them: of the domain, the highest one it sends as, and the customer's DNS zone.
	Name, SendsAs, Zone string
	// At is the provider's name, or words for it.
	ProviderName string

	Mode        string
	ModeChoices []modeChoice
	// Records has those to add, in the order of the API.
	Records          []recordRow
	NumFound         int
	NumMisconfigured int // records with a mistake
	NumObsolete      int // records to delete
	// Mistakes are those that several records have.
	SharedProblems []sharedProblem
	// InTheWay is what would stop if the customer went on.
	Conflicts []conflictRow
}

// setupWay is a way to choose.
type modeChoice struct {
	Mode, Title, Text string
	Current           bool
}

// viewSetup prepares a page. It asks nobody, so the same data always gives the same page.
func newSetupView(s *api.Setup, linkSecret string, params pageParams, l *i18n.Language, now time.Time) *setupView {
	v := &setupView{
		Setup: s, Params: params, LinkSecret: linkSecret, Now: now, lang: l, Mode: s.Domain.Mode,
		Name: unicodeName(s.Domain.Domain), SendsAs: unicodeName(s.SendsAs), Zone: unicodeName(s.Zone),
	}
	if v.ProviderName = s.Provider; v.ProviderName == "" {
		v.ProviderName = l.Text("provider")
	}
	if v.Mode == modeCNAME && (params.UseTXTKeys || s.Domain.UsesTXTKeys || hasOnlyBrokenTXTKey(s.Domain.Records)) {
		v.Mode = modeTXTKeys
	}
	v.addModeChoices()
	v.addRecordRows()
	if v.Mode == modeDelegated && v.NumFound == 0 {
		v.Conflicts = delegationConflicts(s, l)
	}
	return v
}

// pasteTried says whether the customer has pasted a key with a mistake, and none without.
func hasOnlyBrokenTXTKey(records []api.Record) bool {
	broken, found := false, false
	for _, r := range records {
		broken = broken || r.AdviceData != nil && slices.Contains([]string{"key-changed", "key-cut", "key-twice"}, r.AdviceData.Code)
		found = found || r.Purpose == "dkim" && r.Status == "found"
	}
	return broken && !found
}

// template is the name of the page for the state that the domain is in.
func (v *setupView) templateName() string {
	switch {
	case v.IsComplete():
		return "done"
	case len(v.Conflicts) > 0:
		return "warning"
	}
	return "setup"
}

// Refresh is how often the page looks for news, in seconds; 0: there will be none.
func (v *setupView) RefreshSeconds() int {
	if v.IsComplete() {
		return 0
	}
	return 5
}

// Begun says that the customer has to fix what is there, or only to wait.
func (v *setupView) HasStarted() bool {
	return v.NumMisconfigured > 0 || v.RecordsDisappeared() || v.IsPartlySetUp() || v.IsWaiting() || v.NeedsNextKey() || v.NeedsOnlyDeletions() || v.needsOnlyWildcard()
}

// Spreads says that the provider has the change, and not all of DNS has it yet.
func (v *setupView) IsPropagating() bool {
	return v.NumRemaining() > 0 && !slices.ContainsFunc(v.Records, func(r recordRow) bool { return r.Class != "good" && r.StatusCode != statusPropagating })
}

// ByClick says that the customer can have the provider make the change: the first one, or a repair.
func (v *setupView) OffersOneClick() bool {
	return v.OneClickURL != "" && !v.IsGeneratingKey() && !v.IsWaiting() && !v.NeedsOnlyDeletions() && !v.NeedsNextKey() && !v.HasConflict() && !v.needsOnlyWildcard()
}

// Wildcard returns the name of the wildcard record as the customer enters it, or "" if the page
// does not ask for that record.
func (v *setupView) WildcardName() string {
	if i := slices.IndexFunc(v.Records, recordRow.isWildcard); i >= 0 {
		return v.Records[i].Name
	}
	return ""
}

// WildcardLeft reports whether the customer still has to add the wildcard record.
func (v *setupView) NeedsWildcard() bool {
	return slices.ContainsFunc(v.Records, func(r recordRow) bool { return r.isWildcard() && !r.isAdded() })
}

// onlyWildcardLeft reports whether the customer has added every record but the wildcard, which the
// one-click template leaves out.
func (v *setupView) needsOnlyWildcard() bool {
	return v.NeedsWildcard() && !slices.ContainsFunc(v.Records, func(r recordRow) bool { return !r.isWildcard() && !r.isAdded() })
}

// OneClickHost is where the button leads. The customer's DNS decides that, so they should see it.
func (v *setupView) OneClickHost() string {
	u, err := url.Parse(v.OneClickURL)
	if err != nil {
		return ""
	}
	return u.Hostname()
}

// NextKey says that a customer who pastes keys has to add the next one.
func (v *setupView) NeedsNextKey() bool { return v.Mode == modeTXTKeys && v.Domain.NeedsRecord != nil }

// Conflict says that other records are in the way. Then records of another kind may be the remedy.
func (v *setupView) HasConflict() bool {
	return slices.ContainsFunc(v.Records, func(r recordRow) bool { return r.StatusCode == statusConflict && !r.isWildcard() })
}

// Hints are for whoever is about to add records.
func (v *setupView) Hints() (list []string) {
	if v.Mode == modeTXTKeys {
		list = append(list, v.lang.Text("one-is-enough", "platform", v.Appearance.Name))
		if !slices.ContainsFunc(v.Domain.Records, func(r api.Record) bool { return r.OnlyForTXTKeys() }) {
			list = append(list, v.lang.Text("more-follow"))
		}
	}
	if v.Preflight != nil {
		list = append(list, translateAdvice(v.lang, v.Preflight.Notes, v.Preflight.NotesData)...)
	}
	return list
}

// Deletes says that only records to delete are left.
func (v *setupView) NeedsOnlyDeletions() bool {
	return v.NumObsolete > 0 && v.NumRemaining() == 0 && !v.NeedsNextKey()
}

// Waits says that the customer has nothing to do on this page.
func (v *setupView) IsWaiting() bool { return v.IsPropagating() || v.AwaitsVerification() }

// Done says that the customer has nothing left to do.
func (v *setupView) IsComplete() bool { return v.Domain.IsSetupComplete() }

// Added are the records that the customer has.
func (v *setupView) FoundRecords() (list []recordRow) {
	for _, r := range v.Records {
		if r.Class == "good" {
			list = append(list, r)
		}
	}
	return list
}

// Gone says that the records were there, and are no longer.
func (v *setupView) RecordsDisappeared() bool {
	return v.NumRemaining() > 0 && !v.Domain.Unresolvable && (v.Domain.State == "degraded" || v.Domain.State == "lost")
}

// Partly says that the domain is proven, and that records are missing: never added, or gone since. Of the keys to paste, one
// is enough.
func (v *setupView) IsPartlySetUp() bool {
	return v.Domain.State == "verified" && v.NumFound > 0 && slices.ContainsFunc(v.Records, func(r recordRow) bool {
		return r.StatusCode == statusMissing && (v.Mode != modeTXTKeys || r.Purpose != "dkim")
	})
}

// Entered says that the customer may wonder why nothing of what they added is there.
func (v *setupView) FoundNothing() bool {
	return !v.OffersOneClick() && v.NumFound == 0 && v.NumMisconfigured == 0 && slices.ContainsFunc(v.Records, func(r recordRow) bool { return r.StatusCode == statusMissing })
}

// Making says that there are no records yet: a key to paste takes a moment.
func (v *setupView) IsGeneratingKey() bool {
	return !slices.ContainsFunc(v.Records, func(r recordRow) bool { return v.Mode != modeTXTKeys || r.Purpose == "dkim" })
}

// Checks says that all records are there, and authd does not count on them yet.
func (v *setupView) AwaitsVerification() bool {
	return !v.IsGeneratingKey() && v.NumRemaining() == 0 && !v.IsComplete() && !v.NeedsNextKey() && v.NumObsolete == 0
}

// Left is how many records the customer has to add or change.
func (v *setupView) NumRemaining() int { return v.NumTotal() - v.NumFound }

// Total is how many records there should be.
func (v *setupView) NumTotal() int { return len(v.Records) - v.NumObsolete }

// Needed is how many records there must be. Of the keys to paste, one is enough.
func (v *setupView) NumRequired() int {
	if v.Mode != modeTXTKeys {
		return v.NumTotal()
	}
	needed, keys := 0, 0
	for _, r := range v.Records {
		switch {
		case r.Purpose == "dkim" && r.Class == "good":
			keys++
		case r.Purpose != "dkim" && r.Class != "off":
			needed++
		}
	}
	return needed + max(keys, 1)
}

// addWays offers a choice where there is one.
func (v *setupView) addModeChoices() {
	for _, m := range [][2]string{{modeCNAME, "CNAME"}, {modeDelegated, "NS"}, {modeTXTKeys, "TXT"}} {
		choice := modeChoice{Mode: m[0], Title: v.lang.Text("way", "type", m[1]), Text: v.lang.Text("way-" + m[0]), Current: m[0] == v.Mode}
		mode := choice.Mode
		if mode == modeTXTKeys {
			mode = modeCNAME
		}
		if choice.Current || slices.Contains(v.Setup.Modes, mode) && (choice.Mode != modeTXTKeys || v.canUseTXTKeys()) {
			v.ModeChoices = append(v.ModeChoices, choice)
		}
	}
	if len(v.ModeChoices) == 1 {
		v.ModeChoices = nil
	}
}

// hasText says whether there is a key to paste. Some mail vendors can't sign with one.
func (v *setupView) canUseTXTKeys() bool {
	isKey := func(r api.Record) bool { return r.Purpose == "dkim" }
	hasTXTValue := func(r api.Record) bool { return r.TXTValue != "" }
	return slices.ContainsFunc(v.Domain.Records, hasTXTValue) || !slices.ContainsFunc(v.Domain.Records, isKey)
}

// Field is a heading of the table: what the page calls a part of a record, and what the provider's panel calls it. The part is
// "name", or a type of records for their value.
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
	return heading + " (" + v.ProviderHints.FieldLabels[column] + ")" // the panel may be English, or not
}

// ValueField is the heading of all values.
func (v *setupView) ValueHeading() string {
	for _, r := range v.Records {
		if v.ColumnHeading(r.Type) != v.ColumnHeading(v.Records[0].Type) {
			return v.lang.Text("value")
		}
	}
	if len(v.Records) == 0 {
		return v.lang.Text("value")
	}
	return v.ColumnHeading(v.Records[0].Type)
}

// Unfit says that the provider cannot add these records. Then the customer sees the choice first.
func (v *setupView) ProviderCannotDelegate() bool {
	return v.Mode == modeDelegated && v.ProviderHints != nil && v.ProviderHints.NoDelegation
}

// CanChoose says whether the customer may choose a way.
func (v *setupView) CanChoose(mode string) bool {
	return slices.ContainsFunc(v.ModeChoices, func(choice modeChoice) bool { return choice.Mode == mode })
}

// Mail is the address that begins an e-mail to a colleague.
func (v *setupView) MailtoURL() string {
	return "mailto:?subject=" + mailtoEscape(v.lang.Text("mail-subject", "zone", v.Zone)) + "&body=" + mailtoEscape(v.lang.Text("mail-body",
		"platform", v.Appearance.Name, "domain", v.SendsAs, "link", v.ShareURL, "date", v.ExpiresAt.UTC().Format(v.lang.Text("date"))))
}

// mailPart is text in a mailto address, whose spaces are no plus signs (RFC 6068 section 5).
func mailtoEscape(text string) string {
	return strings.ReplaceAll(url.QueryEscape(strings.ReplaceAll(text, "\n", "\r\n")), "+", "%20")
}

// View names what the page is about. While it stays the same, news only change parts of the page.
func (v *setupView) ViewID() string {
	if name := v.templateName(); name != "setup" {
		return "setup-" + name
	}
	name := "setup-" + v.Mode + "-" + strconv.Itoa(len(v.Records))
	if v.OffersOneClick() && !v.HasStarted() { // the records are folded up. The script knows this ending
		name += "-click"
	}
	return name
}

// Whole says that the delegated name is the customer's whole domain. Then nothing there stays as it is.
func (v *setupView) DelegatesWholeDomain() bool {
	return v.Mode == modeDelegated && v.Domain.Domain == v.Domain.RegisteredDomain
}

// RestStays says that our records end nothing else in the customer's DNS, as far as that is known.
func (v *setupView) KeepsOtherRecords() bool {
	return v.Mode != modeDelegated || v.NumFound > 0 || v.Preflight != nil && v.Preflight.IsConflictFree()
}

// Clicks is the name that links show; empty: it is not known.
func (v *setupView) TrackingHost() string {
	for _, r := range v.Domain.Records {
		if r.Purpose == "click" && r.Status == "found" {
			return unicodeName(r.Name)
		}
	}
	return ""
}

// Notes are about other records in the customer's DNS.
func (v *setupView) Notes() []string {
	return v.filterNotes(func(code string) bool { return code != noteOtherProvider && code != noteLeftover })
}

// LeftOver are records with a mistake that the customer added again without it.
func (v *setupView) LeftoverNotes() []string {
	return v.filterNotes(func(code string) bool { return code == noteLeftover })
}

// Elsewhere says which company answers for the domain. It is for customers who wonder why their records are not there.
func (v *setupView) OtherProviderNotes() []string {
	return v.filterNotes(func(code string) bool { return code == noteOtherProvider })
}

// Codes of notes that have places of their own.
const (
	noteOtherProvider = "dns-elsewhere"
	noteLeftover      = "left-over"
)

func (v *setupView) filterNotes(keep func(code string) bool) (list []string) {
	for i, text := range translateAdvice(v.lang, v.Domain.Notes, v.Domain.NotesData) {
		if keep(v.Domain.NotesData[i].Code) {
			list = append(list, text)
		}
	}
	return list
}

// To is an address below this page. It remembers what the page was asked.
func (v *setupView) ActionURL(subpath string) string {
	return "/s/" + url.PathEscape(v.LinkSecret) + subpath + v.Params.Query()
}

// Steps is the address of the records as text; an empty format is for people.
func (v *setupView) SnippetURL(format string) string {
	q := pageParams{UseTXTKeys: v.Mode == modeTXTKeys, Language: v.Params.Language}.Query()
	if format != "" {
		separator := "&"
		if q == "" {
			separator = "?"
		}
		q += separator + "format=" + format
	}
	return "/s/" + url.PathEscape(v.LinkSecret) + "/steps.txt" + q
}
