package main

import (
	"context"
	"fmt"
	mathrand "math/rand/v2"
	"net/http"
	"time"

	"authd/api"
)

// injectFaults injects and repairs random faults until ctx is done.
func (l *lifecycleTest) injectFaults(ctx context.Context, seed uint64) error {
	t := &trial{testCluster: l.cluster, random: mathrand.New(mathrand.NewPCG(seed, 4))}
	faults := []struct {
		name          string
		weight        int
		targetsLeader bool
		inject        func(n *node) error
	}{
		{"follower killed", 4, false, func(n *node) error { return l.killAndRestart(ctx, n, t.randomDuration(0, 3*time.Second)) }},
		{"leader killed", 3, true, func(n *node) error { return l.killAndRestart(ctx, n, t.randomDuration(0, 3*time.Second)) }},
		{"follower cut off", 3, false, func(n *node) error { return l.rotateDuringPartition(ctx, t, n) }},
		{"leader cut off", 2, true, func(n *node) error { return partitionTemporarily(ctx, t, n, false, false) }},
		{"leader deaf", 1, true, func(n *node) error { return partitionTemporarily(ctx, t, n, false, true) }},
		{"leader mute", 1, true, func(n *node) error { return partitionTemporarily(ctx, t, n, true, false) }},
		{"leadership handed over", 3, true, func(n *node) error {
			return l.cluster.retryRequest(ctx, n, http.MethodPost, "/v1/cluster/leader", map[string]any{}, nil)
		}},
		{"restarted", 2, false, func(n *node) error {
			if err := n.stop(); err != nil {
				return err
			}
			return n.start()
		}},
	}
	var weighted []int
	for i, f := range faults {
		for range f.weight {
			weighted = append(weighted, i)
		}
	}
	// A quiet period lets all nodes detect the customers' DNS changes.
	const faultsPerQuietPeriod = 8
	for round := 1; ; round++ {
		delay := t.randomDuration(1500*time.Millisecond, 6*time.Second)
		if round%faultsPerQuietPeriod == 0 {
			delay = l.clock.realDuration(l.dnsChangeDetectionTimeout()) + idleCheckInterval
		}
		sleep(ctx, delay)
		if ctx.Err() != nil {
			return nil
		}
		l.setFaultFree(false)
		f := faults[weighted[t.random.IntN(len(weighted))]]
		n, err := l.cluster.findLeader(ctx)
		if err == nil && !f.targetsLeader {
			n = t.otherNodes(n)[t.random.IntN(numNodes-1)]
		}
		if err == nil {
			err = f.inject(n)
		}
		if err == nil {
			err = l.cluster.waitHealthy(ctx, recoveryTimeout)
		}
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
		l.setFaultFree(true)
		l.mu.Lock()
		l.faultCounts[f.name]++
		l.mu.Unlock()
	}
}

func (l *lifecycleTest) killAndRestart(ctx context.Context, n *node, downtime time.Duration) error {
	if err := n.kill(); err != nil {
		return err
	}
	sleep(ctx, downtime)
	return n.start()
}

// rotateDuringPartition isolates the follower n and meanwhile requests emergency rotations that
// replace all keys. The new keys must not sign until n serves them too. The partition lasts longer
// than the leader waits for a response.
func (l *lifecycleTest) rotateDuringPartition(ctx context.Context, t *trial, n *node) error {
	if err := t.isolate(n, false, false); err != nil {
		return err
	}
	const numRotations = 4
	revocable := l.domainsAllowingRevocation()
	for range numRotations {
		l.performAction(ctx, keyStoreCompromisedAction(), revocable[t.random.IntN(len(revocable))], t.otherNodes(n)[t.random.IntN(numNodes-1)])
	}
	sleep(ctx, t.randomDuration(7*time.Second, 12*time.Second))
	return t.healPartition(n)
}

func partitionTemporarily(ctx context.Context, t *trial, n *node, canReceive, canSend bool) error {
	d := t.randomDuration(2*time.Second, 10*time.Second)
	if err := t.isolate(n, canReceive, canSend); err != nil {
		return err
	}
	sleep(ctx, d)
	return t.healPartition(n)
}

// An operatorAction is an API request that an operator might make about a domain's keys.
type operatorAction struct {
	name         string
	weight       int
	mayRevokeKey bool // signed mail may stop verifying as a result
	// buildRequest returns the request and the key that it affects.
	buildRequest func(wd *watchedDomain, v *apiDomain) (path string, body map[string]any, key apiDKIMKey)
}

// rotateActionName is the name of an ordinary manual rotation, which is sometimes followed by a
// rollback.
const rotateActionName = "rotate"

func rollbackAction() operatorAction {
	return operatorAction{"roll back", 2, false, func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiDKIMKey) {
		k := findKeyInStage(v, api.KeyActive)
		return "/v1/domains/" + wd.id + "/rotate", map[string]any{"rollback": true, "expected_selector": k.Selector, "reason": "chaos"}, k
	}}
}

// emergencyRotationBuilder returns a buildRequest function for an emergency rotation with the given
// parameters.
func emergencyRotationBuilder(old api.OldKeyAction, compromised string) func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiDKIMKey) {
	return func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiDKIMKey) {
		k := findKeyInStage(v, api.KeyActive)
		return "/v1/domains/" + wd.id + "/rotate", map[string]any{"expected_selector": k.Selector, "emergency": true, "old_key_action": old, "compromise_scope": compromised, "reason": "chaos"}, k
	}
}

func keyStoreCompromisedAction() operatorAction {
	return operatorAction{"emergency, store", 1, true, emergencyRotationBuilder(api.OldKeyRetire, "all_keys")}
}

func operatorActions() []operatorAction {
	rotateRequest := func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiDKIMKey) {
		k := findKeyInStage(v, api.KeyActive)
		return "/v1/domains/" + wd.id + "/rotate", map[string]any{"expected_selector": k.Selector}, k
	}
	return []operatorAction{
		{rotateActionName, 6, false, rotateRequest},
		rollbackAction(),
		{"rotation of one by /v1/rotations", 2, false, func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiDKIMKey) {
			return "/v1/rotations", map[string]any{"scope": map[string]any{"domains": []string{wd.id}}, "reason": "chaos"}, findKeyInStage(v, api.KeyActive)
		}},
		{"emergency, retire", 1, true, emergencyRotationBuilder(api.OldKeyRetire, "active_key")},
		{"emergency, revoke", 1, true, emergencyRotationBuilder(api.OldKeyRevokeOnActivation, "active_key")},
		{"emergency, revoke when switched", 1, true, emergencyRotationBuilder(api.OldKeyRevokeAfterSignersSwitch, "active_key")},
		keyStoreCompromisedAction(),
		{"revoke a retired key", 2, true, func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiDKIMKey) {
			k := findKeyInStage(v, api.KeyRetired)
			return "/v1/domains/" + wd.id + "/keys/" + k.Selector + "/revoke", map[string]any{"reason": "chaos"}, k
		}},
	}
}

// findKeyInStage returns the domain's first key in the given stage, or the zero apiDKIMKey if there
// is none.
func findKeyInStage(v *apiDomain, stage api.KeyStage) apiDKIMKey {
	for _, k := range v.Keys {
		if k.Stage == stage {
			return k
		}
	}
	return apiDKIMKey{}
}

// domainsAllowingRevocation returns the watched domains whose keys the test may revoke.
func (l *lifecycleTest) domainsAllowingRevocation() (list []*watchedDomain) {
	for _, wd := range l.watchedDomains {
		if wd.allowRevocation {
			list = append(list, wd)
		}
	}
	return list
}

// simulateOperator requests random rotations, rollbacks and revocations until ctx is done.
func (l *lifecycleTest) simulateOperator(ctx context.Context, seed uint64, meanInterval time.Duration) {
	random := mathrand.New(mathrand.NewPCG(seed, 5))
	var weighted []operatorAction
	for _, action := range operatorActions() {
		for range action.weight {
			weighted = append(weighted, action)
		}
	}
	revocable := l.domainsAllowingRevocation()
	for ctx.Err() == nil {
		sleep(ctx, time.Duration(random.Int64N(int64(2*meanInterval))))
		action := weighted[random.IntN(len(weighted))]
		list := l.watchedDomains
		if action.mayRevokeKey {
			list = revocable
		}
		wd := list[random.IntN(len(list))]
		n := l.cluster.nodes[random.IntN(numNodes)]
		ok := l.performAction(ctx, action, wd, n)
		switch followUp := random.IntN(3); {
		case !ok || action.name != rotateActionName:
		case followUp == 0:
			sleep(ctx, time.Duration(random.Int64N(int64(l.clock.realDuration(24*time.Hour)/2))))
			l.performAction(ctx, rollbackAction(), wd, n)
		case followUp == 1:
			// Rotate again at once. This must wait until all nodes serve the new standby key.
			sleep(ctx, 300*time.Millisecond)
			l.performAction(ctx, action, wd, n)
		}
	}
}

// performAction sends the action's request for wd to n, and reports whether it succeeded.
func (l *lifecycleTest) performAction(ctx context.Context, action operatorAction, wd *watchedDomain, n *node) bool {
	v, err := l.fetchDomain(ctx, wd.id)
	if err != nil {
		return false
	}
	path, body, key := action.buildRequest(wd, v)
	if key.Selector == "" {
		return false
	}
	if action.mayRevokeKey {
		// The request names one key, but an emergency rotation may also revoke retired keys to free
		// a slot.
		wd.mu.Lock()
		for _, k := range v.Keys {
			if k.ID == key.ID && body["old_key_action"] != api.OldKeyRetire || wd.usesSlots && body["emergency"] != nil && k.Stage == api.KeyRetired {
				wd.possiblyRevokedKeys[publicKeyTag(k.PublicKey)] = true
			}
		}
		wd.mu.Unlock()
	}
	r, err := l.cluster.request(ctx, n, http.MethodPost, path, body, nil)
	ok := err == nil && r.status/100 == 2
	label := action.name
	if !ok {
		label += ": not done"
	}
	l.mu.Lock()
	l.operatorRequestCounts[label]++
	l.mu.Unlock()
	return ok
}
