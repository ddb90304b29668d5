package signing_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"runtime"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/keys"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// TestFeedWithManyDomains reads the whole initial list, which has two From: domains per domain, and
// then follows one change.
func TestFeedWithManyDomains(t *testing.T) {
	domains := testenv.Size(1000, 100_000)
	env := newTestEnv(t)
	addManyDomains(env, domains)
	readPage := func(after string) (page api.SigningChanges, size int) {
		r := env.MustDo(http.StatusOK, "GET", "/v1/dkim/changes?wait=0&limit=10000&after="+after, "")
		if err := json.Unmarshal(r.Body.Bytes(), &page); err != nil {
			t.Fatal(err)
		}
		return page, r.Body.Len()
	}
	heap := func() int64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before, start := heap(), time.Now()
	items := 0
	bytes := 0
	pages := 0
	longest := time.Duration(0)
	after := ""
	for {
		requestStart := time.Now()
		page, size := readPage(after)
		longest = max(longest, time.Since(requestStart))
		items = items + len(page.Items)
		bytes = bytes + size
		pages = pages + 1
		after = page.NextCursor
		if page.FullListComplete {
			break
		}
	}
	elapsed := time.Since(start)
	t.Logf("listed %d From: domains in %s and %d pages (slowest %s); sent %d MB; heap grew by %d KB",
		items, elapsed.Round(time.Millisecond), pages, longest.Round(time.Millisecond), bytes>>20, (heap()-before)>>10)
	if items != 2*domains {
		t.Fatalf("initial list has %d From: domains, want %d", items, 2*domains)
	}
	env.MustDo(http.StatusCreated, "POST", "/v1/domains",
		`{"tenant":"acme","from":"last.example","mode":"delegated"}`)
	requestStart := time.Now()
	page, _ := readPage(after)
	t.Logf("read one further change in %s", time.Since(requestStart).Round(10*time.Microsecond))
	if len(page.Items) != 2 {
		t.Errorf("items after adding a domain = %+v, want 2 items", page.Items)
	}
}

// addManyDomains adds the given number of signing domains, which all share one key.
func addManyDomains(env *testEnv, domains int) {
	env.Helper()
	algorithms := []keys.Algorithm{keys.RSA}
	active, err := env.GenerateKeys(env.Context(), state.ID{}, algorithms, false)
	if err != nil {
		env.Fatal(err)
	}
	const batch = 1000
	for begin := 0; begin < domains; begin += batch {
		var commands []state.Command
		for n := begin; n < min(begin+batch, domains); n++ {
			id := state.ID{0: 0xff, 1: byte(n), 2: byte(n >> 8), 3: byte(n >> 16)} // generated IDs are lower
			registered := fmt.Sprintf("customer-%d.example.", n)
			commands = append(commands, state.AddDomain{
				ID:               id,
				Name:             servertest.MustName("send." + registered),
				RegisteredDomain: servertest.MustName(registered),
				FromNames:        []dnsdata.Name{servertest.MustName(registered)},
				Mode:             zone.ModeDelegated,
				Tenant:           "acme",
				Pool:             "default",
				Keys:             active,
			})
		}
		results, _, err := env.Propose(env.Context(), cluster.Actor{ID: "test"}, commands...)
		if err != nil || results[0].Rejection != nil {
			env.Fatalf("Propose(AddDomain) = %+v, %v, want success", results, err)
		}
	}
}
