package apiserver

import (
	"fmt"
	"slices"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/signing"
	"authd/state"
	"authd/state/accounts"
)

const (
	// maxLeaderlessSilence is how long a mail server may seem silent to a node without a leader. It
	// may be using nodes that this one cannot see.
	maxLeaderlessSilence = 10 * time.Minute
	// maxSignerDelay is how far a mail server may be behind before that pages. Old keys are revoked
	// on schedule, so it must catch up before its lease ends.
	maxSignerDelay = 24 * time.Hour
)

// addSigners adds an issue for each of the platform's signer tokens whose mail servers do not
// follow changes of keys.
func (l *issueList) addSigners() {
	l.addRevokedSigners()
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

// addRevokedSigners adds an issue for each revoked token that a mail server still uses. The issue
// is critical if no mail server of the platform works. Otherwise it is only a warning, because the
// token's user may be a thief or a retired machine.
func (l *issueList) addRevokedSigners() {
	isWorking := func(s api.Signer) bool { return s.Tenant == "" && s.State != api.SignerSilent }
	if slices.ContainsFunc(l.signers, isWorking) {
		for id, addresses := range signing.ListRefusedSigners(l.members, l.now.Unix()) {
			const format = "token %s was revoked, but is still used by %s. An agent with that token defers all mail"
			l.add(api.IssueSignerFailing, id, format, id, countWithNames("mail server", addresses)).Remedy = remedyRevokedToken
		}
		return
	}
	for id, addresses := range signing.ListRevokedSigners(l.st, l.members, l.now.Unix()) {
		const format = "token %s was revoked, so no keys reach %s. No other mail server fetches keys, so no mail is signed"
		i := l.add(api.IssueSignerFailing, id, format, id, countWithNames("mail server", addresses))
		i.Remedy = remedyRevokedToken
		i.Severity = api.IssueCritical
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

// addSignersOf adds an issue about the token t if any of signers, the mail servers that use it, is
// failing.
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
		silenceMatters := s.State == api.SignerSilent && (allSilent || (missed && l.hasLease(s)))
		if s.State == api.SignerBehind || silenceMatters {
			names = append(names, fmt.Sprintf("%s is %s", s.Name, s.State))
			usesRevokedKeys = usesRevokedKeys || missed
			exceedsDelay := s.SyncedAt != nil && l.now.Sub(*s.SyncedAt) > maxSignerDelay
			isFarBehind = isFarBehind || exceedsDelay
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

// hasLease reports whether s may still sign with the keys that it has cached.
func (f *facts) hasLease(s api.Signer) bool {
	return s.LastRequestAt != nil && f.now.Unix()-s.LastRequestAt.Unix() < int64(f.st.KeyTiming().Lease)
}

// hasMissedEmergency reports whether the mail server s may still sign with a stolen key, because it
// last caught up before an emergency had replaced all its keys. An emergency counts only after its
// grace period, in which mail servers are expected to fetch the new keys. An emergency that waits
// only for customers to delete pasted keys has replaced all its keys.
func (f *facts) hasMissedEmergency(s api.Signer) bool {
	return s.SyncedAt != nil && slices.ContainsFunc(f.st.Rotations(), func(r *state.Rotation) bool {
		synced := s.SyncedAt.Unix()
		missed := synced <= max(r.StartedAt, r.FinishedAt) || (r.FinishedAt == 0 && !f.st.KeyStatus().TheftsEndedBy(synced))
		isPastGrace := f.now.Unix()-r.StartedAt > int64(f.st.KeyTiming().Grace)
		return r.IsEmergency() && missed && isPastGrace
	})
}

// addUnsignedMail adds issues for the mail servers whose agents have recently been unable to sign
// customers' mail.
func (l *issueList) addUnsignedMail() {
	for _, s := range l.signers {
		for _, u := range s.Unsigned {
			l.add(u.Cause.IssueKind(), s.Name, "the agent on %s %s", s.Name, u)
		}
	}
}
