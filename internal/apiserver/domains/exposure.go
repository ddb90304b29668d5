package domains

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/cluster"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
	"authd/keys"
	"authd/state"
	"authd/state/health"
	"authd/zone/dnsdata"
)

// This file builds the report on an emergency, which is a rotation of stolen keys. The
// operator needs to know when forged mail stops verifying, and what authd cannot do alone. The
// report is computed anew for each request, and has four parts:
//
//   - EndsAt and Message say when the keys will be gone from DNS and from caches.
//   - Remaining lists the records that stay valid until a person acts. One kind is a pasted key: a
//     TXT copy in the customer's DNS, which authd cannot revoke. The others are a stolen imported
//     key in a domain that no emergency covers, and an extra record that may hold a key.
//   - StillSigning says where a stolen key still signs: in domains that have not switched to the
//     next key, and on mail servers that have missed the change.
//   - Stopped lists the domains whose mail waits for a key, or will once the leader visits them.
//
// Suppose that an emergency for shop.example starts at 12:00, and its next key is ready. EndsAt is
// then 13:15, and the lists are empty. If the customer has pasted the stolen key, EndsAt is null,
// and Remaining names their record. If the emergency also covers a domain without a pasted key,
// EndsAt has a time again, and Message says that it does not apply to the pasted key.

// addExposure adds a report on the emergency r to view, which is the API form of r at the cluster
// time now. The report says until when forged mail can verify, which stolen keys stay valid, and
// whose mail has stopped. addExposure also lists in view.Postponed the domains that still lack a
// good key, but whose mail has not stopped.
func (h *rotationHandler) addExposure(
	ctx context.Context, view *api.Rotation, st state.State, r *state.Rotation, now int64,
) {
	scan := exposureScan{st: st, now: now}
	scan.importedKeys = map[health.KeyHash]bool{}
	scan.Remaining = []api.RemainingAccess{}
	// Other domains may still use an imported key that an emergency has revoked. The state does not
	// record which emergency that was, so every report lists them. They come first, so that
	// maxListed does not hide them.
	for key := range st.KeyStatus().StolenSharedKeys() {
		scan.addImportedKey(key)
	}
	until := st.KeyStatus().RotationExposedUntil(r, scan.now)
	hasImported := len(scan.importedKeys) > 0
	for d := range domainsOfEmergency(st, r) {
		isStopped := scan.addExposedDomain(d)
		if r.Awaits(d) {
			scan.addIfStillSigning(st.WithUnmarkedThefts(d))
		} else if !isStopped && view.PostponedDomains > 0 && len(view.Postponed) < maxListed &&
			st.KeyStatus().LacksGoodKey(d) {
			view.Postponed = append(view.Postponed, api.PostponedDomain{ID: d.ID.String(), Name: d.Name.Host()})
		}
		// The state remembers a stolen imported key only once the emergency has visited a domain
		// that has it, so look for further ones. StolenGenerated covers no imported key.
		for s, key := range d.ImportedKeys() {
			if r.StolenKeys != state.StolenGenerated && !scan.importedKeys[key] && scan.isStolen(d, s) {
				scan.addImportedKey(key)
			}
		}
		for s := range d.Slots() {
			hasImported = hasImported || (d.WasImported(&s) && scan.isStolen(d, s))
		}
		if r.FinishedAt == 0 {
			until = max(until, d.StolenKeyCachedUntil)
		}
	}
	members := h.MemberStatus(ctx)
	isKeyless := hadNoKeys(st, r)
	var lagging, markDownCommands []string
	if !st.KeyStatus().IsRevoked(r) && !isKeyless {
		lagging, markDownCommands = h.laggingServers(ctx, st, members, scan.now, until)
	}
	// Promise no end if every domain has a pasted key, or if a name server may go on serving
	// revoked keys. The scan misses domains that have left the selection, but the totals count them.
	hasPasted := scan.numPasted > 0
	hasOthers := scan.numPasted < max(scan.numDomains, view.TotalDomains+view.SkippedDomains)
	awaitsOnlyCustomers := hasPasted && !hasOthers && r.FinishedAt == 0
	if awaitsOnlyCustomers || len(lagging) > 0 {
		until = 0
	}
	out := scan.Exposure
	out.StillSigning = scan.describeStillSigning(r)
	if names := laggingMailServers(st, members, r, scan.now); len(names) > 0 {
		const format = "The emergency has not reached %s (%s). The stolen keys may still sign there, and that " +
			"mail fails DKIM once they are revoked. For the remedy, run: authd status"
		count := english.Count(len(names), "mail server")
		out.StillSigning = append(out.StillSigning, fmt.Sprintf(format, count, strings.Join(names, ", ")))
	}
	out.EndsAt = request.UnixTimeOrNil(until)
	out.Message = DescribeExposureEnd(until, hasPasted)
	if until != 0 && until <= scan.now {
		out.Message = "The keys that authd has revoked no longer verify."
		if hasPasted {
			out.Message += pastedException
		}
	}
	if isKeyless {
		out.EndsAt = request.UnixTimeOrNil(r.StartedAt)
		out.Message = "No selected domain had a key, so there is none with which to forge mail."
	}
	if len(lagging) > 0 {
		const format = " Changes do not reach %s, which may serve revoked keys. For the repair, see authd status. " +
			"If you are sure that it is stopped, run: %s."
		out.Message += fmt.Sprintf(format, strings.Join(lagging, " and "), strings.Join(markDownCommands, " && "))
	}
	if hasImported {
		out.Message += " An imported key may also be published for domains that authd does not know."
	}
	// An operator may take an emergency for the remedy after a break-in.
	const tokenAdvice = " A mail server's token can read the keys of %s, and this emergency revokes no token. " +
		"If a mail server was robbed, find its token with authd token list, and run: authd token revoke-compromised ID"
	if r.Scope.Pool != "" {
		out.Message += fmt.Sprintf(tokenAdvice, "the other pools too")
	} else if r.Scope.Tenant != "" && r.StolenKeys != state.StolenGenerated { // that one comes from a token's report
		out.Message += fmt.Sprintf(tokenAdvice, "other tenants too, unless it is limited to one")
	}
	view.Exposure = &out
}

// hadNoKeys reports whether the emergency r has found no key that was ever published, as when it
// selects only pending domains.
func hadNoKeys(st state.State, r *state.Rotation) bool {
	if r.FinishedAt == 0 || r.Counts.Skipped < r.Counts.Total {
		return false
	}
	// A purged domain counts as skipped too, but caches may still have its keys.
	numKeyless := 0
	for d := range st.KeyStatus().DomainsInScope(&r.RotationSpec) {
		if d.CreatedAt > r.StartedAt {
			continue
		}
		if d.StolenKeyCachedUntil > r.StartedAt || st.Exposure(d, r.StartedAt).Exposed() {
			return false
		}
		numKeyless++
	}
	return numKeyless > 0 && numKeyless >= r.Counts.Total
}

// domainsOfEmergency iterates over the domains that the report on the emergency r must consider.
// Those that r selects now are not enough, because a domain can leave the selection, by moving to
// another pool or by revoking the shared key that r selects. So it also yields the domains for
// which r still waits, and then those that r may have left without a key.
func domainsOfEmergency(st state.State, r *state.Rotation) iter.Seq[*state.Domain] {
	return func(yield func(*state.Domain) bool) {
		seen := map[state.ID]bool{}
		for d := range st.KeyStatus().DomainsInScope(&r.RotationSpec) {
			seen[d.ID] = true
			if !yield(d) {
				return
			}
		}
		for d := range st.KeyStatus().DomainsAwaiting(r, state.ID{}) {
			if !seen[d.ID] && !yield(d) {
				return
			}
			seen[d.ID] = true
		}
		if r.Counts.NeedCustomer == 0 || len(r.Scope.Domains) > 0 {
			return
		}
		// r has left some domains without a good key, but stores only their number. They may be
		// outside its selection by now, so yield every domain whose mail has stopped and whose
		// customer must act. Listing another emergency's domain is better than omitting one of
		// these.
		for d := range st.Lists().VerifiedDomainsNeedingCustomer(state.ID{}) {
			if _, isStopped := st.KeyStatus().MailStopped(d, st.Time()); isStopped && !seen[d.ID] && !yield(d) {
				return
			}
		}
	}
}

// DescribeExposureEnd returns a sentence that states until when mail that is forged with a stolen
// key verifies. The until argument is in Unix seconds, or 0 if unknown. The pasted argument reports
// whether a customer publishes one of the stolen keys as a pasted key.
func DescribeExposureEnd(until int64, pasted bool) string {
	text := "Forged mail may pass DKIM until " + request.UnixTime(until).Format(time.RFC3339) + "."
	switch {
	case until == 0 && pasted:
		return "Forged mail passes DKIM until the customer deletes the key's TXT record, which authd cannot change."
	case until == 0:
		return "Forged mail may pass DKIM, and it is not known yet until when."
	case pasted:
		return text + pastedException
	}
	return text
}

const pastedException = " A pasted key verifies until the customer deletes its TXT record, which authd cannot change."

// maxListed limits each list in the response to an emergency.
const maxListed = 1000

// An exposureScan visits the domains of an emergency, and collects the report on it: the stolen
// keys that still sign or that authd cannot revoke, and the domains whose mail has stopped.
type exposureScan struct {
	api.Exposure
	st           state.State
	now          int64
	numDomains   int
	numPasted    int                     // the domains that have a stolen pasted key
	importedKeys map[health.KeyHash]bool // those that are stolen

	numSigning int            // the domains whose active key is stolen
	signing    []signingGroup // the first maxListed of them
}

// A signingGroup counts the domains whose stolen key still signs for the same reason.
type signingGroup struct {
	reason     string // "" if the next key is ready
	numDomains int
	until      int64         // the Unix time of the last switch, or 0 if the customer must act
	first      *state.Domain // an example
	selectors  []string      // of its stolen active keys
}

// addIfStillSigning counts d if a stolen key of d keeps signing.
func (e *exposureScan) addIfStillSigning(d *state.Domain) {
	g := signingGroup{first: d}
	var rings []*state.Ring
	for i := range d.Rings {
		if r := &d.Rings[i]; e.st.KeyStatus().KeepsSigning(d, r, e.now) && r.Slots[r.Active()].Stolen {
			rings = append(rings, r)
			g.selectors = append(g.selectors, r.Slots[r.Active()].Selector)
		}
	}
	if len(rings) == 0 {
		return
	}
	if e.numSigning++; e.numSigning > maxListed {
		return // a whole forecast for each would delay the response
	}
	// The ring that switches last gives the reason. One that waits for the customer has no time,
	// and counts as the last.
	for _, r := range rings {
		at, wait := e.st.KeyStatus().NextSwitch(d, r, e.now)
		if at >= g.until || wait == state.WaitCustomer {
			g.reason, g.until = describeWait(wait), at
		}
		if wait == state.WaitCustomer {
			break
		}
	}
	i := slices.IndexFunc(e.signing, func(other signingGroup) bool { return other.reason == g.reason })
	if i < 0 {
		i = len(e.signing)
		e.signing = append(e.signing, g)
	}
	e.signing[i].numDomains++
	e.signing[i].until = max(e.signing[i].until, g.until)
}

// describeStillSigning returns paragraphs that tell the operator for which domains of the emergency
// r a stolen key still signs, why, and until when. They become [api.Exposure.StillSigning].
func (e *exposureScan) describeStillSigning(r *state.Rotation) (paragraphs []string) {
	format := func(at int64) string { return request.UnixTime(at).Format(time.RFC3339) }
	for _, g := range e.signing {
		text := "The stolen key still signs for " + g.first.Name.Host()
		if g.numDomains > 1 {
			text += " and " + english.Count(g.numDomains-1, "other domain")
		}
		switch {
		case g.reason == "":
			text += ", but the next key is ready, and the switch is queued."
		case g.until == 0:
			text += ", because " + g.reason + ". It signs until they do."
		default:
			text += ", because " + g.reason + ". It signs until about " + format(g.until) + "."
		}
		paragraphs = append(paragraphs, text)
	}
	if n := e.numSigning - maxListed; n > 0 {
		paragraphs = append(paragraphs, "It also still signs for "+english.Count(n, "further domain")+".")
	}
	// If every next key is ready, there is no need to offer stopping the mail.
	if !slices.ContainsFunc(e.signing, func(g signingGroup) bool { return g.reason != "" }) {
		return paragraphs
	}

	text := "You can stop the stolen key at once. Mail is then deferred until another key can sign. " +
		"If you stop it now, forged mail may pass only until " + format(e.st.KeyStatus().ExposureAfterRetiring(e.now))
	if e.numPasted > 0 {
		text += ", except where the customer publishes a copy of the key"
	}
	if g := e.signing[0]; e.numSigning == 1 {
		// The selector spares the new key, should the domain switch before the operator acts.
		var commands []string
		for _, selector := range g.selectors {
			commands = append(commands, fmt.Sprintf(
				"authd rotation start-emergency %s --selector %s --stop-signing --reason REASON", g.first.ID, selector))
		}
		return append(paragraphs, text+". To do that, run: "+strings.Join(commands, " && "))
	}
	return append(paragraphs,
		text+". To do that, run: authd rotation start-emergency DOMAIN... --stop-signing --reason REASON",
		"Name only domains that have not switched, or their new keys count as stolen too. "+
			"Find them with: authd domain list --rotation "+r.ID.String())
}

func (e *exposureScan) add(record string, responsible api.ResponsibleParty, remedy string) {
	if len(e.Remaining) == maxListed {
		e.Omitted++
		return
	}
	e.Remaining = append(e.Remaining, api.RemainingAccess{Record: record, Responsible: responsible, Remedy: remedy})
}

// addExposedDomain adds d to the report on an emergency, and reports whether its mail has stopped.
// If so, it lists d as stopped. It also lists two kinds of record that an emergency does not
// change: pasted keys that are stolen, and records that an operator has added below _domainkey.
// authd cannot know whether the keys in the latter were stolen too.
func (e *exposureScan) addExposedDomain(d *state.Domain) (isStopped bool) {
	at, isStopped := e.st.KeyStatus().MailStopped(d, e.now)
	if isStopped && len(e.Stopped) == maxListed {
		e.OmittedStopped++
	} else if isStopped {
		e.Stopped = append(e.Stopped, api.StoppedDomain{Domain: d.Name.Host(), ResumesAt: request.UnixTimeOrNil(at)})
	}
	isPasted := false
	for i := range d.Rings {
		for slot, s := range d.Rings[i].Slots {
			if d.HasKeyCopy(&d.Rings[i], slot) && e.isStolen(d, s) {
				isPasted = true
				e.add(keyRecordName(d, s.Selector), api.ResponsibleCustomer, "This is a copy of the key. Have "+
					"the customer delete it, and add the records listed by: authd domain show "+d.ID.String())
			}
		}
	}
	e.numDomains++
	if isPasted {
		e.numPasted++
	}
	for _, set := range d.Records {
		leadsToText := set.Type == dnsdata.TypeTXT || set.Type == dnsdata.TypeCNAME || set.Type == dnsdata.TypeNS
		if leadsToText && strings.Contains(set.Owner.Host(), "_domainkey.") {
			e.add(set.Owner.Host(), api.ResponsibleOperator,
				"This is an extra record. If its key was stolen too, remove it with authd record delete --yes.")
		}
	}
	return isStopped
}

// addImportedKey adds to the report the domains that have the given stolen imported key, but in
// which no emergency is replacing it. It lists at most 64 of them.
func (e *exposureScan) addImportedKey(key health.KeyHash) {
	const maxDomains = 64 // The remedy for any of them covers all.
	e.importedKeys[key] = true
	numDomains := 0
	for d, s := range e.st.KeyStatus().DomainsSharingKey(key) {
		if !e.isStolen(d, s) {
			const text = "This domain shares a stolen key, and more may. To replace it in all of them, run: "
			e.add(keyRecordName(d, s.Selector), api.ResponsibleOperator, text+AllHoldersCommand(d, s.Selector))
			numDomains++
		}
		if numDomains == maxDomains {
			return
		}
	}
}

// isStolen reports whether the key in s, a slot of d, is marked as stolen, or will be once a
// running emergency reaches d.
func (e *exposureScan) isStolen(d *state.Domain, s keys.Slot) bool {
	if s.Stolen {
		return true
	}
	exposure := e.st.Exposure(d, e.now)
	return slices.Contains(exposure.Selectors, s.Selector) || slices.Contains(exposure.Pasted, s.Selector)
}

// laggingMailServers names the platform's mail servers that stopped following changes before the
// emergency r had replaced its keys. Such a server goes on signing with the stolen keys until its
// lease ends, so none is named once a whole lease has passed since r finished.
func laggingMailServers(st state.State, members []cluster.MemberStatus, r *state.Rotation, now int64) (names []string) {
	replacedAt := cmp.Or(r.FinishedAt, now)
	if now-replacedAt > int64(st.KeyTiming().Lease) {
		return nil
	}
	for _, s := range signing.ListSigners(st, members, now) {
		isFailing := s.State == api.SignerSilent || s.State == api.SignerBehind
		if s.Tenant == "" && isFailing && (s.SyncedAt == nil || s.SyncedAt.Unix() <= replacedAt) {
			names = append(names, s.Name)
		}
	}
	return names
}

// laggingServers names the machines that may answer DNS queries without the changes that were made
// before the Unix time until. It ignores an unreachable node that is marked down. It also returns
// the commands that mark those servers down.
func (h *rotationHandler) laggingServers(
	ctx context.Context, st state.State, members []cluster.MemberStatus, now, until int64,
) (names, commands []string) {
	secondaries, _ := h.Leader.ListSecondaryStates(ctx)
	for _, name := range platform.LaggingSecondaries(st, secondaries, now, until) {
		names = append(names, "secondary "+name)
		commands = append(commands, fmt.Sprintf("authd nameserver set %s --down --reason REASON", name))
	}
	addNode := func(id string) {
		names = append(names, id)
		commands = append(commands, fmt.Sprintf("authd node set %s --down --reason REASON", id))
	}
	for _, m := range members {
		_, isMarkedDown := st.Nodes().MarkedDown(m.ID)
		isExpectedToServe := !isMarkedDown && !m.Joining
		mayAnswer := m.ServingDNS || isExpectedToServe
		if mayAnswer && !m.Healthy {
			addNode(m.ID)
		}
		for _, issue := range m.Issues {
			if issue.Kind == api.IssueNodeDiverged {
				addNode(cmp.Or(issue.Subject, m.ID))
			}
		}
	}
	slices.Sort(names)
	slices.Sort(commands)
	return slices.Compact(names), slices.Compact(commands)
}
