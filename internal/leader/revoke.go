package leader

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/cluster"
	"authd/cluster/keyusage"
	"authd/cluster/state"
	"authd/internal/i18n"
	"authd/keys"
)

// signerSwitchPollInterval is how often the leader checks whether all mail servers have switched
// away from a key that has a revocation deadline.
const signerSwitchPollInterval = 5 * time.Second

// maxKeysWithLaggingSigners limits the retired keys for which the leader remembers the mail servers
// that still use them.
const maxKeysWithLaggingSigners = 1000

// runRevocations handles retired keys that are due for revocation, until the term ends. It has its
// own goroutine so that a node that does not report key usage delays only these keys.
func (r *rotator) runRevocations() {
	for {
		select {
		case batch := <-r.revocationBatches:
			r.revokeRetiredKeys(batch)
			r.wake()
		case <-r.term.ctx.Done():
			return
		}
	}
}

// revokeRetiredKeys proposes the revocation of the keys in batch that are overdue or no longer in
// use, and postpones the others.
func (r *rotator) revokeRetiredKeys(batch taskBatch) {
	st := r.term.Node.State()
	now := r.term.Now().Unix()
	var refs []keyusage.KeyRef
	var overdue, pending []state.DueTask
	for _, t := range batch.tasks {
		d, ok := st.Domain(t.Domain)
		if !ok {
			continue
		}
		ring := d.Ring()
		k, ok := ring.KeyByID(t.Step.KeyID)
		switch {
		case !ok:
		case r.revocationDelay(st, t, now, nil) == 0:
			overdue = append(overdue, t)
		default:
			refs = append(refs, keyusage.KeyRef{Domain: t.Domain, Key: k.ID})
			pending = append(pending, t)
		}
	}
	if len(overdue) > 0 {
		// These keys have reached their deadline, so their usage is irrelevant.
		r.proposeTasks(overdue, func(t state.DueTask) (state.Command, error) {
			return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
		})
	}
	if len(refs) == 0 {
		r.mu.Lock()
		r.keyUsageReportProblem = ""
		r.mu.Unlock()
		return
	}
	reports := r.term.KeyUsage.KeyReports(r.term.ctx, refs)
	now = r.term.Now().Unix() // the call may have waited for an unreachable node
	var ready []state.DueTask
	var unreachable []string
	for i, t := range pending {
		usage := reports[i].Usage(keyPolicyOf(st, t.Domain).EffectiveSignerCacheTTL(st.Time()), now)
		if !usage.AllNodesReported {
			unreachable = reports[i].UnreachableNodes
		}
		r.setLaggingSigners(refs[i], reports[i].SignersOnOldKey(keyPolicyOf(st, t.Domain).EffectiveSignerCacheTTL(st.Time()), now))
		if delay := r.revocationDelay(st, t, now, &usage); delay > 0 {
			r.postpone(t, delay)
			continue
		}
		t.Step.Usage = &usage
		ready = append(ready, t)
	}
	r.mu.Lock()
	r.keyUsageReportProblem = ""
	if len(unreachable) > 0 {
		r.keyUsageReportProblem = describeUnreportedUsage(unreachable, len(pending)-len(ready))
	}
	r.mu.Unlock()
	r.proposeTasks(ready, func(t state.DueTask) (state.Command, error) {
		return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
	})
}

// describeUnreportedUsage explains that numKeys retired keys wait for the given unreachable nodes.
func describeUnreportedUsage(nodes []string, numKeys int) string {
	verb, pronoun := "is", "it reports"
	if len(nodes) > 1 {
		verb, pronoun = "are", "they report"
	}
	noun := "keys"
	if numKeys == 1 {
		noun = "key"
	}
	return fmt.Sprintf("%s %s unreachable; %d retired %s cannot be revoked until %s which keys signers have fetched", strings.Join(nodes, ", "), verb, numKeys, noun, pronoun)
}

// setLaggingSigners records which of the platform's mail servers still use a retired key that is
// due for revocation.
func (r *rotator) setLaggingSigners(k keyusage.KeyRef, fetches []keyusage.SignerFetch) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(fetches) == 0 {
		delete(r.laggingSignersByKey, k)
	} else if _, exists := r.laggingSignersByKey[k]; exists || len(r.laggingSignersByKey) < maxKeysWithLaggingSigners {
		r.laggingSignersByKey[k] = fetches
	}
}

// laggingSignerIssues returns an issue for each of the platform's mail servers that keeps retired
// keys from being revoked.
func laggingSignerIssues(signers map[keyusage.Signer]int) (list []cluster.Issue) {
	for s, n := range signers {
		if s.Tenant != "" {
			continue
		}
		name := cmp.Or(s.Name, s.AddressString())
		list = append(list, cluster.Issue{Code: "mail_server_uses_retired_keys", Subject: name, Message: fmt.Sprintf("mail server %s still signs with %s, which authd cannot revoke until it stops", name, i18n.FormatCount(n, "retired key"))})
	}
	slices.SortFunc(list, func(a, b cluster.Issue) int { return cmp.Compare(a.Subject, b.Subject) })
	return list
}

// retiredKeyCountsBySigner returns how many keys that are due for revocation each mail server still
// uses. It covers at most maxKeysWithLaggingSigners keys.
func (l *Leader) retiredKeyCountsBySigner(t *term) map[keyusage.Signer]int {
	st := t.Node.State()
	counts := make(map[keyusage.Signer]int)
	t.rotator.mu.Lock()
	defer t.rotator.mu.Unlock()
	for ref, fetches := range t.rotator.laggingSignersByKey {
		d, ok := st.Domain(ref.Domain)
		if ok {
			k, exists := d.Ring().KeyByID(ref.Key)
			ok = exists && k.Stage == keys.Retired
		}
		if !ok {
			delete(t.rotator.laggingSignersByKey, ref)
			continue
		}
		for _, s := range fetches {
			counts[s.Signer]++
		}
	}
	return counts
}

// revocationDelay returns how long to wait before considering the key again, or 0 if it can be
// revoked now.
func (r *rotator) revocationDelay(st state.State, t state.DueTask, now int64, usage *keys.RetiredKeyUsage) time.Duration {
	d, ok := st.Domain(t.Domain)
	if !ok {
		return r.term.RejectionBackoff
	}
	policy := keyPolicyOf(st, t.Domain)
	ring := d.Ring()
	k, _ := ring.KeyByID(t.Step.KeyID)
	switch _, err := ring.RevocableAt(k.ID, now, policy, usage); {
	case err == nil:
		return 0
	case k.RevokeDeadline != 0:
		return min(signerSwitchPollInterval, time.Duration(max(k.RevokeDeadline-now, 0))*time.Second)
	}
	return r.term.RejectionBackoff
}

// keyPolicyOf returns the key policy of a domain's pool, or the default policy if the domain or
// pool does not exist.
func keyPolicyOf(st state.State, id state.ID) keys.Policy {
	if d, ok := st.Domain(id); ok {
		if pool, ok := st.PlatformConfig().Pool(d.Pool); ok {
			return pool.RotationPolicy
		}
	}
	return keys.DefaultPolicy()
}
