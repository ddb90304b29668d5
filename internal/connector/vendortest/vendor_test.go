package vendortest

import (
	"bytes"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"
)

const testMessage = "From: Shop <hello@shop.test>\r\nTo: ann@mail.test\r\nSubject: Hello\r\nMessage-ID: <1@shop.test>\r\n\r\nGood morning!\r\n"

// fakeDNS maps names to the texts or targets of their records.
type fakeDNS map[string][]string

func (d fakeDNS) lookup(name string) ([]string, error) {
	if len(d[name]) == 0 {
		return nil, &net.DNSError{Err: "no such host", Name: name, IsNotFound: true}
	}
	return d[name], nil
}

// A fakeClock advances only when a test tells it to.
type fakeClock struct{ at time.Time }

func newFakeClock() *fakeClock               { return &fakeClock{at: time.Date(2026, 12, 23, 9, 0, 0, 0, time.UTC)} }
func (c *fakeClock) now() time.Time          { return c.at }
func (c *fakeClock) advance(d time.Duration) { c.at = c.at.Add(d) }

// callVendor sends a request to v, and returns the status and the fields of a JSON reply.
func callVendor(t *testing.T, v Vendor, method, path, body string, header ...string) (int, map[string]any) {
	t.Helper()
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	v.ServeHTTP(w, r)
	fields := map[string]any{}
	if w.Header().Get("Content-Type") == "application/json" {
		if err := json.Unmarshal(w.Body.Bytes(), &fields); err != nil {
			t.Fatalf("%s %s: decoding reply: %v in %s", method, path, err, w.Body)
		}
	}
	return w.Code, fields
}

// sendAndVerify sends the test message through v, verifies its signature, and returns the selector.
func sendAndVerify(t *testing.T, v Vendor, domain string, txt LookupFunc) string {
	t.Helper()
	sent, err := v.Send(domain, []byte(testMessage))
	if err != nil {
		t.Fatal(err)
	}
	found, err := dkim.VerifyWithOptions(bytes.NewReader(sent), &dkim.VerifyOptions{LookupTXT: txt})
	if err != nil || len(found) != 1 || found[0].Err != nil || found[0].Domain != domain {
		t.Fatalf("the signature of %s is not valid: %+v, %v\n%s", domain, found, err, sent)
	}
	header := strings.ReplaceAll(strings.ReplaceAll(string(sent), "\r\n ", ""), " ", "")
	_, after, _ := strings.Cut(header, ";s=")
	selector, _, _ := strings.Cut(after, ";")
	return selector
}

func TestFaultInjection(t *testing.T) {
	p := NewPostmark("secret", fakeDNS{}.lookup, fakeDNS{}.lookup)
	server := httptest.NewServer(p)
	defer server.Close()
	add := func(name string) (int, error) {
		r, err := http.NewRequest("POST", server.URL+"/domains", strings.NewReader(`{"Name":"`+name+`"}`))
		if err != nil {
			t.Fatal(err)
		}
		for name, value := range postmarkHeader {
			r.Header.Set(name, value)
		}
		reply, err := (&http.Client{Timeout: 300 * time.Millisecond}).Do(r)
		if err != nil {
			return 0, err
		}
		defer reply.Body.Close()
		_, _ = io.Copy(io.Discard, reply.Body)
		return reply.StatusCode, nil
	}
	for _, tt := range []struct {
		name   string
		faults Faults
		status int // 0 if no reply is expected
		added  bool
	}{
		{"fine", Faults{}, 200, true},
		{"slow", Faults{ReplyDelay: time.Minute}, 0, true},
		{"busy", Faults{RateLimited: true}, 429, false},
		{"down", Faults{Down: true}, 500, false},
		{"cut", Faults{DropRequest: true}, 0, false},
		{"lost", Faults{DropReply: true}, 0, true},
		{"closed", Faults{AccountClosed: true}, 401, false},
	} {
		before := len(p.Calls())
		p.SetFaults(tt.faults)
		status, err := add(tt.name + ".test")
		if status != tt.status || (err != nil) != (tt.status == 0) {
			t.Errorf("%s: status %d, %v; want %d", tt.name, status, err, tt.status)
		}
		p.mu.Lock()
		added := p.findDomain(tt.name+".test") != nil
		p.mu.Unlock()
		if added != tt.added {
			t.Errorf("%s: domain added = %t, want %t", tt.name, added, tt.added)
		}
		if got := p.Calls()[before:]; len(got) != 1 || got[0].Method != "POST" || got[0].Path != "/domains" {
			t.Errorf("%s: recorded calls = %v, want one POST /domains", tt.name, got)
		}
	}
}

func TestResolverCachesMissingRecords(t *testing.T) {
	clk, fails := newFakeClock(), true
	dns := fakeDNS{}
	s := newService()
	s.Now = clk.now
	lookup := func(name string) ([]string, error) {
		if fails {
			return nil, &net.DNSError{Err: "timeout", IsTimeout: true}
		}
		return dns.lookup(name)
	}
	found := func() bool { return len(s.resolve(lookup, "TXT", "a.test")) > 0 }
	if found() {
		t.Error("resolve found a record during a DNS timeout, want none")
	}
	fails = false
	if found() {
		t.Error("resolve found a record before it was published, want none")
	}
	dns["a.test"] = []string{"hello"}
	if found() {
		t.Error("resolve found the new record at once, want its absence to be cached")
	}
	clk.advance(time.Minute)
	if !found() {
		t.Error("resolve found no record after a minute, want the cached absence to expire")
	}
}
