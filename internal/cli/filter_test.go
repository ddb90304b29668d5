package cli

import (
	"bytes"
	"maps"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// The test enumerates the flags that select something, so it covers new ones automatically.
func TestMistypedFilterIsRefused(t *testing.T) {
	e := servertest.New(t)
	run := startAPI(t, e)
	tested := 0
	for _, c := range NewCommandParser(t.Context()).Model.Leaves(false) {
		selectsDomains := len(c.Positional) == 1 && c.Positional[0].Name == "domain" && !c.Positional[0].Required
		if c.Name != "list" && !selectsDomains {
			continue
		}
		for _, f := range c.Flags {
			if !acceptsAnyString(f.Value) || f.Name == "reason" {
				continue
			}
			status := ExitFailure
			if f.Name == "type" || f.Name == "selector" {
				status = ExitUsage
			}
			run(status, append(requiredArgs(t, c, f), "--"+f.Name+"=typo")...)
			tested++
		}
	}
	if tested < 15 {
		t.Errorf("tested %d filters, want at least 15", tested)
	}
}

// requiredArgs returns a command line with all that c requires, except for one flag.
func requiredArgs(t *testing.T, c *kong.Node, except *kong.Flag) []string {
	args := strings.Fields(c.Path())
	for _, p := range c.Positional {
		if p.Required {
			args = append(args, sampleValue(t, p))
		}
	}
	for _, f := range c.Flags {
		if f.Required && f != except {
			args = append(args, "--"+f.Name+"="+sampleValue(t, f.Value))
		}
	}
	return args
}

// For every flag, a value must reach the command, or be refused.
func TestNoFlagValueIsLost(t *testing.T) {
	parser := NewCommandParser(t.Context())
	for _, c := range parser.Model.Leaves(false) {
		for _, f := range c.Flags {
			isText := acceptsAnyString(f.Value)
			if !isText && !f.Target.CanInt() && !f.Target.CanUint() || f.Tag.Group == "api" || len(f.Envs) > 0 {
				continue
			}
			// parse returns what the command sees, or nil if the values are refused.
			parse := func(values ...string) any {
				for _, other := range c.Flags {
					other.Set = false // the parser remembers which flags were set
				}
				args := requiredArgs(t, c, f)
				for _, v := range values {
					args = append(args, "--"+f.Name+"="+v)
				}
				parsed, err := parser.Parse(args)
				if err != nil || checkNoEmptyArgs(parsed) != nil || checkFlagValues(parsed) != nil {
					return nil
				}
				return f.Target.Interface()
			}
			zero, first, second := "0", "1", "2"
			if isText {
				zero = ""
			} else if f.Target.Type().Name() == "Duration" {
				first, second = "1h", "2h"
			}
			if last := parse(second); last == nil {
				t.Errorf("%s refuses --%s=%s", c.FullPath(), f.Name, second)
			} else if reflect.DeepEqual(parse(first, second), last) {
				t.Errorf("%s ignores the first of two values of --%s", c.FullPath(), f.Name)
			}
			// An empty reason is recorded as it is.
			if got := parse(zero); got != nil && f.Name != "reason" && reflect.DeepEqual(got, parse()) {
				t.Errorf("%s takes --%s=%s for an omitted flag", c.FullPath(), f.Name, zero)
			}
		}
	}
}

func TestInputIsObeyedOrRefused(t *testing.T) {
	e := servertest.New(t)
	run := startAPI(t, e)
	e.AddDomain("acme", "shop.example", api.ModeCNAME)
	e.AddDomain("acme", "gone.example", api.ModeCNAME)
	run(ExitOK, "domain", "purge", "gone.example", "--reason=test", "--yes")
	run(ExitOK, "record", "add", "a.p-dns.test", "TXT", "one", "two")
	if out := run(ExitOK, "record", "delete", "a.p-dns.test", "TXT", "two", "--yes"); strings.Contains(out, "not exist") {
		t.Errorf("deleting an existing value printed %q", out)
	}
	wantOutput(t, run(ExitOK, "record", "delete", "a.p-dns.test", "TXT", "typo"), "1 value did not exist")
	wantOutput(t, run(ExitOK, "record", "delete", "b.p-dns.test", "TXT", "one"), "1 value did not exist")
	token := servertest.Decode[api.CreatedToken](t, e.MustDo(http.StatusCreated, "POST", "/v1/tokens", `{"role":"app"}`))
	run(ExitOK, "token", "revoke", token.Details.ID, "--yes")

	before := e.EncodedState()
	for status, lines := range map[int][]string{
		ExitUsage: {
			"record add b.p-dns.test A 192.0.2.1 --ttl 0",
			"rotation start-emergency --tenant globex --tenant acme --reason test",
			"tenant set acme --no-suspended --suspended",
			"domain set shop.example --pool both --from-domains=",
			"domain show shop.example --records domain-connect --language de",
			"audit list --type token.revoked",
			"audit list --type webhook.events_missed",
			"audit list --after -2",
			"audit list --since 2001-01-02 --until 2001-01-01",
			"audit list --within 1h --until 2001-01-01",
		},
		ExitFailure: {
			"domain delete shop.example --yes --confirm-count 0",
			"audit list --domain shpo.example",
			"audit list --actor " + token.Details.ID[:8],
		},
		ExitOK: { // these rightly find nothing
			"audit list --type rotation.*",
			"audit list --type key.revoked --actor local",
			"audit list --type pool --domain gone.example",
			"audit list --type pool --domain shop.example",
			"audit list --since 2001-01-01 --until 2001-01-01",
			"audit list --actor " + token.Details.ID,
			"domain list --tenant globex --pool both",
			"domain delete --tenant globex --yes --confirm-count 0",
		},
	} {
		for _, line := range lines {
			run(status, strings.Fields(line)...)
			if !bytes.Equal(e.EncodedState(), before) {
				t.Fatalf("authd %s changed the state", line)
			}
		}
	}
}

// An empty list would claim that the tenant or pool exists, and has no domains.
func TestUnknownFilterFailsWithoutQuorum(t *testing.T) {
	env := servertest.New(t)
	env.Lag, env.NodeCondition.NoLeader = time.Minute, true
	run := startHandler(t, env, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reply := httptest.NewRecorder()
		env.Handler.ServeHTTP(reply, r)
		maps.Copy(w.Header(), reply.Header())
		w.Header().Set("Retry-After", "3600") // the client gives up at once
		w.WriteHeader(reply.Code)
		w.Write(reply.Body.Bytes())
	}))
	for _, filter := range []string{"--tenant=typo", "--pool=typo"} {
		wantOutput(t, run(ExitFailure, "domain", "list", filter), `may lack recent changes`)
	}
}
