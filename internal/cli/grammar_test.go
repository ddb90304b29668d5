package cli

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
)

// grammar lists each top-level command, followed by its verbs if it is a noun.
const grammar = `tenant add list show set delete
domain add list show set delete restore purge verify rotate add-link import
rotation start start-emergency list show cancel
pool add list show set delete
zone add list set delete check
nameserver add list show set delete
record add list set delete import
token add list revoke revoke-compromised
webhook add list delete test replay
settings show set
audit list
mail check
agent run connect check
node add set delete confirm-time recover recover-compromised
kek add rotate
backup save verify
dev
init
join
serve
status
export
version
completion`

func TestGrammar(t *testing.T) {
	want := map[string]bool{}
	for line := range strings.Lines(grammar) {
		words := strings.Fields(line)
		if len(words) == 1 {
			want[words[0]] = true
		}
		for _, verb := range words[1:] {
			want[words[0]+" "+verb] = true
		}
	}
	for _, c := range NewCommandParser(t.Context()).Model.Leaves(false) {
		if !want[c.Path()] { // the path includes aliases
			t.Errorf("%s is not in the grammar", c.FullPath())
		}
		delete(want, c.Path())
		if c.Parent.DefaultCmd != nil {
			t.Errorf("%s has a default verb, want none", c.Parent.FullPath())
		}
	}
	for path := range want {
		t.Errorf("authd %s does not exist", path)
	}
}

// localFlags lists the flags that the command line interprets itself, so they name no field.
var localFlags = strings.Fields(`compare-node compare-with copy-command follow identity recipient save skip-invalid
	within allow-gaps logo-url software confirm-count`)

func TestFlagsHaveNamesOfFields(t *testing.T) {
	spec := servertest.MergedOpenAPIDocument()
	for _, c := range NewCommandParser(t.Context()).Model.Leaves(false) {
		for _, f := range c.Flags {
			if !f.Hidden && (f.Help == "" || strings.Contains(f.String(), "...,...")) {
				t.Errorf("%s: flag %s has the help %q, want a text and at most one ellipsis", c.Path(), f, f.Help)
			}
			isGlobal := f.Group != nil && f.Group.Key == "api"
			if findFlag(c, "--addr") == nil || isGlobal || slices.Contains(localFlags, f.Name) {
				continue
			}
			name := strings.ReplaceAll(strings.TrimPrefix(f.Name, f.Tag.Prefix), "-", "_")
			isField := bytes.Contains(spec, fmt.Appendf(nil, `%q: {`, name))
			isParameter := bytes.Contains(spec, fmt.Appendf(nil, `"name": %q`, name))
			if !isField && !isParameter {
				t.Errorf("%s has --%s, but the API has no field or parameter %s", c.FullPath(), f.Name, name)
			}
		}
	}
}

// TestReadingCommandsNeverWrite runs each command without flags, and with each of its flags.
func TestReadingCommandsNeverWrite(t *testing.T) {
	env := servertest.New(t)
	d := env.AddSigningDomain("send.customer.example", api.ModeDelegated)
	startAPI(t, env)(ExitOK, "nameserver", "add", "backup1", "203.0.113.53", "--yes")
	rotation := servertest.Decode[api.Rotation](t, env.Do("POST", "/v1/rotations", `{"all":true}`))

	var reads, writes, dnsChecks atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && r.URL.Path == "/v1/domains/"+d.ID+"/verify" {
			// "mail check" asks for a DNS check, which stores only what authd would find by itself.
			dnsChecks.Add(1)
		} else if r.Method != http.MethodGet {
			writes.Add(1)
		}
		reads.Add(1)
		env.Handler.ServeHTTP(w, r)
	}))
	defer server.Close()
	t.Setenv("AUTHD_ADDR", server.URL)
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{
		"token":  env.Tokens["signer"],
		"client": strings.Repeat("x", 32),
		"agent.toml": fmt.Sprintf("nodes = [%q]\ntoken_file = \"token\"\n", server.URL) +
			"listen = [\"127.0.0.1:8200\"]\nclient_token_file = \"client\"\n",
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	objects := map[string]string{
		"agent check":     "--config=agent.toml",
		"domain show":     d.Name,
		"mail check":      d.Name,
		"nameserver show": "backup1",
		"pool show":       d.Pool,
		"record list":     d.Name,
		"rotation show":   rotation.ID,
		"tenant show":     d.Tenant,
		"zone check":      "p-dns.test",
	}
	env.MustDo(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/verify", "") // so that the next finds nothing new
	before := env.EncodedState()
	for _, c := range NewCommandParser(t.Context()).Model.Leaves(false) {
		if !slices.Contains([]string{"list", "show", "check", "status"}, c.Name) {
			continue
		}
		flags := []string{""}
		for _, f := range c.Flags {
			switch {
			case f.IsBool():
				flags = append(flags, "--"+f.Name)
			case f.Enum != "":
				for _, value := range f.EnumSlice() {
					flags = append(flags, "--"+f.Name+"="+value)
				}
			case f.Name != "addr":
				flags = append(flags, "--"+f.Name+"="+sampleValue(t, f.Value))
			}
		}
		for _, flag := range flags {
			env.SetTime(env.Now.Add(time.Second)) // DNS checks have a rate limit
			line := c.Path() + " " + objects[c.Path()] + " " + flag
			ctx, cancel := context.WithCancel(t.Context())
			if flag == "--follow" { // it never ends
				time.AfterFunc(200*time.Millisecond, cancel)
			}
			var out, stderr strings.Builder
			status := Run(ctx, strings.Fields(line), strings.NewReader(""), &out, &stderr)
			cancel()
			hasResult := status == ExitOK || out.Len() > 0
			if n := reads.Swap(0); flag == "" && (n == 0 || !hasResult) {
				t.Errorf("authd %s sent %d requests and printed %q, want a result: %s", line, n, &out, &stderr)
			}
			if dnsChecks.Swap(0) > 0 && c.Path() != "mail check" {
				t.Errorf("authd %s asked for a DNS check, want only reads", line)
			}
			if writes.Swap(0) > 0 || !bytes.Equal(env.EncodedState(), before) {
				t.Errorf("authd %s sent a write or changed the state, want only reads", line)
			}
		}
	}
}
