package main

import (
	"context"
	"fmt"
	mathrand "math/rand/v2"
	"net/http"
	"slices"
	"time"

	"authd/api"
)

// injectFaults injects and repairs random faults until ctx is done.
func (l *lifecycleTest) injectFaults(ctx context.Context, seed uint64) error {
	t := &trial{testCluster: l.cluster, random: mathrand.New(mathrand.NewPCG(seed, 4))}
	restart := func(n *node) error {
		if err := n.stop(); err != nil {
			return err
		}
		return n.start()
	}
	faults := []struct {
		name          string
		weight        int
		targetsLeader bool
		inject        func(n *node) error
	}{
		{"follower killed", 4, false, func(n *node) error {
			return l.killAndRestart(ctx, n, t.randomDuration(0, 3*time.Second))
		}},
		{"leader killed", 3, true, func(n *node) error {
			return l.killAndRestart(ctx, n, t.randomDuration(0, 3*time.Second))
		}},
		{"follower cut off", 3, false, func(n *node) error { return l.rotateDuringPartition(ctx, t, n) }},
		{"leader cut off", 2, true, func(n *node) error { return partitionTemporarily(ctx, t, n, false, false) }},
		{"leader deaf", 1, true, func(n *node) error { return partitionTemporarily(ctx, t, n, false, true) }},
		{"leader mute", 1, true, func(n *node) error { return partitionTemporarily(ctx, t, n, true, false) }},
		{"leader restarted", 3, true, restart},
		{"follower restarted", 2, false, restart},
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

// rotateDuringPartition isolates the follower n and meanwhile requests new keys. Only those of
// emergencies may sign before n serves them. The partition lasts longer than the leader waits for a
// response.
func (l *lifecycleTest) rotateDuringPartition(ctx context.Context, t *trial, n *node) error {
	if err := t.isolate(n, false, false); err != nil {
		return err
	}
	via := t.otherNodes(n)[t.random.IntN(numNodes-1)]
	for range 2 {
		l.reportLeak(ctx, via, l.pickDomain(leakingDomainOneIn), "all keys", api.StartEmergencyRequest{AllKeys: true})
	}
	wd := l.pickDomain(rotatedDomainOneIn)
	for range 2 {
		l.startRotation(ctx, via, wd)
		sleep(ctx, time.Second)
	}
	sleep(ctx, t.randomDuration(5*time.Second, 10*time.Second))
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

// The operator leaves some watched domains alone, so that their keys live out their time.
const (
	rotatedDomainOneIn = 2
	leakingDomainOneIn = 4
)

// pickDomain returns a random watched domain whose index is a multiple of oneIn.
func (l *lifecycleTest) pickDomain(oneIn int) *watchedDomain {
	return l.watchedDomains[l.randomIntN(len(l.watchedDomains))/oneIn*oneIn]
}

// simulateOperator requests random rotations and emergencies until ctx is done.
func (l *lifecycleTest) simulateOperator(ctx context.Context, seed uint64, meanInterval time.Duration) {
	random := mathrand.New(mathrand.NewPCG(seed, 5))
	for ctx.Err() == nil {
		n, leaking := l.randomNode(), l.pickDomain(leakingDomainOneIn)
		switch random.IntN(10) {
		case 0:
			l.reportLeak(ctx, n, leaking, "signed keys", api.StartEmergencyRequest{})
		case 1:
			l.reportLeak(ctx, n, leaking, "all keys", api.StartEmergencyRequest{AllKeys: true})
		case 2:
			l.reportLeak(ctx, n, leaking, "stop signing", api.StartEmergencyRequest{AllKeys: true, StopSigning: true})
		case 3:
			// Unless another standby is visible in time, an older key must sign again.
			l.startRotation(ctx, n, leaking)
			sleep(ctx, 2*time.Second)
			keys, _ := l.fetchKeys(ctx, leaking.id)
			for _, stage := range []api.KeyStage{api.KeyStandby, api.KeyActive} {
				if i := slices.IndexFunc(keys, func(k api.KeyDetails) bool { return k.Stage == stage }); i >= 0 {
					l.reportLeak(ctx, n, leaking, "one key", api.StartEmergencyRequest{Selector: keys[i].Selector})
				}
			}
		case 4:
			if keys, _ := l.fetchKeys(ctx, leaking.id); len(keys) > 0 {
				selector := keys[random.IntN(len(keys))].Selector
				l.reportLeak(ctx, n, leaking, "one key", api.StartEmergencyRequest{Selector: selector})
			}
		case 5:
			l.startRotation(ctx, n, l.pickDomain(rotatedDomainOneIn))
		default:
			// A second rotation must wait until all nodes serve the new standby key.
			path := "/v1/domains/" + l.pickDomain(rotatedDomainOneIn).id + "/rotate"
			for range 1 + random.IntN(2) {
				l.post(ctx, n, "rotate", path, nil)
			}
		}
		sleep(ctx, time.Duration(random.Int64N(int64(2*meanInterval))))
	}
}

func (l *lifecycleTest) startRotation(ctx context.Context, n *node, wd *watchedDomain) {
	l.post(ctx, n, "rotation start", "/v1/rotations", api.Selection{Domains: []string{wd.id}})
}

// reportLeak starts an emergency for wd, and records it in the domain's history.
func (l *lifecycleTest) reportLeak(
	ctx context.Context, n *node, wd *watchedDomain, label string, request api.StartEmergencyRequest,
) {
	request.Domains = []string{wd.id}
	request.Reason = "chaos"
	report := &leakReport{StartEmergencyRequest: request, sentAt: l.clock.now()}
	report.decidedBy = report.sentAt.Add(l.clock.scaledDuration(2 * requestTimeout))
	l.mu.Lock()
	h := l.history(wd.id)
	h.leaks = append(h.leaks, report)
	l.mu.Unlock()

	result := l.post(ctx, n, "emergency ("+label+")", "/v1/rotations/emergency", request)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch result {
	case outcomeApplied:
		report.acknowledged = true
		report.decidedBy = l.clock.now()
	case outcomeNotApplied:
		h.leaks = slices.DeleteFunc(h.leaks, func(r *leakReport) bool { return r == report })
	}
}

// post sends a request of the operator to n, and counts it under label.
func (l *lifecycleTest) post(ctx context.Context, n *node, label, path string, body any) outcome {
	result := outcomeUnknown
	if r, err := l.cluster.request(ctx, n, http.MethodPost, path, body, nil); err == nil {
		result = writeOutcome(r)
	}
	if result != outcomeApplied {
		label += ": not done"
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.operatorRequestCounts[label]++
	return result
}
