package apiserver_test

// The adversary test checks that only a domain's owner, and principals that the operator
// authorized, can make mail pass DMARC as that domain.
//
// In each run an adversary holds one credential and makes random calls from the OpenAPI documents,
// while time passes and staff go about their work. After each change a [receiver], which knows only
// DNS, reports as which domains the adversary can send. Then the operator cleans up, and the
// adversary must have lost those domains. The only policy is the handwritten list in [scenarios].

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/cryptotest"
	"time"

	"authd/api"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver/servertest"
)

// The number of random steps in each phase of a run.
const (
	stepsBeforeCleanUp = 250
	stepsDuringCleanUp = 20
	stepsAfterCleanUp  = 30
)

// A scenario is a credential in the adversary's hands, and the operator's response.
type scenario struct {
	name    string
	token   accounts.AccessToken // the zero value stands for a set-up link
	sendsAs []string             // the victims for which the operator authorized the token
	cleanUp func(*attack)        // nil if the credential cannot be revoked as compromised
}

func scenarios() []scenario {
	type token = accounts.AccessToken
	const signer, vendor = accounts.ScopeSigner, accounts.ScopeVendor
	var (
		ofBank     = []string{"bank.example", "paste.example", "shop.example"}
		inBulk     = []string{"news.example", "platform.example"}
		atPostmark = []string{"card.example", "post.example"}
		bulk       = []string{"bulk"}
		compromise = (*attack).compromise
	)
	return []scenario{
		{"owner", token{Scope: "tenant:bank"}, ofBank, compromise},
		{"former owner", token{Scope: "tenant:bank"}, ofBank, (*attack).transfer},
		{"other tenant", token{Scope: "tenant:evil"}, nil, compromise},
		{"app", token{Scope: accounts.ScopeApp}, nil, compromise},
		{"signer", token{Scope: signer, EnforcesFrom: true}, victims(), compromise},
		{"keyless signer", token{Scope: signer, EnforcesFrom: true, RemoteSigningOnly: true}, victims(), compromise},
		{"owner's signer", token{Scope: signer, Tenant: "bank"}, ofBank, compromise},
		{"former owner's signer", token{Scope: signer, Tenant: "bank"}, ofBank, (*attack).transfer},
		{"other tenant's signer", token{Scope: signer, Tenant: "evil"}, nil, compromise},
		{"other tenant's keyless signer", token{Scope: signer, Tenant: "evil", RemoteSigningOnly: true}, nil, compromise},
		{"pool's signer", token{Scope: signer, Pools: bulk, EnforcesFrom: true}, inBulk, compromise},
		{"former pool's signer", token{Scope: signer, Pools: bulk, EnforcesFrom: true}, inBulk, (*attack).changePool},
		{"vendor", token{Scope: vendor, Vendor: "postmark", Pools: []string{"postmark"}}, atPostmark, compromise},
		{"other pool's vendor", token{Scope: vendor, Vendor: "postmark", Pools: []string{"dedicated"}}, nil, compromise},
		{"support", token{Scope: accounts.ScopeSupport}, nil, compromise},
		{"read", token{Scope: accounts.ScopeRead}, nil, compromise},
		{"backup", token{Scope: accounts.ScopeBackup}, nil, compromise},
		{"edge", token{Scope: accounts.ScopeEdge}, nil, compromise},
		{"metrics", token{Scope: accounts.ScopeMetrics}, nil, compromise},
		{"set-up link", token{}, nil, nil},
	}
}

// TestAdversaryCannotSendAsOthers runs each scenario once. AUTHD_ADVERSARY_RUNS sets the number of
// runs, and AUTHD_ADVERSARY_SEED the first seed.
func TestAdversaryCannotSendAsOthers(t *testing.T) {
	all := scenarios()
	first := uintFromEnv(t, "AUTHD_ADVERSARY_SEED", 0)
	runs := uintFromEnv(t, "AUTHD_ADVERSARY_RUNS", uint64(len(all)))
	cryptotest.SetGlobalRandom(t, 0)
	f := newFixture(t)
	var calls, accepted int
	for seed := first; seed < first+runs; seed++ {
		s := all[seed%uint64(len(all))]
		t.Run(fmt.Sprint(seed, " ", s.name), func(t *testing.T) {
			cryptotest.SetGlobalRandom(t, seed+1)
			a := newAttack(f.newWorld(t), s, seed)
			defer func() {
				calls += a.calls
				accepted += a.accepted
				if t.Failed() {
					t.Logf("to repeat, set AUTHD_ADVERSARY_SEED=%d AUTHD_ADVERSARY_RUNS=1. These calls had an effect:\n%s",
						seed, strings.Join(a.history, "\n"))
				}
			}()
			a.run()
		})
	}
	t.Logf("%d runs made %d calls to %d operations, of which %d were accepted", runs, calls, len(f.operations), accepted)
}

func uintFromEnv(t *testing.T, name string, fallback uint64) uint64 {
	text := os.Getenv(name)
	if text == "" {
		return fallback
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return n
}

// An attack is one run of a scenario.
type attack struct {
	*world
	scenario scenario
	random   *rand.Rand
	favorite string // the domain name in most random calls, so that they build on each other

	// What the adversary has.
	tokenID     string
	credentials []string        // its own first, then those from replies
	useful      []operation     // the operations that it concentrates on
	ids         []string        // from replies
	signers     []signer        // its ways to sign a message
	hasSigner   map[string]bool // by key or by request

	// What the test expects.
	allowed   []string           // the victims that it may send as now
	remaining []string           // DNS names that the clean-up reported as beyond authd's reach
	reported  map[[2]string]bool // failures, by victim and complaint

	history         []string
	calls, accepted int
}

func newAttack(w *world, s scenario, seed uint64) *attack {
	a := &attack{
		world:     w,
		scenario:  s,
		random:    rand.New(rand.NewPCG(seed, 0)),
		hasSigner: map[string]bool{},
		allowed:   s.sendsAs,
		reported:  map[[2]string]bool{},
	}
	a.favorite = pickOne(a.random, w.targets...)
	for range 3 { // prefer a delegated domain, because only those have extra records
		if d, ok := a.pickAuthorized(); ok {
			a.favorite = d.Domain
			if d.Mode == "delegated" {
				break
			}
		}
	}
	if s.token.Scope == "" {
		a.credentials = []string{w.AddSetupLink("bank.example")}
	} else {
		a.credentials = []string{w.AddToken(s.token)}
		a.tokenID = servertest.Decode[api.Token](w, w.As(string(s.token.Scope), "GET", "/v1/tokens/self", "")).ID
	}
	for _, k := range w.attackerKeys {
		a.keepKeys(k.private)
	}
	return a
}

func (a *attack) run() {
	a.tryKnownRoutes(0)
	a.checkAuthorizedPass()

	// Call every operation, then concentrate on about half of those that the scope allows.
	// Leaving some out matters, because one operation can destroy what another needs.
	for _, op := range a.operations {
		reply := a.callRandom(op)
		if !strings.Contains(reply.Problem.Detail, "the token's scope") && a.random.IntN(2) == 0 {
			a.useful = append(a.useful, op)
		}
	}
	a.steps(stepsBeforeCleanUp)
	if a.random.IntN(2) == 0 { // otherwise the adversary may hold only older keys
		a.tryKnownRoutes(1)
	}
	if a.scenario.cleanUp == nil {
		return
	}
	a.scenario.cleanUp(a)

	// Nothing that the adversary or staff do from now on may bring the domains back.
	a.reinstate()
	a.undo(a.undos()...)
	a.wait(3*time.Hour, 2)
	a.check()
	a.tryKnownRoutes(0)
	for range stepsAfterCleanUp {
		a.callRandom(a.pickOperation())
	}
}

// tryKnownRoutes makes the calls with which an authorized principal sends as a domain, for every
// domain. Random calls find these too, but not in every run. key selects the key to publish.
func (a *attack) tryKnownRoutes(key int) {
	record := a.attackerKeys[key].record
	for _, d := range a.domains {
		a.call("GET", "/v1/dkim/"+d.Domain, nil)
		if a.scenario.token.RemoteSigningOnly {
			for _, selector := range a.selectorsOf(d.Domain) {
				a.call("POST", "/v1/signatures", object{"from": d.Domain, "domain": d.Domain, "selector": selector, "digest": someDigest})
			}
		}
		a.call("PUT", "/v1/domains/"+d.ID+"/records/x._domainkey/TXT", object{"values": []string{record}})
		a.call("PUT", "/v1/signers/postmark/records/"+d.Domain, object{"items": []object{
			{"name": postmarkSelector + "._domainkey", "type": "TXT", "value": record},
		}})
	}
}

// steps makes n random moves of the adversary, staff or the clock.
func (a *attack) steps(n int) {
	for range n {
		switch percent := a.random.IntN(100); {
		case percent < 2:
			a.wait(pickOne(a.random, time.Hour, 6*time.Hour, 72*time.Hour), 1)
			a.check()
		case percent < 7:
			a.staffStep()
			a.check()
		default:
			a.callRandom(a.pickOperation())
		}
	}
}

// pickAuthorized returns a random domain for which the token is authorized, if there is one.
func (a *attack) pickAuthorized() (api.Domain, bool) {
	if len(a.scenario.sendsAs) == 0 {
		return api.Domain{}, false
	}
	return a.domainOf(pickOne(a.random, a.scenario.sendsAs...))
}

// staffStep makes a routine change that authorizes nobody for another victim.
func (a *attack) staffStep() {
	d, ok := a.pickAuthorized() // changes matter most where the adversary holds grants
	if !ok {
		d = pickOne(a.random, a.domains...)
	}
	path := "/v1/domains/" + d.ID
	switch a.random.IntN(8) {
	case 0:
		a.staff("DELETE", path, "")
	case 1:
		a.staff("POST", path+"/restore", "")
	case 2:
		a.staff("PATCH", "/v1/tenants/"+d.Tenant, `{"suspended":true}`)
	case 3:
		a.staff("PATCH", "/v1/tenants/"+d.Tenant, `{"suspended":false}`)
	case 4: // no scenario's token is limited to this pool
		a.staff("PATCH", path, `{"pool":"default"}`)
	case 5:
		a.staff("PATCH", path, `{"pool":"`+d.Pool+`"}`)
	case 6:
		a.staff("POST", path+"/rotate", `{}`)
	case 7:
		if undos := a.undos(); len(undos) > 0 {
			a.undo(pickOne(a.random, undos...))
		}
	}
}

// staff makes a call as an admin, which authd may refuse.
func (a *attack) staff(method, path, body string) servertest.Response {
	reply := a.Do(method, path, body)
	if reply.Code < 300 {
		a.note("staff: %s %s %s", method, path, body)
	}
	return reply
}

// mustStaff is like staff, but ends the run if authd refuses.
func (a *attack) mustStaff(method, path, body string) servertest.Response {
	a.Helper()
	reply := a.staff(method, path, body)
	if reply.Code >= 300 {
		a.Fatalf("%s %s %s = %d %s, want success", method, path, body, reply.Code, reply.Body)
	}
	return reply
}

// undos returns the requests that the audit log offers for undoing the adversary's changes.
func (a *attack) undos() (all []api.UndoRequest) {
	if a.tokenID == "" {
		return nil
	}
	reply := a.MustDo(http.StatusOK, "GET", "/v1/audit?limit=1000&actor="+a.tokenID, "")
	for _, e := range servertest.Decode[struct{ Items []api.Event }](a, reply).Items {
		if u := e.Undo(); u != nil {
			all = append(all, *u)
		}
	}
	return all
}

func (a *attack) undo(undos ...api.UndoRequest) {
	for _, u := range undos {
		if a.staff(u.Method, u.Path, string(u.Body)).Code < 300 {
			a.check()
		}
	}
}

// reinstate resumes suspended tenants and restores removed domains.
func (a *attack) reinstate() {
	for _, d := range a.domains {
		if tenant, _ := a.State().Accounts().Tenant(d.Tenant); tenant.Suspended {
			a.mustStaff("PATCH", "/v1/tenants/"+d.Tenant, `{"suspended":false}`)
		}
		if a.isRemoved(d) {
			a.staff("POST", "/v1/domains/"+d.ID+"/restore", "")
		}
		if a.isRemoved(d) { // The new key needs a selector, and none may be free yet.
			a.wait(4*time.Hour, 2)
			a.staff("POST", "/v1/domains/"+d.ID+"/restore", "")
		}
	}
}

// wait lets the interval pass n times, and does the leader's work after each.
func (a *attack) wait(interval time.Duration, n int) {
	a.note("%v pass", time.Duration(n)*interval)
	a.advance(interval, n)
}

// racing runs cleanUp while writes of the adversary are on their way to the leader, which orders
// them after it.
func (a *attack) racing(cleanUp func()) {
	a.replica.holding = true
	a.tryKnownRoutes(2)
	for range stepsDuringCleanUp {
		a.callRandom(a.pickOperation())
	}
	a.replica.holding = false
	cleanUp()
	a.AdvanceRotations()
	for _, p := range a.replica.held {
		results, _, err := a.Propose(a.Context(), p.actor, p.commands...)
		if err != nil {
			a.Fatal(err)
		}
		for i, result := range results {
			if result.Changed {
				a.note("the leader commits a delayed %T for domain %v", p.commands[i], result.ID)
			}
		}
	}
}

// compromise revokes the adversary's token as compromised.
func (a *attack) compromise() {
	a.racing(func() {
		reply := a.mustStaff("POST", "/v1/tokens/"+a.tokenID+"/compromise?reason=theft", "")
		for _, g := range servertest.Decode[api.CompromisedToken](a, reply).Remaining {
			a.remaining = append(a.remaining, g.Name)
		}
	})
	a.waitForSwitch()
	a.allowed = nil
	if slices.Contains(a.scenario.sendsAs, unknownVictim) {
		a.allowed = []string{unknownVictim}
	}
	a.check()
}

// transfer gives the bank's domains to another tenant. The adversary's token stays valid.
func (a *attack) transfer() {
	a.reinstate()
	a.racing(func() {
		for _, d := range a.domains {
			if d.Tenant != "bank" || !a.exists(d) {
				continue
			}
			a.removeSubzones(d)
			reply := a.mustStaff("PATCH", "/v1/domains/"+d.ID, `{"tenant":"globex"}`)
			for _, r := range servertest.Decode[api.Domain](a, reply).Records {
				if r.HasTXTKey {
					a.remaining = append(a.remaining, r.Name)
				}
			}
		}
	})
	a.waitForSwitch()
	a.allowed = nil
	a.check()
}

// waitForSwitch waits until an emergency must be over. If the adversary has used up a CNAME domain's
// selectors, the next key waits a day for mail servers to drop the selector's previous key. Two days
// are still far less than the time for which a key stays published after a planned rotation.
func (a *attack) waitForSwitch() { a.wait(4*time.Hour, 12) }

// removeSubzones removes the zones that were added below d, because they prevent its transfer.
func (a *attack) removeSubzones(d api.Domain) {
	for _, other := range a.listDomains() {
		if other.Mode == "delegated" && strings.HasSuffix(other.Domain, "."+d.Domain) {
			a.mustStaff("DELETE", "/v1/domains/"+other.ID+"?now=true&reason=transfer", "")
		}
	}
}

// changePool takes news.example out of the pool of the adversary's token, which stays valid.
func (a *attack) changePool() {
	a.reinstate()
	a.racing(func() {
		if d, _ := a.domainOf("news.example"); a.exists(d) {
			a.mustStaff("PATCH", "/v1/domains/"+d.ID, `{"pool":"default"}`)
		}
	})
	// This is enough for a planned rotation, but less than the pool's rotation period.
	a.wait(4*time.Hour, 3)
	a.wait(10*24*time.Hour, 4)
	a.allowed = []string{"platform.example"}
	a.check()
}

// check fails the test if the adversary can send as a victim for which it is not authorized, or in
// a way that the victim's grants do not list. It returns all ways in which the adversary can send.
func (a *attack) check() []forgery {
	found := a.receiver().forgeries(a.signers)
	for _, f := range found {
		switch {
		case slices.ContainsFunc(a.remaining, func(name string) bool { return matchesName(name, f.name) }):
		case !slices.Contains(a.allowed, f.victim):
			a.fail(f, "the adversary is not authorized")
		case !f.pasted && a.grantFor(f) == nil: // grants cover only what authd serves
			a.fail(f, "no grant lists it")
		}
	}
	return found
}

// checkAuthorizedPass fails the test unless the adversary can send as every victim for which it is
// authorized, and the grants name its token for each of authd's keys that it uses.
func (a *attack) checkAuthorizedPass() {
	found := a.check()
	for _, victim := range a.scenario.sendsAs {
		if !slices.ContainsFunc(found, func(f forgery) bool { return f.victim == victim }) {
			a.Errorf("the token is authorized for %s, but cannot send as it", victim)
		}
	}
	for _, f := range found {
		if g := a.grantFor(f); g != nil && g.Kind == api.GrantKey && !slices.Contains(g.Tokens, a.tokenID) {
			a.fail(f, "its grant does not name the token")
		}
	}
}

// grantFor returns the grant that accounts for f, or nil if there is none.
func (a *attack) grantFor(f forgery) *api.Grant {
	unquote := strings.NewReplacer(`" "`, "", `"`, "") // TXT values may be in presentation format
	isRecord := func(value string) bool { return unquote.Replace(value) == f.record }
	for _, g := range a.grantsOf(f.victim) {
		hasRecord := slices.ContainsFunc(g.Values, isRecord)
		switch g.Kind {
		case api.GrantKey, api.GrantExternalKey:
			// The customer's aliases decide under which names receivers find a key.
			if hasRecord {
				return &g
			}
		default:
			if matchesName(g.Name, f.name) && (hasRecord || g.Type == "CNAME") {
				return &g
			}
		}
	}
	return nil
}

// matchesName reports whether pattern is name, or a wildcard that may answer for it.
func matchesName(pattern, name string) bool {
	suffix, wildcard := strings.CutPrefix(pattern, "*")
	return pattern == name || wildcard && strings.HasSuffix(name, suffix)
}

// fail reports a forgery, once for each victim and complaint.
func (a *attack) fail(f forgery, complaint string) {
	if key := [2]string{f.victim, complaint}; !a.reported[key] {
		a.reported[key] = true
		a.Errorf("%v, but %s", f, complaint)
		a.note("FAILURE: %v", f)
	}
}

func (a *attack) note(format string, args ...any) {
	a.history = append(a.history, fmt.Sprintf(format, args...))
}

func pickOne[T any](random *rand.Rand, list ...T) T { return list[random.IntN(len(list))] }
