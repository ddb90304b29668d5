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
	wayDelegated = "delegated"
	wayCNAME     = "cname"
	wayPaste     = "paste"
)

// setupView is what the templates of set-up pages show.
type setupView struct {
	*api.Setup
	Params     asked
	LinkSecret string // the secret
	// Address is that of this page, for a colleague.
	ShareURL string
	// Around has the origins of pages that may have this one within them, with blanks between.
	FrameAncestorList string
	Now               time.Time
	words             *i18n.Language

	// Names as people write them: of the domain, the highest one it sends as, and the customer's DNS zone.
	Name, SendsAs, Zone string
	// At is the provider's name, or words for it.
	ProviderName string

	Mode        string
	ModeChoices []setupWay
	// Records has those to add, in the order of the API.
	Records          []setupRecord
	NumFound         int
	NumMisconfigured int // records with a mistake
	NumObsolete      int // records to delete
	// Mistakes are those that several records have.
	SharedProblems []mistake
	// InTheWay is what would stop if the customer went on.
	Conflicts []inTheWay
}

// setupWay is a way to choose.
type setupWay struct {
	Mode, Title, Text string
	Current           bool
}

// viewSetup prepares a page. It asks nobody, so the same data always gives the same page.
func viewSetup(s *api.Setup, link string, a asked, l *i18n.Language, now time.Time) *setupView {
	v := &setupView{
		Setup: s, Params: a, LinkSecret: link, Now: now, words: l, Mode: s.Domain.Mode,
		Name: written(s.Domain.Domain), SendsAs: written(s.SendsAs), Zone: written(s.Zone),
	}
	if v.ProviderName = s.Provider; v.ProviderName == "" {
		v.ProviderName = l.Text("provider")
	}
	if v.Mode == wayCNAME && (a.UseTXTKeys || s.Domain.UsesTXTKeys || pasteTried(s.Domain.Records)) {
		v.Mode = wayPaste
	}
	v.addWays()
	v.addRecords()
	if v.Mode == wayDelegated && v.NumFound == 0 {
		v.Conflicts = hidden(s, l)
	}
	return v
}

// pasteTried says whether the customer has pasted a key with a mistake, and none without.
func pasteTried(records []api.Record) bool {
	spoilt, aliased := false, false
	for _, r := range records {
		spoilt = spoilt || r.AdviceData != nil && slices.Contains([]string{"key-changed", "key-cut", "key-twice"}, r.AdviceData.Code)
		aliased = aliased || r.Purpose == "dkim" && r.Status == "found"
	}
	return spoilt && !aliased
}

// template is the name of the page for the state that the domain is in.
func (v *setupView) template() string {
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
	return v.NumMisconfigured > 0 || v.RecordsDisappeared() || v.IsPartlySetUp() || v.IsWaiting() || v.NeedsNextKey() || v.NeedsOnlyDeletions() || v.onlyWildcardLeft()
}

// Spreads says that the provider has the change, and not all of DNS has it yet.
func (v *setupView) IsPropagating() bool {
	return v.NumRemaining() > 0 && !slices.ContainsFunc(v.Records, func(r setupRecord) bool { return r.Class != "good" && r.StatusCode != onItsWay })
}

// ByClick says that the customer can have the provider make the change: the first one, or a repair.
func (v *setupView) OffersOneClick() bool {
	return v.OneClickURL != "" && !v.IsGeneratingKey() && !v.IsWaiting() && !v.NeedsOnlyDeletions() && !v.NeedsNextKey() && !v.HasConflict() && !v.onlyWildcardLeft()
}

// Wildcard returns the name of the wildcard record as the customer enters it, or "" if the page
// does not ask for that record.
func (v *setupView) WildcardName() string {
	if i := slices.IndexFunc(v.Records, setupRecord.isWildcard); i >= 0 {
		return v.Records[i].Name
	}
	return ""
}

// WildcardLeft reports whether the customer still has to add the wildcard record.
func (v *setupView) NeedsWildcard() bool {
	return slices.ContainsFunc(v.Records, func(r setupRecord) bool { return r.isWildcard() && !r.isAdded() })
}

// onlyWildcardLeft reports whether the customer has added every record but the wildcard, which the
// one-click template leaves out.
func (v *setupView) onlyWildcardLeft() bool {
	return v.NeedsWildcard() && !slices.ContainsFunc(v.Records, func(r setupRecord) bool { return !r.isWildcard() && !r.isAdded() })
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
func (v *setupView) NeedsNextKey() bool { return v.Mode == wayPaste && v.Domain.NeedsRecord != nil }

// Conflict says that other records are in the way. Then records of another kind may be the remedy.
func (v *setupView) HasConflict() bool {
	return slices.ContainsFunc(v.Records, func(r setupRecord) bool { return r.StatusCode == inItsWay && !r.isWildcard() })
}

// Hints are for whoever is about to add records.
func (v *setupView) Hints() (list []string) {
	if v.Mode == wayPaste {
		list = append(list, v.words.Text("one-is-enough", "platform", v.Appearance.Name))
		if !slices.ContainsFunc(v.Domain.Records, func(r api.Record) bool { return r.OnlyForTXTKeys() }) {
			list = append(list, v.words.Text("more-follow"))
		}
	}
	if v.Preflight != nil {
		list = append(list, sentences(v.words, v.Preflight.Notes, v.Preflight.NotesData)...)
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
func (v *setupView) FoundRecords() (list []setupRecord) {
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
	return v.Domain.State == "verified" && v.NumFound > 0 && slices.ContainsFunc(v.Records, func(r setupRecord) bool {
		return r.StatusCode == isMissing && (v.Mode != wayPaste || r.Purpose != "dkim")
	})
}

// Entered says that the customer may wonder why nothing of what they added is there.
func (v *setupView) FoundNothing() bool {
	return !v.OffersOneClick() && v.NumFound == 0 && v.NumMisconfigured == 0 && slices.ContainsFunc(v.Records, func(r setupRecord) bool { return r.StatusCode == isMissing })
}

// Making says that there are no records yet: a key to paste takes a moment.
func (v *setupView) IsGeneratingKey() bool {
	return !slices.ContainsFunc(v.Records, func(r setupRecord) bool { return v.Mode != wayPaste || r.Purpose == "dkim" })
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
	if v.Mode != wayPaste {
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
func (v *setupView) addWays() {
	for _, one := range [][2]string{{wayCNAME, "CNAME"}, {wayDelegated, "NS"}, {wayPaste, "TXT"}} {
		w := setupWay{Mode: one[0], Title: v.words.Text("way", "type", one[1]), Text: v.words.Text("way-" + one[0]), Current: one[0] == v.Mode}
		mode := w.Mode
		if mode == wayPaste {
			mode = wayCNAME
		}
		if w.Current || slices.Contains(v.Setup.Modes, mode) && (w.Mode != wayPaste || v.hasText()) {
			v.ModeChoices = append(v.ModeChoices, w)
		}
	}
	if len(v.ModeChoices) == 1 {
		v.ModeChoices = nil
	}
}

// hasText says whether there is a key to paste. Some mail vendors can't sign with one.
func (v *setupView) hasText() bool {
	key := func(r api.Record) bool { return r.Purpose == "dkim" }
	text := func(r api.Record) bool { return r.TXTValue != "" }
	return slices.ContainsFunc(v.Domain.Records, text) || !slices.ContainsFunc(v.Domain.Records, key)
}

// Field is a heading of the table: what the page calls a part of a record, and what the provider's panel calls it. The part is
// "name", or a type of records for their value.
func (v *setupView) ColumnHeading(part string) string {
	ours := v.words.Text("value")
	if part == "name" {
		ours = v.words.Text(part)
	}
	switch {
	case v.ProviderHints == nil || v.ProviderHints.FieldLabels[part] == "":
		return ours
	case v.words.Tag == i18n.English().Tag:
		return v.ProviderHints.FieldLabels[part]
	}
	return ours + " (" + v.ProviderHints.FieldLabels[part] + ")" // the panel may be English, or not
}

// ValueField is the heading of all values.
func (v *setupView) ValueHeading() string {
	for _, r := range v.Records {
		if v.ColumnHeading(r.Type) != v.ColumnHeading(v.Records[0].Type) {
			return v.words.Text("value")
		}
	}
	if len(v.Records) == 0 {
		return v.words.Text("value")
	}
	return v.ColumnHeading(v.Records[0].Type)
}

// Unfit says that the provider cannot add these records. Then the customer sees the choice first.
func (v *setupView) ProviderCannotDelegate() bool {
	return v.Mode == wayDelegated && v.ProviderHints != nil && v.ProviderHints.NoDelegation
}

// CanChoose says whether the customer may choose a way.
func (v *setupView) CanChoose(way string) bool {
	return slices.ContainsFunc(v.ModeChoices, func(w setupWay) bool { return w.Mode == way })
}

// Mail is the address that begins an e-mail to a colleague.
func (v *setupView) MailtoURL() string {
	return "mailto:?subject=" + mailPart(v.words.Text("mail-subject", "zone", v.Zone)) + "&body=" + mailPart(v.words.Text("mail-body",
		"platform", v.Appearance.Name, "domain", v.SendsAs, "link", v.ShareURL, "date", v.ExpiresAt.UTC().Format(v.words.Text("date"))))
}

// mailPart is text in a mailto address, whose spaces are no plus signs (RFC 6068 section 5).
func mailPart(text string) string {
	return strings.ReplaceAll(url.QueryEscape(strings.ReplaceAll(text, "\n", "\r\n")), "+", "%20")
}

// View names what the page is about. While it stays the same, news only change parts of the page.
func (v *setupView) ViewID() string {
	if name := v.template(); name != "setup" {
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
	return v.Mode == wayDelegated && v.Domain.Domain == v.Domain.RegisteredDomain
}

// RestStays says that our records end nothing else in the customer's DNS, as far as that is known.
func (v *setupView) KeepsOtherRecords() bool {
	return v.Mode != wayDelegated || v.NumFound > 0 || v.Preflight != nil && v.Preflight.IsConflictFree()
}

// Clicks is the name that links show; empty: it is not known.
func (v *setupView) TrackingHost() string {
	for _, r := range v.Domain.Records {
		if r.Purpose == "click" && r.Status == "found" {
			return written(r.Name)
		}
	}
	return ""
}

// Notes are about other records in the customer's DNS.
func (v *setupView) Notes() []string {
	return v.notes(func(code string) bool { return code != elsewhere && code != leftOver })
}

// LeftOver are records with a mistake that the customer added again without it.
func (v *setupView) LeftoverNotes() []string {
	return v.notes(func(code string) bool { return code == leftOver })
}

// Elsewhere says which company answers for the domain. It is for customers who wonder why their records are not there.
func (v *setupView) OtherProviderNotes() []string {
	return v.notes(func(code string) bool { return code == elsewhere })
}

// Codes of notes that have places of their own.
const (
	elsewhere = "dns-elsewhere"
	leftOver  = "left-over"
)

func (v *setupView) notes(wanted func(code string) bool) (list []string) {
	for i, text := range sentences(v.words, v.Domain.Notes, v.Domain.NotesData) {
		if wanted(v.Domain.NotesData[i].Code) {
			list = append(list, text)
		}
	}
	return list
}

// To is an address below this page. It remembers what the page was asked.
func (v *setupView) ActionURL(below string) string {
	return "/s/" + url.PathEscape(v.LinkSecret) + below + v.Params.Query()
}

// Steps is the address of the records as text; an empty format is for people.
func (v *setupView) SnippetURL(format string) string {
	q := asked{UseTXTKeys: v.Mode == wayPaste, Language: v.Params.Language}.Query()
	if format != "" {
		separator := "&"
		if q == "" {
			separator = "?"
		}
		q += separator + "format=" + format
	}
	return "/s/" + url.PathEscape(v.LinkSecret) + "/steps.txt" + q
}
