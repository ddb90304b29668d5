package apiserver_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/cluster/fairqueue"
	"authd/cluster/state/accounts"
	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/servertest"
)

// free says whether nobody has a place in a room.
func free(r *fairqueue.Semaphore) bool { return r.Available() == r.Limit() }

// One tenant's flood, through as many tokens as it has, neither starves another nor
// changes anything where it is refused.
func TestOneTenantsFloodLeavesRoomForAnother(t *testing.T) {
	h := newHouse(t)
	const room, half = 16, 2 // of what is left for those who proved a domain, and for the platform
	h.Handler.Routes().AdmissionControl.Requests = fairqueue.NewSemaphore(room)
	second := h.AddToken(accounts.AccessToken{Scope: "tenant:acme", Note: "another"})
	h.AddToken(accounts.AccessToken{Scope: "tenant:acme"})
	held, release := make(chan struct{}), make(chan struct{})
	h.OnPropose = func() { held <- struct{}{}; <-release }
	add := func(secret, tenant, domain string) servertest.Response {
		r := httptest.NewRequest("POST", "/v1/domains", strings.NewReader(fmt.Sprintf(`{"tenant":%q,"domain":%q,"mode":"cname","pool":"default"}`, tenant, domain)))
		r.Header.Set("Authorization", "Bearer "+secret)
		return h.Send(r)
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	codes := map[int]int{}
	claim := func(secret, tenant, domain string) {
		wg.Go(func() {
			a := add(secret, tenant, domain)
			mu.Lock()
			defer mu.Unlock()
			codes[a.Code]++
		})
		<-held
	}
	for i := range half {
		secret := h.Tokens["tenant:acme"]
		if i%2 == 1 {
			secret = second
		}
		claim(secret, "acme", fmt.Sprintf("a%d.customer.test", i))
	}
	before := h.Snapshot()
	for _, secret := range []string{h.Tokens["tenant:acme"], second} {
		a := add(secret, "acme", "refused.customer.test")
		if a.Code != http.StatusTooManyRequests || a.Problem.Code != "too_many" || a.Header().Get("Retry-After") == "" || !strings.Contains(a.Problem.Detail, "this attempt changed nothing") {
			t.Errorf("%d %s", a.Code, a.Body)
		}
	}
	if !bytes.Equal(before, h.Snapshot()) {
		t.Error("a refused write changed something")
	}
	claim(h.Tokens["tenant:globex"], "globex", "g.customer.test")
	claim(h.Tokens["admin"], "globex", "h.customer.test")
	if a := h.Do("GET", "/ready", ""); a.Code != http.StatusOK {
		t.Errorf("/ready in a flood: %d", a.Code)
	}
	close(release)
	h.OnPropose = nil
	wg.Wait()
	if codes[http.StatusCreated] != half+2 {
		t.Errorf("those let in ended as %v", codes)
	}
	if a := add(second, "acme", "later.customer.test"); a.Code != http.StatusCreated {
		t.Errorf("afterwards: %d %s", a.Code, a.Body)
	}
	if text := h.Do("GET", "/metrics", "").Body.String(); !strings.Contains(text, `authd_api_refused_total{reason="requests"} 2`) || !strings.Contains(text, `authd_api_refused_total{reason="queue"} 0`) {
		t.Error("the metrics do not count it")
	}
	if r := h.Handler.Routes().AdmissionControl; r.Requests.Available() != room || !free(r.Bodies) {
		t.Errorf("places were not given back: %d requests and %d bytes are free", r.Requests.Available(), r.Bodies.Available())
	}
}

// What bodies hold in memory is bounded over all requests, whether they say their
// length or not.
func TestBodiesHeldAtOnceAreBounded(t *testing.T) {
	h := newHouse(t)
	h.Handler.Routes().AdmissionControl.Bodies = fairqueue.NewSemaphore(4 * api.MaxBodySize)
	held, release := make(chan struct{}), make(chan struct{})
	h.OnPropose = func() { held <- struct{}{}; <-release }
	post := func(id string, length int64) servertest.Response {
		body := fmt.Sprintf(`{"id":%q,"name":"x"}`, id)
		if length > 0 {
			body += strings.Repeat(" ", int(length)-len(body))
		}
		r := httptest.NewRequest("POST", "/v1/tenants", strings.NewReader(body))
		if length < 0 {
			r.ContentLength = -1
		}
		r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
		return h.Send(r)
	}
	var wg sync.WaitGroup
	for _, length := range []int64{api.MaxBodySize, -1} {
		wg.Go(func() {
			if a := post(fmt.Sprint("first", length+1), length); a.Code != http.StatusCreated {
				t.Errorf("%d %s", a.Code, a.Body)
			}
		})
		<-held
	}
	if a := post("refused", api.MaxBodySize); a.Code != http.StatusTooManyRequests {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if a := h.Do("GET", "/v1/tenants", ""); a.Code != http.StatusOK {
		t.Errorf("what has no body: %d", a.Code)
	}
	close(release)
	wg.Wait()
	h.OnPropose = nil
	if a := post("after", api.MaxBodySize); a.Code != http.StatusCreated {
		t.Errorf("afterwards: %d", a.Code)
	}
	if !strings.Contains(h.Do("GET", "/metrics", "").Body.String(), `authd_api_refused_total{reason="bodies"} 1`) {
		t.Error("the metrics do not count it")
	}
}

// Large bodies are decoded in turns, small ones wait for none of them.
func TestLargeBodiesTakeTurns(t *testing.T) {
	h := newHouse(t)
	post := func(id string, size int) servertest.Response {
		body := fmt.Sprintf(`{"id":%q,"name":"x"}`, id)
		r := httptest.NewRequest("POST", "/v1/tenants", strings.NewReader(body+strings.Repeat(" ", max(0, size-len(body)))))
		r.Header.Set("Authorization", "Bearer "+h.Tokens["admin"])
		return h.Send(r)
	}
	for range cap(h.Handler.Routes().AdmissionControl.Decoding) { // as if as many were decoded
		h.Handler.Routes().AdmissionControl.Decoding <- struct{}{}
	}
	large := make(chan int)
	go func() { large <- post("large", 128<<10).Code }()
	if a := post("small", 0); a.Code != http.StatusCreated {
		t.Errorf("a small one: %d %s", a.Code, a.Body)
	}
	select {
	case code := <-large:
		t.Errorf("%d out of turn", code)
	case <-time.After(20 * time.Millisecond):
	}
	<-h.Handler.Routes().AdmissionControl.Decoding
	if code := <-large; code != http.StatusCreated {
		t.Errorf("in its turn: %d", code)
	}
	if n := len(h.Handler.Routes().AdmissionControl.Decoding); n != cap(h.Handler.Routes().AdmissionControl.Decoding)-1 {
		t.Errorf("%d places are taken", n)
	}
}

// Lists that look at all there is take turns; what looks at one thing waits for none.
func TestLongListsTakeTurns(t *testing.T) {
	h := newHouse(t)
	token := h.AddDomain("acme", "send.customer.example", "cname").ID
	h.MustDo(http.StatusOK, "PATCH", "/v1/pools/dedicated", `{"tenants":["acme"]}`)
	long := []string{"/v1/domains", "/v1/audit", "/v1/domains/" + token + "/timeline", "/v1/pools/dedicated"}
	for range cap(h.Handler.Routes().AdmissionControl.Decoding) { // as if as many were looked at
		if err := h.Handler.Walks().Queue.Acquire(t.Context(), fairqueue.Flow{Bucket: "other"}, false); err != nil {
			t.Fatal(err)
		}
	}
	for _, path := range long {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		if a := h.DoContext(ctx, "GET", path, ""); a.Code != http.StatusTooManyRequests || a.Header().Get("Retry-After") == "" {
			t.Errorf("%s out of turn: %d", path, a.Code)
		}
		cancel()
	}
	for _, path := range []string{"/v1/domains/" + token, "/v1/pools/default"} {
		if a := h.Do("GET", path, ""); a.Code != http.StatusOK {
			t.Errorf("%s: %d", path, a.Code)
		}
	}
	h.Handler.Walks().Queue.Release()
	for range 3 { // each gives its place back
		for _, path := range long {
			if a := h.Do("GET", path, ""); a.Code != http.StatusOK {
				t.Errorf("%s in its turn: %d", path, a.Code)
			}
		}
	}
	if !strings.Contains(h.Do("GET", "/metrics", "").Body.String(), `authd_api_refused_total{reason="lists"} 4`) {
		t.Error("the metrics do not count it")
	}
}

func TestAFullQueueIsCounted(t *testing.T) {
	h := newHouse(t)
	h.ProposeErr = fmt.Errorf("%w: full", cluster.ErrBusy)
	if a := h.Do("POST", "/v1/tenants", `{"id":"x","name":"X"}`); a.Code != http.StatusTooManyRequests || a.Header().Get("Retry-After") == "" {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if !strings.Contains(h.Do("GET", "/metrics", "").Body.String(), `authd_api_refused_total{reason="queue"} 1`) {
		t.Error("the metrics do not count it")
	}
}

// A body that comes a byte at a time ends with the deadline, tells so, and
// changes nothing; its place is free again.
func TestASlowBodyIsCut(t *testing.T) {
	h := newHouse(t)
	config := h.Config
	config.BodyReadTimeout = 300 * time.Millisecond
	handler, err := apiserver.New(config)
	if err != nil {
		t.Fatal(err)
	}
	_, addr := servertest.StartServer(t, listen.Config{Handler: handler})
	before := h.Snapshot()
	c := servertest.Dial(t, addr)
	fmt.Fprintf(c, "POST /v1/tenants HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer %s\r\nContent-Type: application/json\r\nContent-Length: 100\r\n\r\n{", h.Tokens["admin"])
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := 0; i < 90; i++ {
			if _, err := c.Write([]byte(" ")); err != nil {
				return
			}
			time.Sleep(200 * time.Millisecond)
		}
	}()
	reply, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatalf("not cut: %v", err)
	}
	text, _ := io.ReadAll(reply.Body)
	if reply.StatusCode != http.StatusRequestTimeout || reply.Header.Get("Content-Type") != "application/problem+json" {
		t.Errorf("%s %s", reply.Status, text)
	}
	c.Close()
	<-done
	if !bytes.Equal(before, h.Snapshot()) {
		t.Error("something changed")
	}
	servertest.Eventually(t, "its place", func() bool {
		return free(handler.Routes().AdmissionControl.Requests) && free(handler.Routes().AdmissionControl.Bodies)
	})
}
