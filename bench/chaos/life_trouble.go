package main

import (
	"context"
	"fmt"
	mathrand "math/rand/v2"
	"net/http"
	"syscall"
	"time"
)

// trouble hurts the cluster again and again, and heals it.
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
		{"handed to a successor", 2, false, func(n *node) error {
			pid, err := n.readPID()
			if err != nil {
				return err
			}
			return syscall.Kill(pid, syscall.SIGHUP)
		}},
	}
	var weighted []int
	for i, f := range faults {
		for range f.weight {
			weighted = append(weighted, i)
		}
	}
	const faultsPerQuietPeriod = 8 // hurts, after which all nodes have time to learn what customers did
	for round := 1; ; round++ {
		delay := t.randomDuration(1500*time.Millisecond, 6*time.Second)
		if round%faultsPerQuietPeriod == 0 {
			delay = l.clock.realDuration(l.detectionTimeout()) + idleCheckInterval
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
		l.faults[f.name]++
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

// revokeBehind cuts a follower off and has keys made anew meanwhile, in an emergency:
// they must not sign before that node answers them too, however long it takes. It
// takes longer than the leader waits for an answer.
func (l *lifecycleTest) rotateDuringPartition(ctx context.Context, t *trial, n *node) error {
	if err := t.isolate(n, false, false); err != nil {
		return err
	}
	const numRotations = 4
	revocable := l.revocableDomains()
	for range numRotations {
		l.performAction(ctx, storeCompromisedAction(), revocable[t.random.IntN(len(revocable))], t.otherNodes(n)[t.random.IntN(numNodes-1)])
	}
	sleep(ctx, t.randomDuration(7*time.Second, 12*time.Second))
	return t.reconnect(n)
}

func partitionTemporarily(ctx context.Context, t *trial, n *node, canReceive, canSend bool) error {
	d := t.randomDuration(2*time.Second, 10*time.Second)
	if err := t.isolate(n, canReceive, canSend); err != nil {
		return err
	}
	sleep(ctx, d)
	return t.reconnect(n)
}

// order is something that operators ask for.
type operatorAction struct {
	name      string
	weight    int
	mayRevoke bool // so that mail may fail by request
	// ask is the request, and the key that it is for.
	buildRequest func(wd *watchedDomain, v *apiDomain) (path string, body map[string]any, key apiKey)
}

// rotate is the name of a plain rotation, after which some want the old key back.
const rotateActionName = "rotate"

func rollbackAction() operatorAction {
	return operatorAction{"roll back", 2, false, func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiKey) {
		k := findKeyInStage(v, "active")
		return "/v1/domains/" + wd.id + "/rotate", map[string]any{"back": true, "from": k.Selector, "reason": "chaos"}, k
	}}
}

// emergencyOf is a request of an emergency.
func emergencyRequest(old, compromised string) func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiKey) {
	return func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiKey) {
		k := findKeyInStage(v, "active")
		return "/v1/domains/" + wd.id + "/rotate", map[string]any{"from": k.Selector, "emergency": true, "old": old, "compromised": compromised, "reason": "chaos"}, k
	}
}

func storeCompromisedAction() operatorAction {
	return operatorAction{"emergency, store", 1, true, emergencyRequest("retire", "store")}
}

func operatorActions() []operatorAction {
	rotateRequest := func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiKey) {
		k := findKeyInStage(v, "active")
		return "/v1/domains/" + wd.id + "/rotate", map[string]any{"from": k.Selector}, k
	}
	return []operatorAction{
		{rotateActionName, 6, false, rotateRequest},
		rollbackAction(),
		{"rotation of one by /v1/rotations", 2, false, func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiKey) {
			return "/v1/rotations", map[string]any{"scope": map[string]any{"domains": []string{wd.id}}, "reason": "chaos"}, findKeyInStage(v, "active")
		}},
		{"emergency, retire", 1, true, emergencyRequest("retire", "key")},
		{"emergency, revoke", 1, true, emergencyRequest("revoke", "key")},
		{"emergency, revoke when switched", 1, true, emergencyRequest("revoke_when_switched", "key")},
		storeCompromisedAction(),
		{"revoke a retired key", 2, true, func(wd *watchedDomain, v *apiDomain) (string, map[string]any, apiKey) {
			k := findKeyInStage(v, "retired")
			return "/v1/domains/" + wd.id + "/keys/" + k.Selector + "/revoke", map[string]any{"reason": "chaos"}, k
		}},
	}
}

// keyAt is a key at a stage, the zero one where there is none.
func findKeyInStage(v *apiDomain, stage string) apiKey {
	for _, k := range v.Keys {
		if k.Stage == stage {
			return k
		}
	}
	return apiKey{}
}

// hasty are the domains that operators ask for in haste.
func (l *lifecycleTest) revocableDomains() (list []*watchedDomain) {
	for _, wd := range l.watchedDomains {
		if wd.allowRevocation {
			list = append(list, wd)
		}
	}
	return list
}

// operate asks for rotations by hand, in emergencies, back and forth.
func (l *lifecycleTest) simulateOperator(ctx context.Context, seed uint64, meanInterval time.Duration) {
	random := mathrand.New(mathrand.NewPCG(seed, 5))
	var weighted []operatorAction
	for _, action := range operatorActions() {
		for range action.weight {
			weighted = append(weighted, action)
		}
	}
	revocable := l.revocableDomains()
	for ctx.Err() == nil {
		sleep(ctx, time.Duration(random.Int64N(int64(2*meanInterval))))
		action, list := weighted[random.IntN(len(weighted))], l.watchedDomains
		if action.mayRevoke {
			list = revocable
		}
		wd, n := list[random.IntN(len(list))], l.cluster.nodes[random.IntN(numNodes)]
		ok := l.performAction(ctx, action, wd, n)
		switch followUp := random.IntN(3); {
		case !ok || action.name != rotateActionName:
		case followUp == 0:
			sleep(ctx, time.Duration(random.Int64N(int64(l.clock.realDuration(24*time.Hour)/2))))
			l.performAction(ctx, rollbackAction(), wd, n)
		case followUp == 1: // once more at once: the standby after it has to be seen by all
			sleep(ctx, 300*time.Millisecond)
			l.performAction(ctx, action, wd, n)
		}
	}
}

// order asks for something and says whether it was done.
func (l *lifecycleTest) performAction(ctx context.Context, action operatorAction, wd *watchedDomain, n *node) bool {
	v, err := l.fetchDomain(ctx, wd.id)
	if err != nil {
		return false
	}
	path, body, key := action.buildRequest(wd, v)
	if key.Selector == "" {
		return false
	}
	if action.mayRevoke {
		// The request names one key; in slots an emergency may take the older ones too,
		// to make room.
		wd.mu.Lock()
		for _, k := range v.Keys {
			if k.ID == key.ID && body["old"] != "retire" || wd.usesSlots && body["emergency"] != nil && k.Stage == "retired" {
				wd.maybeRevoked[publicKeyTag(k.Public)] = true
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
	l.requests[label]++
	l.mu.Unlock()
	return ok
}
