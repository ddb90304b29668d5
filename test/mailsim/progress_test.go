package mailsim

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
)

// This file tests that keys are replaced, or that the operator can see why not. Each simulation
// runs for 250 days, and asserts five properties:
//
//   - Progress: no key signs for more than 100 days, unless a condition holds it. It is replaced
//     within a day after that condition ends.
//   - Revocation: given a quorum, authd serves no key 23 days after it was replaced.
//   - Safety: no switch makes mail fail that verified before it, unless the customer changed their
//     DNS in the ten minutes before.
//   - Visibility: the list of due keys has every verified domain whose key has signed for more than
//     100 days, and no key that is not due. A cause that it names is true.
//   - Cost: in no week does a DNS provider get more than ten times its usual queries.
//
// The oracle knows the simulated zones, their faults and the signed mail. It does not ask authd
// what a key waits for. progress_env_test.go has the platform.

const (
	day  = 24 * time.Hour
	week = 7 * day

	// A key is due after 90 days, give or take a tenth.
	minKeyAge = 81 * day
	maxKeyAge = 100 * day

	// A domain that has been broken for a week is checked only once a day.
	longestCheckInterval = day + time.Hour
)

// A condition is a set of lasting faults.
type condition uint32

const (
	twoCNAMEs        condition = 1 << iota // the CNAME of the next key is deleted
	oneCNAME                               // only the CNAME of the signing key remains
	pastedKey                              // only a TXT copy of the signing key remains
	foreignNS                              // another NS record stands beside the delegation
	partialRecords                         // the second server lacks the other keys' CNAMEs, or the delegation
	providerBlock                          // the customer's servers answer all but authd
	silentServers                          // they answer nobody
	suspendedTenant                        // the tenant may not send
	zoneRejected                           // the secondary does not load the delegated zone
	operatorFirewall                       // the leader reaches only its resolver
	deadNode
	deadSecondary // it transfers no zone, but still answers receivers
	missingKEK    // the leader cannot seal new keys
	noQuorum

	// authd cannot see the customer's records during these.
	obstacles = providerBlock | silentServers | operatorFirewall | noQuorum
	// A key may wait for as long as one of these lasts, whatever its records are.
	holdsKeys = providerBlock | zoneRejected | operatorFirewall | deadNode | deadSecondary | missingKEK | noQuorum
)

// An episode is a condition that begins and ends at the given ages of the platform.
type episode struct {
	condition
	begin, end time.Duration
}

// beforeSwitch as the beginning of an episode stands for 15 minutes before the domain's first
// switch is due. authd's last check is then recent, and resolvers have the records in their caches.
const beforeSwitch = -1

// These are parts of the reasons in the list of due keys.
const (
	reasonUnknown    = "(unknown)"
	reasonNoRecord   = "no working DNS record"
	reasonSilence    = "do not answer"
	reasonBlocked    = "blocks its queries"
	reasonNameServer = "not all name servers have"
	reasonNoKey      = "has not been generated"
	reasonCaches     = "caches expire"
	reasonNoSelector = "other selectors hold old keys"
)

// A customerPlan describes a customer, and what happens to them.
type customerPlan struct {
	name       string
	mode       api.DomainMode
	isImported bool
	episodes   []episode
	// wantReason is the reason with which a key must be listed after its 100th day, or "".
	wantReason string
}

// TestKeysProgressUnderCustomerConditions gives each domain one lasting condition. The last two
// have a second one.
func TestKeysProgressUnderCustomerConditions(t *testing.T) {
	const cname, delegation = api.ModeCNAME, api.ModeDelegated
	lasting := func(c condition) []episode { return []episode{{c, beforeSwitch, 125 * day}} }
	fromImport := func(c condition) []episode { return []episode{{c, 0, 125 * day}} }
	// Silence holds a key for only a day, so the list must show it only if the key is late already.
	lateSilence := episode{silentServers, 125 * day, 130 * day}
	simulateProgress(t, nil, []customerPlan{
		{"healthy", cname, false, nil, ""},
		{"two", cname, false, lasting(twoCNAMEs), ""},
		{"suspended", delegation, false, lasting(suspendedTenant), ""},
		{"one", cname, false, lasting(oneCNAME), reasonNoRecord},
		{"imported-one", cname, true, fromImport(oneCNAME), reasonNoRecord},
		{"pasted", cname, false, lasting(pastedKey), reasonNoRecord},
		{"imported-pasted", cname, true, fromImport(pastedKey), reasonNoRecord},
		{"foreign", delegation, false, lasting(foreignNS), reasonNoRecord},
		{"partial", cname, false, lasting(partialRecords), reasonNoRecord},
		{"rejected", delegation, false, []episode{{zoneRejected, 60 * day, 215 * day}}, reasonUnknown},
		{"silent", cname, false, lasting(silentServers), ""},
		{"blocked", delegation, false, lasting(providerBlock), reasonUnknown},
		{"blocked-two", cname, false, lasting(providerBlock | twoCNAMEs), reasonUnknown},
		{"silent-late", cname, false, append(lasting(providerBlock), lateSilence), reasonSilence},
	})
}

// TestKeysProgressUnderPlatformConditions begins each condition before the first switch. Some hold
// only the second one, because the first needs a key that was published long before.
func TestKeysProgressUnderPlatformConditions(t *testing.T) {
	for name, tt := range map[string]struct {
		episode
		wantReason string
	}{
		"firewall":  {episode{operatorFirewall, 75 * day, 105 * day}, reasonUnknown},
		"quorum":    {episode{noQuorum, 75 * day, 215 * day}, reasonUnknown},
		"node":      {episode{deadNode, 75 * day, 215 * day}, reasonNameServer},
		"secondary": {episode{deadSecondary, 75 * day, 215 * day}, reasonNameServer},
		"KEK":       {episode{missingKEK, 75 * day, 215 * day}, reasonNoKey},
	} {
		t.Run(name, func(t *testing.T) {
			plans := []customerPlan{{name: "healthy", mode: api.ModeCNAME, wantReason: tt.wantReason}}
			if tt.condition == operatorFirewall {
				deletion := []episode{{twoCNAMEs, beforeSwitch, 125 * day}}
				plans = append(plans, customerPlan{"two", api.ModeCNAME, false, deletion, tt.wantReason})
			}
			simulateProgress(t, []episode{tt.episode}, plans)
		})
	}
}

// TestKeysProgressUnderRandomPairs gives each domain two conditions, and the platform one.
func TestKeysProgressUnderRandomPairs(t *testing.T) {
	forEachSeed(t, func(t *testing.T, seed uint64) {
		r := rand.New(rand.NewPCG(seed, 0))
		// Both ends fall near the first switch, or the condition lasts until about the second.
		randomEpisode := func(choices ...condition) episode {
			at := func(from, span time.Duration) time.Duration {
				return (from + time.Duration(r.Int64N(int64(span)))).Truncate(time.Second)
			}
			end := pickRandom(r, []time.Duration{at(100*day, 30*day), at(100*day, 30*day), at(170*day, 50*day)})
			return episode{pickRandom(r, choices), at(70*day, 30*day), end}
		}
		var plans []customerPlan
		for i := range 6 {
			plan := customerPlan{name: fmt.Sprint("c", i), mode: api.ModeCNAME}
			choices := []condition{partialRecords, providerBlock, silentServers, suspendedTenant}
			if i%3 == 0 {
				plan.mode = api.ModeDelegated
				choices = append(choices, foreignNS, zoneRejected)
			} else {
				choices = append(choices, twoCNAMEs, oneCNAME, pastedKey)
			}
			first := randomEpisode(choices...)
			first.begin = beforeSwitch
			choices = slices.DeleteFunc(choices, func(c condition) bool { return c == first.condition })
			plan.episodes = []episode{first, randomEpisode(choices...)}
			plans = append(plans, plan)
		}
		fault := randomEpisode(operatorFirewall, deadNode, deadSecondary, missingKEK, noQuorum)
		if seed%2 == 0 {
			fault.begin += 30 * day // or it would excuse every wait of the first switch
			fault.end += 30 * day
		}
		simulateProgress(t, []episode{fault}, plans)
	})
}

func simulateProgress(t *testing.T, platform []episode, plans []customerPlan) {
	testenv.MarkSlow(t)
	synctest.Test(t, func(t *testing.T) {
		s := newProgressSim(t, platform, plans)
		for s.age() < 250*day {
			s.runUntil(s.age().Truncate(day/2) + day/2)
			s.checkProgress()
			s.checkList()
			if s.age()%week == 0 {
				s.checkCost()
			}
		}
		for _, c := range s.customers {
			if c.wantReason != "" && !c.hadWantedReason {
				s.failf(c, "visibility: no key was listed after its 100th day with the reason %q", c.wantReason)
			}
		}
	})
}

// A signingKey is a key with which a customer's mail was signed.
type signingKey struct {
	selector string
	message  []byte
	record   string // its TXT record
	servedAt string // the name at which authd served that, or "" if only the customer does

	firstSigned, replaced time.Duration // ages of the platform
}

// A history is what the oracle remembers about a customer. Times are ages of the platform.
type history struct {
	key     *signingKey
	allKeys map[string]*signingKey // by record

	changedAt    time.Duration // when a condition last began or ended
	editedAt     time.Duration // the same for the conditions of the customer's DNS
	silentSince  time.Duration
	heldUntil    time.Duration            // until when the key had a reason to stay
	noRecordAt   time.Duration            // when the next key last lacked a record
	obstructedAt time.Duration            // when authd was last unable to see the records
	observedAt   time.Duration            // when it had last been able to for longestCheckInterval
	trueAt       map[string]time.Duration // when each reason was last true, and each record last broken

	usualQueries    int64
	hadWantedReason bool
	hasFailed       bool
}

// failf reports the first failure of a customer.
func (s *progressSim) failf(c *progressCustomer, format string, args ...any) {
	if !c.hasFailed {
		s.Errorf("%s on day %.2f: %s\nepisodes: %v; of the platform: %v",
			c.domain, s.age().Hours()/24, fmt.Sprintf(format, args...), c.episodes, s.episodes)
	}
	c.hasFailed = true
}

func (e episode) String() string {
	return fmt.Sprintf("%#x from day %.2f to %.2f", uint32(e.condition), e.begin.Hours()/24, e.end.Hours()/24)
}

// sendMail signs a message for c. If the key is new, it checks the safety of the switch.
func (s *progressSim) sendMail(c *progressCustomer) {
	old, key := c.key, s.currentKey(c)
	if key == nil || key == old {
		return
	}
	c.key = key
	if old == nil {
		return
	}
	old.replaced = s.age()
	for _, r := range c.receivers {
		err := r.checkDKIM(key.message, c.domain)
		if err != nil && r.checkDKIM(old.message, c.domain) == nil && s.age()-c.editedAt > 10*time.Minute {
			s.failf(c, "safety: %s verifies at the %s receiver, but not its successor %s: %v",
				old.selector, r.name, key.selector, err)
		}
	}
}

// noteConditions records what is true of c now. It runs before and after each change.
func (s *progressSim) noteConditions(c *progressCustomer) {
	now, active := s.age(), s.conditionsOf(c)
	for name := range c.brokenRecords {
		c.trueAt[name] = now
	}
	leadsToNextKey := func(r api.Record) bool {
		isForNextKey := r.Purpose == api.PurposeDKIM && r.Name != c.recordName(c.key.selector)
		return (isForNextKey || r.Purpose == api.PurposeDelegation) && !c.brokenRecords[r.Name]
	}
	lacksRecord := !slices.ContainsFunc(c.records, leadsToNextKey)
	for reason, isTrue := range map[string]bool{
		reasonNoRecord:   lacksRecord,
		reasonSilence:    active&silentServers != 0,
		reasonBlocked:    active&(providerBlock|operatorFirewall) != 0,
		reasonNameServer: active&(deadNode|deadSecondary|zoneRejected|noQuorum) != 0,
		reasonNoKey:      active&(missingKEK|noQuorum) != 0,
	} {
		if isTrue {
			c.trueAt[reason] = now
		}
	}
	if active&obstacles != 0 {
		c.obstructedAt = now
	} else if now > c.obstructedAt+longestCheckInterval {
		c.observedAt = now
	}
	if lacksRecord {
		c.noRecordAt = now
	}
	// authd cannot see a repair while the servers are silent.
	hidesRepair := active&silentServers != 0 && c.noRecordAt != 0 && c.noRecordAt > c.observedAt-longestCheckInterval
	if lacksRecord || hidesRepair || active&holdsKeys != 0 {
		c.heldUntil = max(c.heldUntil, now)
	}
	// Silence holds a key for the first day on which authd can notice it.
	if active&silentServers == 0 || active&(operatorFirewall|noQuorum) != 0 {
		c.silentSince = now
	} else {
		c.heldUntil = max(c.heldUntil, c.silentSince+day)
	}
}

// checkProgress checks that old keys are replaced, and then revoked.
func (s *progressSim) checkProgress() {
	now := s.age()
	for _, c := range s.customers {
		if age := now - c.key.firstSigned; age > maxKeyAge && now > c.heldUntil+day {
			s.failf(c, "progress: %s has signed for %s, and nothing has held it for %s", c.key.selector, age, now-c.heldUntil)
		}
		for _, k := range c.allKeys {
			mustBeRevoked := k != c.key && k.servedAt != "" && now > k.replaced+23*day && now > s.leaderlessAt+day
			if mustBeRevoked && slices.Contains(s.authd.query(simQuestion{k.servedAt, "TXT"}).values, k.record) {
				s.failf(c, "revocation: %s is served %s after it was replaced", k.selector, now-k.replaced)
			}
		}
	}
}

// checkList compares the list of due keys with the ages of the keys that sign.
func (s *progressSim) checkList() {
	due := servertest.Decode[api.DomainList](s, s.MustDo(http.StatusOK, "GET", "/v1/domains?rotation_due=true", ""))
	for _, c := range s.customers {
		age := s.age() - c.key.firstSigned
		i := slices.IndexFunc(due.Items, func(d api.Domain) bool { return d.Name == c.domain })
		if i < 0 {
			if age > maxKeyAge && s.GetDomainAs("admin", c.domain).State == api.DomainVerified {
				s.failf(c, "visibility: %s has signed for %s, but is not listed", c.key.selector, age)
			}
			continue
		}
		reason := due.Items[i].RotationWaitReason
		if age < minKeyAge {
			s.failf(c, "visibility: %s is listed after only %s", c.key.selector, age)
		}
		if reason == "" {
			reason = reasonUnknown
		} else if !s.isTrueReason(c, reason) {
			s.failf(c, "visibility: the reason %q is false", reason)
		}
		c.hadWantedReason = c.hadWantedReason || age > maxKeyAge && strings.Contains(reason, c.wantReason)
	}
}

// isTrueReason reports whether reason names a known cause, and nothing that is false. authd may
// need a day to notice a change, and cannot notice one while it does not see the records.
func (s *progressSim) isTrueReason(c *progressCustomer, reason string) bool {
	if strings.Contains(reason, reasonNoSelector) {
		for _, k := range c.allKeys {
			if k != c.key && s.age() < k.replaced+23*day {
				return true
			}
		}
		return false
	}
	// After a change, a new key may be on its way.
	isOnItsWay := func(r string) bool { return strings.Contains(reason, r) && s.age() < c.changedAt+2*day }
	if slices.ContainsFunc([]string{reasonNoKey, reasonNameServer, reasonCaches}, isOnItsWay) {
		return true
	}
	claims := []string{reasonNoRecord, reasonSilence, reasonBlocked, reasonNameServer, reasonNoKey}
	if !strings.Contains(reason, reasonSilence) && !strings.Contains(reason, reasonBlocked) {
		for _, r := range c.records {
			claims = append(claims, r.Name+":")
		}
	}
	claims = slices.DeleteFunc(claims, func(claim string) bool { return !strings.Contains(reason, claim) })
	return len(claims) > 0 && !slices.ContainsFunc(claims, func(claim string) bool {
		at, ok := c.trueAt[strings.TrimSuffix(claim, ":")]
		return !ok || at < c.observedAt-longestCheckInterval
	})
}

// checkCost compares each provider's queries of the last week with those of the second.
func (s *progressSim) checkCost() {
	for _, c := range s.customers {
		switch queries := c.numQueries.Swap(0); {
		case s.age() == 2*week:
			c.usualQueries = queries
		case s.age() > 2*week && queries > 10*c.usualQueries:
			s.failf(c, "cost: the provider got %d queries in a week, and usually gets %d", queries, c.usualQueries)
		}
	}
}
