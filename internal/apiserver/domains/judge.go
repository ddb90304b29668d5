package domains

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
	"authd/internal/i18n"
	"authd/internal/leader"
	"authd/keys"
)

// mailJudge is the one place that says whether a domain's mail can be sent, signed and verified now, and if not, who must do what.
// Set-up pages, the console, "authd check" and programs get its answer, and only put it into words.
//
// It knows what the last DNS check found, how the keys stand, and what mail servers and vendors' connectors reported. What nobody
// reported is not known, and that is an answer of its own: silence is never a yes.
type mailJudge struct {
	rings     *rings
	signing   *signing.API
	sightings func(context.Context) signing.SignerActivity
	expected  *firstKeys // nil: it does not matter when a first key comes
	wrong     func() []cluster.Issue
	lost      func(context.Context) *api.Diagnosis // why receivers find no customer's records; nil: they do
	now       func() time.Time
}

// step is one part of a message's way. says is what is so, and wrong what ends the way there.
type step struct {
	name  string
	judge func(context.Context, *way) (message string, wrong *api.Diagnosis)
}

// steps are those that any view of a domain depends on.
func (h *mailJudge) steps() []step {
	return []step{{"records", h.records}, {"key", h.key}, {"sender", h.sender}}
}

// mail answers for a domain. seen is what the last DNS check found; zero: this leader has found nothing wrong.
func (h *mailJudge) mail(ctx context.Context, m state.State, d *state.Domain, seen leader.DNSCheckStatus) *api.MailStatus {
	out := h.ownMail(ctx, m, d, seen)
	out.Compromised = viewCompromise(m, d, h.now())
	return out
}

// ownMail is mail without the warning about compromised keys, which does not depend on the steps.
func (h *mailJudge) ownMail(ctx context.Context, m state.State, d *state.Domain, seen leader.DNSCheckStatus) *api.MailStatus {
	w := &way{req: request.FromContext(ctx), m: m, d: d, ring: d.Ring(), from: d.Name, seen: seen}
	if wrong := w.mayNot(d); wrong != nil {
		return mailOf(w, "", wrong)
	}
	message := ""
	for _, s := range h.steps() {
		var wrong *api.Diagnosis
		if message, wrong = s.judge(ctx, w); wrong != nil {
			return mailOf(w, "", wrong)
		}
	}
	return mailOf(w, message, nil)
}

// judgeAll adds to the domains of a list what the last DNS check found, and whether their mail works. The nodes are asked about mail
// servers once for all, and one that does not answer in time counts as silent.
func (h *mailJudge) judgeAll(ctx context.Context, m state.State, list []api.Domain) {
	last := h.rings.dnsChecks.lastOfEach(ctx, list)
	ctx, cancel := context.WithTimeout(ctx, adviceTime)
	defer cancel()
	one := *h
	sightings := sync.OnceValue(func() signing.SignerActivity { return h.sightings(ctx) })
	one.sightings, one.expected = func(context.Context) signing.SignerActivity { return sightings() }, nil
	for i := range list {
		id, _ := state.ParseID(list[i].ID) // we have written it
		d, ok := m.Domain(id)
		if !ok {
			continue
		}
		var seen leader.DNSCheckStatus // none, if there is no leader
		if i < len(last) {
			seen = last[i]
		}
		list[i].Mail = one.mail(ctx, m, d, seen)
	}
}

// notKnown are the problems of which nobody can tell whether they keep mail from being sent.
var notKnown = []string{"dns_silent", "dns_unchecked", "connector_silent", "mail_servers_silent", "mail_servers_unknown", "zone_unknown"}

// mailOf is the answer, given what is wrong; nil: nothing.
func mailOf(w *way, message string, wrong *api.Diagnosis) *api.MailStatus {
	out := &api.MailStatus{State: api.MailFailed, Problem: wrong, Message: message, ObservedAt: request.UnixTimeOrNil(w.seenAt), VerificationDisabled: w.d != nil && !w.m.Settings().RequiresVerification(w.d)}
	switch {
	case wrong == nil:
		out.State = api.MailReady
	case slices.Contains(notKnown, wrong.Code):
		out.State = api.MailUnknown
	case wrong.Responsible == api.ResponsibleNone, w.d != nil && w.d.VerifiedAt == 0 && wrong.Responsible == api.ResponsibleCustomer:
		out.State = api.MailWaiting
	}
	return out
}

// Suspended is why nobody signs for a tenant's domains.
func SuspendedDiagnosis(tenant, of string) *api.Diagnosis {
	return request.Diagnosisf("tenant_suspended", api.ResponsibleOperator, "If the tenant may send again: authd tenant set --no-suspended "+tenant, "The tenant %s is suspended, so nobody signs for %s.", tenant, of)
}

// mayNot says why nobody signs for a domain, whatever its records are; nil: somebody may.
func (w *way) mayNot(d *state.Domain) *api.Diagnosis {
	if of, ok := w.m.Accounts().Tenant(d.Tenant); ok && of.Suspended {
		return SuspendedDiagnosis(d.Tenant, "its domain "+d.Name.Host())
	}
	if d.State == state.DomainDeleting {
		return request.Diagnosisf("domain_removed", api.ResponsibleOperator, "If that was a mistake: authd domain restore "+d.Name.Host(),
			"The domain %s was removed on %s.", d.Name.Host(), request.UnixTime(d.DeletingSince).Format(time.RFC3339))
	}
	return nil
}

// records says whether receivers find the record of a key that signs, or of one that could.
func (h *mailJudge) records(_ context.Context, w *way) (string, *api.Diagnosis) {
	counts := w.m.CanSign(w.d) && w.d.State == state.DomainVerified
	if !w.m.Settings().RequiresVerification(w.d) && counts {
		return "authd does not check this customer's DNS, so nobody knows whether it has the records.", nil
	}
	if pool, ok := w.m.PlatformConfig().Pool(w.d.Pool); ok && w.notBegun(pool) {
		return "", request.Diagnosisf(api.DiagnosisNotMigrated, api.ResponsibleNone, "Nothing changes until the customer adds the records that authd show "+w.d.Name.Host()+" prints.",
			"%s has not moved to authd yet. Send its mail through %s as before, with the records that the customer has for it.", w.d.Name.Host(), pool.Vendor)
	}
	if w.seen.UnreachableSince != 0 || !counts && w.seen.CheckedAt != 0 && len(w.seen.Records) == 0 {
		return "", w.unanswered()
	}
	if counts && w.seen.CheckedAt == 0 && w.d.IsVerifiedByImportOnly() {
		return "", request.Diagnosisf("dns_unchecked", api.ResponsibleNone, "Wait: this happens soon by itself. To check now: authd check --records "+w.d.Name.Host(),
			"%s was imported, and authd has not checked the customer's DNS since.", w.d.Name.Host())
	}
	all := w.checkedRecords()
	found := false
	var lacks, others []checkedRecord
	for _, r := range all {
		switch bad := r.Status == state.StatusMissing || r.Status == state.StatusWrong; {
		case r.needed && r.Status == state.StatusFound:
			found = true
		case r.needed && (bad || !counts):
			lacks = append(lacks, r)
		case bad: // a later key needs it, or mail that comes back
			others = append(others, r)
		}
	}
	switch {
	case !found && len(lacks) > 0:
		return "", w.lacking(append(lacks, others...))
	case !counts:
		return "", h.uncounted(w)
	}
	message := fmt.Sprintf("The customer's DNS has the records. The domain has been verified since %s.", request.UnixTime(w.d.VerifiedAt).Format(time.DateOnly))
	var missing []string
	for _, r := range all {
		if r.Status == state.StatusMissing || r.Status == state.StatusWrong {
			missing = append(missing, r.Owner.Host())
		}
	}
	if missing = slices.Compact(missing); len(missing) > 0 {
		purposes := "for later keys, for bounces or for links"
		if w.d.NeedsWildcard() {
			purposes = "for the mail vendor's key, " + purposes
		}
		message += " It lacks " + strings.Join(missing, ", ") + ", which are " + purposes + ": authd check " + w.d.Name.Host()
	}
	return message, nil
}

// notBegun says whether a customer goes on with the records of the mail vendor alone. Only for such customers does a pool at a vendor keep
// domains without records.
func (w *way) notBegun(pool *platform.Pool) bool {
	return w.d.State == state.DomainPending && !w.d.Misconfigured && pool.Vendor != "" && pool.KeepPending && !slices.ContainsFunc(w.checkedRecords(), func(r checkedRecord) bool {
		return r.Status == state.StatusFound || r.Status == state.StatusWrong
	})
}

// checkedRecord is a record that the customer must add, and what the last DNS check found in its place.
type checkedRecord struct {
	state.CustomerRecord
	leader.CheckedRecord
	needed bool // by the keys that sign now
}

// checkedRecords are the customer's records. Without a DNS check by this leader, they are as the machine remembers them.
func (w *way) checkedRecords() (all []checkedRecord) {
	signing := w.ring.SigningKeys()
	for i, r := range w.d.CustomerRecords() {
		one := checkedRecord{CustomerRecord: r, needed: r.Purpose == state.PurposeDelegation}
		one.Status = w.d.Observation(r).Status
		if i < len(w.seen.Records) && w.seen.Records[i].Name == r.Owner.Host() && w.seen.Records[i].Value == r.Value && w.seen.Records[i].Status != state.StatusUnknown {
			one.CheckedRecord = w.seen.Records[i]
		}
		if r.Purpose == state.PurposeDKIM {
			slot := w.d.SlotLabel(r) // customers may call it otherwise
			one.needed = len(signing) == 0 || slices.ContainsFunc(signing, func(k keys.Key) bool { return k.Selector == slot })
		}
		all = append(all, one)
	}
	return all
}

// unanswered is what is wrong while none of the customer's name servers answers.
func (w *way) unanswered() *api.Diagnosis {
	zoneName := cmp.Or(w.d.RegisteredDomain, w.d.Name).Host()
	if len(w.seen.Notes) > 0 {
		if wrong, remedy := i18n.English().FormatParts(w.seen.Notes[0]); remedy != "" {
			return request.Diagnosisf("dns_silent", api.ResponsibleCustomer, remedy, "%s", wrong)
		}
	}
	why := ""
	if len(w.seen.UnreachableServers) > 0 {
		why = ": " + w.seen.UnreachableServers[0]
	}
	return request.Diagnosisf("dns_silent", api.ResponsibleCustomer, "If this lasts longer than an hour, the customer asks the DNS provider. What to fix: authd check --outside "+zoneName,
		"The name servers of %s do not answer%s.", zoneName, why)
}

// lacking is what is wrong while records are missing without which nobody can verify the mail. It explains the first one, and names the
// others.
func (w *way) lacking(lacks []checkedRecord) *api.Diagnosis {
	r := &lacks[0]
	code := "record_missing"
	if r.Answer != "" {
		code = "record_wrong"
	}
	more, all := andMore(lacks)
	if wrong, remedy := i18n.English().FormatParts(r.Advice); remedy != "" {
		if r.Answer != "" && !strings.Contains(wrong, r.Answer) {
			more = " There is " + strings.TrimSuffix(r.Answer, ".") + "." + more
		}
		return request.Diagnosisf(code, api.ResponsibleCustomer, all+remedy, "%s: %s%s", r.Owner.Host(), wrong, more)
	}
	do := cmp.Or(r.Advice.Text, w.adding(r.CustomerRecord))
	if r.Purpose == state.PurposeDelegation {
		if ends := w.ends(r.Owner.Host()); ends != "" {
			do = strings.TrimSuffix(do, ".") + ends
		}
	}
	if r.Answer != "" {
		return request.Diagnosisf(code, api.ResponsibleCustomer, all+do, "The customer's DNS has something else at %s: %s.%s", r.Owner.Host(), strings.TrimSuffix(r.Answer, "."), more)
	}
	if r.Status != state.StatusMissing { // nobody has looked for it
		return request.Diagnosisf(code, api.ResponsibleCustomer, all+do, "authd has not found the %s record at %s yet.%s", r.Type, r.Owner.Host(), more)
	}
	return request.Diagnosisf(code, api.ResponsibleCustomer, all+do, "The customer's DNS has no %s record at %s.%s", r.Type, r.Owner.Host(), more)
}

// adding tells the customer to add a record.
func (w *way) adding(r state.CustomerRecord) string {
	if text := w.d.KeyTXTValue(r, w.ring); w.d.UsesTXTKeys() && text != "" {
		r.Type, r.Value = "TXT", text
	}
	return fmt.Sprintf("Add a %s record with the name %s and the value %s", r.Type, r.Owner.Host(), r.Value)
}

// andMore names the records after the first one, and says where the customer reads about all of them. Both are empty if there is only one.
func andMore(lacks []checkedRecord) (more, all string) {
	var names []string
	for _, r := range lacks[1:] {
		names = append(names, r.Owner.Host())
	}
	switch n := len(names); n {
	case 0:
		return "", ""
	case 1:
		if names[0] == lacks[0].Owner.Host() { // NS records
			return " 1 more record with this name needs a change.", "The set-up page says how to fix both records. Begin with the first one. "
		}
		return " 1 more record needs a change: " + names[0] + ".", "The set-up page says how to fix both records. Begin with the first one. "
	default:
		return fmt.Sprintf(" %d more records need a change: %s.", n, strings.Join(slices.Compact(names), ", ")),
			fmt.Sprintf("The set-up page says how to fix all %d records. Begin with the first one. ", n+1)
	}
}

// ends says what the delegation of a name would end, behind what to do. Empty: nothing.
func (w *way) ends(name string) string {
	switch {
	case w.before == nil:
		return ". What that would end: authd check --new delegated " + name
	case w.before.IsConflictFree():
		return ""
	}
	text := ""
	for i, note := range w.before.Notes {
		if strings.HasPrefix(w.before.NotesData[i].Code, "before-") {
			text += ". " + strings.TrimSuffix(note, ".")
		}
	}
	return text
}

// uncounted says why a domain whose records are there is not verified.
func (h *mailJudge) uncounted(w *way) *api.Diagnosis {
	name, unproven := w.d.Name.Host(), w.d.HasOnlyForeignKeys()
	why := "its records do not prove that the tenant " + w.d.Tenant + " may use it"
	if w.report != nil {
		dry, results, _ := w.m.Apply(w.m.Index()+1, []state.Entry{{At: h.now().Unix(), Command: w.report.Command()}})
		if r := results[0].Rejection; r != nil {
			return request.Diagnosisf("domain_refused", api.ResponsibleOperator, "Find out which of the two tenants the customer wants, and remove the other one's domain.",
				"The records are there, but %s cannot be verified: %s.", name, r.Message)
		}
		d, ok := dry.Domain(w.d.ID)
		unproven = !ok || !dry.CanSign(d)
		if len(w.report.Notes) > 0 {
			why = strings.TrimSuffix(w.report.Notes[0].Text, ".")
		}
	}
	if unproven {
		return request.Diagnosisf("not_verified", api.ResponsibleOperator, "authd check "+name+" shows what each record has.", "%s cannot be verified: %s.", name, why)
	}
	return request.Diagnosisf("look_due", api.ResponsibleNone, "Wait: this happens by itself within minutes. To check now: authd check --records "+name,
		"The records of %s are there, and authd has not counted them yet.", name)
}

// key says which key signs, and whether receivers can find it.
func (h *mailJudge) key(ctx context.Context, w *way) (string, *api.Diagnosis) {
	if why := h.lost(ctx); why != nil {
		return "", why
	}
	name := w.d.Name.Host()
	active := w.ring.SigningKeys()
	if len(active) == 0 {
		return "", h.noKey(ctx, w)
	}
	at := request.ClusterTime(w.m, h.now())
	if !w.d.IsVerifiableAt(w.ring, at) {
		return "", w.unfound(active[0], at)
	}
	if pool, ok := w.m.PlatformConfig().Pool(w.d.Pool); ok && signing.VendorUsesOwnKeys(pool.Vendor) {
		return fmt.Sprintf("The mail vendor signs for %s with a key of its own. authd's key %s is ready, in case you change the vendor.", name, w.d.Selector(active[0])), nil
	}
	message := fmt.Sprintf("The key %s signs for %s", w.d.Selector(active[0]), name)
	if w.m.Settings().RequiresVerification(w.d) {
		message += ", and receivers can find its record"
	}
	return message + ".", nil
}

// noKey says what the first key waits for.
func (h *mailJudge) noKey(ctx context.Context, w *way) *api.Diagnosis {
	name := w.d.Name.Host()
	if w.m.AwaitsFirstKey(w.d) {
		wrong := request.Diagnosisf("key_not_made", api.ResponsibleNone, "Wait. An import needs many keys, and authd makes them one after the other.", "The first key of %s is not made yet.", name)
		if h.expected != nil {
			wrong.Until, _ = h.expected.at(ctx, w.m, w.d)
		}
		return wrong
	}
	for _, is := range h.wrong() {
		if is.Code == "clock" {
			return request.Diagnosisf("clock_wrong", api.ResponsibleOperator, "Correct the clock: docs/runbook.md, A clock is wrong.", "New keys of %s wait, because the clocks of the nodes disagree%s.", name, w.req.Caller.RedactDetail(": "+is.Message))
		}
	}
	view := viewKeys(w.m, w.d, w.ring)
	h.rings.waitingNodes(ctx, w.d, view)
	for _, k := range view {
		if len(k.WaitingFor) > 0 {
			node := k.WaitingFor[0].Node
			if secondary, ok := strings.CutPrefix(node, "secondary "); ok {
				return request.Diagnosisf("secondary_silent", api.ResponsibleOperator, fmt.Sprintf("Start %s again. If it stays off: authd server off %s --reason \"...\"", secondary, secondary),
					"The key %s of %s waits until the %s answers it: %s.", k.Selector, name, node, k.WaitingFor[0].Reason)
			}
			return request.Diagnosisf("node_silent", api.ResponsibleOperator, fmt.Sprintf("Start %s again. If it stays off: authd node off %s --reason \"...\"", node, node),
				"The key %s of %s waits until %s answers it: %s.", k.Selector, name, node, k.WaitingFor[0].Reason)
		}
	}
	if records := w.d.AwaitedRecords(w.ring); len(records) > 0 {
		return request.Diagnosisf("record_missing", api.ResponsibleCustomer, w.adding(records[0]),
			"No key of %s can sign, because the customer's DNS does not point to one.", name)
	}
	wrong := request.Diagnosisf("key_not_ready", api.ResponsibleNone, "Wait. authd lets a key sign when no cache can have an older answer.", "The first key of %s cannot sign yet.", name)
	if w.d.VisibleAt() > w.m.Time() {
		wrong.Message = fmt.Sprintf("The records of %s exist, but caches may report them as missing for a while: the customer's zone is signed with NSEC.", name)
	}
	for _, k := range w.ring.Keys {
		if at := w.ring.ReadyAt(k); k.Stage == keys.Standby && at != 0 {
			wrong.Until = request.UnixTimeOrNil(at)
		}
	}
	return wrong
}

// unfound says why receivers do not find the key that signs.
func (w *way) unfound(k keys.Key, now int64) *api.Diagnosis {
	selector, name := w.d.Selector(k), w.d.Name.Host()
	if at := w.ring.VerifiableAt(k); at > now {
		wrong := request.Diagnosisf("old_key_in_caches", api.ResponsibleNone, "Wait. Until then, some receivers refuse the mail.",
			"Caches may still have the stolen key that %s replaced at the same name.", selector)
		wrong.Until = request.UnixTimeOrNil(at)
		return wrong
	}
	do := "authd check " + name + " says what to do."
	for _, r := range w.d.CustomerRecords() {
		if r.Purpose == state.PurposeDKIM && strings.HasPrefix(r.Owner.Host(), selector+".") {
			do = w.adding(r)
		}
	}
	return request.Diagnosisf("key_record_missing", api.ResponsibleCustomer, do, "Mail is signed with the key %s, and the customer's DNS has no record of it any more.", selector)
}
