package keystore

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
)

// A faultyCluster is a real API server that takes changes, and two that the agent asks. Those may lag
// or be stale, and their replies may get lost or be overtaken.
type faultyCluster struct {
	*servertest.Env
	nodes map[string]*servertest.Env // by host

	mu            sync.Mutex // serializes requests, and guards the fields below
	repliesToLose int
	downHost      string // a node that the agent cannot reach, or ""
	beforeReply   func() // called once, before the next reply to a key request arrives
}

func (c *faultyCluster) RoundTrip(r *http.Request) (*http.Response, error) {
	c.mu.Lock()
	if r.URL.Host == c.downHost {
		c.mu.Unlock()
		return nil, agenttest.ErrDown
	}
	if query := r.URL.Query(); query.Has("wait") {
		query.Set("limit", "3") // so that lists take several pages
		r.URL.RawQuery = query.Encode()
	}
	resp, err := c.nodes[r.URL.Host].Handler.InProcessTransport("192.0.2.30").RoundTrip(r)
	if c.repliesToLose > 0 {
		c.repliesToLose--
		resp, err = nil, agenttest.ErrDown
	}
	overtake := c.beforeReply
	c.beforeReply = nil
	c.mu.Unlock()
	if overtake != nil {
		overtake()
	}
	return resp, err
}

// update gives the node at host the current state, or with a lag, lets it keep its own.
func (c *faultyCluster) update(host string, lag time.Duration) {
	n := c.nodes[host]
	n.SetTime(c.Now)
	if n.Lag, n.NodeCondition.NoLeader = lag, lag > 0; lag == 0 {
		n.CurrentState = c.State()
	}
}

// A randomRun is an agent, a cluster, and the random source of what happens to both.
type randomRun struct {
	t        *testing.T
	random   *rand.Rand
	cluster  *faultyCluster
	store    *Store
	dir      string
	keyFile  string
	disk     faultyDisk
	release  int    // of the agent
	token    string // a key of cluster.Tokens
	prefetch bool
	queries  []Query
	domains  []api.Domain
	backup   state.State
	seen     map[string]bool // what the runs have covered
}

func newRandomRun(t *testing.T, seed uint64) *randomRun {
	env := servertest.New(t)
	r := &randomRun{t: t, random: rand.New(rand.NewPCG(testenv.Get(t, 1), seed)), prefetch: seed%4 != 3}
	r.dir, r.keyFile = t.TempDir(), filepath.Join(t.TempDir(), "key")
	env.AddTenantSigners()
	env.Tokens["shared"] = env.AddToken(accounts.AccessToken{Role: accounts.RoleSigner})
	env.Tokens["keyless"] = env.AddToken(accounts.AccessToken{
		Role: accounts.RoleSigner, SignerEnforcesFromDomains: true, RemoteSigningOnly: true,
	})
	env.AddToken(accounts.AccessToken{Role: accounts.RoleSigner, SignerEnforcesFromDomains: true})
	r.token = []string{"signer", "shared", "acme's signer"}[seed%3]
	importedKey := api.ExistingPrivateKey{PrivateKey: api.SecretString(keystest.Pair(0).PKCS8()), Selector: "old"}
	r.domains = []api.Domain{
		env.AddFallbackAddress("default", "mail.notify.example"),
		env.AddDelegatedDomain("house", "sign.house.example"),
		env.AddDelegatedDomain("acme", "send.shop.example"),
		env.AddDelegatedDomain("globex", "news.shop.example"),
		env.AddDomainWithSelectors(api.NewDomain{Tenant: "acme", FromAddress: "both.example", Mode: api.ModeCNAME, Pool: "both"}),
		env.MustImport(api.ImportItem{
			Tenant: "acme", Domain: "send.old.example", Mode: api.ModeDelegated, Pool: "default",
			ExistingKeys: []api.ExistingPrivateKey{importedKey},
		}),
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"cosigning_domain":"sign.house.example"}`)
	env.RunKeyJobs()
	names := []string{"shop.example", "old.example", "unknown.example"}
	for _, d := range r.domains {
		names = append(names, d.Name, "sub."+d.Name)
	}
	for _, name := range names {
		for _, tenant := range []string{"", "acme", "globex", "platform"} {
			r.queries = append(r.queries, Query{tenant, name})
		}
	}
	r.backup = env.State()
	r.cluster = &faultyCluster{Env: env, nodes: map[string]*servertest.Env{"one": env.Clone(t, nil), "two": env.Clone(t, nil)}}
	r.restart()
	return r
}

func pick[T any](r *randomRun, list ...T) T { return list[r.random.IntN(len(list))] }

func (r *randomRun) restart() {
	if r.store != nil {
		r.store.Close()
	}
	config := api.ClientConfig{
		NodeAddresses: []string{"http://one", "http://two"}, Token: r.cluster.Tokens[r.token], Transport: r.cluster,
	}
	r.store = openTestStore(r.t, newTestClient(r.t, config, r.prefetch), Options{
		Dir:      r.dir,
		KeyFile:  r.keyFile,
		openFile: r.disk.openFile,
		Source:   fmt.Sprint(r.token, r.prefetch, r.release),
		Timeout:  agenttest.Timeout,
		Now:      func() time.Time { return r.cluster.Config.Now() },
	})
}

const numChangeKinds = 9

// commitChange makes a random change to d, its tenant or a pool, which the cluster may refuse.
func (r *randomRun) commitChange(d api.Domain) {
	c, path := r.cluster, "/v1/domains/"+d.ID
	var resp servertest.Response
	kind := r.random.IntN(numChangeKinds)
	switch kind {
	case 0:
		resp = c.Do("PATCH", "/v1/tenants/"+d.Tenant, pick(r, `{"suspended":true}`, `{"suspended":false}`, `{"suspended":false}`))
	case 1:
		resp = c.Do("PATCH", "/v1/pools/"+pick(r, "default", "both"), pick(r, `{"cosigning_domain":""}`,
			`{"cosigning_domain":"sign.house.example"}`, `{"tracking":[]}`, `{"tracking":["192.0.2.80"]}`))
	case 2:
		resp = c.Do("DELETE", path, "")
	case 3, 4:
		resp = c.Do("POST", path+"/restore", "")
	case 5:
		resp = c.Do("PUT", path+"/from-domains", `{"from_domains":["`+pick(r, d.Name, "sub."+d.Name, "shop.example")+`"]}`)
	case 6:
		resp = c.Do("PATCH", path, `{"pool":"`+pick(r, "default", "both")+`"}`)
	case 7:
		c.AdvanceTime(2 * time.Hour)
		resp = c.Do("POST", path+"/rotate", "")
	case 8:
		resp = c.Do("POST", "/v1/rotations/emergency", `{"domains":["`+d.ID+`"],"reason":"test"}`)
	}
	if resp.Code < http.StatusBadRequest {
		r.seen[fmt.Sprint("change ", kind)] = true
	}
	c.RunKeyJobs()
}

// change makes a random change, which some nodes may miss.
func (r *randomRun) change(d api.Domain) {
	r.commitChange(d)
	for _, host := range []string{"one", "two"} {
		r.cluster.update(host, pick(r, 0, 0, 0, time.Second, time.Hour))
	}
}

// step lets one random thing happen. The agent's errors are part of the scenario.
func (r *randomRun) step() {
	c, store := r.cluster, r.store
	switch n := r.random.IntN(44); {
	case n < 10:
		r.change(pick(r, r.domains...))
	case n < 20:
		_ = store.readPage(r.t.Context(), 0)
	case n < 24:
		r.ask(pick(r, r.queries...))
	case n < 29:
		d := pick(r, r.domains...)
		c.beforeReply = func() {
			r.change(d)
			for range 5 {
				_ = store.readPage(r.t.Context(), 0)
			}
		}
		<-store.startFetch(pick(r, Query{"", d.Name}, Query{d.Tenant, d.Name}, Query{"", "sub." + d.Name})).stored
	case n < 31:
		store.refetchMarked(r.t.Context())
	case n < 33:
		c.repliesToLose = 1 + r.random.IntN(3)
	case n < 35:
		c.AdvanceTime(pick(r, time.Minute, time.Hour))
	case n < 36:
		store.replica.current().fail(pick(r, errDamaged, agenttest.ErrDown))
	case n < 38:
		r.restart()
	case n < 39:
		r.token, r.prefetch = pick(r, "signer", "shared", "acme's signer", "keyless"), r.random.IntN(4) > 0
		r.restart()
	case n < 42:
		if _, err := os.Stat(filepath.Join(r.dir, currentFile)); err == nil {
			pick(r, listDamages()...).inflict(r.t, r.dir, r.random)
			r.seen["damage"] = true
			r.checkSigning()
		}
	case n < 43:
		r.disk.writeErr = syscall.EROFS
		if g := store.replica.current(); g.isOnDisk && g.failure() == nil {
			refuseWrites(r.t, g)
		}
		if r.random.IntN(2) == 0 {
			r.restart()
		}
		r.seen["a read-only disk"] = true
		r.checkSigning()
	default:
		c.Rebuild(r.t, r.backup)
		c.AddToken(accounts.AccessToken{Role: accounts.RoleAdmin}) // a restore ends the old one
		c.update("one", 0)
		c.update("two", 0)
	}
}

// ask returns the agent's document for q, which is empty if it has no keys.
func (r *randomRun) ask(q Query) (doc api.SigningDocument) {
	set, _, err := r.store.GetWithHosts(r.t.Context(), q)
	if r.store.fetches.Wait(); err != nil || !set.HasKeys() {
		return doc
	}
	text, err := set.SigningJSON()
	if err := cmp.Or(err, json.Unmarshal(text, &doc)); err != nil {
		r.t.Fatal(err)
	}
	return doc
}

// askNode is like ask, for a current node.
func (r *randomRun) askNode(q Query) api.SigningDocument {
	req := httptest.NewRequest("GET", "/v1/dkim/"+q.FromDomain, nil)
	if q.Tenant != "" {
		req.URL.RawQuery = "tenant=" + q.Tenant
	}
	req.Header.Set("Authorization", "Bearer "+r.cluster.Tokens[r.token])
	doc := servertest.Decode[api.VaultSigningReply](r.t, r.cluster.Send(req)).Data
	if doc.Lease = (api.Lease{}); len(doc.Selectors) == 0 {
		return api.SigningDocument{}
	}
	return doc
}

// catchUp follows the feed to its end, for which a current node must answer. Each page that fails
// would cost the agent a second, and the wait for the next one at most four.
func (r *randomRun) catchUp() {
	const maxFailures = 3
	c, replica := r.cluster, r.store.replica
	c.repliesToLose = 0
	for failures := 0; ; {
		cursor := replica.nextCursor(c.Now)
		err := r.store.readPage(r.t.Context(), 0)
		if err == nil && cursor == replica.nextCursor(c.Now) {
			break
		}
		if err != nil {
			if failures++; failures > maxFailures {
				r.t.Fatalf("readPage() = %v", err)
			}
		}
	}
	r.store.refetchMarked(r.t.Context()) // from where it had stopped
	r.store.refetchMarked(r.t.Context())
}

// checkSigning checks that the agent has a current node's keys for a domain once it has caught up,
// whatever the state of its disk.
func (r *randomRun) checkSigning() {
	r.cluster.update("one", 0)
	r.cluster.update("two", 0)
	queries := r.queriesOf(pick(r, r.domains...))
	r.ask(queries[0]) // mail may meet the fault before the feed does
	r.catchUp()
	for _, q := range queries {
		if got, want := r.ask(q), r.askNode(q); !reflect.DeepEqual(got.Selectors, want.Selectors) {
			r.t.Fatalf("token %q: on a bad disk, the keys for %+v are\n%+v, want\n%+v", r.token, q, got, want)
		}
	}
}

func (r *randomRun) queriesOf(d api.Domain) []Query {
	return []Query{{"", d.Name}, {d.Tenant, d.Name}, {"", "sub." + d.Name}}
}

// restartBesideStaleNode cuts node one off. The agent learns of some changes from node two, and restarts,
// after which it asks node one first.
func (r *randomRun) restartBesideStaleNode() {
	c, d := r.cluster, pick(r, r.domains...)
	r.disk = faultyDisk{}
	r.restart()
	r.checkSigning()
	before := map[Query]api.SigningDocument{}
	for _, q := range r.queriesOf(d) {
		before[q] = r.ask(q)
	}
	r.commitChange(d)
	c.Do("PATCH", "/v1/tenants/"+d.Tenant, pick(r, `{"suspended":true}`, `{}`))
	c.AdvanceTime(time.Minute)
	c.update("one", pick(r, 2*time.Second, time.Minute))
	c.update("two", 0)
	c.downHost = "one"
	r.catchUp()

	c.downHost = pick(r, "two", "")
	r.release += r.random.IntN(2) // an upgrade lists the feed again
	r.restart()
	for range 3 {
		for _, q := range r.queriesOf(d) {
			got, want := r.ask(q).Selectors, r.askNode(q).Selectors
			mayDefer := c.downHost != "" && got == nil
			if !mayDefer && !reflect.DeepEqual(got, want) {
				r.t.Fatalf("token %q: beside a stale node, the keys for %+v are\n%+v, want\n%+v", r.token, q, got, want)
			}
			if before[q].Selectors != nil && want == nil {
				r.seen["a dropped key"] = true
			}
		}
		_ = r.store.readPage(r.t.Context(), 0) // it may reject the page
	}
	c.downHost = ""
	c.Do("PATCH", "/v1/tenants/"+d.Tenant, `{"suspended":false}`)
}

// check lets the agent catch up, and compares it with a node. It returns the documents that have keys.
func (r *randomRun) check() (docs []api.SigningDocument) {
	c, store := r.cluster, r.store
	c.AdvanceTime(refreshInterval + time.Second)
	c.update("one", 0)
	c.update("two", 0)
	r.catchUp()
	listed := servertest.Decode[api.SigningChanges](r.t, c.DoAs(r.token, "GET", "/v1/dkim/changes", "")).Items
	for _, q := range r.queries {
		want := r.askNode(q)
		isListed := slices.ContainsFunc(listed, func(i api.FromDomainKeys) bool { return q == Query{i.Tenant, i.From} })
		stored := store.replica.lookup(q)
		if stored.set == nil && r.prefetch && isListed && want.Selectors != nil {
			r.t.Fatalf("token %q: the replica lacks %+v", r.token, q)
		}
		if stored.set != nil && (stored.needsRefetch || !stored.set.hasSameKeys(&KeySet{Doc: want})) {
			r.t.Fatalf("token %q: the replica has %+v for %+v (due: %t), want %+v", r.token, stored.set.Doc, q, stored.needsRefetch, want)
		}
		if stored.set == nil && r.random.IntN(4) > 0 {
			continue
		}
		if got := r.ask(q); !reflect.DeepEqual(got, want) {
			r.t.Fatalf("token %q: the document for %+v is\n%+v, want\n%+v", r.token, q, got, want)
		}
		docs = append(docs, want)
	}
	return docs
}

// Whenever the agent has caught up, each of its documents equals a node's, and it lacks no listed one.
// That holds on a bad disk too. While the file is intact and writable, no stale node revives a key.
func TestReplicaAgreesWithNodesAfterRandomEvents(t *testing.T) {
	numSeeds := uint64(2)
	if testenv.Integration {
		numSeeds = testenv.Size[uint64](12, 500)
	}
	seen := map[string]bool{}
	for seed := range numSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := newRandomRun(t, seed)
			r.seen = seen
			for range 8 {
				for range r.random.IntN(40) {
					r.step()
				}
				if r.random.IntN(2) == 0 {
					r.restartBesideStaleNode()
				}
				for _, doc := range r.check() {
					seen["an imported key"] = seen["an imported key"] || doc.UsesImportedKey
					for _, k := range doc.Selectors {
						seen[k.Algorithm] = true
						seen["a cosigner"] = seen["a cosigner"] || k.Domain != doc.Domain
					}
				}
			}
		})
	}
	wanted := []string{"rsa", "ed25519", "an imported key", "a cosigner", "damage", "a read-only disk", "a dropped key"}
	for kind := range numChangeKinds {
		wanted = append(wanted, fmt.Sprint("change ", kind))
	}
	for _, what := range wanted {
		if !seen[what] {
			t.Errorf("no run has covered %s", what)
		}
	}
}
