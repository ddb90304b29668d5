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
const switchRest = 5 * time.Second

// maxLagging bounds the old keys for which the leader remembers who uses them.
const maxLagging = 1000

// runRetired asks the nodes about retired keys that are due to be revoked. If a node does not
// say what it saw, these keys wait, and nothing else does.
func (r *rotator) runRetired() {
	for {
		select {
		case c := <-r.retire:
			r.retired(c)
			r.wake()
		case <-r.term.ctx.Done():
			return
		}
	}
}

func (r *rotator) retired(c confirmation) {
	m := r.term.Node.State()
	if !r.term.Node.ClockTrusted() {
		return
	}
	now := r.term.Now().Unix()
	var asks []keyusage.KeyRef
	var overdue, of []state.DueTask
	for _, t := range c.tasks {
		d, ok := m.Domain(t.Domain)
		if !ok {
			continue
		}
		ring := d.Ring()
		k, ok := ring.KeyByID(t.Step.KeyID)
		switch {
		case !ok:
		case r.waitBeforeRevoking(m, t, now, nil) == 0:
			overdue = append(overdue, t)
		default:
			asks, of = append(asks, keyusage.KeyRef{Domain: t.Domain, Key: k.ID}), append(of, t)
		}
	}
	if len(overdue) > 0 {
		// Their time is up, whatever the nodes saw.
		r.propose(overdue, func(t state.DueTask) (state.Command, error) {
			return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
		})
	}
	if len(asks) == 0 {
		r.mu.Lock()
		r.silent = ""
		r.mu.Unlock()
		return
	}
	uses := r.term.KeyUsage.KeyReportsAt(r.term.ctx, now, asks)
	now = r.term.Now().Unix() // a node that did not answer was waited for
	var ready []state.DueTask
	missing := ""
	for i, t := range of {
		e := uses[i].Usage(policyOf(m, t.Domain).EffectiveCacheTTL(m.Time()), now)
		if !e.Complete {
			missing = strings.Join(uses[i].UnreachableNodes, ", ")
		}
		if d, ok := m.Domain(t.Domain); ok && m.HasUncountedQueries(d) {
			e.LastQueryAt = now
		}
		r.noteLagging(asks[i], ofPlatform(uses[i].SignersOnOldKey(policyOf(m, t.Domain).EffectiveCacheTTL(m.Time()), now)))
		if rested := r.waitBeforeRevoking(m, t, now, &e); rested > 0 {
			r.postpone(t, rested)
			continue
		}
		t.Step.Usage = &e
		ready = append(ready, t)
	}
	r.mu.Lock()
	r.silent = ""
	if missing != "" {
		r.silent = fmt.Sprintf("%d retired keys wait: %s did not say whether they are still asked for", len(of)-len(ready), missing)
	}
	r.mu.Unlock()
	r.propose(ready, func(t state.DueTask) (state.Command, error) {
		return state.StepKey{Domain: t.Domain, Step: t.Step}, nil
	})
}

// noteLagging notes which of the platform's mail servers still use an old key that is due to be revoked.
func (r *rotator) noteLagging(k keyusage.KeyRef, on []keyusage.SignerFetch) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(on) == 0 {
		delete(r.lagging, k)
	} else if _, there := r.lagging[k]; there || len(r.lagging) < maxLagging {
		r.lagging[k] = on
	}
}

// lagging names the mail servers that keep old keys from being revoked.
func lagging(signers map[keyusage.Signer]int) (list []cluster.Issue) {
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
	m, by := t.Node.State(), make(map[keyusage.Signer]int)
	t.rotator.mu.Lock()
	defer t.rotator.mu.Unlock()
	for of, on := range t.rotator.lagging {
		d, ok := m.Domain(of.Domain)
		if ok {
			k, there := d.Ring().KeyByID(of.Key)
			ok = there && k.Stage == keys.Retired
		}
		if !ok {
			delete(t.rotator.lagging, of)
			continue
		}
		for _, s := range on {
			by[s.Signer]++
		}
	}
	return by
}

// waitBeforeRevoking is how long to wait before the leader checks the key again; 0 if the
// key can be revoked now.
func (r *rotator) waitBeforeRevoking(m state.State, t state.DueTask, now int64, e *keys.Usage) time.Duration {
	d, ok := m.Domain(t.Domain)
	if !ok {
		return r.term.RejectionBackoff
	}
	policy := policyOf(m, t.Domain)
	ring := d.Ring()
	k, _ := ring.KeyByID(t.Step.KeyID)
	switch _, err := ring.RevocableAt(k.ID, now, policy, e); {
	case err == nil:
		return 0
	case k.RevokeDeadline != 0:
		return min(switchRest, time.Duration(max(k.RevokeDeadline-now, 0))*time.Second)
	}
	return r.term.RejectionBackoff
}

// policyOf is the policy that a domain's keys follow.
func policyOf(m state.State, id state.ID) keys.Policy {
	if d, ok := m.Domain(id); ok {
		if pool, ok := m.PlatformConfig().Pool(d.Pool); ok {
			return pool.Policy
		}
	}
	return keys.DefaultPolicy()
}
