package apiserver

import (
	"fmt"
	"maps"
	"slices"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
)

// signerIssues returns an issue for each of the platform's tokens whose mail servers do not follow
// changes of keys. It also returns one if domains need a mail server and none is known.
func signerIssues(st state.State, members []cluster.MemberStatus, now int64) (list []api.Issue) {
	signers := signing.ListSigners(st, members, now)
	allAnswered := !slices.ContainsFunc(members, func(m cluster.MemberStatus) bool { return !m.Healthy })
	if len(signers) == 0 && allAnswered && st.DomainCount() > 0 {
		diagnosis := request.Diagnosisf("no_mail_server", api.ResponsibleMailAdmin,
			"Connect a mail server; see docs/how-to/signing.md.", "No mail server has fetched keys recently.")
		issue := api.Issue{Diagnosis: *diagnosis, Urgency: api.UrgencyLater}
		if st.DomainCountInState(state.DomainVerified) > 0 {
			issue.Urgency = api.UrgencySoon
		}
		return []api.Issue{issue}
	}
	byToken := make(map[string][]api.Signer)
	for _, s := range signers {
		if s.Tenant == "" {
			byToken[s.TokenID] = append(byToken[s.TokenID], s)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(byToken)) {
		var names []string
		allSilent := allAnswered // otherwise they may be polling the node that did not answer
		for _, s := range byToken[id] {
			allSilent = allSilent && s.State == api.SignerSilent
			if s.State == api.SignerSilent || s.State == api.SignerBehind {
				names = append(names, fmt.Sprintf("%s is %s", s.Name, s.State))
			}
		}
		if len(names) == 0 {
			continue
		}
		issue := cluster.Issue{Code: "signer_failing", Subject: id, BreaksMail: allSilent}
		issue.Message = "changes of keys do not reach " + formatCountWithNames(len(names), "mail server", names)
		if byToken[id][0].Tracked {
			issue.Message += ". Planned revocations wait for it"
		}
		// A silent server with a lease has usually been shut down.
		usesRevokedKeys := slices.ContainsFunc(byToken[id], func(s api.Signer) bool {
			return (s.Tracked || s.State == api.SignerBehind) && hasMissedEmergency(st, s, now)
		})
		if usesRevokedKeys {
			issue.Message += ". An emergency has revoked keys that may still sign there"
			issue.BreaksMail = true
		}
		view := toAPIIssue(issue, "")
		view.Responsible = api.ResponsibleMailAdmin
		list = append(list, view)
	}
	return list
}

// hasMissedEmergency reports whether s lacks changes of an emergency whose grace period is over.
func hasMissedEmergency(st state.State, s api.Signer, now int64) bool {
	return s.SyncedAt != nil && slices.ContainsFunc(st.Rotations(), func(r *state.Rotation) bool {
		missed := s.SyncedAt.Unix() <= max(r.StartedAt, r.FinishedAt)
		return r.IsEmergency() && missed && now-r.StartedAt > int64(st.KeyTiming().Grace)
	})
}
