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
	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/servertest"
	"authd/internal/fairqueue"
)

// isSemaphoreIdle reports whether the semaphore's whole capacity is available.
func isSemaphoreIdle(sem *fairqueue.Semaphore) bool { return sem.Available() == sem.Limit() }

// A tenant that floods the API, with any number of setup links, must not starve other tenants, and
// its rejected requests must change nothing.
func TestTenantFloodDoesNotStarveOthers(t *testing.T) {
	env := newTestEnv(t)
	// An unproven tenant gets half of what is not reserved for proven tenants and the platform.
	const capacity, tenantQuota = 16, 2
	env.Handler.Routes().AdmissionControl.RequestSlots = fairqueue.NewSemaphore(capacity)
	env.SetDNSVerification(true)
	var links []string
	for i := range tenantQuota + 2 {
		links = append(links, env.AddSetupLink(env.AddDelegatedDomain("acme", fmt.Sprintf("a%d.customer.test", i)).ID))
	}
	otherLink := env.AddSetupLink(env.AddDelegatedDomain("globex", "g.customer.test").ID)
	started := make(chan struct{})
	release := make(chan struct{})
	env.OnPropose = func() {
		select {
		case started <- struct{}{}:
			<-release
		case <-release:
		}
	}
	write := func(secret string) servertest.Response {
		r := httptest.NewRequest("PUT", "/v1/setup/mode", strings.NewReader(`{"mode":"cname"}`))
		if secret == env.Tokens["app"] {
			r = httptest.NewRequest("PATCH", "/v1/tenants/globex", strings.NewReader(`{"name":"Renamed"}`))
		}
		r.Header.Set("Authorization", "Bearer "+secret)
		return env.Send(r)
	}
	var wg sync.WaitGroup
	startWrite := func(secret string) {
		wg.Go(func() {
			if resp := write(secret); resp.Code >= 300 {
				t.Errorf("admitted request = %d %s, want success", resp.Code, resp.Body)
			}
		})
		<-started
	}
	for _, secret := range links[:tenantQuota] {
		startWrite(secret)
	}
	before := env.EncodedState()
	for _, secret := range links[tenantQuota:] {
		resp := write(secret)
		if resp.Code != http.StatusTooManyRequests || resp.Problem.Code != "rate_limited" {
			t.Errorf("request beyond the tenant's quota = %d %s, want 429 rate_limited", resp.Code, resp.Body)
		}
		if resp.Header().Get("Retry-After") == "" {
			t.Errorf("header = %v, want Retry-After", resp.Header())
		}
		if !strings.Contains(resp.Problem.Detail, "this attempt changed nothing") {
			t.Errorf("detail = %q, want it to say that nothing changed", resp.Problem.Detail)
		}
	}
	if !bytes.Equal(before, env.EncodedState()) {
		t.Error("a rejected write changed the state")
	}
	startWrite(otherLink)
	startWrite(env.Tokens["app"])
	if resp := env.Do("GET", "/ready", ""); resp.Code != http.StatusOK {
		t.Errorf("GET /ready during the flood = %d, want 200", resp.Code)
	}
	close(release)
	wg.Wait()
	if resp := write(links[tenantQuota]); resp.Code >= 300 {
		t.Errorf("request after the flood = %d %s, want success", resp.Code, resp.Body)
	}
	text := env.Do("GET", "/metrics", "").Body.String()
	if !strings.Contains(text, `authd_api_limit_rejections_total{reason="concurrent_requests"} 2`) ||
		!strings.Contains(text, `authd_api_limit_rejections_total{reason="write_queue"} 0`) {
		t.Error("metrics do not show 2 rejections for reason requests and 0 for reason queue")
	}
	if admission := env.Handler.Routes().AdmissionControl; admission.RequestSlots.Available() != capacity ||
		!isSemaphoreIdle(admission.BodyBytes) {
		t.Errorf("%d request slots and %d body bytes are free after the flood, want all",
			admission.RequestSlots.Available(), admission.BodyBytes.Available())
	}
}

// The memory for request bodies is limited across all requests, with or without a Content-Length.
func TestBodyBytesInFlightAreLimited(t *testing.T) {
	env := newTestEnv(t)
	env.Handler.Routes().AdmissionControl.BodyBytes = fairqueue.NewSemaphore(4 * api.MaxBodySize)
	started := make(chan struct{})
	release := make(chan struct{})
	env.OnPropose = func() { started <- struct{}{}; <-release }
	post := func(id string, length int64) servertest.Response {
		body := fmt.Sprintf(`{"id":%q,"name":"x"}`, id)
		if length > 0 {
			body += strings.Repeat(" ", int(length)-len(body))
		}
		r := httptest.NewRequest("POST", "/v1/tenants", strings.NewReader(body))
		if length < 0 {
			r.ContentLength = -1
		}
		r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
		return env.Send(r)
	}
	var wg sync.WaitGroup
	for _, length := range []int64{api.MaxBodySize, -1} {
		wg.Go(func() {
			if resp := post(fmt.Sprint("first", length+1), length); resp.Code != http.StatusCreated {
				t.Errorf("admitted request = %d %s, want 201", resp.Code, resp.Body)
			}
		})
		<-started
	}
	if resp := post("refused", api.MaxBodySize); resp.Code != http.StatusTooManyRequests {
		t.Errorf("request beyond the limit = %d %s, want 429", resp.Code, resp.Body)
	}
	if resp := env.Do("GET", "/v1/tenants", ""); resp.Code != http.StatusOK {
		t.Errorf("request without a body = %d, want 200", resp.Code)
	}
	close(release)
	wg.Wait()
	env.OnPropose = nil
	if resp := post("after", api.MaxBodySize); resp.Code != http.StatusCreated {
		t.Errorf("request after the others finished = %d, want 201", resp.Code)
	}
	if !strings.Contains(env.Do("GET", "/metrics",
		"").Body.String(), `authd_api_limit_rejections_total{reason="request_body_bytes"} 1`) {
		t.Error("metrics do not show 1 rejection for reason bodies")
	}
}

// Only a few large bodies are decoded at once. Small bodies do not wait for them.
func TestLargeBodyDecodingIsLimited(t *testing.T) {
	env := newTestEnv(t)
	post := func(id string, size int) servertest.Response {
		body := fmt.Sprintf(`{"id":%q,"name":"x"}`, id)
		r := httptest.NewRequest("POST", "/v1/tenants",
			strings.NewReader(body+strings.Repeat(" ", max(0, size-len(body)))))
		r.Header.Set("Authorization", "Bearer "+env.Tokens["admin"])
		return env.Send(r)
	}
	for range cap(env.Handler.Routes().AdmissionControl.DecodeSlots) {
		// Occupy all decoding slots.
		env.Handler.Routes().AdmissionControl.DecodeSlots <- struct{}{}
	}
	large := make(chan int)
	go func() { large <- post("large", 128<<10).Code }()
	if resp := post("small", 0); resp.Code != http.StatusCreated {
		t.Errorf("small request = %d %s, want 201", resp.Code, resp.Body)
	}
	select {
	case code := <-large:
		t.Errorf("large request finished with %d while all slots were in use, want it to wait", code)
	case <-time.After(20 * time.Millisecond):
	}
	<-env.Handler.Routes().AdmissionControl.DecodeSlots
	if code := <-large; code != http.StatusCreated {
		t.Errorf("large request after a slot was freed = %d, want 201", code)
	}
	n := len(env.Handler.Routes().AdmissionControl.DecodeSlots)
	if n != cap(env.Handler.Routes().AdmissionControl.DecodeSlots)-1 {
		t.Errorf("%d decoding slots are in use, want all but one", n)
	}
}

// Only a few requests may scan all domains or events at once. Requests for a single object do not
// wait for them.
func TestConcurrentScansAreLimited(t *testing.T) {
	env := newTestEnv(t)
	id := env.AddDomain("acme", "send.customer.example", api.ModeCNAME).ID
	scanPaths := []string{"/v1/domains", "/v1/audit", "/v1/audit?domain=" + id}
	for range cap(env.Handler.Routes().AdmissionControl.DecodeSlots) {
		// Occupy all scan slots, of which there are as many as decoding slots.
		err := env.Handler.ScanLimiter().Queue.Acquire(t.Context(), "other", false)
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, path := range scanPaths {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		resp := env.DoContext(ctx, "GET", path, "")
		if resp.Code != http.StatusTooManyRequests || resp.Header().Get("Retry-After") == "" {
			t.Errorf("GET %s with all slots in use = %d, want 429 with Retry-After", path, resp.Code)
		}
		cancel()
	}
	for _, path := range []string{"/v1/domains/" + id, "/v1/pools/default"} {
		if resp := env.Do("GET", path, ""); resp.Code != http.StatusOK {
			t.Errorf("GET %s = %d, want 200", path, resp.Code)
		}
	}
	env.Handler.ScanLimiter().Queue.Release()
	for range 3 {
		// Repeat, to check that each request releases its slot.
		for _, path := range scanPaths {
			if resp := env.Do("GET", path, ""); resp.Code != http.StatusOK {
				t.Errorf("GET %s with a free slot = %d, want 200", path, resp.Code)
			}
		}
	}
	if !strings.Contains(env.Do("GET", "/metrics",
		"").Body.String(), `authd_api_limit_rejections_total{reason="concurrent_lists"} 3`) {
		t.Error("metrics do not show 3 rejections for reason lists")
	}
}

func TestFullWriteQueueIsCounted(t *testing.T) {
	env := newTestEnv(t)
	env.ProposeErr = fmt.Errorf("%w: full", cluster.ErrBusy)
	resp := env.Do("POST", "/v1/tenants", `{"id":"x","name":"X"}`)
	if resp.Code != http.StatusTooManyRequests || resp.Header().Get("Retry-After") == "" {
		t.Errorf("POST with a full write queue = %d %s, want 429 with Retry-After", resp.Code, resp.Body)
	}
	if !strings.Contains(env.Do("GET", "/metrics",
		"").Body.String(), `authd_api_limit_rejections_total{reason="write_queue"} 1`) {
		t.Error("metrics do not show 1 rejection for reason queue")
	}
}

// A body that arrives one byte at a time fails with status 408 at the deadline. The request changes
// nothing and releases its slot.
func TestSlowBodyTimesOut(t *testing.T) {
	env := newTestEnv(t)
	env.Configure(func(c *apiserver.Config) { c.BodyReadTimeout = 300 * time.Millisecond })
	_, addr := servertest.StartServer(t, listen.Config{Handler: env.Handler})
	before := env.EncodedState()
	c := servertest.Dial(t, addr)
	fmt.Fprintf(c, "POST /v1/tenants HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer %s\r\nContent-Type: application/json\r\nContent-Length: 100\r\n\r\n{", env.Tokens["admin"])
	done := make(chan struct{})
	go func() {
		defer close(done)
		for range 90 {
			if _, err := c.Write([]byte(" ")); err != nil {
				return
			}
			time.Sleep(200 * time.Millisecond)
		}
	}()
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatalf("read response: %v, want a 408 response", err)
	}
	text, _ := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusRequestTimeout || resp.Header.Get("Content-Type") != "application/problem+json" {
		t.Errorf("response = %s %s, want 408 with a problem document", resp.Status, text)
	}
	c.Close()
	<-done
	if !bytes.Equal(before, env.EncodedState()) {
		t.Error("the timed-out request changed the state")
	}
	servertest.Eventually(t, "the request's slots to be released", func() bool {
		return isSemaphoreIdle(env.Handler.Routes().AdmissionControl.RequestSlots) &&
			isSemaphoreIdle(env.Handler.Routes().AdmissionControl.BodyBytes)
	})
}
