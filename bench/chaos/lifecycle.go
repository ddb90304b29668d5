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

// All pools use these defaults for the settings that protect mail in transit. Their other settings
// are as short as allowed, so that keys rotate often. Durations are in cluster time.
const (
	signerKeyCacheDuration = 24 * time.Hour
	minRetireDuration      = 7 * 24 * time.Hour
)

// lifecyclePools are the pools of the test's domains. Those with slots rotate more slowly, because
// a slot is free only after its key's retirement has ended.
var lifecyclePools = []struct {
	name      string
	weight    int // relative number of domains
	usesSlots bool
	period    time.Duration
	dkim      map[string]any
}{
	{"minted-rsa", 3, false, 120 * time.Hour, map[string]any{"algorithms": []string{"rsa2048"}, "retire_period": "240h"}},
	{"minted-ed", 3, false, 120 * time.Hour, map[string]any{"algorithms": []string{"ed25519"}, "retire_period": "168h"}},
	{"slots-rsa", 2, true, 216 * time.Hour, map[string]any{"algorithms": []string{"rsa2048"}, "retire_period": "168h", "activation_margin": "12h"}},
	{"slots-both", 1, true, 216 * time.Hour, map[string]any{"algorithms": []string{"rsa2048", "ed25519"}, "retire_period": "168h", "activation_margin": "12h"}},
}

// These are the kinds of key transitions at which mail is checked. The values label the rows of the
// report.
const (
	transitionStandbyPublished = "standby published"
	transitionSlotRefilled     = "slot refilled"
	transitionStandbyConfirmed = "standby confirmed"
	transitionScheduledSwitch  = "activated by schedule"
	transitionManualSwitch     = "activated by hand"
	transitionEmergency        = "emergency"
	transitionRolledBack       = "rolled back"
	transitionRevokePostponed  = "revocation put off"
	transitionScheduledRevoke  = "revoked after its retirement"
	transitionManualRevoke     = "revoked by request"
	transitionKeyRemoved       = "removed"
	transitionMailExpiry       = "end of a mail's rights"
	transitionNone             = "at rest"
)

var transitionKinds = []string{transitionStandbyPublished, transitionSlotRefilled, transitionStandbyConfirmed, transitionScheduledSwitch, transitionManualSwitch, transitionEmergency, transitionRolledBack, transitionRevokePostponed, transitionScheduledRevoke, transitionManualRevoke, transitionKeyRemoved, transitionMailExpiry, transitionNone}

// transitionForStep returns the kind of transition that a scheduled key step causes, or "" if the
// step is unknown.
func transitionForStep(step api.KeyStep, usesSlots bool) string {
	switch step {
	case api.StepPublish:
		if usesSlots {
			return transitionSlotRefilled
		}
		return transitionStandbyPublished
	case api.StepConfirm:
		return transitionStandbyConfirmed
	case api.StepActivate:
		return transitionScheduledSwitch
	case api.StepRevoke:
		return transitionScheduledRevoke
	case api.StepDelete:
		return transitionKeyRemoved
	}
	return ""
}

// transitionStats counts the checks made at one kind of transition.
type transitionStats struct {
	numTransitions                         int // transitions of all domains, watched or not
	checksOfEarlierMail, checksOfLaterMail int // verifications of mail signed before and after the transition
	activationsChecked                     int // activations checked against the caches
	failedVerifications, earlyActivations  int
	expectedFailures                       int // of keys that were revoked on request or marked as unverifiable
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
	standbyKeys                  map[string]standbyInfo // keys that have not signed yet, by domain ID and selector
	activatedKeys                map[string]bool        // keys that have signed, by domain ID and selector
	targetRotationsReached       chan struct{}          // closed when targetRotations is reached
	targetRotations              int
	faultFreeSince               time.Time // zero while a fault is active
	dnsStats                     customerDNSStats
	numResponsesAwaitingDNSCheck int // responses to signers that upcoming DNS checks must correct
}

// A standbyInfo describes a standby key, according to the audit log.
type standbyInfo struct {
	createdWithDomain bool // created with its domain, so no cache has an earlier answer
	usesSlots         bool
	confirmedAt       time.Time
}

func (l *lifecycleTest) updateStats(kind string, f func(*transitionStats)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.statsByTransition[kind]
	if c == nil {
		c = &transitionStats{}
		l.statsByTransition[kind] = c
	}
	f(c)
}

func (l *lifecycleTest) reportProblem(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.reportProblemLocked(format, args...)
}

// reportProblemLocked is like reportProblem, but the caller must hold l.mu. Problems tend to
// repeat, so only the first 30 are printed.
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

// fetchDomain returns a domain and its keys from a random node.
func (l *lifecycleTest) fetchDomain(ctx context.Context, id string) (*apiDomain, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	r, err := l.cluster.request(ctx, l.randomNode(), http.MethodGet, "/v1/domains/"+id+"?include_public_keys=true", nil, nil)
	if err != nil {
		return nil, err
	}
	if r.status != http.StatusOK {
		return nil, fmt.Errorf("%d: %s", r.status, r.body)
	}
	v := new(apiDomain)
	return v, json.Unmarshal(r.body, v)
}

// setUp creates the pools and the domains. It spreads the domains' creation over half a rotation
// period, so that they do not all rotate at the same time.
func (l *lifecycleTest) setUp(ctx context.Context, domains, watched int) error {
	n := l.cluster.nodes[0]
	for _, s := range []struct {
		method, path string
		body         any
	}{
		{"PATCH", "/v1/cluster/settings", map[string]any{"verification_disabled": false, "brand_label": "k"}},
		{"PATCH", "/v1/nameservers/ns1?force=true", map[string]any{"addresses": []string{clientFacingAddr(1), clientFacingAddr(2), clientFacingAddr(3)}}},
		{"PUT", "/v1/zones/p-dns.test", map[string]any{}},
		{"POST", "/v1/tenants", map[string]any{"id": "acme", "name": "Acme"}},
	} {
		if err := l.cluster.retryRequest(ctx, n, s.method, s.path, s.body, nil); err != nil {
			return err
		}
	}
	for _, p := range lifecyclePools {
		p.dkim["rotation_period"] = p.period.String()
		p.dkim["signer_cache_ttl"] = signerKeyCacheDuration.String()
		p.dkim["min_retire_period"] = minRetireDuration.String()
		p.dkim["revoked_period"] = "24h"
		if err := l.cluster.retryRequest(ctx, n, http.MethodPatch, "/v1/pools/"+p.name, map[string]any{"dkim": p.dkim}, nil); err != nil {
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
	spread := l.clock.realDuration(lifecyclePools[0].period / 2)
	for i := range domains {
		pool := lifecyclePools[weighted[l.randomIntN(len(weighted))]]
		sleep(ctx, time.Until(start.Add(spread*time.Duration(i)/time.Duration(domains))))
		nth := i * watched / domains
		wg.Go(func() {
			errs <- l.addDomain(ctx, i, pool.name, pool.usesSlots, nth != (i+1)*watched/domains, nth%4 == 0)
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

func (l *lifecycleTest) addDomain(ctx context.Context, i int, pool string, usesSlots, watched, allowRevocation bool) error {
	name := "send." + customerZoneName(i)
	mode := api.ModeDelegated
	if usesSlots {
		name, mode = customerZoneName(i), api.ModeCNAME
	}
	name = strings.TrimSuffix(name, ".")
	n := l.cluster.nodes[i%numNodes]
	var v apiDomain
	if err := l.cluster.retryRequest(ctx, n, http.MethodPost, "/v1/domains?wait=propagated", map[string]any{"tenant": "acme", "domain": name, "mode": mode, "pool": pool}, &v); err != nil {
		return err
	}
	customer, err := l.customerDNS.addCustomer(i, v.Records)
	if err != nil {
		return err
	}
	if err := l.verifyNewDomain(ctx, n, &v); err != nil {
		return err
	}
	d := &watchedDomain{
		name: name, id: v.ID, usesSlots: usesSlots, allowRevocation: allowRevocation, customer: customer,
		latestMailByPublicKey: map[string]signedMail{}, checkedActivations: map[string]bool{}, scheduledChecks: map[string]bool{}, possiblyRevokedKeys: map[string]bool{},
		initiallyActiveKeyIDs: map[uint32]bool{},
	}
	l.mu.Lock()
	for _, k := range v.Keys {
		if k.Stage == api.KeyActive {
			d.initiallyActiveKeyIDs[k.ID] = true
			l.activatedKeys[v.ID+k.Selector] = true
		}
	}
	if watched {
		l.watchedByID[v.ID] = d
		l.watchedDomains = append(l.watchedDomains, d)
	}
	l.mu.Unlock()
	if watched {
		l.upcomingChecks.add(time.Now(), d, transitionNone, false)
	}
	return nil
}

// A keyEvent holds the fields of a cluster event that concern keys.
type keyEvent struct {
	Seq      uint64    `json:"seq"`
	Time     time.Time `json:"time"`
	Type     string    `json:"type"`
	DomainID string    `json:"domain_id"`
	Actor    string    `json:"actor"`
	Data     struct {
		Selector     string `json:"selector"`
		RetiredUntil string `json:"retired_until"`
		Emergency    bool   `json:"emergency"`
	} `json:"data"`
}

// followEvents polls n's audit log until ctx is done, and ignores errors. The test follows all
// nodes at once, because a partitioned node delivers events late.
func (l *lifecycleTest) followEvents(ctx context.Context, n *node) {
	for ctx.Err() == nil {
		l.pollEvents(ctx, n)
		sleep(ctx, 20*time.Millisecond)
	}
}

func (l *lifecycleTest) pollEvents(ctx context.Context, n *node) {
	l.mu.Lock()
	after := l.lastEventSeq
	l.mu.Unlock()
	r, err := l.cluster.request(ctx, n, http.MethodGet, fmt.Sprintf("/v1/audit?after=%d&limit=1000", after), nil, nil)
	var page struct{ Items []keyEvent }
	if err != nil || r.status != http.StatusOK || json.Unmarshal([]byte(r.body), &page) != nil {
		return
	}
	for _, e := range page.Items {
		if kind := l.handleEvent(&e); kind != "" {
			l.mu.Lock()
			d := l.watchedByID[e.DomainID]
			l.mu.Unlock()
			if d != nil {
				l.upcomingChecks.add(time.Now(), d, kind, false)
			}
		}
	}
}

// handleEvent updates the statistics for e and returns its kind of transition. It returns "" if e
// is a duplicate or not a transition.
func (l *lifecycleTest) handleEvent(e *keyEvent) (kind string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e.Seq <= l.lastEventSeq {
		return ""
	}
	l.lastEventSeq = e.Seq
	id, usesSlots := e.DomainID+e.Data.Selector, strings.HasPrefix(e.Data.Selector, "k")
	manual := e.Actor != "key-rotator"
	switch e.Type {
	case "key.published":
		kind = transitionStandbyPublished
		if usesSlots {
			kind = transitionSlotRefilled
		}
		l.standbyKeys[id] = standbyInfo{usesSlots: usesSlots}
		delete(l.activatedKeys, id)
	case "key.propagated":
		kind = transitionStandbyConfirmed
		standby, known := l.standbyKeys[id]
		standby.createdWithDomain = !known
		standby.usesSlots = usesSlots
		standby.confirmedAt = e.Time
		l.standbyKeys[id] = standby
	case "key.rotation_scheduled":
		if e.Data.Emergency {
			kind = transitionEmergency
		}
	case "key.activated":
		kind = l.checkActivationEvent(e, id, manual)
	case "key.retired":
		if e.Data.RetiredUntil != "" && !manual {
			kind = transitionRevokePostponed
		}
	case "key.revoked":
		switch {
		case !manual:
			kind = transitionScheduledRevoke
		case !e.Data.Emergency:
			kind = transitionManualRevoke
		}
	case "key.deleted":
		kind = transitionKeyRemoved
	case "key.dns_record_required":
		l.dnsStats.rotationsPostponed++
	}
	if kind == "" {
		return ""
	}
	if l.statsByTransition[kind] == nil {
		l.statsByTransition[kind] = &transitionStats{}
	}
	l.statsByTransition[kind].numTransitions++
	if l.numRotations >= l.targetRotations && l.targetRotations > 0 {
		l.targetRotations = 0
		close(l.targetRotationsReached)
	}
	return kind
}

// checkActivationEvent checks that a key was not activated before it was confirmed and cached older
// answers had expired. It returns the kind of transition. The caller must hold l.mu.
func (l *lifecycleTest) checkActivationEvent(e *keyEvent, id string, manual bool) string {
	if l.activatedKeys[id] && !e.Data.Emergency { // an emergency may reuse the compromised key's selector
		return transitionRolledBack
	}
	l.numRotations++
	kind := transitionScheduledSwitch
	if manual {
		kind = transitionManualSwitch
	}
	if e.Data.Emergency {
		kind = transitionEmergency
	}
	standby, known := l.standbyKeys[id]
	if !known {
		return kind // published before the test began to follow events
	}
	ready := standby.confirmedAt
	switch {
	case standby.createdWithDomain:
	case standby.usesSlots:
		ready = ready.Add(time.Hour) // TTL of the slot's previous key
	default:
		ready = ready.Add(300 * time.Second) // negative TTL
	}
	if standby.confirmedAt.IsZero() || e.Time.Before(ready) {
		if l.statsByTransition[kind] == nil {
			l.statsByTransition[kind] = &transitionStats{}
		}
		l.statsByTransition[kind].earlyActivations++
		l.reportProblemLocked("%s of %s activated at %s, confirmed at %s", e.Data.Selector, e.DomainID, e.Time, standby.confirmedAt)
	}
	delete(l.standbyKeys, id)
	l.activatedKeys[id] = true
	return kind
}

// cacheUnconfirmedKeyAnswers makes the caches query the names of unconfirmed standby keys, so that
// they cache a negative answer from any node that lacks the record.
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
		sleep(ctx, 40*time.Millisecond)
	}
}

// startLifecycleTest starts a cluster in accelerated time, along with the customers' fake DNS.
func startLifecycleTest(ctx context.Context, o options, out io.Writer) (*lifecycleTest, error) {
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return nil, err
	}
	primes := filepath.Join(o.dir, fmt.Sprintf("primes-%d", o.numRSAPrimes()))
	if err := writePrimes(primes, o.numRSAPrimes()); err != nil {
		return nil, fmt.Errorf("generate primes: %w", err)
	}
	dir := filepath.Join(o.dir, "life")
	if err := os.RemoveAll(dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	l := &lifecycleTest{
		clock: newScaledClock(o.clockScale), out: out, upcomingChecks: newCheckQueue(), watchedByID: map[string]*watchedDomain{},
		random: rand.New(rand.NewPCG(o.seed, 3)), statsByTransition: map[string]*transitionStats{}, skippedChecksByReason: map[string]int{}, faultCounts: map[string]int{},
		operatorRequestCounts: map[string]int{}, standbyKeys: map[string]standbyInfo{}, activatedKeys: map[string]bool{}, targetRotationsReached: make(chan struct{}),
	}
	for i := range l.resolverCaches {
		l.resolverCaches[i] = &stalestResolverCache{upstreamNode: i + 1, clock: l.clock, entriesByName: map[string][]cacheEntry{}}
	}
	var err error
	if l.customerDNS, err = startFakeDNS(l.clock); err != nil {
		return l, fmt.Errorf("start customer DNS: %w", err)
	}
	tc, err := startCluster(ctx, dir, o.binary, numNodes, true, l.clock.now, l.clock.envVar(), "AUTHD_LAB_PRIMES="+primes)
	l.cluster = tc
	return l, err
}
