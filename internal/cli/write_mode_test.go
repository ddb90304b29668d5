package cli

import (
	"net/http"
	"os"
	"path/filepath"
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
			if out := runWithReads(http.StatusOK, `{}`, "set"); !strings.Contains(out, "authd "+tt.noun+" add "+tt.name) {
				t.Errorf("set of a deleted object printed %q, want it to suggest add", out)
			}
			startAPI(t, fixture)(ExitOK, command("add")...)
			if out := runWithReads(http.StatusNotFound, `{"status":404,"title":"Not Found","code":"not_found"}`, "add"); !strings.Contains(out, "authd "+tt.noun+" set "+tt.name) {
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

func TestPoolSetRejectsOutdatedFile(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	run(ExitOK, "pool", "add", "bulk", "--spf", "ip4:192.0.2.1")
	run(ExitOK, "pool", "add", "other", "--spf", "ip4:192.0.2.9")
	shown := run(ExitOK, "pool", "show", "bulk", "-o", "json")
	edit := func(spf string) string {
		file := filepath.Join(t.TempDir(), "pool.json")
		if err := os.WriteFile(file, []byte(strings.ReplaceAll(shown, "ip4:192.0.2.1", spf)), 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}
	first, second := edit("ip4:192.0.2.2"), edit("ip4:192.0.2.3")
	run(ExitOK, "pool", "set", "bulk", "--file", first)
	if out := run(ExitFailure, "pool", "set", "bulk", "--file", second); !strings.Contains(out, "authd pool show bulk") {
		t.Errorf("set from an outdated file printed %q, want it to suggest show", out)
	}
	if out := run(ExitOK, "pool", "show", "bulk"); !strings.Contains(out, "ip4:192.0.2.2") {
		t.Errorf("authd pool show printed %q, want the first edit", out)
	}
	// The version says nothing about other pools.
	run(ExitOK, "pool", "set", "other", "--file", second)
}

func TestPoolFileDoesNotEraseConcurrentEdit(t *testing.T) {
	fixture := servertest.New(t)
	fixture.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk", `{"spf":["ip4:192.0.2.1"]}`)
	file := filepath.Join(t.TempDir(), "pool.json")
	if err := os.WriteFile(file, []byte(`{"spf":["ip4:192.0.2.2"]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	run := startHandler(t, fixture, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPatch {
			fixture.Do("PATCH", "/v1/pools/bulk", `{"spf":["ip4:192.0.2.3"]}`)
		}
		fixture.Handler.ServeHTTP(w, r)
	}))
	if out := run(ExitFailure, "pool", "set", "bulk", "--file", file); !strings.Contains(out, "has changed") {
		t.Errorf("authd pool set printed %q, want it to report the other edit", out)
	}
}

func TestStorageVersionFlagsExcludeOtherSettings(t *testing.T) {
	run := startAPI(t, servertest.New(t))
	for _, flag := range []string{"--raise-storage-version", "--pin-storage-version", "--unpin-storage-version"} {
		want := "--brand-label has no effect with " + flag
		if out := run(ExitUsage, "settings", "set", flag, "--brand-label", "acme"); !strings.Contains(out, want) {
			t.Errorf("authd settings set printed %q, want %q", out, want)
		}
	}
}
