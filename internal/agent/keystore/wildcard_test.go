package keystore

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/accounts"
)

// A modelDomain is what a test has told the cluster about a domain.
type modelDomain struct {
	id, name, tenant   string
	listed             []string // always has name
	isClaim, isDeleted bool
}

// A wildcardModel applies the documented rule for wildcards to plain strings.
type wildcardModel struct {
	domains   []*modelDomain
	suspended map[string]bool
}

// covers reports whether d lists from, or a wildcard above it that no other domain's name hides.
func (m *wildcardModel) covers(d *modelDomain, from string) bool {
	isBelow := func(name, above string) bool { return strings.HasSuffix(name, "."+above) }
	return slices.ContainsFunc(d.listed, func(entry string) bool {
		top, isWildcard := strings.CutPrefix(entry, "*.")
		if !isWildcard {
			return entry == from
		}
		hides := func(other string) bool {
			name, isWildcard := strings.CutPrefix(other, "*.")
			return isBelow(name, top) && (isBelow(from, name) || from == name && !isWildcard)
		}
		return isBelow(from, top) && !slices.ContainsFunc(m.domains, func(other *modelDomain) bool {
			return other != d && !other.isClaim && slices.ContainsFunc(other.listed, hides)
		})
	})
}

// signers returns the names of the domains that may sign for q.
func (m *wildcardModel) signers(q Query) (names []string) {
	for _, d := range m.domains {
		isActive := !d.isClaim && !d.isDeleted && !m.suspended[d.tenant]
		if isActive && (q.Tenant == "" || q.Tenant == d.tenant) && m.covers(d, q.FromDomain) {
			names = append(names, d.name)
		}
	}
	return names
}

var wildcardHosts = []string{"desk.example", "mail.desk.example", "vip.desk.example", "a.vip.desk.example"}

// change makes a random change to the cluster, and records it in m unless the cluster refuses it.
func (m *wildcardModel) change(r *randomRun) {
	c := r.cluster
	tenant, name := pick(r, "acme", "globex"), pick(r, wildcardHosts...)
	isAccepted := func(method, path, body string) bool { return c.Do(method, path, body).Code < http.StatusBadRequest }
	if len(m.domains) < 2 || r.random.IntN(6) == 0 {
		body := api.NewDomain{Tenant: tenant, FromAddress: name, Mode: api.ModeCNAME}
		isSame := func(d *modelDomain) bool { return d.name == name && d.tenant == tenant }
		if !slices.ContainsFunc(m.domains, isSame) && !m.suspended[tenant] {
			resp := c.MustDo(http.StatusCreated, "POST", "/v1/domains", servertest.MustJSON(r.t, body))
			id := servertest.Decode[api.Domain](r.t, resp).ID
			m.domains = append(m.domains, &modelDomain{id: id, name: name, tenant: tenant, listed: []string{name}, isClaim: true})
		}
		return
	}
	d := pick(r, m.domains...)
	path := "/v1/domains/" + d.id
	switch n := r.random.IntN(12); {
	case n < 6:
		listed := slices.Compact([]string{d.name, pick(r, name, "*."+name), "*." + pick(r, d.name, "desk.example")})
		listed = listed[:len(listed)-r.random.IntN(5)/4]
		if isAccepted("PUT", path+"/from-domains", servertest.MustJSON(r.t, api.FromDomains{FromDomains: listed})) {
			d.listed = listed
		}
	case n < 8:
		m.suspended[tenant] = r.random.IntN(3) == 0
		c.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+tenant, fmt.Sprintf(`{"suspended":%t}`, m.suspended[tenant]))
	case n < 9:
		// A deleted domain that was never verified would be purged when it is added again.
		d.isDeleted = d.isDeleted || !d.isClaim && isAccepted("DELETE", path, "")
	case n < 11:
		d.isDeleted = d.isDeleted && !isAccepted("POST", path+"/restore", "")
	default:
		c.MustDo(http.StatusNoContent, "POST", path+"/purge?reason=test", "")
		m.domains = slices.DeleteFunc(m.domains, func(other *modelDomain) bool { return other == d })
		return
	}
	if !d.isDeleted && (!d.isClaim || r.random.IntN(4) > 0) {
		c.ObserveAllRecords(d.name, d.tenant)
		d.isClaim = false
	}
}

// After each random change, the sender request, the check of logins, a node's key request and agents
// with each kind of token agree with the model. The agents have every earlier answer in their replicas.
func TestWildcardsAgreeEverywhere(t *testing.T) {
	var queries []Query
	for _, host := range wildcardHosts {
		for _, tenant := range []string{"", "acme", "globex"} {
			queries = append(queries, Query{tenant, host}, Query{tenant, "x." + host})
		}
	}
	numSigned := 0
	for seed := range testenv.Size[uint64](2, 200) {
		env := servertest.New(t)
		env.SetDNSVerification(true)
		env.AddTenants("globex")
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"algorithms":["ed25519"]}`)
		env.AddTenantSigners()
		env.Tokens["shared"] = env.AddToken(accounts.AccessToken{Role: accounts.RoleSigner})
		env.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
		cluster := &faultyCluster{Env: env, nodes: map[string]*servertest.Env{"one": env, "two": env}}
		random := rand.New(rand.NewPCG(testenv.Get(t, 1), seed))
		var agents []*randomRun
		for _, token := range []string{"signer", "shared", "acme's signer"} {
			r := &randomRun{t: t, random: random, cluster: cluster, token: token, prefetch: true} // in memory
			r.restart()
			agents = append(agents, r)
		}
		m := &wildcardModel{suspended: map[string]bool{}}
		for step := range 50 {
			m.change(agents[0])
			env.RunKeyJobs()
			fail := func(q Query, who string, got any) {
				t.Fatalf("seed %d, step %d: for %+v, %s = %v, but the possible signers are %q", seed, step, q, who, got, m.signers(q))
			}
			for _, r := range agents {
				r.catchUp()
			}
			for _, q := range queries {
				want := m.signers(q)
				signer := agents[0].askNode(q).Domain
				if !slices.Contains(want, signer) && (signer != "" || len(want) > 0) {
					fail(q, "the node's signer", signer)
				}
				for _, r := range agents {
					if got, node := r.ask(q).Domain, r.askNode(q).Domain; got != node {
						fail(q, "the signer of the agent with the token "+r.token, got)
					}
				}
				if q.Tenant == "" {
					continue
				}
				resp := env.MustDo(http.StatusOK, "GET", "/v1/tenants/"+q.Tenant+"/senders/"+q.FromDomain, "")
				if got := servertest.Decode[api.Sender](t, resp).Action; (got == api.ActionSend) != (signer != "") {
					fail(q, "the sender request", got)
				}
				from := servertest.MustName(q.FromDomain)
				mail := state.DMARCIdentifiers{From: from, FromOrgDomain: from.Suffix(2), MailFrom: from}
				if got := env.State().Sending().CheckAlignment(q.Tenant, mail); (got == state.AlignmentOwnFrom) != (signer != "") {
					fail(q, "the check of logins", got)
				}
				if signer != "" && strings.HasPrefix(q.FromDomain, "x.") {
					numSigned++
				}
			}
		}
	}
	if numSigned == 0 {
		t.Error("no wildcard has signed, so the runs show nothing")
	}
}
