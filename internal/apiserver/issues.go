package apiserver

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/cluster"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
	"authd/state"
	"authd/state/accounts"
)

// nodeKinds lists the kinds that concern one machine. Only the first that applies is shown.
var nodeKinds = []api.IssueKind{
	api.IssueNodeDown, api.IssueNodeDiverged, api.IssueDiskFailing, api.IssueKEKUnavailable,
	api.IssueNodeFenced, api.IssueConfigNotApplied, api.IssueNodeNotServing,
}

const (
	maxLeaderlessTime   = 15 * time.Minute
	maxBackupAge        = 30 * time.Hour // backups are saved nightly
	expiryWarningPeriod = 14 * 24 * time.Hour
	// maxOneOffTokenTTL is the longest lifetime of a token for one job, such as an export.
	maxOneOffTokenTTL = 2 * time.Hour
	// maxLeaderlessSilence is how long a mail server may seem silent to a node without a leader. It
	// may be using nodes that this one cannot see.
	maxLeaderlessSilence = 10 * time.Minute
	// maxSignerDelay is how far a mail server may be behind before that pages. Old keys are revoked
	// on schedule, so it must catch up before its lease ends.
	maxSignerDelay = 24 * time.Hour
	// minManyDomains is the smallest number of failing domains that is an issue. They must also be
	// a tenth of the verified ones, because platforms suspend spammers every day.
	minManyDomains = 10
	// maxSuspensionAge is how long a suspension may be a mistake. Older ones accumulate for ever.
	maxSuspensionAge = 24 * time.Hour
	// maxZoneOutage is how long the loss of an additional platform zone pages.
	maxZoneOutage = 7 * 24 * time.Hour
	// maxCountedDomains limits a scan, because every scrape of the metrics lists the issues.
	maxCountedDomains = 1000
	// maxDetails limits the names in a message, and the messages in an issue.
	maxDetails = 3
)

// facts holds everything from which the issues follow.
type facts struct {
	st      state.State
	now     time.Time
	self    cluster.MemberStatus // also if it is not a member
	members []cluster.MemberStatus
	signers []api.Signer
}

// listIssues returns one issue for each cause, the most severe first. It does no I/O.
func listIssues(f facts) []api.Issue {
	l := issueList{facts: f}
	l.addNodeReports()
	l.addUnreachableNodes()
	explainsStall := l.has(api.IssueNoLeader, api.IssueNodeDown, api.IssueNodeDiverged, api.IssueNodeFenced,
		api.IssueNodeNotServing, api.IssueSecondaryBehind)
	if explainsStall || slices.ContainsFunc(f.members, lacksKEK) {
		l.remove(func(i *api.Issue) bool { return i.Kind == api.IssueRotationStalled })
	}
	l.pageForNodes()
	// A node with outdated data would report what the operator has already fixed.
	if len(f.members) > 0 && (!f.self.IsDetached() || len(f.members) == 1) {
		l.addMarkedDownNodes()
		l.addStolenKeyCopies()
		l.addCompromisedKeys()
		l.addTokens()
		l.addSigners()
		l.addPools()
		l.addFailingDomains()
		l.addWebhooks()
		l.addRedundancy()
	}
	return l.merge()
}

// An issueList collects findings, of which several may have the same cause.
type issueList struct {
	facts
	found []*api.Issue
}

// add records a finding that does not page, with the usual remedy of its kind.
func (l *issueList) add(kind api.IssueKind, subject, format string, args ...any) *api.Issue {
	i := &api.Issue{Kind: kind, Subject: subject, Severity: api.IssueWarning, Remedy: usualRemedies[kind]}
	i.Message = i18n.ToSentence(fmt.Sprintf(format, args...))
	if kind == api.IssueInstallIncomplete {
		i.Severity = api.IssueInfo
	}
	if kind == api.IssueNodeDown && l.st.Settings().VerificationDisabled {
		i.Remedy = remedyDemoNodeDown
	}
	l.found = append(l.found, i)
	return i
}

func pageIf(i *api.Issue, breaksMail bool) {
	if breaksMail {
		i.Severity = api.IssueCritical
	}
}

func (l *issueList) remove(match func(*api.Issue) bool) { l.found = slices.DeleteFunc(l.found, match) }

func (l *issueList) has(kinds ...api.IssueKind) bool {
	return slices.ContainsFunc(l.found, func(i *api.Issue) bool { return slices.Contains(kinds, i.Kind) })
}

func (l *issueList) hasAbout(subject string, kinds ...api.IssueKind) bool {
	return slices.ContainsFunc(l.found, func(i *api.Issue) bool {
		return i.Subject == subject && slices.Contains(kinds, i.Kind)
	})
}

// merge joins the findings that have one cause. The result pages if any of them would.
func (l *issueList) merge() []api.Issue {
	type cause struct {
		kind    api.IssueKind
		subject string
	}
	// The first finding of each cause names the issue.
	slices.SortStableFunc(l.found, func(a, b *api.Issue) int {
		rank := slices.Index(nodeKinds, a.Kind) - slices.Index(nodeKinds, b.Kind)
		return cmp.Or(cmp.Compare(a.Subject, b.Subject), rank)
	})
	byCause := make(map[cause][]*api.Issue)
	for _, i := range l.found {
		c := cause{i.Kind, i.Subject}
		switch {
		case i.Kind == api.IssueNodeDown && l.has(api.IssueNoLeader):
			c = cause{kind: api.IssueNoLeader}
		case slices.Contains(nodeKinds, i.Kind):
			c.kind = nodeKinds[0]
		case i.Kind == api.IssueClockWrong && l.hasAbout("", i.Kind):
			c.subject = ""
		}
		byCause[c] = append(byCause[c], i)
	}

	list := []api.Issue{}
	for _, findings := range byCause {
		issue := *findings[0]
		var messages, remedies []string
		for _, i := range findings {
			pages := i.Severity == api.IssueCritical
			pageIf(&issue, pages)
			if (pages || len(messages) < maxDetails) && !slices.Contains(messages, i.Message) {
				messages = append(messages, i.Message)
			}
			// Findings of other kinds are usually consequences. If not, they get their turn later.
			if i.Kind == issue.Kind && i.Subject == issue.Subject && !slices.Contains(remedies, i.Remedy) {
				remedies = append(remedies, i.Remedy)
			}
		}
		issue.Message = strings.Join(messages, " ") + l.stolenKeyAdvice(issue.Kind)
		// A node with a newer release may report an unknown kind.
		remedy := cmp.Or(strings.Join(remedies, ". "), "Upgrade all nodes")
		remedy = strings.ReplaceAll(remedy, "SUBJECT", issue.Subject)
		issue.Remedy = fmt.Sprintf("%s. See docs/how-to/runbook.md#%s.", remedy, issue.Kind)
		list = append(list, issue)
	}
	order := []api.IssueSeverity{api.IssueCritical, api.IssueWarning, api.IssueInfo}
	slices.SortFunc(list, func(a, b api.Issue) int {
		rank := slices.Index(order, a.Severity) - slices.Index(order, b.Severity)
		return cmp.Or(rank, cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Subject, b.Subject))
	})
	return list
}

// stolenKeyAdvice returns a sentence to add to an issue of the given kind, or "".
//
// An emergency does not wait long for a server that is cut off, but receivers may still reach that
// server. The warning therefore lasts until the watermark shows that all servers have followed the
// log past the last leak. The watermark moves only with a new key, so that can take a while. The
// age of the issue would not do, because an election resets it.
func (f *facts) stolenKeyAdvice(kind api.IssueKind) string {
	if kind != api.IssueNodeDown && kind != api.IssueNoLeader && kind != api.IssueSecondaryBehind {
		return ""
	}
	// The watermark is on the key clock, which is never ahead of Unix time. Converting it would add
	// jumps that came after the mark, and could end the warning too early.
	followedUpTo := int64(f.st.Watermarks().Servers.UpTo())
	if len(f.st.Nodes().DownNodes()) > 0 {
		followedUpTo = 0 // the watermark does not wait for those
	}
	if f.st.KeyStatus().LeaksEndedBy(followedUpTo) {
		return ""
	}
	return " A server that has missed the last emergency may still serve stolen keys."
}

// node returns the status of this node or of a member, or the zero value for any other machine.
func (f *facts) node(id string) cluster.MemberStatus {
	if id == f.self.ID {
		return f.self
	}
	for _, m := range f.members {
		if m.ID == id {
			return m
		}
	}
	return cluster.MemberStatus{}
}

func (f *facts) isMarkedDown(id string) bool {
	_, down := f.st.Nodes().MarkedDown(id)
	return down
}

func hasResponded(m cluster.MemberStatus) bool { return m.Healthy || m.Fenced }
func lacksKEK(m cluster.MemberStatus) bool     { return m.NoKEK || m.NoCertificate }
func deliversKeys(m cluster.MemberStatus) bool { return hasResponded(m) && !lacksKEK(m) }

// addNodeReports adds what the nodes have detected themselves.
func (l *issueList) addNodeReports() {
	others := slices.DeleteFunc(slices.Clone(l.members), func(m cluster.MemberStatus) bool { return m.ID == l.self.ID })
	for _, m := range append(others, l.self) {
		for _, r := range m.Issues {
			if r.Kind == api.IssueNoLeader && !l.self.NoLeader {
				continue // the leader reports that node as unreachable
			}
			if slices.Contains(nodeKinds, r.Kind) {
				r.Subject = cmp.Or(r.Subject, m.ID)
			}
			i := l.add(r.Kind, r.Subject, "%s", r.Message)
			i.Remedy = cmp.Or(remediesByCause[r.Cause], i.Remedy)
			if r.Kind == api.IssueNoLeader && m.ID == l.self.ID {
				explainIsolation(i, others)
			}
			i.Since = request.UnixTimeOrNil(r.Since)
			pageIf(i, r.BreaksMail && !(r.Kind == api.IssueDelegationWrong && l.isLostZone(r.Subject)))
		}
	}
}

// isLostZone reports whether the platform has done without the zone apex for so long that it will
// probably not return. It cannot be deleted while any customer's record points to it. No platform can
// do without its first zone, which serves the SPF includes.
func (f *facts) isLostZone(apex string) bool {
	first, _ := f.st.PlatformConfig().FirstZone()
	for z := range f.st.PlatformConfig().AllZones() {
		if z.Apex.Host() == apex && z != first && z.UnresolvableSince != 0 {
			return f.now.Sub(time.Unix(z.UnresolvableSince, 0)) > maxZoneOutage
		}
	}
	return false
}

// explainIsolation adds to i what a node without a leader can tell about the others.
func explainIsolation(i *api.Issue, others []cluster.MemberStatus) {
	switch {
	case slices.ContainsFunc(others, func(m cluster.MemberStatus) bool { return m.Healthy && !m.NoLeader }):
		i.Message += " Other nodes have a leader, so this one is merely cut off from it."
		i.Remedy = remedyCutOff
	case len(others) > 0 && !slices.ContainsFunc(others, hasResponded):
		i.Message += " It reaches no other node, so it may merely be cut off."
	}
}

// addUnreachableNodes adds the members that have not responded, unless the reason is known.
func (l *issueList) addUnreachableNodes() {
	isRejected := l.self.NoCertificate || l.self.Diverged || l.self.Disowned
	for _, m := range l.members {
		switch {
		case hasResponded(m) || isRejected || l.isMarkedDown(m.ID):
		case m.NoCertificate:
			l.add(api.IssueKEKUnavailable, m.ID, "%s is running without a certificate, probably because it lacks "+
				"the KEK. It receives no updates, and may still serve revoked keys", m.ID).Remedy = remedyAskNode
		case !m.Joining && !l.hasAbout(m.ID, api.IssueNodeDown):
			l.add(api.IssueNodeDown, m.ID, "%s is unreachable at %s", m.ID, m.Address)
		}
		// Each of these faults can make a running node miss the leader's heartbeats.
		if l.hasAbout(m.ID, api.IssueNodeDiverged, api.IssueDiskFailing, api.IssueKEKUnavailable,
			api.IssueNodeFenced, api.IssueConfigNotApplied) {
			l.remove(func(i *api.Issue) bool { return i.Kind == api.IssueNodeDown && i.Subject == m.ID })
		}
	}
	for _, i := range l.found {
		if i.Kind == api.IssueNodeDown && !l.self.NoLeader { // without one, nobody can delete a node
			i.Message += l.quorumAdvice(i.Subject)
			// If the link between two followers breaks, each misses the other, although both work.
			// Only the leader's report says since when a node is down.
			if isFromLeader := i.Since != nil; isFromLeader {
				i.Message += l.withdrawalAdvice(i.Subject)
			}
		}
	}
}

func (l *issueList) addMarkedDownNodes() {
	for _, mark := range l.st.Nodes().DownNodes() {
		const format = "%s is marked down (%s), so changes do not wait for it"
		i := l.add(api.IssueNodeDown, mark.ID, format, mark.ID, mark.Reason)
		i.Remedy = remedyMarkedDown
		i.Message += l.quorumAdvice(mark.ID) + l.withdrawalAdvice(mark.ID)
		i.Since = request.UnixTimeOrNil(mark.Since)
	}
}

// quorumAdvice returns a sentence about how the absence of a node affects the quorum, or "".
func (f *facts) quorumAdvice(absent string) string {
	var voters, healthyVoters int
	var successor string
	for _, m := range f.members {
		if m.Voter {
			voters++
		}
		switch {
		case m.ID == absent || !m.Healthy:
		case m.Voter:
			healthyVoters++
		case !f.st.Nodes().IsPermanentNonvoter(m.ID):
			successor = cmp.Or(successor, m.ID)
		}
	}
	switch spare := healthyVoters - (voters/2 + 1); {
	case !f.node(absent).Voter || spare < 0:
	case successor != "":
		return " If you delete it, " + successor + " becomes a voter."
	case spare == 0:
		return " If one more voter fails, the cluster loses its quorum and rejects all changes. " +
			"Add a node before you delete this one."
	}
	return ""
}

// pageForNodes decides which faults of nodes and secondaries affect mail.
func (l *issueList) pageForNodes() {
	isDNSDown := l.has(api.IssueNodeDown, api.IssueNodeNotServing, api.IssueSecondaryBehind) && !l.anyServerAnswers()
	if isDNSDown {
		l.remove(isUnresolvableZone)
	}
	dnsDownMessage := " No listed name server is known to work."
	if l.self.NoLeader {
		dnsDownMessage = " This node cannot tell whether any listed name server works."
	}
	for _, i := range l.found {
		m := l.node(i.Subject)
		mayServe := (m.ServingDNS || !hasResponded(m)) && !l.isMarkedDown(i.Subject)
		switch i.Kind {
		case api.IssueNodeDown, api.IssueNodeNotServing, api.IssueSecondaryBehind:
			if isDNSDown {
				i.Severity = api.IssueCritical
				i.Message += dnsDownMessage
			}
		case api.IssueNodeDiverged, api.IssueNodeFenced:
			pageIf(i, mayServe)
		case api.IssueKEKUnavailable:
			pageIf(i, m.NoCertificate && mayServe)
			pageIf(i, !slices.ContainsFunc(l.members, deliversKeys))
		case api.IssueNoLeader:
			pageIf(i, i.Since != nil && l.now.Sub(*i.Since) >= maxLeaderlessTime)
		}
	}
}

func isUnresolvableZone(i *api.Issue) bool {
	return i.Kind == api.IssueDelegationWrong && i.Severity == api.IssueCritical
}

// anyServerAnswers reports whether one of the name servers in the NS records is known to work.
func (l *issueList) anyServerAnswers() bool {
	config := l.st.PlatformConfig()
	for s := range config.Secondaries() {
		if s.MayBeQueried() && !l.hasAbout(s.Name, api.IssueSecondaryBehind) {
			return true
		}
	}
	for s := range config.PublicServers() {
		nodes := slices.DeleteFunc(slices.Clone(l.members), func(m cluster.MemberStatus) bool {
			return !slices.Contains(s.Addresses, peerIP(m))
		})
		if len(nodes) == 0 {
			nodes = l.members // with NAT or anycast, any node may be behind the address
		}
		if slices.ContainsFunc(nodes, func(m cluster.MemberStatus) bool { return m.ServingDNS }) {
			return true
		}
	}
	_, hasZone := config.FirstZone()
	return !hasZone // nothing depends on a node without data
}

// addTokens adds the expiring tokens. Any admin token can replace another, but only a revocation
// shows that a token with another role is no longer needed.
func (l *issueList) addTokens() {
	var lastAdmin *accounts.AccessToken
	for t := range l.st.Accounts().Tokens() {
		lifetime := time.Unix(t.ExpiresAt, 0).Sub(time.Unix(t.CreatedAt, 0))
		switch {
		case t.Role != accounts.RoleAdmin:
			l.addToken(t)
		case t.ExpiresAt != 0 && lifetime <= expiryWarningPeriod:
			// The token is short-lived, like that of a login through single sign-on. It would warn
			// from its first moment, and so would each replacement.
		case lastAdmin == nil, t.ExpiresAt == 0, lastAdmin.IsExpired(t.ExpiresAt):
			lastAdmin = t
		}
	}
	if lastAdmin != nil && lastAdmin.IsExpired(l.now.Add(expiryWarningPeriod).Unix()) {
		expiry := describeExpiry(time.Unix(lastAdmin.ExpiresAt, 0), l.now)
		l.add(api.IssueCredentialExpiring, lastAdmin.ID, "the last admin token %s", expiry).Remedy = remedyAdminToken
	}
}

// addToken adds t if it expires soon. A short-lived token gets no warning, which would never clear.
func (l *issueList) addToken(t *accounts.AccessToken) {
	if t.ExpiresAt == 0 {
		return
	}
	expiry := time.Unix(t.ExpiresAt, 0)
	remaining := expiry.Sub(l.now)
	lifetime := expiry.Sub(time.Unix(t.CreatedAt, 0))
	sendsMail := t.Role == accounts.RoleApp || isPlatformSigner(t)
	pages := sendsMail && lifetime > maxOneOffTokenTTL && remaining < min(cluster.ExpiryPagePeriod, lifetime/10)
	warns := lifetime > expiryWarningPeriod && remaining < expiryWarningPeriod
	isLongExpired := remaining <= -expiryWarningPeriod
	if (pages || warns) && !isLongExpired {
		note := cmp.Or(t.Note, "no note")
		i := l.add(api.IssueCredentialExpiring, t.ID, "token %s (%s) %s", t.ID, note, describeExpiry(expiry, l.now))
		pageIf(i, pages)
	}
}

func isPlatformSigner(t *accounts.AccessToken) bool {
	return t.Role == accounts.RoleSigner && t.Tenant == ""
}

func describeExpiry(expiry, now time.Time) string {
	if expiry.After(now) {
		return "expires on " + expiry.UTC().Format(time.DateOnly)
	}
	return "expired on " + expiry.UTC().Format(time.DateOnly)
}

// addSigners adds the platform's tokens whose mail servers do not follow changes of keys.
func (l *issueList) addSigners() {
	if !slices.ContainsFunc(l.members, deliversKeys) {
		return // the missing KEK pages
	}
	byToken := make(map[string][]api.Signer)
	for _, s := range l.signers {
		if s.Tenant == "" && s.State != api.SignerOnDemand && (!l.self.NoLeader || l.isLongSilent(s)) {
			byToken[s.TokenID] = append(byToken[s.TokenID], s)
		}
	}
	for id, signers := range byToken {
		t, _ := l.st.Accounts().Token(id)
		if !t.IsExpired(l.now.Unix()) || !l.hasAbout(id, api.IssueCredentialExpiring) {
			l.addSignersOf(t, signers)
		}
	}
	if len(l.signers) == 0 && l.st.DomainCount() > 0 {
		l.add(api.IssueInstallIncomplete, "mail server",
			"no mail server has fetched keys recently. Connect one as in docs/how-to/mail-servers.md")
	}
}

// isLongSilent reports whether no mail server with the token of s has been heard for
// maxLeaderlessSilence.
func (f *facts) isLongSilent(s api.Signer) bool {
	isRecent := func(other api.Signer) bool {
		return other.TokenID == s.TokenID && other.State != api.SignerOnDemand &&
			other.LastRequestAt != nil && f.now.Sub(*other.LastRequestAt) < maxLeaderlessSilence
	}
	hadTime := func(m cluster.MemberStatus) bool { return m.Uptime >= maxLeaderlessSilence }
	return !slices.ContainsFunc(f.signers, isRecent) && (s.LastRequestAt != nil || slices.ContainsFunc(f.members, hadTime))
}

// addSignersOf adds t if any of signers, the mail servers that use it, is failing.
func (l *issueList) addSignersOf(t *accounts.AccessToken, signers []api.Signer) {
	var running, names []string
	for _, s := range signers {
		if s.State != api.SignerSilent {
			running = append(running, s.Name)
		}
	}
	if len(running) > 1 {
		const format = "%s share token %s, so the failure of one does not page"
		i := l.add(api.IssueSignerFailing, t.ID, format, countWithNames("mail server", running), t.ID)
		i.Remedy = remedySharedToken
	}
	allSilent := len(running) == 0
	usesRevokedKeys, isFarBehind := false, false
	for _, s := range signers {
		missed := l.hasMissedEmergency(s)
		// A silent server whose token others still use has usually been retired.
		silenceMatters := s.State == api.SignerSilent && (allSilent || missed && l.hasLease(s))
		if s.State == api.SignerBehind || silenceMatters {
			names = append(names, fmt.Sprintf("%s is %s", s.Name, s.State))
			usesRevokedKeys = usesRevokedKeys || missed
			isFarBehind = isFarBehind || s.SyncedAt != nil && l.now.Sub(*s.SyncedAt) > maxSignerDelay
		}
	}
	if len(names) == 0 {
		return
	}
	i := l.add(api.IssueSignerFailing, t.ID, "changes of keys do not reach %s", countWithNames("mail server", names))
	if l.self.NoLeader {
		i.Remedy = remedyAskOthers
		i.Message = "This node has no leader and may be cut off, so the following may be untrue. " + i.Message
	}
	if allSilent {
		i.Message += " While an agent is stopped, its mail server defers all mail."
	}
	if usesRevokedKeys {
		i.Message += " An emergency has revoked keys that may still sign there."
	}
	pageIf(i, allSilent || usesRevokedKeys || isFarBehind)
}

// hasCustomers reports whether real mail depends on the cluster.
func (f *facts) hasCustomers() bool {
	return f.st.Lists().DomainCountInState(state.DomainVerified) > 0 && !f.st.Settings().VerificationDisabled
}

// hasLease reports whether s may still sign with the keys that it has cached.
func (f *facts) hasLease(s api.Signer) bool {
	return s.LastRequestAt != nil && f.now.Unix()-s.LastRequestAt.Unix() < int64(f.st.KeyTiming().Lease)
}

// hasMissedEmergency reports whether s may lack changes of an emergency whose grace period is over.
// An emergency replaces keys until it has finished, or waits only for customers to delete copies.
func (f *facts) hasMissedEmergency(s api.Signer) bool {
	return s.SyncedAt != nil && slices.ContainsFunc(f.st.Rotations(), func(r *state.Rotation) bool {
		synced := s.SyncedAt.Unix()
		missed := synced <= max(r.StartedAt, r.FinishedAt) || r.FinishedAt == 0 && !f.st.KeyStatus().LeaksEndedBy(synced)
		isPastGrace := f.now.Unix()-r.StartedAt > int64(f.st.KeyTiming().Grace)
		return r.IsEmergency() && missed && isPastGrace
	})
}

// addPools adds the pools whose fallback address or cosigning domain cannot sign.
func (l *issueList) addPools() {
	if slices.ContainsFunc(l.found, isUnresolvableZone) {
		return
	}
	for p := range l.st.PlatformConfig().Pools() {
		if p.Fallback.IsSet() && l.st.Sending().FallbackRoute(p, request.ClusterTime(l.st, l.now)).Signer == nil {
			const format = "the fallback address %s of pool %s is unusable, so mail that needs it is deferred"
			l.add(api.IssueFallbackUnusable, p.ID, format, p.Fallback, p.ID).Severity = api.IssueCritical
		}
		if _, err := l.st.Sending().CosigningDomain(p); err != nil {
			const format = "mail of pool %s gets no second signature: %v"
			l.add(api.IssueFallbackUnusable, p.ID, format, p.ID, err).Remedy = remedySecondSignature
		}
	}
}

// addFailingDomains adds suspensions and failing keys that are too many to be the customers' fault.
func (l *issueList) addFailingDomains() {
	many := max(minManyDomains, l.st.Lists().DomainCountInState(state.DomainVerified)/10)
	l.addSuspensions(many)
	if n := l.st.CountDomainsWithFailingMail(true, maxCountedDomains); n >= min(many, maxCountedDomains) {
		const format = "mail from at least %d domains has been failing DKIM at receivers since new keys were activated"
		l.add(api.IssueManyDomainsFailing, "new keys", format, n).Severity = api.IssueCritical
	}
}

// addSuspensions adds the recently suspended tenants if they have at least many verified domains.
func (l *issueList) addSuspensions(many int) {
	var tenants []*accounts.Tenant
	proven := 0 // includes deleted domains, but usually saves the scan
	oldest := request.ClusterTime(l.st, l.now) - int64(maxSuspensionAge/time.Second)
	for t := range l.st.Accounts().Tenants("") {
		if t.Suspended && t.SuspendedAt > oldest {
			tenants = append(tenants, t)
			proven += t.DomainCount - t.ClaimCount
		}
	}
	if proven < many {
		return
	}
	slices.SortStableFunc(tenants, func(a, b *accounts.Tenant) int { return b.DomainCount - a.DomainCount })
	var owners []string // of each verified domain
	for _, t := range tenants {
		for d := range l.st.DomainsOfTenant(t.ID, state.ID{}) {
			if d.State == state.DomainVerified {
				owners = append(owners, t.ID)
			}
			if len(owners) == many {
				const format = "applications must reject mail from at least %d domains of %s"
				names := countWithNames("suspended tenant", slices.Compact(owners))
				i := l.add(api.IssueManyDomainsFailing, "suspended tenants", format, many, names)
				i.Severity = api.IssueCritical
				i.Remedy = remedySuspensions
				return
			}
		}
	}
}

// addStolenKeyCopies adds the leaked keys that only customers can remove. Some never will, so this
// neither pages nor shares an issue with the next theft.
func (l *issueList) addStolenKeyCopies() {
	var names []string
	for _, d := range l.st.KeyStatus().DomainsWithLeakedCopies(maxCountedDomains) {
		names = append(names, d.Name.Host())
	}
	if len(names) == 0 {
		return
	}
	owners := countWithNames("domain", names)
	if len(names) == maxCountedDomains {
		owners = "at least " + owners
	}
	const format = "the DNS of %s has a copy of a key that a thief may have. %s"
	l.add(api.IssueStolenKeyCopies, "", format, owners, domains.DescribeExposureEnd(0, true))
}

// addCompromisedKeys adds the leaked keys that authd revokes.
func (l *issueList) addCompromisedKeys() {
	s := l.st.KeyStatus().SummarizeExposures(request.ClusterTime(l.st, l.now), maxCountedDomains)
	// An emergency that is still marking keys may be about to cover the shared ones.
	isShared := !s.Marking && l.addLeakedSharedKey()
	if !s.Exposed() {
		return
	}
	awaitsLeader := l.self.NoLeader && len(s.Domains) > 0
	if isShared || awaitsLeader {
		s.Until = 0
	}
	var names, owners []string
	for _, d := range s.Domains {
		names = append(names, d.Name.Host())
	}
	if s.HasMore {
		owners = append(owners, "more than "+countWithNames("domain", names))
	} else if len(names) > 0 {
		owners = append(owners, countWithNames("domain", names))
	}
	if s.Marking {
		owners = append(owners, "the domains that an emergency rotation has not processed yet")
	}
	i := l.add(api.IssueCompromisedKeys, "", "receivers may still accept stolen keys of %s. %s",
		cmp.Or(strings.Join(owners, " and of "), "domains whose old records are still cached"),
		domains.DescribeExposureEnd(s.Until, s.Until != 0 && l.has(api.IssueStolenKeyCopies)))
	i.Until = request.UnixTimeOrNil(s.Until)
	if s.Overdue {
		i.Severity = api.IssueCritical
		i.Remedy = remedySlowEmergency
	}
}

// addLeakedSharedKey adds the first domain that has a leaked key which no emergency covers there,
// and reports whether there is one. That pages, because only the operator can end it.
func (l *issueList) addLeakedSharedKey() bool {
	for key := range l.st.KeyStatus().LeakedSharedKeys() {
		for d, s := range l.st.KeyStatus().DomainsSharingKey(key) {
			const format = "no emergency covers %s, which shares a stolen key, and more domains may. " +
				`Forged mail passes DKIM until you run "%s"`
			command := domains.AllHoldersCommand(d, s.Selector)
			i := l.add(api.IssueCompromisedKeys, "", format, d.Name.Host(), command)
			i.Severity = api.IssueCritical
			i.Remedy = remedySharedKey
			return true
		}
	}
	return false
}

func (l *issueList) addWebhooks() {
	for _, hook := range l.st.Accounts().Webhooks() {
		if hook.FailingSince != 0 {
			i := l.add(api.IssueWebhookFailing, hook.ID, "events are not reaching %s", hook.DisplayURL())
			i.Since = request.UnixTimeOrNil(hook.FailingSince)
		}
	}
}

// onlyNameServerAddresses returns the addresses in the NS records if resolvers have no choice:
// there is no secondary, and at most one address of each family. Otherwise, and in a demo, it
// returns nil. The nodes' own addresses do not help, because they may be behind NAT.
func (f *facts) onlyNameServerAddresses() []string {
	config := f.st.PlatformConfig()
	if len(config.PublicSecondaries()) > 0 || f.st.Settings().VerificationDisabled {
		return nil
	}
	list := config.PublishedAddresses()
	if len(list) > 2 || len(list) == 2 && list[0].Is4() == list[1].Is4() {
		return nil
	}
	return request.Strings(list)
}

// addRedundancy adds missing nodes, name servers and backups.
func (l *issueList) addRedundancy() {
	const addNodes = "Add nodes until there are three: authd node add ADDRESS"
	switch len(l.members) {
	case 1:
		l.add(api.IssueInstallIncomplete, "nodes", "the cluster has only one node. "+
			"If it goes down, receivers cannot verify your customers' mail. "+addNodes)
	case 2:
		l.add(api.IssueInstallIncomplete, "nodes", "the cluster has only two nodes. "+
			"If the voter goes down, DNS keeps working, but no changes can be made. "+addNodes)
	}
	if addresses := l.onlyNameServerAddresses(); len(l.members) > 1 && len(addresses) > 0 {
		const format = "all name servers are at %s. If the node there goes down, receivers cannot verify your " +
			"customers' mail. Give one the public address of another node: authd nameserver set NAME ADDRESS"
		l.add(api.IssueInstallIncomplete, api.SubjectNameServers, format, strings.Join(addresses, " and "))
	}
	l.addUnpublishedNode()

	last := slices.MaxFunc(l.members, func(a, b cluster.MemberStatus) int {
		return a.LastBackupAt.Compare(b.LastBackupAt)
	})
	// Only the node that has saved a backup knows of it.
	mayBeUnknown := slices.ContainsFunc(l.members, func(m cluster.MemberStatus) bool {
		return !hasResponded(m) && !m.Joining && !l.isMarkedDown(m.ID)
	})
	switch kek := l.st.KEKVersion(); {
	case mayBeUnknown:
	case last.LastBackupAt.IsZero() && !l.hasCustomers():
		l.add(api.IssueInstallIncomplete, "backup",
			"no running node has a record of a backup. Save one: authd backup save FILE")
	case last.LastBackupAt.IsZero():
		l.add(api.IssueBackupOverdue, "", "no running node has a record of a backup")
	case l.now.Sub(last.LastBackupAt) >= maxBackupAge:
		day := last.LastBackupAt.UTC().Format(time.DateOnly)
		l.add(api.IssueBackupOverdue, "", "the last backup was saved on %s", day)
	case kek != 0 && last.OldestBackupKEKVersion != kek:
		l.add(api.IssueBackupOverdue, "", "the last backup may need an earlier version of the key-encryption key "+
			"(KEK) than %d", kek).Remedy = remedyBackupKEK
	}
}

// countWithNames formats a count with the first names, as in "12 domains (a.test, b.test, …)".
func countWithNames(noun string, names []string) string {
	n := len(names)
	shown := strings.Join(names[:min(n, maxDetails)], ", ")
	if n > maxDetails {
		shown += ", …"
	}
	return english.Count(n, noun) + " (" + shown + ")"
}
