package mailsim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
)

const (
	// detectionBound is how long authd may overlook that a customer has deleted a record, counted
	// while there is a quorum. It begins again with a new leader, which does not make up for missed
	// checks. authd's own actions get no allowance.
	detectionBound = 75 * time.Minute
	// recoveryBound is the time after a customer's last disturbance by which all must work again.
	recoveryBound = 3 * time.Hour
	// maxAnswerAge is how long an application reuses an answer.
	maxAnswerAge = time.Minute
)

// TestSendingAfterEachStep applies each step to a customer of its own.
func TestSendingAfterEachStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSendingSim(t, (*simEnv).startFakeNode, 0)
		steps := customerSteps()
		kinds := []customerKind{withCNAMEs, delegated}
		if !testenv.Integration {
			kinds = kinds[:1]
		}
		for range steps {
			for _, kind := range kinds {
				s.addCustomer(kind).requestsChecks = true
			}
		}
		synctest.Sleep(70 * time.Minute) // until the standby keys are ready
		s.sample()
		for i, c := range s.customers[1:] {
			steps[i/len(kinds)](s, c, detectionBound+20*time.Minute)
		}
		s.settle()
	})
}

// TestSendingAfterMissedChecks deletes the records of customers whose checks are spread over the
// hour, and then loses the quorum while some of those checks are due.
func TestSendingAfterMissedChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSendingSim(t, (*simEnv).startFakeNode, 0)
		for range 6 {
			s.addCustomer(withCNAMEs)
		}
		synctest.Sleep(70 * time.Minute) // until the standby keys are ready
		s.loseQuorum(nil, time.Minute)   // the next leader spreads the checks
		s.run(time.Minute)
		for _, c := range s.customers[1:] {
			deleteRecords("")(s, c, 3*time.Hour)
		}
		synctest.Sleep(30 * time.Minute)
		s.loseQuorum(nil, 20*time.Minute)
		s.run(20 * time.Minute)
		deadline := time.Now().Add(detectionBound)
		s.run(30 * time.Minute)
		isUnnoticed := func(c *simCustomer) bool { return c.view.Status == api.StatusReady }
		if !slices.ContainsFunc(s.customers[1:], isUnnoticed) {
			t.Error("all deletions were noticed, want a domain that has missed its check")
		}
		for time.Now().Before(deadline) {
			synctest.Sleep(time.Minute)
			s.sample()
		}
		s.settle()
	})
}

// forEachSeed runs one history for each seed, counting up from AUTHD_SEED.
func forEachSeed(t *testing.T, run func(t *testing.T, seed uint64)) {
	first := testenv.Get(t, 0)
	runs := testenv.Size[uint64](1, 10)
	for seed := first; seed < first+runs; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { run(t, seed) })
	}
}

func TestSendingInRandomHistories(t *testing.T) {
	numSteps := 40
	if !testenv.Integration {
		numSteps = 10
	}
	forEachSeed(t, func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) {
			s := newSendingSim(t, (*simEnv).startFakeNode, seed)
			for _, kind := range []customerKind{withCNAMEs, withCNAMEs, delegated, delegatedForParent} {
				s.addCustomer(kind)
			}
			s.run(time.Hour)
			for range numSteps {
				step := pickRandom(s.rand, customerSteps())
				if s.rand.IntN(10) == 0 {
					step = (*sendingSim).loseQuorum
				}
				step(s, pickRandom(s.rand, s.customers), time.Minute<<s.rand.IntN(9))
				s.run(maxAnswerAge << s.rand.IntN(8))
			}
			s.settle()
		})
	})
}

func pickRandom[T any](r *rand.Rand, list []T) T { return list[r.IntN(len(list))] }

type customerKind int

const (
	withCNAMEs         customerKind = iota
	delegated                       // delegates a name, and sends from it
	delegatedForParent              // delegates a name, and sends from its parent
)

type simCustomer struct {
	tenant, domain, from string
	records              []api.Record
	requestsChecks       bool   // asks for a DNS check after restoring a record
	copiesHosts          bool   // has the values of the bounce and link hosts in place of their CNAMEs
	ownReturnPath        string // a name whose SPF record the customer wrote

	disturbedAt       time.Time
	awaitsProof       bool // was deleted, and has not had approval since
	detectionDeadline time.Time
	linkHosts         map[string]bool // from all mail that the domain has signed
	forgeries         [][]byte        // messages signed with stolen keys
	answer            api.Sender      // the most recent one
	view              api.Domain      // as of that answer

	history   []string
	hasFailed bool
}

type sendingSim struct {
	*simEnv
	rand      *rand.Rand
	customers []*simCustomer // the first is the platform, which owns the fallback domain
	faults    []simFault
	sampledAt time.Time
	counts    map[string]int
}

func newSendingSim(t *testing.T, startNode nodeStarter, seed uint64) *sendingSim {
	s := &sendingSim{simEnv: newSimEnv(t, startNode), rand: rand.New(rand.NewPCG(seed, 0)), counts: map[string]int{}}
	s.MustDo(http.StatusOK, "PATCH", "/v1/pools/main", fmt.Sprintf(`{
		"mx": [%q], "spf": ["ip4:%s"], "tracking": [%q],
		"algorithms": ["rsa"]}`,
		simBounceMX, simMailAddress, simLinkAddress))
	platform := s.addCustomer(delegated)
	synctest.Sleep(10 * time.Minute)
	s.MustDo(http.StatusOK, "PATCH", "/v1/pools/main", `{"fallback_address":"via-{tenant}@`+platform.domain+`"}`)
	t.Cleanup(func() { t.Logf("%s simulated: %v", time.Since(s.Now).Round(time.Hour), s.counts) })
	return s
}

func (s *sendingSim) addCustomer(kind customerKind) *simCustomer {
	tenant := fmt.Sprint("c", len(s.customers))
	apex := tenant + ".example"
	c := &simCustomer{tenant: tenant, domain: apex, from: apex, linkHosts: map[string]bool{}, disturbedAt: time.Now()}
	c.requestsChecks = len(s.customers)%2 == 1
	mode := api.ModeCNAME
	if kind == delegated || kind == delegatedForParent {
		mode = api.ModeDelegated
		c.domain = "mail." + apex
	}
	s.MustDo(http.StatusCreated, "POST", "/v1/tenants", `{"id":"`+tenant+`"}`)
	body := servertest.MustJSON(s.T, api.NewDomain{Tenant: tenant, FromAddress: c.domain, Mode: mode, Pool: "main"})
	c.records = servertest.Decode[api.Domain](s, s.MustDo(http.StatusCreated, "POST", "/v1/domains", body)).Records
	if kind == delegated {
		c.from = c.domain
	}
	s.MustDo(http.StatusOK, "PUT", "/v1/domains/"+c.domain+"/from-domains", `{"from_domains":["`+c.from+`"]}`)
	synctest.Wait()
	s.zones.add(c.records...)
	s.customers = append(s.customers, c)
	return c
}

func (s *sendingSim) addHistory(c *simCustomer, text string) {
	c.history = append(c.history, fmt.Sprintf("%10s %s", time.Since(s.Now).Round(time.Second), text))
}

// failf reports the first failure for the domain of c, with the events that led to it.
func (s *sendingSim) failf(c *simCustomer, format string, args ...any) {
	const maxHistoryLines = 25
	if !c.hasFailed {
		c.hasFailed = true
		s.addHistory(c, "FAIL: "+fmt.Sprintf(format, args...))
		s.Errorf("%s:\n%s", c.domain, strings.Join(c.history[max(0, len(c.history)-maxHistoryLines):], "\n"))
	}
}

// run lets at least d pass while all customers send. They send most often after a disturbance.
func (s *sendingSim) run(d time.Duration) {
	const denseSamplingPeriod, maxSampleInterval = 2 * time.Minute, 10 * time.Minute
	synctest.Sleep(time.Second) // lets the feed reach the mail server
	s.sample()
	for end := time.Now().Add(d); time.Now().Before(end); {
		latest := slices.MaxFunc(s.customers, func(a, b *simCustomer) int {
			return a.disturbedAt.Compare(b.disturbedAt)
		})
		interval := maxAnswerAge
		if calm := time.Since(latest.disturbedAt); calm > denseSamplingPeriod {
			interval = min(calm/2, maxSampleInterval)
		}
		for _, c := range s.customers {
			if s.lacksQuorum.Load() && time.Now().Before(c.detectionDeadline) {
				c.detectionDeadline = c.detectionDeadline.Add(interval)
			}
		}
		synctest.Sleep(interval)
		s.endDueFaults()
		s.sample()
	}
}

// settle runs until all faults have ended and liveness has been checked for all customers.
func (s *sendingSim) settle() {
	const maxHours = 24
	for end := time.Now().Add(maxHours * time.Hour); time.Now().Before(end); {
		if !slices.ContainsFunc(s.customers, func(c *simCustomer) bool { return !s.isSettled(c) }) {
			return
		}
		s.run(30 * time.Minute)
	}
	s.Errorf("faults after %d hours = %v, want none", maxHours, s.faults)
}

func (s *sendingSim) isSettled(c *simCustomer) bool {
	affects := func(f simFault) bool { return f.customer == nil || f.customer == c }
	return time.Since(c.disturbedAt) >= recoveryBound && !slices.ContainsFunc(s.faults, affects)
}

// sample makes each customer send with a new answer, and with the previous one if it may still be
// cached.
func (s *sendingSim) sample() {
	synctest.Wait()
	age := time.Since(s.sampledAt)
	s.sampledAt = time.Now()
	for _, c := range s.customers {
		old := c.answer
		c.answer = s.GetSender("app", c.tenant, c.from)
		c.view = s.GetDomainAs("app", c.domain)
		if text := servertest.FormatSending(&c.answer); text != servertest.FormatSending(&old) {
			s.addHistory(c, "answer: "+text)
		}
		s.counts["samples"]++
		s.counts[string(c.answer.Action)]++
		s.checkAction(c)
		s.checkMail(c, c.answer, false)
		s.checkMailServerSigns(c)
		if age <= maxAnswerAge && !reflect.DeepEqual(old, c.answer) {
			s.counts["outdated answers"]++
			s.checkMail(c, old, true)
		}
		s.checkOldLinks(c)
		s.checkForgeries(c)
	}
}

// checkAction checks liveness, and that barred customers do not send.
func (s *sendingSim) checkAction(c *simCustomer) {
	a := c.answer
	switch {
	case s.hasFault(c, faultSuspended) != (a.Action == api.ActionReject):
		s.failf(c, "action = %s, want reject exactly while the tenant is suspended", a.Action)
	case s.hasFault(c, faultDeleted) && a.Action == api.ActionSend:
		s.failf(c, "action = send for a deleted domain")
	case (a.Action == api.ActionSend) != c.view.CanSend:
		s.failf(c, "action = %s, but problems = %v", a.Action, c.view.Problems)
	case a.Action == api.ActionDefer && s.customers[0].answer.Action == api.ActionSend:
		s.failf(c, "action = defer, although the fallback domain can send")
	}
	if !s.isSettled(c) {
		return
	}
	s.counts["liveness checks"]++
	if a.Action != api.ActionSend || a.ReturnPathDomain == nil || a.TrackingDomain == nil {
		s.failf(c, "answer = %s, want send with bounce and link hosts", servertest.MustJSON(s.T, a))
	}
	if c.view.Status != api.StatusReady {
		s.failf(c, "problems = %v, want the status ready", c.view.Problems)
	}
}

// checkMail sends a message from c as the answer a says.
func (s *sendingSim) checkMail(c *simCustomer, a api.Sender, isOutdated bool) {
	if a.Action != api.ActionSend && a.Action != api.ActionFallback {
		return
	}
	owner, address := c, "help@"+c.from
	if a.Action == api.ActionFallback {
		owner, address = s.customers[0], *a.FallbackAddress
	}
	if isOutdated && owner.isWarnedOfStolenKey() {
		return // an emergency gives no notice
	}
	_, from, _ := strings.Cut(address, "@")
	message, err := s.send(from, messageFrom(address))
	if err != nil && isOutdated {
		return // the application sees the refusal, and keeps the message
	}
	s.counts["messages"]++
	if err == nil {
		err = s.deliver(message, from, a, owner.view.HasProblem("old_answer_cached"))
	}
	switch {
	case err == nil && a.TrackingDomain != nil:
		owner.linkHosts[*a.TrackingDomain] = true
	case err != nil && time.Now().Before(owner.detectionDeadline):
		s.counts["failures within the detection bound"]++
	case err != nil:
		s.failf(owner, "mail from %s (outdated answer: %t): %v", address, isOutdated, err)
	}
}

// checkMailServerSigns checks that missing records do not stop the mail of an application that never
// asks. Only an emergency may leave the domain without a key, or a deletion until a check has found
// the records again.
func (s *sendingSim) checkMailServerSigns(c *simCustomer) {
	c.awaitsProof = s.hasFault(c, faultDeleted) || c.awaitsProof && c.answer.Action != api.ActionSend
	isBarred := s.hasFault(c, faultSuspended) || c.view.State != api.DomainVerified || c.awaitsProof
	if isBarred || !s.hasFault(c, faultRecords) || c.answer.Action == api.ActionSend || len(c.forgeries) > 0 {
		return
	}
	s.counts["messages without approval"]++
	if _, err := s.send(c.from, messageFrom("help@"+c.from)); err != nil {
		s.failf(c, "the mail server does not sign for a verified domain: %v", err)
	}
}

// deliver passes a message to all receivers, and returns the first complaint. A cache may hide the
// key only while the domain warns of that.
func (s *sendingSim) deliver(message []byte, from string, a api.Sender, warnsOfCaches bool) (first error) {
	for _, r := range s.receivers {
		err := r.checkDKIM(message, from)
		if err != nil && r.cache != nil && warnsOfCaches {
			s.counts["failures at caches after a repair"]++
			err = nil
		}
		if a.ReturnPathDomain != nil {
			s.counts["SPF checks"]++
			err = cmp.Or(err, r.checkReturnPath(*a.ReturnPathDomain))
		}
		if a.TrackingDomain != nil {
			err = cmp.Or(err, r.checkLinkHost(*a.TrackingDomain))
		}
		if err != nil && first == nil {
			first = fmt.Errorf("%s receiver: %w", r.name, err)
		}
	}
	return first
}

// checkOldLinks checks that only the customer can break the links in earlier mail. Readers follow
// them even then, which fills the cache.
func (s *sendingSim) checkOldLinks(c *simCustomer) {
	for host := range c.linkHosts {
		for _, r := range s.receivers {
			if err := r.checkLinkHost(host); err != nil && r.cache == nil && !s.hasFault(c, faultRecords) {
				s.failf(c, "earlier mail: %v", err)
			}
		}
	}
}

func (s *sendingSim) checkForgeries(c *simCustomer) {
	for _, forgery := range c.forgeries {
		for _, r := range s.receivers {
			if r.checkDKIM(forgery, c.domain) != nil {
				continue
			}
			s.counts["verified forgeries"]++
			if !c.isWarnedOfStolenKey() {
				s.failf(c, "the %s receiver accepts the stolen key%s but problems = %v",
					r.name, selectorTagPattern.Find(forgery), c.view.Problems)
			}
		}
	}
}

func (c *simCustomer) isWarnedOfStolenKey() bool { return c.view.HasProblem("key_compromised") }
