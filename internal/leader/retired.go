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
	"authd/keys"
)

// switchRest is how long the leader waits before it asks again whether all mail servers have
// switched to a newer key.
const switchPollInterval = 5 * time.Second

// maxLagging bounds the old keys for which the leader remembers who uses them.
const maxLaggingKeys = 1000

// runRetired asks the nodes about retired keys that are due to be revoked. If a node does not
// say what it saw, these keys wait, and nothing else does.
func (r *rotator) runRevocations() {
	for {
		select {
		case batch := <-r.revokeCh:
			r.revokeRetiredKeys(batch)
			r.wake()
		case <-r.term.ctx.Done():
			return
		}
	}
}

func (r *rotator) revokeRetiredKeys(batch taskBatch) {
	st := r.term.Node.State()
	if !r.term.Node.ClockTrusted() {
		return
	}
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
			refs, pending = append(refs, keyusage.KeyRef{Domain: t.Domain, Key: k.ID}), append(pending, t)
		}
	}
	if len(overdue) > 0 {
		// Their time is up, whatever the nodes saw.
		r.proposeTasks(overdue, func(t state.DueTask) (state.Command, error) {
			return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
		})
	}
	if len(refs) == 0 {
		r.mu.Lock()
		r.usageProblem = ""
		r.mu.Unlock()
		return
	}
	reports := r.term.KeyUsage.KeyReportsAt(r.term.ctx, now, refs)
	now = r.term.Now().Unix() // a node that did not answer was waited for
	var ready []state.DueTask
	unreachable := ""
	for i, t := range pending {
		usage := reports[i].Usage(keyPolicyOf(st, t.Domain).EffectiveCacheTTL(st.Time()), now)
		if !usage.Complete {
			unreachable = strings.Join(reports[i].UnreachableNodes, ", ")
		}
		if d, ok := st.Domain(t.Domain); ok && st.HasUncountedQueries(d) {
			usage.LastQueryAt = now
		}
		r.setLaggingSigners(refs[i], platformSigners(reports[i].SignersOnOldKey(keyPolicyOf(st, t.Domain).EffectiveCacheTTL(st.Time()), now)))
		if delay := r.revocationDelay(st, t, now, &usage); delay > 0 {
			r.postpone(t, delay)
			continue
		}
		t.Step.Usage = &usage
		ready = append(ready, t)
	}
	r.mu.Lock()
	r.usageProblem = ""
	if unreachable != "" {
		r.usageProblem = fmt.Sprintf("%d retired keys wait: %s did not say whether they are still asked for", len(pending)-len(ready), unreachable)
	}
	r.mu.Unlock()
	r.proposeTasks(ready, func(t state.DueTask) (state.Command, error) {
		return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
	})
}

// noteLagging notes which of the platform's mail servers still use an old key that is due to be revoked.
func (r *rotator) setLaggingSigners(k keyusage.KeyRef, fetches []keyusage.SignerFetch) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(fetches) == 0 {
		delete(r.lagging, k)
	} else if _, exists := r.lagging[k]; exists || len(r.lagging) < maxLaggingKeys {
		r.lagging[k] = fetches
	}
}

// lagging names the mail servers that keep old keys from being revoked.
func laggingSignerIssues(signers map[keyusage.Signer]int) (list []cluster.Issue) {
	for s, n := range signers {
		name := cmp.Or(s.Name, s.AddressString())
		list = append(list, cluster.Issue{Code: "mail_server_lags", Subject: name, Message: fmt.Sprintf("the mail server %s still signs with %d old keys, so authd cannot revoke them", name, n)})
	}
	slices.SortFunc(list, func(a, b cluster.Issue) int { return cmp.Compare(a.Subject, b.Subject) })
	return list
}

// laggingSigners counts the old keys that each mail server still uses, of those that are due to be revoked.
// It knows of maxLagging keys.
func (l *Leader) laggingSigners(t *term) map[keyusage.Signer]int {
	st, counts := t.Node.State(), make(map[keyusage.Signer]int)
	t.rotator.mu.Lock()
	defer t.rotator.mu.Unlock()
	for ref, fetches := range t.rotator.lagging {
		d, ok := st.Domain(ref.Domain)
		if ok {
			k, exists := d.Ring().KeyByID(ref.Key)
			ok = exists && k.Stage == keys.Retired
		}
		if !ok {
			delete(t.rotator.lagging, ref)
			continue
		}
		for _, s := range fetches {
			counts[s.Signer]++
		}
	}
	return counts
}

// waitBeforeRevoking is how long to wait before the leader checks the key again; 0 if the
// key can be revoked now.
func (r *rotator) revocationDelay(st state.State, t state.DueTask, now int64, usage *keys.Usage) time.Duration {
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
		return min(switchPollInterval, time.Duration(max(k.RevokeDeadline-now, 0))*time.Second)
	}
	return r.term.RejectionBackoff
}

// policyOf is the policy that a domain's keys follow.
func keyPolicyOf(st state.State, id state.ID) keys.Policy {
	if d, ok := st.Domain(id); ok {
		if pool, ok := st.PlatformConfig().Pool(d.Pool); ok {
			return pool.Policy
		}
	}
	return keys.DefaultPolicy()
}
