package cli

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"authd/internal/apiserver/servertest"
)

// Another client may add or delete an object between the command's read and its write. Here every
// read before the write returns the outdated answer, so only a precondition can catch the conflict.
func TestAddAndSetDetectConcurrentChange(t *testing.T) {
	for _, tt := range []struct {
		noun, name string
		args       []string
	}{
		{"pool", "raced", []string{"--spf", "ip4:192.0.2.1"}},
		{"zone", "raced.test", nil},
		{"nameserver", "ns9", []string{"192.0.2.99", "--force"}},
		{"nameserver", "raced", []string{"192.0.2.99"}},
	} {
		t.Run(tt.noun+" "+tt.name, func(t *testing.T) {
			fixture := servertest.New(t)
			command := func(verb string) []string { return append([]string{tt.noun, verb, tt.name}, tt.args...) }
			// runWithReads runs a command, and answers its reads with the given status and body.
			runWithReads := func(status int, body, verb string) string {
				var wrote atomic.Bool
				return startHandler(t, fixture, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if r.Method != http.MethodGet || wrote.Load() {
						wrote.Store(true)
						fixture.Handler.ServeHTTP(w, r)
						return
					}
					w.Header().Set("Content-Type", "application/problem+json")
					w.Header().Set("ETag", `"0000000000000001"`)
					w.WriteHeader(status)
					w.Write([]byte(body))
				}))(ExitFailure, command(verb)...)
			}
			out := runWithReads(http.StatusOK, `{}`, "set")
			if !strings.Contains(out, "authd "+tt.noun+" add "+tt.name) {
				t.Errorf("set of a deleted object printed %q, want it to suggest add", out)
			}
			startAPI(t, fixture)(ExitOK, command("add")...)
			if out := runWithReads(http.StatusNotFound, `{"status":404,"title":"Not Found","code":"not_found"}`,
				"add"); !strings.Contains(out, "authd "+tt.noun+" set "+tt.name) {
				t.Errorf("add of an existing object printed %q, want it to suggest set", out)
			}
		})
	}
}

func TestZoneSetKeepsContact(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	run(ExitOK, "zone", "add", "extra.test", "--contact", "dns@acme.example")
	run(ExitOK, "zone", "set", "extra.test")
	if out := run(ExitOK, "zone", "list"); !strings.Contains(out, "acme.example") {
		t.Errorf("authd zone list printed %q, want the contact at acme.example", out)
	}
}

func TestEmptyFlagClearsSetting(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	run(ExitOK, "pool", "add", "bulk")
	run(ExitOK, "nameserver", "add", "copy", "203.0.113.53")
	for _, tt := range []struct{ noun, name, flag, value string }{
		{"pool", "bulk", "--spf", "ip4:192.0.2.1"},
		{"pool", "bulk", "--mx", "20 mx.example"},
		{"pool", "bulk", "--tracking", "2001:db8::80"},
		{"pool", "bulk", "--tracking", "edge.example"},
		{"pool", "bulk", "--caa", "ca.example; validationmethods=dns-01,http-01"},
		{"pool", "bulk", "--reply-host", "replies.example"},
		{"nameserver", "copy", "--notify-addresses", "203.0.113.99"},
	} {
		for i, flags := range [][]string{{tt.flag, tt.value}, nil, {tt.flag, ""}} {
			run(ExitOK, append([]string{tt.noun, "set", tt.name}, flags...)...)
			out := run(ExitOK, tt.noun, "show", tt.name)
			if got, want := strings.Contains(out, tt.value), i < 2; got != want {
				t.Errorf("after set %q, show contains %q = %t, want %t:\n%s", flags, tt.value, got, want, out)
			}
		}
	}
}
