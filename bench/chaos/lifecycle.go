package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"authd/api"
)

// rotationDays is the shortest period that a pool can have.
const rotationDays = 23

// lifecyclePools are the pools of the test's domains.
var lifecyclePools = []struct {
	name       string
	weight     int // relative number of domains
	mode       api.DomainMode
	algorithms []string
}{
	{"delegated-rsa", 3, api.ModeDelegated, []string{"rsa"}},
	{"delegated-ed", 3, api.ModeDelegated, []string{"ed25519"}},
	{"cname-rsa", 2, api.ModeCNAME, []string{"rsa"}},
	{"cname-both", 1, api.ModeCNAME, []string{"rsa", "ed25519"}},
}

// These are the kinds of key transitions at which mail is checked. The values label the rows of the
// report.
const (
	transitionStandbyPublished = "standby published"
	transitionScheduledSwitch  = "activated by schedule"
	transitionManualSwitch     = "activated by request"
	transitionEmergency        = "activated after a leak"
	transitionRecordMissing    = "activated after a record vanished"
	transitionReactivated      = "active again"
	transitionScheduledRevoke  = "revoked after its retirement"
	transitionLeakRevoked      = "revoked after a leak"
	transitionMailExpiry       = "end of a mail's rights"
	transitionNone             = "at rest"
)

var transitionKinds = []string{
	transitionStandbyPublished, transitionScheduledSwitch, transitionManualSwitch, transitionEmergency,
	transitionRecordMissing, transitionReactivated, transitionScheduledRevoke, transitionLeakRevoked,
	transitionMailExpiry, transitionNone,
}

// transitionStats counts the checks made at one kind of transition.
type transitionStats struct {
	numTransitions                         int // transitions of all domains, watched or not
	checksOfEarlierMail, checksOfLaterMail int // verifications of mail signed before and after the transition
	activationsChecked                     int // activations checked against the caches
	failedVerifications, earlySteps        int
	expectedFailures                       int // to which a documented exception applies
}

// A lifecycleTest checks that signed mail always verifies while keys rotate. It runs a cluster in
// accelerated time, triggers scheduled, manual and emergency rotations, injects faults, and plays
// the parts of signers and receivers.
type lifecycleTest struct {
	cluster        *testCluster
	clock          *scaledClock
	out            io.Writer
	resolverCaches [numNodes]*stalestResolverCache
	upcomingChecks *checkQueue
	customerDNS    *fakeDNS
	numDomains     int
	watchedByID    map[string]*watchedDomain
	watchedDomains []*watchedDomain

	mu                           sync.Mutex // guards the following fields
	random                       *rand.Rand
	statsByTransition            map[string]*transitionStats
	skippedChecksByReason        map[string]int
	faultCounts                  map[string]int
	operatorRequestCounts        map[string]int
	numProblems                  int
	lastEventSeq                 uint64 // sequence number of the last event handled
	numRotations                 int
	histories                    map[string]*domainHistory // by domain ID
	failures                     []mailFailure
	exceptionCounts              map[string]int
	targetRotationsReached       chan struct{} // closed when targetRotations is reached
	targetRotations              int
	faultFreeSince               time.Time // zero while a fault is active
	dnsStats                     customerDNSStats
	numResponsesAwaitingDNSCheck int // responses to signers that upcoming DNS checks must correct
}

// stats returns the counters for a kind of transition. The caller must hold l.mu.
func (l *lifecycleTest) stats(kind string) *transitionStats {
	if l.statsByTransition[kind] == nil {
		l.statsByTransition[kind] = &transitionStats{}
	}
	return l.statsByTransition[kind]
}

// reportProblemLocked prints a problem. They tend to repeat, so it prints only the first 30. The
// caller must hold l.mu.
func (l *lifecycleTest) reportProblemLocked(format string, args ...any) {
	l.numProblems++
	if l.numProblems <= 30 {
		fmt.Fprintf(l.out, "  "+format+"\n", args...)
	}
}

// countSkippedCheck records that a check could not be made for the given reason.
func (l *lifecycleTest) countSkippedCheck(reason string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.skippedChecksByReason[reason]++
}

func (l *lifecycleTest) randomIntN(n int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.random.IntN(n)
}

func (l *lifecycleTest) randomNode() *node { return l.cluster.nodes[l.randomIntN(numNodes)] }

// fetchKeys returns the keys of a domain from a random node.
func (l *lifecycleTest) fetchKeys(ctx context.Context, id string) ([]api.KeyDetails, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	r, err := l.cluster.request(ctx, l.randomNode(), http.MethodGet, "/v1/domains/"+id+"/details", nil, nil)
	if err != nil {
		return nil, err
	}
	if r.status != http.StatusOK {
		return nil, fmt.Errorf("%d: %s", r.status, r.body)
	}
	var details api.DomainDetails
	err = json.Unmarshal(r.body, &details)
	return details.Keys, err
}

// setUp creates the pools and the domains. It spreads the domains' creation over half a rotation
// period, so that they do not all rotate at the same time.
func (l *lifecycleTest) setUp(ctx context.Context, domains, watched int) error {
	n := l.cluster.nodes[0]
	for _, s := range []struct {
		method, path string
		body         any
	}{
		{"PATCH", "/v1/settings", map[string]any{"verification_disabled": false, "brand_label": "k"}},
		{"PATCH", "/v1/nameservers/ns1?force=true",
			map[string]any{"addresses": []string{clientFacingAddr(1), clientFacingAddr(2), clientFacingAddr(3)}}},
		{"PATCH", "/v1/zones/p-dns.test", map[string]any{}},
		{"POST", "/v1/tenants", map[string]any{"id": "acme", "name": "Acme"}},
	} {
		if err := l.cluster.retryRequest(ctx, n, s.method, s.path, s.body, nil); err != nil {
			return err
		}
	}
	for _, p := range lifecyclePools {
		policy := map[string]any{"rotation_days": rotationDays, "algorithms": p.algorithms}
		if err := l.cluster.retryRequest(ctx, n, http.MethodPatch, "/v1/pools/"+p.name, policy, nil); err != nil {
			return err
		}
	}
	var weighted []int
	for i, p := range lifecyclePools {
		for range p.weight {
			weighted = append(weighted, i)
		}
	}
	var wg sync.WaitGroup
	errs := make(chan error, domains)
	start := time.Now()
	spread := l.clock.realDuration(rotationDays * 24 * time.Hour / 2)
	for i := range domains {
		pool := lifecyclePools[weighted[l.randomIntN(len(weighted))]]
		sleep(ctx, time.Until(start.Add(spread*time.Duration(i)/time.Duration(domains))))
		nth := i * watched / domains
		wg.Go(func() {
			errs <- l.addDomain(ctx, i, pool.name, pool.mode, nth != (i+1)*watched/domains)
		})
	}
	wg.Wait()
	close(errs)
	for err := range errs {
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (l *lifecycleTest) addDomain(ctx context.Context, i int, pool string, mode api.DomainMode, watched bool) error {
	name := customerZoneName(i)
	if mode == api.ModeDelegated {
		name = "send." + name
	}
	name = strings.TrimSuffix(name, ".")
	n := l.cluster.nodes[i%numNodes]
	var v apiDomain
	if err := l.cluster.retryRequest(ctx, n, http.MethodPost, "/v1/domains?wait=propagated",
		map[string]any{"tenant": "acme", "from": name, "mode": mode, "pool": pool}, &v); err != nil {
		return err
	}
	customer, err := l.customerDNS.addCustomer(i, v.Records)
	if err != nil {
		return err
	}
	if !watched {
		return nil // a scheduled check verifies it
	}
	if err := l.verifyNewDomain(ctx, n, v.ID); err != nil {
		return err
	}
	d := &watchedDomain{
		name: name, id: v.ID, customer: customer, cnameTargets: map[string]string{},
		latestMailByKey: map[string]signedMail{}, scheduledChecks: map[string]bool{}, keyRecordNames: map[string]bool{},
	}
	for _, r := range v.Records {
		if r.Type == "CNAME" {
			d.cnameTargets[r.ownerFQDN()] = fqdn(r.Value)
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.watchedByID[v.ID] = d
	l.watchedDomains = append(l.watchedDomains, d)
	l.upcomingChecks.add(time.Now(), d, transitionNone, false)
	return nil
}

// cacheUnconfirmedKeyAnswers makes the caches query the names of unconfirmed standby keys, so that
// they keep the older answer of any node that lacks the key.
func (l *lifecycleTest) cacheUnconfirmedKeyAnswers(ctx context.Context) {
	const maxNames = 16
	for ctx.Err() == nil {
		var names []string
		l.mu.Lock()
		domains := l.watchedDomains
		l.mu.Unlock()
		for _, d := range domains {
			if d.mu.TryLock() {
				names = append(names, d.unconfirmedKeyRecordNames...)
				d.mu.Unlock()
			}
			if len(names) >= maxNames {
				break
			}
		}
		for _, name := range names {
			for _, c := range l.resolverCaches {
				_, _ = c.refresh(name)
			}
		}
		sleep(ctx, 100*time.Millisecond)
	}
}

// startLifecycleTest starts a cluster in accelerated time, along with the customers' fake DNS.
func startLifecycleTest(ctx context.Context, o options, out io.Writer) (*lifecycleTest, error) {
	dir := filepath.Join(o.dir, "life")
	if err := os.RemoveAll(dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	l := &lifecycleTest{
		clock:                  newScaledClock(1),
		out:                    out,
		upcomingChecks:         newCheckQueue(),
		watchedByID:            map[string]*watchedDomain{},
		random:                 rand.New(rand.NewPCG(o.seed, 3)),
		statsByTransition:      map[string]*transitionStats{},
		skippedChecksByReason:  map[string]int{},
		faultCounts:            map[string]int{},
		operatorRequestCounts:  map[string]int{},
		histories:              map[string]*domainHistory{},
		exceptionCounts:        map[string]int{},
		numDomains:             o.numDomains,
		targetRotationsReached: make(chan struct{}),
	}
	for i := range l.resolverCaches {
		l.resolverCaches[i] = &stalestResolverCache{
			upstreamNode:  i + 1,
			clock:         l.clock,
			entriesByName: map[string][]cacheEntry{},
		}
	}
	var err error
	if l.customerDNS, err = startFakeDNS(l.clock); err != nil {
		return l, fmt.Errorf("start customer DNS: %w", err)
	}
	// The nodes join in real time, because a join token would expire at once.
	if l.cluster, err = startCluster(ctx, dir, o.binary, numNodes, true, l.clock.now); err != nil {
		return l, err
	}
	if err := forEach(l.cluster.nodes, (*node).stop); err != nil {
		return l, err
	}
	*l.clock = *newScaledClock(o.clockScale)
	l.cluster.extraNodeEnv = []string{l.clock.envVar(), "AUTHD_LAB_SIGNING=1"}
	if err := forEach(l.cluster.nodes, (*node).start); err != nil {
		return l, err
	}
	return l, l.cluster.waitHealthy(ctx, startTimeout)
}
