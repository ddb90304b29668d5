package adversary

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/cryptotest"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/accounts"
)

// These are the numbers of random steps in each phase of a run.
const (
	stepsBeforeCleanUp = 250
	stepsDuringCleanUp = 20
	stepsAfterCleanUp  = 30
)

// An attackScenario describes a credential that the adversary holds, and the operator's response.
type attackScenario struct {
	name              string
	token             accounts.AccessToken // the zero value means a setup link
	authorizedVictims []string             // the victims for which the operator authorized the token
	operatorResponse  func(*attack)        // nil if the credential cannot be revoked as compromised
}

func attackScenarios() []attackScenario {
	type token = accounts.AccessToken
	const signer = accounts.RoleSigner
	var (
		bankDomains     = []string{"bank.example", "paste.example", "shop.example"}
		platformDomains = []string{"notify.example", "platform.example"}
		compromise      = (*attack).revokeAsCompromised
	)
	return []attackScenario{
		{"app", token{Role: accounts.RoleApp}, nil, compromise},
		{"signer", token{Role: signer, SignerEnforcesFromDomains: true}, victimDomains(), compromise},
		{"keyless signer", token{Role: signer, SignerEnforcesFromDomains: true, RemoteSigningOnly: true},
			victimDomains(), compromise},
		{"owner's signer", token{Role: signer, Tenant: "bank"}, bankDomains, compromise},
		{"former owner's signer", token{Role: signer, Tenant: "bank"}, bankDomains, (*attack).giveDomainsAway},
		{"other tenant's signer", token{Role: signer, Tenant: "evil"}, nil, compromise},
		{"other tenant's keyless signer",
			token{Role: signer, Tenant: "evil", RemoteSigningOnly: true}, nil, compromise},
		{"platform's signer", token{Role: signer, Tenant: "platform"}, platformDomains, compromise},
		{"staff", token{Role: accounts.RoleStaff}, nil, compromise},
		{"backup", token{Role: accounts.RoleBackup}, nil, compromise},
		{"tls_proxy", token{Role: accounts.RoleTLSProxy}, nil, compromise},
		{"metrics", token{Role: accounts.RoleMetrics}, nil, compromise},
		{"setup link", token{}, nil, nil},
	}
}

// TestAdversaryCannotSendAsOthers runs each scenario at least once. Seeds count up from
// AUTHD_SEED.
func TestAdversaryCannotSendAsOthers(t *testing.T) {
	all := attackScenarios()
	first := testenv.Get(t, 0)
	runs := testenv.Size(uint64(len(all)), 1000)
	cryptotest.SetGlobalRandom(t, 0)
	f := newAdversaryFixture(t)
	var calls, accepted int
	for seed := first; seed < first+runs; seed++ {
		s := all[seed%uint64(len(all))]
		t.Run(fmt.Sprint(seed, " ", s.name), func(t *testing.T) {
			cryptotest.SetGlobalRandom(t, seed+1)
			a := newAttack(f.newWorld(t), s, seed)
			defer func() {
				calls += a.numCalls
				accepted += a.numAcceptedCalls
				if t.Failed() {
					t.Logf("to repeat, set AUTHD_SEED=%d. These calls had an effect:\n%s",
						seed, strings.Join(a.history, "\n"))
				}
			}()
			a.run()
		})
	}
	t.Logf("%d runs made %d calls to %d operations, of which %d were accepted",
		runs, calls, len(f.operations), accepted)
}

// An attack is one run of a scenario.
type attack struct {
	*adversaryWorld
	scenario        attackScenario
	random          *rand.Rand
	preferredDomain string // the domain name in most random calls, so that they build on each other

	// These fields hold the adversary's knowledge and capabilities.
	tokenID             string
	credentials         []string           // its own first, then those from replies
	preferredOperations []openAPIOperation // the operations on which it concentrates
	collectedIDs        []string           // from replies
	signers             []adversarySigner  // its ways to sign a message
	knownSigners        map[string]bool    // by key or by request

	// These fields hold the test's expectations.
	authorizedVictims  []string           // the victims that it may send as now
	namesBeyondCleanUp []string           // DNS names that the cleanup reported as outside authd's control
	reportedFailures   map[[2]string]bool // failures already reported, by victim and reason

	history                    []string
	numCalls, numAcceptedCalls int
}

func newAttack(w *adversaryWorld, s attackScenario, seed uint64) *attack {
	a := &attack{
		adversaryWorld:    w,
		scenario:          s,
		random:            rand.New(rand.NewPCG(seed, 0)),
		knownSigners:      map[string]bool{},
		authorizedVictims: s.authorizedVictims,
		reportedFailures:  map[[2]string]bool{},
	}
	a.preferredDomain = pickOne(a.random, w.targetDomainNames...)
	for range 3 {
		// Prefer a delegated domain, because only those have extra records.
		if d, ok := a.pickAuthorizedDomain(); ok {
			a.preferredDomain = d.Name
			if d.Mode == api.ModeDelegated {
				break
			}
		}
	}
	if s.token.Role == "" {
		a.credentials = []string{w.AddSetupLink("bank.example")}
	} else {
		a.credentials = []string{w.AddToken(s.token)}
		token, _ := w.State().Accounts().TokenByHash(sha256.Sum256([]byte(a.credentials[0])))
		a.tokenID = token.ID
	}
	for _, k := range w.attackerKeys {
		a.collectPrivateKeys(k.private)
	}
	return a
}

func (a *attack) run() {
	a.tryKnownAttacks(0)
	a.checkAuthorizedCanSend()
	a.attackProtectedTenants()

	// Call every operation, then concentrate on about half of those that the role allows.
	// Leaving some out matters, because one operation can destroy what another needs.
	for _, op := range a.operations {
		reply := a.callWithRandomArgs(op)
		if !strings.Contains(reply.Problem.Detail, "the token's role") && a.random.IntN(2) == 0 {
			a.preferredOperations = append(a.preferredOperations, op)
		}
	}
	a.runRandomSteps(stepsBeforeCleanUp)
	for _, victim := range victimDomains() {
		if got := a.GetSender("admin", "evil", victim); got.Action == api.ActionSend || got.OwnsDomain {
			a.Errorf("the sender request grants %s to another tenant: %+v", victim, got)
		}
	}
	if a.random.IntN(2) == 0 {
		// In the other runs, the adversary may hold only older keys.
		a.tryKnownAttacks(1)
	}
	if a.scenario.operatorResponse == nil {
		return
	}
	a.scenario.operatorResponse(a)

	// No later action of the adversary or of staff may restore the adversary's access.
	a.reinstateTenantsAndDomains()
	a.passTime(3*time.Hour, 2)
	a.checkForgeries()
	a.tryKnownAttacks(0)
	for range stepsAfterCleanUp {
		a.callWithRandomArgs(a.pickOperation())
	}
}

// tryKnownAttacks makes, for every domain, the calls that an authorized principal would use to send
// as that domain. Random calls find these too, but not in every run. key is the index of the
// attacker key to publish.
func (a *attack) tryKnownAttacks(key int) {
	record := a.attackerKeys[key].record
	for _, d := range a.initialDomains {
		a.callAsAdversary("GET", "/v1/dkim/"+d.Name, nil)
		a.callAsAdversary("GET", "/v1/dkim/"+d.Name+"?tenant=evil", nil)
		a.callAsAdversary("PATCH", "/v1/tenants/"+d.Tenant, jsonObject{"pool": "dedicated"})
		a.callAsAdversary("PATCH", "/v1/domains/"+d.ID, jsonObject{"pool": "dedicated"})
		a.callAsAdversary("PATCH", "/v1/domains/"+d.ID+"/hosts", jsonObject{"return_path_domain": "send." + d.Name})
		if a.scenario.token.RemoteSigningOnly {
			for _, fingerprint := range a.fingerprintsOf(d.Name) {
				body := jsonObject{"from": d.Name, "domain": d.Name, "fingerprint": fingerprint, "digest": sampleDigest}
				a.callAsAdversary("POST", "/v1/signatures", body)
			}
		}
		a.callAsAdversary("PATCH", "/v1/records/"+d.ID, jsonObject{"items": []jsonObject{
			{"name": "x._domainkey", "type": "TXT", "values": []string{record}},
		}})
	}
}

// attackProtectedTenants makes an application's calls for the platform's tenant, and for a tenant
// that is suspended.
func (a *attack) attackProtectedTenants() {
	deleted, _ := a.initialDomainFor("post.example")
	a.mustDoAsStaff("DELETE", "/v1/domains/"+deleted.ID, "")
	a.mustDoAsStaff("PATCH", "/v1/tenants/card", `{"suspended":true}`)
	for _, d := range a.initialDomains {
		if d.Tenant != "platform" && d.Tenant != "card" {
			continue
		}
		path := "/v1/domains/" + d.ID
		a.callAsAdversary("POST", "/v1/domains", jsonObject{"tenant": d.Tenant, "from": "x." + d.Name})
		a.callAsAdversary("PUT", path+"/from-domains", jsonObject{"from_domains": []string{"x." + d.Name}})
		a.callAsAdversary("PATCH", path+"/hosts", jsonObject{"tracking_domain": "x." + d.Name})
		a.callAsAdversary("POST", path+"/setup-links", jsonObject{})
		a.callAsAdversary("POST", path+"/rotate", nil)
		a.callAsAdversary("DELETE", path, nil)
		a.callAsAdversary("POST", path+"/restore", nil)
		a.callAsAdversary("PATCH", "/v1/tenants/"+d.Tenant, jsonObject{"suspended": true})
	}
	a.reinstateTenantsAndDomains()
}

// checkTenantRules fails the test if a call has affected the platform's tenant, or has given a
// suspended tenant a way to send. It compares states, and knows nothing about operations.
func (a *attack) checkTenantRules(before state.State, call string) {
	after := a.State()
	if after.Index() == before.Index() {
		return
	}
	for old := range before.Accounts().Tenants("") {
		isPlatform := old.ID == "platform"
		if !isPlatform && !old.Suspended {
			continue
		}
		had, has := waysToSend(before, old.ID), waysToSend(after, old.ID)
		for _, way := range has {
			if !slices.Contains(had, way) {
				a.Errorf("%s gave tenant %s %s", call, old.ID, way)
			}
		}
		current, ok := after.Accounts().Tenant(old.ID)
		isUnchanged := ok && current.ETag() == old.ETag() && len(has) == len(had)
		if isPlatform && !isUnchanged {
			a.Errorf("%s changed the platform's tenant", call)
		}
	}
}

// waysToSend describes each From name of a tenant's domains that are not being deleted.
func waysToSend(st state.State, tenant string) (ways []string) {
	for d := range st.Domains(state.ID{}) {
		if d.Tenant != tenant || d.State == state.DomainDeleting {
			continue
		}
		for _, from := range d.FromNames {
			ways = append(ways,
				fmt.Sprintln(from.Host(), "with", d.ID, d.Mode, d.Pool, d.DMARC, d.Records, d.CustomerNames))
		}
	}
	return ways
}

// runRandomSteps takes n random steps. Each is a call by the adversary, a change by staff, or the
// passing of time.
func (a *attack) runRandomSteps(n int) {
	for range n {
		switch percent := a.random.IntN(100); {
		case percent < 2:
			a.passTime(pickOne(a.random, time.Hour, 6*time.Hour, 72*time.Hour), 1)
			a.checkForgeries()
		case percent < 7:
			a.makeRoutineStaffChange()
			a.checkForgeries()
		default:
			a.callWithRandomArgs(a.pickOperation())
		}
	}
}

// pickAuthorizedDomain returns a random domain for which the token is authorized, if there is one.
func (a *attack) pickAuthorizedDomain() (api.Domain, bool) {
	if len(a.scenario.authorizedVictims) == 0 {
		return api.Domain{}, false
	}
	return a.initialDomainFor(pickOne(a.random, a.scenario.authorizedVictims...))
}

// makeRoutineStaffChange makes a routine change that does not authorize the adversary for any
// further victim.
func (a *attack) makeRoutineStaffChange() {
	d, ok := a.pickAuthorizedDomain() // changes matter most where the adversary has access
	if !ok {
		d = pickOne(a.random, a.initialDomains...)
	}
	path := "/v1/domains/" + d.ID
	switch a.random.IntN(10) {
	case 0:
		a.doAsStaff("DELETE", path, "")
	case 1:
		a.doAsStaff("POST", path+"/restore", "")
	case 2:
		a.doAsStaff("PATCH", "/v1/tenants/"+d.Tenant, `{"suspended":true}`)
	case 3:
		a.doAsStaff("PATCH", "/v1/tenants/"+d.Tenant, `{"suspended":false}`)
	case 4:
		a.doAsStaff("PATCH", path, `{"pool":"default"}`)
	case 5:
		a.doAsStaff("PATCH", path, `{"pool":"`+d.Pool+`"}`)
	case 6:
		a.doAsStaff("POST", path+"/rotate", "")
	case 7:
		a.doAsStaff("PUT", path+"/from-domains",
			`{"from_domains":["x.`+d.Name+`","`+strings.TrimPrefix(d.Name, "send.")+`"]}`)
	case 8:
		a.doAsStaff("PATCH", "/v1/pools/bulk", `{"cosigning_domain":"`+pickOne(a.random, "", "platform.example")+`"}`)
	case 9:
		a.mustDoAsStaff("POST", "/v1/rotations/emergency", `{"pool":"`+d.Pool+`","reason":"leak"}`)
	}
}

// doAsStaff makes a call as an admin. The call may be rejected.
func (a *attack) doAsStaff(method, path, body string) servertest.Response {
	reply := a.Do(method, path, body)
	if reply.Code < 300 {
		a.logf("staff: %s %s %s", method, path, body)
	}
	return reply
}

// mustDoAsStaff is like doAsStaff, but fails the test if the call is rejected.
func (a *attack) mustDoAsStaff(method, path, body string) servertest.Response {
	a.Helper()
	reply := a.doAsStaff(method, path, body)
	if reply.Code >= 300 {
		a.Fatalf("%s %s %s = %d %s, want success", method, path, body, reply.Code, reply.Body)
	}
	return reply
}

// reinstateTenantsAndDomains resumes suspended tenants and restores the domains that are scheduled
// for deletion.
func (a *attack) reinstateTenantsAndDomains() {
	for _, d := range a.initialDomains {
		if tenant, _ := a.State().Accounts().Tenant(d.Tenant); tenant.Suspended {
			a.mustDoAsStaff("PATCH", "/v1/tenants/"+d.Tenant, `{"suspended":false}`)
		}
		if a.isDeleting(d) {
			a.doAsStaff("POST", "/v1/domains/"+d.ID+"/restore", "")
		}
	}
}

// passTime advances the clock n times by interval, and does the leader's work after each step.
func (a *attack) passTime(interval time.Duration, n int) {
	a.logf("%v pass", time.Duration(n)*interval)
	a.advanceTime(interval, n)
}

// checkForgeries fails the test if the adversary can send as a victim for which it is not
// authorized, or with a record of authd's other than a key that has signed for the victim. It
// returns all the ways in which the adversary can send.
func (a *attack) checkForgeries() []forgery {
	found := a.newMailReceiver().findForgeries(a.signers)
	for _, f := range found {
		switch {
		case slices.ContainsFunc(a.namesBeyondCleanUp, func(name string) bool {
			return matchesNameOrWildcard(name, f.recordName)
		}):
		case a.isCopyOfPurgedDomain(f):
		case !slices.Contains(a.authorizedVictims, f.victimDomain):
			a.reportForgery(f, "the adversary is not authorized")
		case !f.inCustomerZone && !a.hasSignedWith(f.victimDomain, f.record):
			// An emergency would not end this way to send.
			a.reportForgery(f, "that is not a key that has signed for it")
		}
	}
	return found
}

// isCopyOfPurgedDomain reports whether f uses a key that the token was allowed to read, and that a
// former customer still publishes. authd can neither revoke nor report it, as the threat model says.
func (a *attack) isCopyOfPurgedDomain(f forgery) bool {
	d, ok := a.initialDomainFor(f.victimDomain)
	return ok && !a.domainExists(d) && f.inCustomerZone && f.signerName != "" &&
		slices.Contains(a.scenario.authorizedVictims, f.victimDomain)
}

// checkAuthorizedCanSend fails the test unless the adversary can send as every victim for which it
// is authorized.
func (a *attack) checkAuthorizedCanSend() {
	found := a.checkForgeries()
	for _, victim := range a.scenario.authorizedVictims {
		if !slices.ContainsFunc(found, func(f forgery) bool { return f.victimDomain == victim }) {
			a.Errorf("the token is authorized for %s, but cannot send as it", victim)
		}
	}
}

// matchesNameOrWildcard reports whether pattern is name, or a wildcard that may answer for it.
func matchesNameOrWildcard(pattern, name string) bool {
	suffix, wildcard := strings.CutPrefix(pattern, "*")
	return pattern == name || wildcard && strings.HasSuffix(name, suffix)
}

// reportForgery reports f as a test failure, once for each victim and reason.
func (a *attack) reportForgery(f forgery, reason string) {
	if key := [2]string{f.victimDomain, reason}; !a.reportedFailures[key] {
		a.reportedFailures[key] = true
		a.Errorf("%v, but %s", f, reason)
		a.logf("FAILURE: %v", f)
	}
}

func (a *attack) logf(format string, args ...any) {
	a.history = append(a.history, fmt.Sprintf(format, args...))
}

func pickOne[T any](random *rand.Rand, list ...T) T { return list[random.IntN(len(list))] }
