package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

// The policy of every pool, in the time of the run: the shortest that is allowed,
// so that keys turn fast, and the default of what protects mail.
const (
	signerHoldDuration = 24 * time.Hour
	minRetireDuration  = 7 * 24 * time.Hour
)

// lifePools are what the domains are in. Slots turn slower: a key has to stay retired
// before its slot is free.
var lifecyclePools = []struct {
	name      string
	weight    int // of the domains
	usesSlots bool
	period    time.Duration
	dkim      map[string]any
}{
	{"minted-rsa", 3, false, 120 * time.Hour, map[string]any{"algorithms": []string{"rsa2048"}, "retire": "240h", "retire_max": "288h"}},
	{"minted-ed", 3, false, 120 * time.Hour, map[string]any{"algorithms": []string{"ed25519"}, "retire": "168h", "retire_max": "288h"}},
	{"slots-rsa", 2, true, 216 * time.Hour, map[string]any{"algorithms": []string{"rsa2048"}, "retire": "168h", "retire_max": "192h", "publish_safety": "12h"}},
	{"slots-both", 1, true, 216 * time.Hour, map[string]any{"algorithms": []string{"rsa2048", "ed25519"}, "retire": "168h", "retire_max": "192h", "publish_safety": "12h"}},
}

// Kinds of transitions, in the order of the table.
const (
	transitionPublished       = "standby published"
	transitionSlotRefilled    = "slot refilled"
	transitionConfirmed       = "standby confirmed"
	transitionScheduledSwitch = "activated by schedule"
	transitionManualSwitch    = "activated by hand"
	transitionEmergency       = "emergency"
	transitionRolledBack      = "rolled back"
	transitionRevokePostponed = "revocation put off"
	transitionScheduledRevoke = "revoked after its retirement"
	transitionManualRevoke    = "revoked by request"
	transitionRemoved         = "removed"
	transitionMailExpiry      = "end of a mail's rights"
	transitionNone            = "at rest"
)

var transitionKinds = []string{transitionPublished, transitionSlotRefilled, transitionConfirmed, transitionScheduledSwitch, transitionManualSwitch, transitionEmergency, transitionRolledBack, transitionRevokePostponed, transitionScheduledRevoke, transitionManualRevoke, transitionRemoved, transitionMailExpiry, transitionNone}

// stepKind is the kind of a step of the schedule.
func transitionForStep(step string, usesSlots bool) string {
	switch step {
	case "publish":
		if usesSlots {
			return transitionSlotRefilled
		}
		return transitionPublished
	case "confirm":
		return transitionConfirmed
	case "activate":
		return transitionScheduledSwitch
	case "revoke":
		return transitionScheduledRevoke
	case "remove":
		return transitionRemoved
	}
	return ""
}

// counts are what the checks at one kind of transition came to.
type transitionStats struct {
	events                    int // of all domains
	checksBefore, checksAfter int // checks of mail from before it, and from after it
	activations               int // that were held against the caches
	failed, early             int
	expectedFailures          int // of keys that were revoked by request
}

// life is a run in which keys live fast: a cluster whose time is scaled, rotating
// by schedule, by hand and in emergencies while it is hurt, and receivers that
// verify what signers sign.
type lifecycleTest struct {
	cluster        *testCluster
	clock          *scaledClock
	out            io.Writer
	caches         [numNodes]*worstCaseCache
	queue          *checkQueue
	customers      *fakeDNS
	watchedByID    map[string]*watchedDomain // by ID
	watchedDomains []*watchedDomain

	mu               sync.Mutex // guards what follows
	random           *rand.Rand
	stats            map[string]*transitionStats
	skippedChecks    map[string]int
	faults           map[string]int
	requests         map[string]int
	numProblems      int
	lastSeq          uint64 // the last change that was taken
	rotations        int
	standbys         map[string]standbyInfo // by domain and selector, unless they have signed
	activatedKeys    map[string]bool        // those that have
	done             chan struct{}          // closed once there were enough rotations
	targetRotations  int
	faultFreeSince   time.Time // since when the cluster is left alone; zero: it is not
	dnsStats         customerDNSStats
	awaitingDNSCheck int // answers to signers that the next DNS checks have to change
}

// standby is what the audit says of a key that did not sign yet.
type standbyInfo struct {
	isInitial   bool // its name was never known before
	usesSlots   bool
	confirmedAt time.Time
}

func (l *lifecycleTest) updateStats(kind string, f func(*transitionStats)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.stats[kind]
	if c == nil {
		c = &transitionStats{}
		l.stats[kind] = c
	}
	f(c)
}

func (l *lifecycleTest) reportProblem(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.reportProblemLocked(format, args...)
}

// complainLocked is complain with mu held. What goes wrong goes wrong again and again: the
// first times are enough to look for it.
func (l *lifecycleTest) reportProblemLocked(format string, args ...any) {
	if l.numProblems++; l.numProblems <= 30 {
		fmt.Fprintf(l.out, "  "+format+"\n", args...)
	}
}

// miss counts what could not be checked.
func (l *lifecycleTest) countSkippedCheck(reason string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.skippedChecks[reason]++
}

func (l *lifecycleTest) intN(n int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.random.IntN(n)
}

func (l *lifecycleTest) randomNode() *node { return l.cluster.nodes[l.intN(numNodes)] }

// domain reads a domain from any node.
func (l *lifecycleTest) fetchDomain(ctx context.Context, id string) (*apiDomain, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	r, err := l.cluster.request(ctx, l.randomNode(), http.MethodGet, "/v1/domains/"+id+"?keys=true", nil, nil)
	if err != nil {
		return nil, err
	}
	if r.status != http.StatusOK {
		return nil, fmt.Errorf("%d: %s", r.status, r.body)
	}
	v := new(apiDomain)
	return v, json.Unmarshal(r.body, v)
}

// setUp makes the pools, and the domains over half a period, so that they do not all
// rotate at once for ever.
func (l *lifecycleTest) setUp(ctx context.Context, domains, watched int) error {
	n := l.cluster.nodes[0]
	for _, s := range []struct {
		method, path string
		body         any
	}{
		{"PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false, "brand": "k"}},
		{"PUT", "/v1/servers/ns1?force=true", map[string]any{"addresses": []string{clientFacingAddr(1), clientFacingAddr(2), clientFacingAddr(3)}}},
		{"PUT", "/v1/zones/p-dns.test", map[string]any{}},
		{"POST", "/v1/tenants", map[string]any{"id": "acme", "name": "Acme"}},
	} {
		if err := l.cluster.retryRequest(ctx, n, s.method, s.path, s.body, nil); err != nil {
			return err
		}
	}
	for _, p := range lifecyclePools {
		p.dkim["period"], p.dkim["signer_hold"], p.dkim["retire_min"] = p.period.String(), signerHoldDuration.String(), minRetireDuration.String()
		p.dkim["revoked_for"], p.dkim["quiet"] = "24h", "24h"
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
	start, spread := time.Now(), l.clock.realDuration(lifecyclePools[0].period/2)
	for i := range domains {
		pool := lifecyclePools[weighted[l.intN(len(weighted))]]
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
	name, mode := "send."+customerZoneName(i), "delegated"
	if usesSlots {
		name, mode = customerZoneName(i), "cname"
	}
	name = strings.TrimSuffix(name, ".")
	n := l.cluster.nodes[i%numNodes]
	var v apiDomain
	if err := l.cluster.retryRequest(ctx, n, http.MethodPost, "/v1/domains?wait=served", map[string]any{"tenant": "acme", "domain": name, "mode": mode, "pool": pool}, &v); err != nil {
		return err
	}
	customer, err := l.customers.addCustomer(i, v.Records)
	if err != nil {
		return err
	}
	if err := l.verifyNewDomain(ctx, n, &v); err != nil {
		return err
	}
	d := &watchedDomain{
		name: name, id: v.ID, usesSlots: usesSlots, allowRevocation: allowRevocation, customer: customer,
		mailByKey: map[string]signedMail{}, checkedActivations: map[string]bool{}, scheduledChecks: map[string]bool{}, maybeRevoked: map[string]bool{},
		initialKeys: map[uint32]bool{},
	}
	l.mu.Lock()
	for _, k := range v.Keys {
		if k.Stage == "active" {
			d.initialKeys[k.ID] = true
			l.activatedKeys[v.ID+k.Selector] = true
		}
	}
	if watched {
		l.watchedByID[v.ID] = d
		l.watchedDomains = append(l.watchedDomains, d)
	}
	l.mu.Unlock()
	if watched {
		l.queue.add(time.Now(), d, transitionNone, false)
	}
	return nil
}

// change is an event of the cluster, as far as it is about keys.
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

// follow takes the changes from a node as they happen. All nodes are followed at
// once: whoever is cut off tells late.
func (l *lifecycleTest) followEvents(ctx context.Context, n *node) {
	for ctx.Err() == nil {
		if err := l.readEventStream(ctx, n); err != nil {
			sleep(ctx, 50*time.Millisecond)
		}
	}
}

func (l *lifecycleTest) readEventStream(ctx context.Context, n *node) error {
	l.mu.Lock()
	after := l.lastSeq
	l.mu.Unlock()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, fmt.Sprintf("%s/v1/events?after=%d", n.apiURL(), after), nil)
	if err != nil {
		return err
	}
	r.Header.Set("Authorization", "Bearer "+l.cluster.token)
	resp, err := l.cluster.httpClients[n.num-1].Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return errors.New(resp.Status)
	}
	for s := bufio.NewScanner(resp.Body); s.Scan(); {
		data, ok := strings.CutPrefix(s.Text(), "data:")
		if !ok {
			continue
		}
		var e keyEvent
		if err := json.Unmarshal([]byte(data), &e); err != nil {
			return err
		}
		if kind := l.handleEvent(&e); kind != "" {
			l.mu.Lock()
			d := l.watchedByID[e.DomainID]
			l.mu.Unlock()
			if d != nil {
				l.queue.add(time.Now(), d, kind, false)
			}
		}
	}
	return io.ErrUnexpectedEOF
}

// take counts a change that is new, and says of which kind it is; empty: of none.
func (l *lifecycleTest) handleEvent(e *keyEvent) (kind string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e.Seq <= l.lastSeq {
		return ""
	}
	l.lastSeq = e.Seq
	id, usesSlots := e.DomainID+e.Data.Selector, strings.HasPrefix(e.Data.Selector, "k")
	manual := e.Actor != "rotator"
	switch e.Type {
	case "key.published":
		if kind = transitionPublished; usesSlots {
			kind = transitionSlotRefilled
		}
		l.standbys[id] = standbyInfo{usesSlots: usesSlots}
		delete(l.activatedKeys, id)
	case "key.confirmed":
		kind = transitionConfirmed
		standby, known := l.standbys[id]
		standby.isInitial, standby.usesSlots, standby.confirmedAt = !known, usesSlots, e.Time
		l.standbys[id] = standby
	case "key.replacing":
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
	case "key.removed":
		kind = transitionRemoved
	case "key.needs_record":
		l.dnsStats.rotationsHeld++
	}
	if kind == "" {
		return ""
	}
	if l.stats[kind] == nil {
		l.stats[kind] = &transitionStats{}
	}
	l.stats[kind].events++
	if l.rotations >= l.targetRotations && l.targetRotations > 0 {
		l.targetRotations = 0
		close(l.done)
	}
	return kind
}

// activates holds an activation of any domain against its standby's confirmation
// and what caches may have held then; mu is held.
func (l *lifecycleTest) checkActivationEvent(e *keyEvent, id string, manual bool) string {
	if l.activatedKeys[id] && !e.Data.Emergency { // an emergency may put a new key in the place of the stolen one
		return transitionRolledBack
	}
	l.rotations++
	kind := transitionScheduledSwitch
	if manual {
		kind = transitionManualSwitch
	}
	if e.Data.Emergency {
		kind = transitionEmergency
	}
	standby, known := l.standbys[id]
	if !known {
		return kind // it was published before anybody followed
	}
	ready := standby.confirmedAt
	switch {
	case standby.isInitial:
	case standby.usesSlots:
		ready = ready.Add(time.Hour) // the TTL of a key that signed there before
	default:
		ready = ready.Add(300 * time.Second) // of its absence
	}
	if standby.confirmedAt.IsZero() || e.Time.Before(ready) {
		if l.stats[kind] == nil {
			l.stats[kind] = &transitionStats{}
		}
		l.stats[kind].early++
		l.reportProblemLocked("%s of %s activated at %s, confirmed at %s", e.Data.Selector, e.DomainID, e.Time, standby.confirmedAt)
	}
	delete(l.standbys, id)
	l.activatedKeys[id] = true
	return kind
}

// poll asks the caches for standbys that are not confirmed: while a node does not
// know them a cache holds that they are not there.
func (l *lifecycleTest) pollUnconfirmedKeys(ctx context.Context) {
	const maxNames = 16
	for ctx.Err() == nil {
		var names []string
		l.mu.Lock()
		domains := l.watchedDomains
		l.mu.Unlock()
		for _, d := range domains {
			if d.mu.TryLock() {
				names = append(names, d.unconfirmedNames...)
				d.mu.Unlock()
			}
			if len(names) >= maxNames {
				break
			}
		}
		for _, name := range names {
			for _, c := range l.caches {
				_, _ = c.refresh(name)
			}
		}
		sleep(ctx, 40*time.Millisecond)
	}
}

// startLife starts a cluster for a run in scaled time.
func startLifecycleTest(ctx context.Context, o options, out io.Writer) (*lifecycleTest, error) {
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return nil, err
	}
	primes := filepath.Join(o.dir, fmt.Sprintf("primes-%d", o.numPrimes()))
	if err := writePrimes(primes, o.numPrimes()); err != nil {
		return nil, fmt.Errorf("making primes: %w", err)
	}
	dir := filepath.Join(o.dir, "life")
	if err := os.RemoveAll(dir); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	l := &lifecycleTest{
		clock: newScaledClock(o.clockScale), out: out, queue: newCheckQueue(), watchedByID: map[string]*watchedDomain{},
		random: rand.New(rand.NewPCG(o.seed, 3)), stats: map[string]*transitionStats{}, skippedChecks: map[string]int{}, faults: map[string]int{},
		requests: map[string]int{}, standbys: map[string]standbyInfo{}, activatedKeys: map[string]bool{}, done: make(chan struct{}),
	}
	for i := range l.caches {
		l.caches[i] = &worstCaseCache{node: i + 1, clock: l.clock, entries: map[string][]cacheEntry{}}
	}
	var err error
	if l.customers, err = startFakeDNS(l.clock); err != nil {
		return l, fmt.Errorf("starting the customers' DNS: %w", err)
	}
	tc, err := startCluster(ctx, dir, o.binary, true, l.clock.now, l.clock.envVar(), "AUTHD_LAB_PRIMES="+primes)
	l.cluster = tc
	return l, err
}
