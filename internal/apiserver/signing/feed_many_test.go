package signing_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"runtime"
	"strconv"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/state"
	"authd/internal/apiserver/servertest"
	"authd/keys"
	"authd/zone"
)

// TestTheFeedOfManyDomains reads the whole list of From: domains, two for each domain, and then follows one change.
// AUTHD_FEED=1000000 does it with two million. What it logs is in bench/RESULTS.md.
func TestTheFeedOfManyDomains(t *testing.T) {
	domains := 1000
	if text := os.Getenv("AUTHD_FEED"); text != "" {
		var err error
		if domains, err = strconv.Atoi(text); err != nil {
			t.Fatal(err)
		}
	}
	h := newHouse(t)
	fill(h, domains)
	ask := func(after string) (part api.SigningChanges, size int) {
		r := h.MustDo(http.StatusOK, "GET", "/v1/dkim/changes?wait=0&limit=10000&after="+after, "")
		if err := json.Unmarshal(r.Body.Bytes(), &part); err != nil {
			t.Fatal(err)
		}
		return part, r.Body.Len()
	}
	heap := func() int64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	before, began := heap(), time.Now()
	items, bytes, parts, longest, after := 0, 0, 0, time.Duration(0), ""
	for {
		asked := time.Now()
		part, size := ask(after)
		longest = max(longest, time.Since(asked))
		items, bytes, parts, after = items+len(part.Items), bytes+size, parts+1, part.Next
		if part.Complete {
			break
		}
	}
	took := time.Since(began)
	t.Logf("%d From: domains in %s and %d parts, the longest %s; %d MB sent; %d KB more on the heap afterwards",
		items, took.Round(time.Millisecond), parts, longest.Round(time.Millisecond), bytes>>20, (heap()-before)>>10)
	if items != 2*domains {
		t.Fatalf("%d From: domains, want %d", items, 2*domains)
	}
	h.MustDo(http.StatusCreated, "POST", "/v1/domains", `{"tenant":"acme","domain":"send.last.example","mode":"delegated"}`)
	asked := time.Now()
	part, _ := ask(after)
	t.Logf("one change after that: %s", time.Since(asked).Round(10*time.Microsecond))
	if len(part.Items) != 2 {
		t.Errorf("a new domain is told with %+v", part.Items)
	}
}

// fill adds many domains that sign, all with one key.
func fill(h *house, domains int) {
	h.Helper()
	active, _, err := h.GenerateInitialKeys(h.Context(), fairqueue.Flow{Bucket: "acme"}, state.ID{}, keys.UniqueSelectors, []keys.Algorithm{keys.RSA2048})
	if err != nil {
		h.Fatal(err)
	}
	const batch = 1000
	for begin := 0; begin < domains; begin += batch {
		var commands []state.Command
		for n := begin; n < min(begin+batch, domains); n++ {
			id := state.ID{0: 0xff, 1: byte(n), 2: byte(n >> 8), 3: byte(n >> 16)} // others are drawn below
			registered := fmt.Sprintf("customer-%d.example.", n)
			commands = append(commands, state.AddDomain{ID: id, Name: servertest.MustName("send." + registered), RegisteredDomain: servertest.MustName(registered), Mode: zone.ModeDelegated, Tenant: "acme", Pool: "default", Active: active})
		}
		results, _, err := h.Propose(h.Context(), cluster.Actor{ID: "test"}, commands...)
		if err != nil || results[0].Rejection != nil {
			h.Fatal(err, results[0].Rejection)
		}
	}
}
