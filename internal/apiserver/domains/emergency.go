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
	"authd/cluster/state"
	"authd/cluster/state/accounts"
	"authd/cluster/state/apply"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/request"
	"authd/keys"
	"authd/zone"
)

func (h *rotationHandler) startEmergency(ctx context.Context, in *struct {
	request.WaitParam
	Body api.StartEmergencyRequest
}) (*rotationResponse, error) {
	body := in.Body
	spec := state.RotationSpec{Leak: state.LeakSigned, Selector: body.Selector, StopSigning: body.StopSigning}
	switch {
	case strings.TrimSpace(body.Reason) == "":
		return nil, request.InvalidField("reason", "an emergency requires a reason, which is recorded in the audit log")
	case body.AllHolders && (body.Selector == "" || len(body.Domains) != 1):
		return nil, request.InvalidField("all_holders", "name the shared key by one domain and its selector")
	case body.AllKeys:
		spec.Leak = state.LeakAll
	case body.Selector != "":
		spec.Leak = state.LeakOne
	}
	return h.start(ctx, in.WaitParam, body.Reason, body.Selection, spec, body.AllHolders)
}

// selectByKey replaces the one domain and the selector in spec with the key that they name.
func selectByKey(st state.State, spec *state.RotationSpec) error {
	d, _ := st.Domain(spec.Scope.Domains[0])
	s, _ := d.SlotBySelector(spec.Selector)
	if !s.Key.Imported {
		const format = "%s has no imported key %q. If an emergency has revoked it there, name a domain " +
			"that still has it. To find one, run: authd rotation show ID"
		return request.NotFound("selector", format, d.Name.Host(), spec.Selector)
	}
	spec.Scope.Domains, spec.Scope.Key = nil, s.Key.Payload
	spec.Selector = ""
	return nil
}

type compromisedTokenResponse struct {
	Body api.RevokeCompromisedTokenResult
}

// revokeCompromisedToken revokes tokens and starts the emergency for their keys. All commands are
// in one log entry, so the attacker cannot act between them. Only an admin token has descendants,
// and its emergency covers every key that they could use.
func (h *rotationHandler) revokeCompromisedToken(ctx context.Context, in *struct {
	ID           string    `path:"id" maxLength:"64"`
	OtherTokens  []string  `query:"other_tokens" maxItems:"79" doc:"IDs of the other stolen tokens, separated by commas."`
	CreatedSince time.Time `query:"created_since" doc:"Also revoke the tokens that they created from this time on, directly or not."`
	DryRun       bool      `query:"dry_run" doc:"Only list the tokens that they created, and change nothing."`
	request.WaitParam
	request.ReasonParam
}) (*compromisedTokenResponse, error) {
	st := h.Replica.State()
	theft := tokenTheft{ids: slices.Compact(slices.Sorted(slices.Values(append(in.OtherTokens, in.ID))))}
	if !in.CreatedSince.IsZero() {
		theft.since = max(in.CreatedSince.Unix(), 1)
	}
	var tokens []*accounts.AccessToken
	var review []string
	for _, id := range theft.ids {
		t := findStolenToken(st, id)
		if t == nil {
			const format = "token %q not found among the valid tokens or the last %d revoked ones, so nothing was " +
				"revoked. Check the ID. If the token was revoked earlier, revoke any others, and run: " +
				"authd rotation start-emergency --all --reason REASON"
			return nil, request.NotFound("id", format, request.TruncateInput(id), accounts.MaxRememberedRevokedTokens)
		}
		tokens = append(tokens, t)
		if text := describeOtherAccess(t); text != "" {
			review = append(review, text)
		}
	}
	var out api.RevokeCompromisedTokenResult
	if in.DryRun {
		out.Descendants, out.Omitted = theft.viewDescendants(st, st)
		return &compromisedTokenResponse{out}, nil
	}

	// The emergency comes first, in case the caller is revoking its own token.
	var commands []state.Command
	if spec := st.EmergencyForTokens(tokens...); spec != nil {
		id, err := h.Keyring.NewID()
		if err != nil {
			return nil, err
		}
		commands = append(commands, state.StartRotation{ID: id, RotationSpec: *spec})
	}
	numEmergencies := len(commands)
	commands = append(commands, theft.revocations(request.FromContext(ctx).Caller.Rights())...)
	reason := "token " + in.ID + " was compromised"
	if n := len(theft.ids) - 1; n > 0 {
		reason += ", with " + english.Count(n, "other")
	}
	results, index, err := h.Writer.Propose(ctx, cmp.Or(in.Reason, reason), commands...)
	if err != nil {
		return nil, err
	}
	// The token may have been revoked before. If the caller could make the first revocation, then any
	// later one that is rejected had nothing left to do.
	if r := results[numEmergencies].Rejection; r != nil && r.Kind != apply.KindNotFound {
		return nil, request.FromRejection(r)
	}
	if numEmergencies > 0 {
		if r := results[0].Rejection; r != nil {
			p := request.FromRejection(r)
			p.Detail = "each token was revoked, but its keys were not; fix this and repeat the request: " + p.Detail
			return nil, p
		}
		resp, err := h.respond(ctx, results[0].ID.String())
		if err != nil {
			return nil, err
		}
		out.Rotation = &resp.Body
	}
	out.Review = strings.Join(review, "\n")
	out.Descendants, out.Omitted = theft.viewDescendants(st, h.Replica.State())
	return &compromisedTokenResponse{out}, h.Writer.AwaitPropagationIfRequested(ctx, in.WaitParam, index)
}

// findStolenToken returns the rights that the token id has or had, or nil if they are unknown.
func findStolenToken(st state.State, id string) *accounts.AccessToken {
	if t, ok := st.Accounts().Token(id); ok {
		return t
	}
	if t, ok := st.Accounts().RevokedToken(id); ok {
		return t
	}
	if len(st.Accounts().Descendants(id)) > 0 {
		// The thief may have revoked enough tokens to make authd forget this one.
		return &accounts.AccessToken{ID: id, Role: accounts.RoleAdmin}
	}
	return nil
}

// A tokenTheft says which tokens a thief has.
type tokenTheft struct {
	ids   []string // each takes up to three of [state.MaxBatchCommands]
	since int64    // the Unix time from which their descendants are the thief's too, or 0 for never
}

func (th tokenTheft) names(id string) bool { return slices.Contains(th.ids, id) }

// revocations returns the commands that revoke the thief's tokens. The caller's token may be among
// them, and can do nothing once it is revoked. So its ancestors' descendants come last, and those of
// the oldest ancestor, which include all the others, first among them.
func (th tokenTheft) revocations(caller *accounts.AccessToken) (commands []state.Command) {
	lineage := append(slices.Clip(caller.Ancestors), caller.ID)
	for _, id := range th.ids {
		if !slices.Contains(lineage, id) {
			commands = append(commands, accounts.RevokeAccessToken{ID: id, DescendantsSince: th.since})
		} else if id != caller.ID {
			commands = append(commands, accounts.RevokeAccessToken{ID: id})
		}
	}
	for _, id := range lineage {
		if th.names(id) {
			commands = append(commands, accounts.RevokeAccessToken{ID: id, DescendantsSince: th.since})
		}
	}
	return commands
}

// viewDescendants lists the stolen tokens' descendants that remain after the revocations, and then
// those in before that do not. It also returns how many it omits.
func (th tokenTheft) viewDescendants(before, after state.State) ([]api.DescendantToken, int) {
	remains := func(t *accounts.AccessToken) bool {
		return !th.names(t.ID) && (th.since == 0 || t.CreatedAt < th.since)
	}
	var all []*accounts.AccessToken
	for t := range after.Accounts().Tokens() {
		if remains(t) && slices.ContainsFunc(t.Ancestors, th.names) {
			all = append(all, t)
		}
	}
	for t := range before.Accounts().Tokens() {
		if !remains(t) && slices.ContainsFunc(t.Ancestors, th.names) {
			all = append(all, t)
		}
	}
	var list []api.DescendantToken
	for _, t := range all[:min(len(all), maxListed)] {
		list = append(list, api.DescendantToken{
			ID:        t.ID,
			Role:      string(t.Role),
			Note:      t.Note,
			CreatedAt: request.UnixTime(t.CreatedAt),
			Revoked:   !remains(t),
		})
	}
	return list, len(all) - len(list)
}

// describeOtherAccess says what the thief of t could do apart from using keys, or returns "".
func describeOtherAccess(t *accounts.AccessToken) string {
	review := " Such changes are not reverted. Review them with: authd audit list --actor " + t.ID
	switch t.Role {
	case accounts.RoleAdmin:
		return "Token " + t.ID + " could publish records, change pools, and add tokens and webhooks." + review
	case accounts.RoleApp:
		return "Token " + t.ID + " could add and delete tenants and domains, suspend tenants, " +
			"and add setup links." + review
	case accounts.RoleStaff:
		return "Token " + t.ID + " could add setup links." + review
	case accounts.RoleBackup:
		return "Token " + t.ID + " could download backups. If the key-encryption key was stolen too, see " +
			`"A node was compromised" in docs/how-to/theft.md.`
	}
	return ""
}

// domainsOfEmergency iterates over the domains that r selects, or did when it visited them.
func domainsOfEmergency(st state.State, r *state.Rotation) iter.Seq[*state.Domain] {
	return func(yield func(*state.Domain) bool) {
		seen := map[state.ID]bool{}
		for d := range st.DomainsInScope(&r.RotationSpec) {
			seen[d.ID] = true
			if !yield(d) {
				return
			}
		}
		for d := range st.DomainsAwaiting(r, state.ID{}) {
			if !seen[d.ID] && !yield(d) {
				return
			}
			seen[d.ID] = true
		}
		if r.Counts.NeedCustomer == 0 || len(r.Scope.Domains) > 0 {
			return
		}
		// Nothing ties a domain to r once it has revoked a shared key, or left the pool.
		// Listing another emergency's domain is better than omitting this one.
		for d := range st.VerifiedDomainsNeedingCustomer(state.ID{}) {
			if _, isStopped := st.MailStopped(d, st.Time()); isStopped && !seen[d.ID] && !yield(d) {
				return
			}
		}
	}
}

// viewExposure describes the leaked keys of domains. Those that authd can revoke stop verifying at
// the Unix time until, if all name servers follow. The leak concerned total domains, of which
// domains may lack those that have revoked their keys.
func (h *rotationHandler) viewExposure(
	ctx context.Context, st state.State, domains iter.Seq[*state.Domain], total int, until int64,
) api.Exposure {
	scan := exposureScan{st: st, now: request.ClusterTime(st, h.Now()), importedKeys: map[string]bool{}}
	scan.Remaining = []api.RemainingAccess{}
	// These come first, so that the limit does not hide them. Nothing ties a key to its emergency once
	// it is revoked, so every emergency lists them.
	for payload := range st.LeakedSharedKeys() {
		scan.addImportedKey(payload)
	}
	for d := range domains {
		scan.addExposedDomain(d)
		until = max(until, d.LeakCachedUntil)
	}
	stale := h.staleServers(ctx, st, scan.now, until)
	hasPasted := scan.numPasted > 0
	hasOthers := scan.numPasted < max(scan.numDomains, total)
	if hasPasted && !hasOthers || len(stale) > 0 {
		until = 0
	}
	out := scan.Exposure
	out.EndsAt = request.UnixTimeOrNil(until)
	out.Message = DescribeExposureEnd(until, hasPasted)
	if until != 0 && until <= scan.now {
		out.Message = "The keys that authd has revoked no longer verify."
		if hasPasted {
			out.Message += pastedException
		}
	}
	if len(stale) > 0 {
		out.Message += fmt.Sprintf(" Changes do not reach %s, which may serve revoked keys until repaired or "+
			"stopped: see authd status.", strings.Join(stale, " and "))
	}
	if len(scan.importedKeys) > 0 {
		out.Message += " An imported key may also be published for domains that authd does not know."
	}
	return out
}

// DescribeExposureEnd returns a sentence that states until when mail with a leaked key verifies.
// The until argument is in Unix seconds, or 0 if unknown. The pasted argument reports whether a
// customer's own DNS has a copy of one of the keys.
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

// An exposureScan collects the keys that an emergency does not revoke, and the mail that it stops.
type exposureScan struct {
	api.Exposure
	st           state.State
	now          int64
	numDomains   int
	numPasted    int             // the domains that have a pasted copy of a leaked key
	importedKeys map[string]bool // the payloads of the imported keys that have leaked
}

func (e *exposureScan) add(record string, responsible api.ResponsibleParty, remedy string) {
	if len(e.Remaining) == maxListed {
		e.Omitted++
		return
	}
	e.Remaining = append(e.Remaining, api.RemainingAccess{Record: record, Responsible: responsible, Remedy: remedy})
}

func (e *exposureScan) addExposedDomain(d *state.Domain) {
	if at, isStopped := e.st.MailStopped(d, e.now); isStopped && len(e.Stopped) == maxListed {
		e.OmittedStopped++
	} else if isStopped {
		e.Stopped = append(e.Stopped, api.StoppedDomain{Domain: d.Name.Host(), ResumesAt: request.UnixTimeOrNil(at)})
	}
	isPasted := false
	for i := range d.Rings {
		for slot, s := range d.Rings[i].Slots {
			if d.HasKeyCopy(&d.Rings[i], slot) && e.hasLeaked(d, s) {
				isPasted = true
				e.add(keyRecordName(d, s.Selector), api.ResponsibleCustomer, "This is a copy of the key. Have "+
					"the customer delete it, and add the records listed by: authd domain show "+d.ID.String())
			}
			if s.Key.Imported && !e.importedKeys[s.Key.Payload] && e.hasLeaked(d, s) {
				e.addImportedKey(s.Key.Payload)
			}
		}
	}
	e.numDomains++
	if isPasted {
		e.numPasted++
	}
	for _, set := range d.Records {
		leadsToText := set.Type == zone.TypeTXT || set.Type == zone.TypeCNAME || set.Type == zone.TypeNS
		if leadsToText && strings.Contains(set.Owner.Host(), "_domainkey.") {
			e.add(set.Owner.Host(), api.ResponsibleOperator,
				"This is an extra record. If its key has leaked too, remove it with authd record delete --yes.")
		}
	}
}

// addImportedKey adds the first domains that share a leaked key, and are not replacing it.
func (e *exposureScan) addImportedKey(payload string) {
	const maxDomains = 64 // The remedy for any of them covers all.
	e.importedKeys[payload] = true
	numDomains := 0
	for d := range e.st.DomainsSharingKey(payload) {
		for s := range d.Slots() {
			if s.Key.Payload == payload && !e.hasLeaked(d, s) {
				const format = "This domain shares a leaked key, and more may. To replace it in all of them, run: " +
					"authd rotation start-emergency %s --selector %s --all-holders --reason REASON"
				e.add(keyRecordName(d, s.Selector), api.ResponsibleOperator, fmt.Sprintf(format, d.ID, s.Selector))
				numDomains++
			}
		}
		if numDomains == maxDomains {
			return
		}
	}
}

// hasLeaked reports whether s, a slot of d, is marked as leaked or about to be.
func (e *exposureScan) hasLeaked(d *state.Domain, s keys.Slot) bool {
	if s.Leaked {
		return true
	}
	exposure := e.st.Exposure(d, e.now)
	return slices.Contains(exposure.Selectors, s.Selector) || slices.Contains(exposure.Pasted, s.Selector)
}

// staleServers names the machines that may answer DNS queries without the changes that were made
// before the Unix time until. It ignores an unreachable node that is marked down.
func (h *rotationHandler) staleServers(ctx context.Context, st state.State, now, until int64) []string {
	secondaries, _ := h.Leader.ListSecondaryStates(ctx)
	names := platform.LaggingSecondaries(st, secondaries, now, until)
	for _, m := range h.MemberStatus(ctx) {
		_, isMarkedDown := st.Nodes().MarkedDown(m.ID)
		mayAnswer := m.ServingDNS || !isMarkedDown && !m.Joining
		if mayAnswer && !m.Healthy {
			names = append(names, m.ID)
		}
		for _, issue := range m.Issues {
			if issue.Kind == api.IssueNodeDiverged {
				names = append(names, cmp.Or(issue.Subject, m.ID))
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
