package main

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"authd/api"
)

// This file judges the keys of all domains by the promises in docs/concepts.md. It uses no
// code of package keys, and believes only the test's own requests about which keys have leaked.

// These are in cluster time.
const (
	cachePeriod      = time.Hour
	urgentServerWait = 5 * time.Minute
	gracePeriod      = 10 * time.Minute
	signerLease      = 7 * 24 * time.Hour
	transitPeriod    = 15 * 24 * time.Hour
)

// maxNodeLag is how far the injected faults can leave a node behind, in real time.
const maxNodeLag = 30 * time.Second

// A domainHistory holds what has happened to the keys of a domain.
type domainHistory struct {
	keys          map[string]*keyHistory // by fingerprint
	lastActivated map[string]*keyHistory // by algorithm
	leaks         []*leakReport
}

// A keyHistory holds the times of a key's events. A key that came with its domain has no
// publishedAt.
type keyHistory struct {
	selector                 string
	publishedAt, activatedAt time.Time // the first time
	retiredAt, replacedAt    time.Time // zero while it is active
	revokedAt                time.Time
	rotationRequested        bool
	mayPrecedeServers        bool                // it was urgent, and has waited as long as it must
	firstVerifiedAt          [numNodes]time.Time // by each node's own answer
}

// A leakReport is an emergency that the test has requested. It took effect, if at all, between
// sentAt and decidedBy.
type leakReport struct {
	api.StartEmergencyRequest
	sentAt, decidedBy time.Time
	acknowledged      bool
}

// covers reports whether r marks k as leaked if it takes effect at the given time.
func (r *leakReport) covers(k *keyHistory, at time.Time) bool {
	if r.AllKeys || r.Selector == k.selector {
		return !k.publishedAt.After(at)
	}
	return r.Selector == "" && !k.activatedAt.IsZero() && !k.activatedAt.After(at)
}

func (h *domainHistory) mayHaveLeaked(k *keyHistory) bool {
	return slices.ContainsFunc(h.leaks, func(r *leakReport) bool { return r.covers(k, r.decidedBy) })
}

func (h *domainHistory) key(fingerprint string) *keyHistory {
	if h.keys[fingerprint] == nil {
		h.keys[fingerprint] = &keyHistory{}
	}
	return h.keys[fingerprint]
}

// history returns the history of a domain. The caller must hold l.mu.
func (l *lifecycleTest) history(id string) *domainHistory {
	if l.histories[id] == nil {
		l.histories[id] = &domainHistory{keys: map[string]*keyHistory{}, lastActivated: map[string]*keyHistory{}}
	}
	return l.histories[id]
}

// fingerprint returns the API's name for the key in a TXT record.
func fingerprint(record string) string {
	sum := sha256.Sum256([]byte(record))
	return hex.EncodeToString(sum[:16])
}

// A keyEvent holds the fields of a cluster event that concern keys.
type keyEvent struct {
	Seq      uint64    `json:"seq"`
	Time     time.Time `json:"time"`
	Type     string    `json:"type"`
	DomainID string    `json:"domain_id"`
	Data     struct {
		Key      struct{ Selector, Algorithm, Fingerprint string }
		Rotation struct{ Emergency bool }
		After    struct{ Stage, Rotation string }
	} `json:"data"`
}

// followEvents polls n's audit log until ctx is done, and ignores errors. The test follows all
// nodes at once, because a partitioned node delivers events late.
func (l *lifecycleTest) followEvents(ctx context.Context, n *node) {
	for ctx.Err() == nil {
		l.pollEvents(ctx, n)
		sleep(ctx, 50*time.Millisecond)
	}
}

func (l *lifecycleTest) pollEvents(ctx context.Context, n *node) {
	l.mu.Lock()
	after := l.lastEventSeq
	l.mu.Unlock()
	r, err := l.cluster.request(ctx, n, http.MethodGet, fmt.Sprintf("/v1/audit?after=%d&limit=1000", after), nil, nil)
	var page struct{ Items []keyEvent }
	if err != nil || r.status != http.StatusOK || json.Unmarshal(r.body, &page) != nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range page.Items {
		if e.Seq <= l.lastEventSeq {
			continue
		}
		l.lastEventSeq = e.Seq
		kind := l.handleEvent(&e)
		if kind == "" {
			continue
		}
		l.stats(kind).numTransitions++
		if wd := l.watchedByID[e.DomainID]; wd != nil {
			l.upcomingChecks.add(time.Now(), wd, kind, false)
		}
	}
	if l.numRotations >= l.targetRotations && l.targetRotations > 0 {
		l.targetRotations = 0
		close(l.targetRotationsReached)
	}
}

// handleEvent checks and records e. It returns the kind of transition, or "" if e is none. The
// caller must hold l.mu.
func (l *lifecycleTest) handleEvent(e *keyEvent) (kind string) {
	h := l.history(e.DomainID)
	if e.Data.After.Rotation == "requested" || e.Type == "rotation.started" && !e.Data.Rotation.Emergency {
		for _, k := range h.lastActivated {
			k.rotationRequested = true
		}
	}
	if e.Data.Key.Fingerprint == "" {
		return ""
	}
	k := h.key(e.Data.Key.Fingerprint)
	k.selector = e.Data.Key.Selector
	switch {
	case e.Data.After.Stage == "standby":
		*k = keyHistory{selector: k.selector, publishedAt: e.Time}
		return transitionStandbyPublished
	case e.Type == "key.activated":
		return l.checkActivation(e, h, k)
	case e.Data.After.Stage == "retired":
		k.retiredAt = e.Time
	case e.Type == "key.revoked":
		return l.checkRevocation(e, h, k)
	}
	return ""
}

// checkActivation checks that no cache could hold an older answer when k began to sign.
func (l *lifecycleTest) checkActivation(e *keyEvent, h *domainHistory, k *keyHistory) (kind string) {
	previous := h.lastActivated[e.Data.Key.Algorithm]
	h.lastActivated[e.Data.Key.Algorithm] = k
	if previous == nil {
		k.activatedAt = e.Time
		k.mayPrecedeServers = e.Time.Sub(k.publishedAt) >= urgentServerWait
		return ""
	}
	previous.replacedAt = e.Time
	if !k.activatedAt.IsZero() {
		k.retiredAt, k.replacedAt = time.Time{}, time.Time{}
		return transitionReactivated
	}
	k.activatedAt = e.Time
	l.numRotations++

	wd := l.watchedByID[e.DomainID]
	noticedUpTo := e.Time.Add(-l.dnsChangeDetectionTimeout())
	switch {
	case h.mayHaveLeaked(previous):
		kind = transitionEmergency
	case wd != nil && l.customerDNS.wasMissingAfter(wd.customer, previous.selector, noticedUpTo):
		kind = transitionRecordMissing
	case previous.rotationRequested:
		kind = transitionManualSwitch
	default:
		kind = transitionScheduledSwitch
	}
	age := e.Time.Sub(k.publishedAt)
	if age < cachePeriod {
		l.reportEarlyStep(e, kind, fmt.Sprint("it was published ", age, " before"))
	}
	isUrgent := kind == transitionEmergency || kind == transitionRecordMissing
	margin := age - urgentServerWait - cachePeriod
	k.mayPrecedeServers = isUrgent && margin >= 0 && margin < l.clock.scaledDuration(maxNodeLag)
	if wd == nil || k.mayPrecedeServers {
		return kind
	}
	l.stats(kind).activationsChecked++
	name := wd.keyRecordName(k.selector)
	for _, c := range l.resolverCaches {
		if text, ok := c.answerAt(name, e.Time); ok && fingerprint(text) != e.Data.Key.Fingerprint {
			l.reportEarlyStep(e, kind, fmt.Sprintf("the cache of node-%d had %s", c.upstreamNode, c.describe(name)))
		}
	}
	return kind
}

// checkRevocation checks that k has outlasted its mail or, if it has leaked, the grace period.
func (l *lifecycleTest) checkRevocation(e *keyEvent, h *domainHistory, k *keyHistory) (kind string) {
	k.revokedAt = e.Time
	kind, wait := transitionScheduledRevoke, signerLease+transitPeriod
	since := k.retiredAt
	if h.mayHaveLeaked(k) {
		kind, wait = transitionLeakRevoked, gracePeriod
		if k.activatedAt.IsZero() {
			return kind // no signer has it
		}
	}
	if since.IsZero() || e.Time.Sub(since) < wait {
		l.reportEarlyStep(e, kind, fmt.Sprint("it was retired at ", since))
	}
	return kind
}

func (l *lifecycleTest) reportEarlyStep(e *keyEvent, kind, reason string) {
	l.stats(kind).earlySteps++
	l.reportProblemLocked("%s: %s for %s at %s, but %s", e.DomainID, e.Type, e.Data.Key.Selector, e.Time, reason)
}

// A mailFailure is a message that did not verify, or for which there was no key.
type mailFailure struct {
	domainID    string
	fingerprint string // empty if there was no key
	nodeIndex   int
	start, end  time.Time // of the lookup
	kind        string
	description string
}

// exception returns the documented exception that applies to f, or "" if there is none.
func (h *domainHistory) exception(f *mailFailure) string {
	if f.fingerprint == "" {
		for _, k := range h.keys {
			hasStopped := !k.retiredAt.IsZero() && k.retiredAt.Before(f.end) && !k.replacedAt.Equal(k.retiredAt)
			isOver := !k.replacedAt.IsZero() && f.start.Sub(k.replacedAt) > signerLease // a node may lag
			if hasStopped && !isOver && h.mayHaveLeaked(k) {
				return "deferred for the successor of a leaked key"
			}
		}
		return ""
	}
	k := h.key(f.fingerprint)
	if !k.revokedAt.IsZero() && k.revokedAt.Before(f.end) {
		if h.mayHaveLeaked(k) {
			return "signed with a leaked key"
		}
		return ""
	}
	// In accelerated time, a node that stalls for a moment is as good as cut off.
	servedAt := k.firstVerifiedAt[f.nodeIndex]
	if k.mayPrecedeServers && (servedAt.IsZero() || f.start.Sub(servedAt) < cachePeriod) {
		return "signed with an urgent key that had not reached the node"
	}
	return ""
}

// judgeFailures reports the failures to which no exception applies, and the leaked keys that were
// never revoked. It runs last, because events can arrive later than the failures that they explain.
func (l *lifecycleTest) judgeFailures() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, f := range l.failures {
		if exception := l.history(f.domainID).exception(&f); exception != "" {
			l.stats(f.kind).expectedFailures++
			l.exceptionCounts[exception]++
			continue
		}
		l.stats(f.kind).failedVerifications++
		l.reportProblemLocked("%s at %s: %s", f.domainID, f.end.UTC(), f.description)
	}
	for id, h := range l.histories {
		for _, k := range h.keys {
			// An event can take effect later than its time says, but not after a request times out.
			isCertain := func(r *leakReport) bool {
				return r.acknowledged && r.covers(k, r.sentAt.Add(-l.clock.scaledDuration(requestTimeout)))
			}
			isKnown := k.selector != ""
			if isKnown && k.revokedAt.IsZero() && slices.ContainsFunc(h.leaks, isCertain) {
				l.stats(transitionLeakRevoked).failedVerifications++
				l.reportProblemLocked("%s: the leaked key %s was never revoked", id, k.selector)
			}
		}
	}
}
