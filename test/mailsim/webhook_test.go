package mailsim

import (
	"cmp"
	"context"
	cryptorand "crypto/rand"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/apiserver"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
	"authd/internal/leader/webhook"
	"authd/internal/testenv"
	"authd/keys/keystest"
	"authd/state"
	"authd/state/accounts"
)

// A copiedObject is what an application keeps of a domain or a tenant.
type copiedObject struct {
	version string
	summary string // empty if the object is gone
}

const suspended = "suspended"

func isBlocked(summary string) bool { return summary == "" || summary == suspended }

func summarizeDomain(d *api.Domain) string {
	if d == nil {
		return ""
	}
	return fmt.Sprint(d.Tenant, d.State, d.Status, d.CanSend, d.NeedsRepair, d.FromDomains)
}

func summarizeTenant(t *api.Tenant) string {
	switch {
	case t == nil:
		return ""
	case t.Suspended:
		return suspended
	}
	return "active"
}

// A guideReceiver follows "Keep a copy of the state" in docs/how-to/webhooks.md to the letter.
type guideReceiver struct {
	// readPages calls visit with the summaries on each page of both lists, by ID.
	readPages func(visit func(version string, items map[string]string))

	mu      sync.Mutex // guards the fields below
	floor   string     // the guide's minimum version
	objects map[string]copiedObject
	// unblocked has, for each object that has ceased to be gone or suspended, the version in which it was.
	unblocked map[string]string
}

// store does steps 1 to 3, and reports whether the version is acceptable.
func (r *guideReceiver) store(version string, items map[string]string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if version < r.floor {
		return false
	}
	for id, summary := range items {
		old, isKnown := r.objects[id]
		if id == "" || old.version > version {
			continue
		}
		if isKnown && isBlocked(old.summary) && !isBlocked(summary) {
			r.unblocked[id] = old.version
		}
		r.objects[id] = copiedObject{version, summary}
	}
	return true
}

// handle reports whether the receiver accepts m.
func (r *guideReceiver) handle(m api.WebhookMessage) bool {
	data := m.Data
	ok := r.store(data.Version, map[string]string{
		data.DomainID: summarizeDomain(data.Domain),
		data.Tenant:   summarizeTenant(data.CurrentTenant),
	})
	if !ok || m.Type != api.EventsMissed {
		return ok
	}
	r.mu.Lock()
	r.floor = max(r.floor, data.Version)
	r.mu.Unlock()
	var newest string
	r.readPages(func(version string, items map[string]string) {
		ok = ok && r.store(version, items)
		newest = max(newest, version)
	})
	if !ok {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, o := range r.objects {
		if o.version < data.Version {
			r.objects[id] = copiedObject{version: data.Version}
		}
	}
	r.floor = max(r.floor, newest)
	return true
}

// readPages lists all domains and tenants, and asks next for the node that serves each page.
func readPages(next func() *servertest.Env, visit func(version string, items map[string]string)) {
	for _, path := range []string{"/v1/domains", "/v1/tenants"} {
		for cursor, hasMore := "", true; hasMore; hasMore = cursor != "" {
			e := next()
			resp := e.DoAs("app", "GET", path+"?limit=4&cursor="+cursor, "")
			items := map[string]string{}
			if path == "/v1/domains" {
				page := servertest.Decode[api.DomainList](e, resp)
				for _, d := range page.Items {
					items[d.ID] = summarizeDomain(&d)
				}
				visit(page.Version, items)
				cursor = page.NextCursor
				continue
			}
			page := servertest.Decode[api.TenantList](e, resp)
			for _, t := range page.Items {
				items[t.ID] = summarizeTenant(&t)
			}
			visit(page.Version, items)
			cursor = page.NextCursor
		}
	}
}

// Messages are refused, delayed and repeated at random, nodes lag, leaders change, and the cluster
// is restored, recovered and rebuilt. The receiver must never revive a domain or undo a suspension
// on its own, and must end with the state that the API has.
func TestReceiverThatFollowsGuideKeepsExactCopy(t *testing.T) {
	runs := 5
	if !testenv.Integration {
		runs = 1
	}
	for i := range runs {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { simulateReceiver(t, testenv.Get(t, 1), uint64(i)) })
		})
	}
}

func simulateReceiver(t *testing.T, seed, run uint64) {
	time.Sleep(time.Until(time.Unix(servertest.StartTime, 0)))
	t.Cleanup(func() { time.Sleep(time.Hour) }) // lets the API server's background work end
	e := servertest.New(t)
	node := &simNode{LocalNode: e.LocalNode, lacksQuorum: new(atomic.Bool), changed: make(chan struct{})}
	e.Configure(func(c *apiserver.Config) { c.LocalNode, c.Keyring, c.Now = node, node, time.Now })
	hook := servertest.Decode[api.CreatedWebhook](e,
		e.MustDo(http.StatusCreated, "POST", "/v1/webhooks", `{"url":"https://hooks.example/"}`)).Webhook
	lagging := e.Clone(t, keystest.NewSource())

	var mu sync.Mutex // guards the variables below
	network := rand.New(rand.NewPCG(seed, 2*run))
	isCalm := false
	step := 1
	firstSeen := map[string]int{}  // by version, the first step in which a node served it
	lastUsable := map[string]int{} // by ID, the last step in which the object was not blocked
	draw := func(n int) int {
		mu.Lock()
		defer mu.Unlock()
		if isCalm {
			return 0
		}
		return network.IntN(n)
	}
	delay := func(limit int) { time.Sleep(time.Duration(draw(limit)) * time.Second) }
	see := func(version string) {
		mu.Lock()
		defer mu.Unlock()
		firstSeen[version] = cmp.Or(firstSeen[version], step)
	}

	receiver := &guideReceiver{objects: map[string]copiedObject{}, unblocked: map[string]string{}}
	receiver.readPages = func(visit func(string, map[string]string)) {
		readPages(func() *servertest.Env {
			if draw(5) == 1 {
				return lagging
			}
			return e
		}, func(version string, items map[string]string) {
			see(version)
			delay(4)
			visit(version, items)
		})
	}
	checkUnblocked := func() {
		receiver.mu.Lock()
		defer receiver.mu.Unlock()
		mu.Lock()
		defer mu.Unlock()
		for id, version := range receiver.unblocked {
			if lastUsable[id] < firstSeen[version] {
				t.Errorf("step %d: the receiver unblocked %s, which was last usable in step %d", step, id, lastUsable[id])
			}
		}
		clear(receiver.unblocked)
	}
	deliver := func(ctx context.Context, d webhook.Delivery) webhook.Result {
		m := e.Config.Webhooks.Message(d)
		see(m.Data.Version)
		if draw(3) == 1 { // a copy arrives much later
			go func() {
				delay(300)
				receiver.handle(m)
			}()
		}
		if draw(3) == 1 {
			return webhook.Result{Status: http.StatusNotFound}
		}
		delay(10)
		if !receiver.handle(m) {
			return webhook.Result{Status: http.StatusServiceUnavailable}
		}
		return webhook.Result{Status: http.StatusNoContent}
	}
	lead := func() (stop func()) {
		l := leader.New(leader.Config{
			Node: node, Serving: node, Keyring: node, KEKs: e.KEKs,
			Webhooks: webhook.Config{Deliver: deliver},
			Logger:   slog.New(slog.DiscardHandler), Now: time.Now, Random: cryptorand.Reader,
		})
		return (&simEnv{Env: e}).start(l.Lead)
	}
	setState := func(r *servertest.LocalNode, st state.State) {
		r.Mutex.Lock()
		defer r.Mutex.Unlock()
		r.CurrentState = st
	}
	truth := func() map[string]string {
		all := map[string]string{}
		readPages(func() *servertest.Env { return e }, func(_ string, items map[string]string) { maps.Copy(all, items) })
		return all
	}
	setCalm := func(calm bool) {
		mu.Lock()
		defer mu.Unlock()
		isCalm = calm
	}
	settleAndCompare := func() {
		synctest.Sleep(2 * time.Minute)
		setCalm(true)
		defer setCalm(false)
		synctest.Sleep(12 * time.Minute) // the longest delay, and then the longest backoff
		want := truth()
		receiver.mu.Lock()
		defer receiver.mu.Unlock()
		for id, summary := range want {
			// A tenant has no event until it changes.
			if o, isKnown := receiver.objects[id]; o.summary != summary && (isKnown || summary != "active") {
				t.Errorf("the receiver has %q for %s, but the API has %q", o.summary, id, summary)
			}
		}
		for id, o := range receiver.objects {
			if o.summary != "" && want[id] == "" {
				t.Errorf("the receiver has %q for %s, which is gone", o.summary, id)
			}
		}
	}

	random := rand.New(rand.NewPCG(seed, 2*run+1))
	backup, survivor := e.State(), e.State()
	see(lagging.State().Version())
	stop := lead()
	current := truth()
	for i := 1; i <= 100; i++ {
		mu.Lock()
		step = i
		mu.Unlock()
		tenant := []string{"acme", "globex"}[random.IntN(2)]
		domains := slices.DeleteFunc(slices.Sorted(maps.Keys(current)), func(id string) bool {
			return len(id) != state.IDTextLength
		})
		domain := "/v1/domains/" + append(domains, "none")[random.IntN(len(domains)+1)]
		// The API may refuse a request, for example because the tenant is suspended.
		switch action := random.IntN(20); action {
		case 0, 1, 2, 3:
			e.Do("POST", "/v1/domains", fmt.Sprintf(`{"tenant":%q,"from":"c%d.example"}`, tenant, i))
		case 4, 5:
			e.Do("POST", domain+"/purge?reason=left", "")
		case 6:
			e.Do("DELETE", domain, "")
		case 7:
			e.Do("POST", domain+"/restore", "")
		case 8, 9, 10, 11, 12:
			e.MustDo(http.StatusOK, "PATCH", "/v1/tenants/"+tenant, fmt.Sprintf(`{"suspended":%t}`, action < 10))
		case 13:
			backup = e.State()
		case 14, 15:
			survivor = e.State()
			setState(lagging.LocalNode, survivor)
			see(survivor.Version())
		default:
			stop()
			switch action {
			case 16, 17:
				st, err := backup.ForNewCluster(time.Now().Unix(), backup.StorageVersion())
				must(t, err)
				for token := range backup.Accounts().Tokens() {
					if token.Role == accounts.RoleAdmin { // The restore has ended it.
						add := accounts.AddAccessToken{Token: *token}
						st, _, _ = st.Apply(st.Index()+1, []state.Entry{{At: st.Time(), Command: add}})
					}
				}
				setState(e.LocalNode, st)
				e.MustDo(http.StatusOK, "POST", "/v1/webhooks/"+hook.ID+"/replay", "")
			case 18:
				setState(e.LocalNode, survivor.WithNextEpoch(time.Now().Unix()))
			}
			survivor = e.State()
			stop = lead()
		}
		current = truth()
		mu.Lock()
		for id, summary := range current {
			if !isBlocked(summary) {
				lastUsable[id] = i + 1 // until the next step's change
			}
		}
		mu.Unlock()
		synctest.Sleep(time.Duration(1+random.IntN(20)) * time.Second)
		if i%10 == 0 {
			settleAndCompare()
		}
		checkUnblocked()
	}
	if len(lastUsable) < 3 {
		t.Errorf("only %d tenants and domains were ever usable; fix the simulation", len(lastUsable))
	}
}
