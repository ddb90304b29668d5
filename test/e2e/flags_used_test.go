package e2e

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"authd/api"
	"authd/internal/cli"
	"authd/internal/testenv"
)

// A cliRequestRecorder runs authd commands in this process and records the API requests that they
// make.
type cliRequestRecorder struct {
	*testing.T
	timeout  time.Duration // for each command; some wait for a change that is never applied
	mu       sync.Mutex    // guards requests
	requests []string
}

// recordRequest records r and returns its body, which remains readable.
func (rec *cliRequestRecorder) recordRequest(r *http.Request) (body []byte) {
	body, _ = io.ReadAll(r.Body)
	r.Body = io.NopCloser(bytes.NewReader(body))
	rec.mu.Lock()
	defer rec.mu.Unlock()
	mode := r.Header.Get(api.ConfirmHeader)
	rec.requests = append(rec.requests, fmt.Sprintf("%s %s %s %s", r.Method, r.URL.RequestURI(), mode, body))
	return body
}

// numberPattern matches numbers and durations, which vary between runs.
var numberPattern = regexp.MustCompile(`\d+(\.\d+)?(ms|s|m)?\b`)

// runCommand runs a command line. It returns a summary of its effects (exit code, requests and
// output) and the exit code.
func (rec *cliRequestRecorder) runCommand(args []string) (effects string, code int) {
	rec.requests = nil
	var out bytes.Buffer
	ctx, cancel := context.WithTimeout(rec.Context(), rec.timeout)
	defer cancel()
	code = cli.Run(ctx, args, strings.NewReader("1\n"), &out, &out)
	rec.mu.Lock()
	defer rec.mu.Unlock()
	slices.Sort(rec.requests)
	return fmt.Sprint(code, strings.Join(slices.Compact(rec.requests), "\n"),
		numberPattern.ReplaceAllString(out.String(), "N")), code
}

// sampleFlagValues maps a flag's placeholder in the help text to a valid value.
var sampleFlagValues = map[string]string{
	"FILE": "typed", "ID": "acme", "N": "7", "ADDRESS": "192.0.2.77",
	"NAME": "typed", "URL": "https://typed.example", "DOMAIN": "typed.example",
	"IP": "192.0.2.77", "DURATION": "3h", "TOKEN": "typed", "TAG": "nl",
	"POLICY": "v=DMARC1; p=reject", "NAME=VALUE": "typed=typed",
	"MODE": "cname", "MECHANISM": "ip4:192.0.2.77", "WORD": "typed", "TYPE": "TXT", "SECONDS": "777", "PORT": "77",
	"HOST": "typed.p-dns.test", "DATE": "2026-12-01", "ZONE": "typed.example", "TEXT": "typed", "SELECTOR": "typed",
	"REASON": "typed", "PREFIX": "192.0.2.0/25", "DAYS": "77", "PATTERN": "typed{n}", "ALL": "-all",
	"'PREFERENCE HOST'": "10 typed.p-dns.test.", "#RRGGBB": "#112233", "CA": "ca.example", "STATE": "deleting",
	"ORIGINS": "https://typed.example", "1h": "3h",
	"HOST:PORT": "127.0.0.1:77", "IP:PORT": "127.0.0.1:77", "POOL": "typed",
}

// helpExampleFiles holds the contents of the files that the help examples refer to.
var helpExampleFiles = map[string]string{
	"customers.csv":        "tenant,domain,mode\nacme,typed.example,cname\nacme,send.acme.example,delegated\n",
	"send.zone":            "typed 30 IN TXT typed\n",
	"customer.example.dns": "typed.send 30 IN TXT typed\n",
	"acme.png":             "\x89PNG\r\n\x1a\n",
	"initech.svg":          "<svg xmlns=\"http://www.w3.org/2000/svg\"/>",
}

// flagsAllowedNoEffect lists the flags that have no effect in [TestNoFlagIsIgnored], with the
// condition that each one needs.
var flagsAllowedNoEffect = map[string]string{
	"--follow":                     "needs an applied change",
	"--save":                       "needs an applied change",
	"nameserver set --software":    "needs an applied change",
	"nameserver add --software":    "needs an applied change",
	"domain import --skip-invalid": "needs an invalid line",
	"domain import --compare-node": "needs CNAME targets",
	"tenant set --reason":          "needs a suspended tenant",
	"pool set --open":              "needs a closed pool",
}

// TestNoFlagIsIgnored adds each flag of a command to each example in its help text. The flag must
// change the requests or the output, or be rejected. A proxy keeps the commands from changing the
// cluster.
func TestNoFlagIsIgnored(t *testing.T) {
	testenv.MarkSlow(t)
	c := startDevCluster(t)
	rec := &cliRequestRecorder{T: t, timeout: scriptTimeout}
	t.Setenv("AUTHD_ADDR", c.APIURL(1))
	t.Setenv("AUTHD_TOKEN", c.Token)
	for _, command := range []string{
		"tenant add default",
		"domain add gone.example --tenant acme", "domain delete gone.example --yes",
		"nameserver add backup1 203.0.113.53 --yes",
	} {
		// Provide a deleted domain for the examples that restore one, and a secondary to change.
		if out, code := rec.runCommand(strings.Fields(command)); code != cli.ExitOK {
			t.Fatalf("authd %s: exit code %d, want %d:\n%s", command, code, cli.ExitOK, out)
		}
	}
	rec.timeout = 5 * time.Second
	apiProxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: loopbackAddr(c.apiPort)})
	frontend := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		body := rec.recordRequest(r)
		if r.Method == http.MethodGet || bytes.Contains(body, []byte(`"dry_run":true`)) {
			apiProxy.ServeHTTP(rw, r)
			return
		}
		if r.Method == http.MethodPatch || r.Method == http.MethodPut {
			// Reply with the current resource, as if the update had changed nothing.
			r.Method = http.MethodGet
			r.Body = http.NoBody
			r.ContentLength = 0
			r.Header.Del("If-Match")
			r.Header.Del(api.ConfirmHeader)
			apiProxy.ServeHTTP(rw, r)
			return
		}
		rw.Header().Set("Content-Type", "application/problem+json")
		rw.WriteHeader(http.StatusConflict)
		io.WriteString(rw, `{"status":409,"code":"conflict","title":"Conflict","detail":"noted"}`)
	}))
	t.Cleanup(frontend.Close)
	t.Setenv("AUTHD_ADDR", frontend.URL)
	t.Setenv("AUTHD_YES", "1")
	t.Chdir(t.TempDir())
	for name, text := range helpExampleFiles {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	parser := cli.NewCommandParser(t.Context())
	numFlags := 0
	for _, command := range parser.Model.Leaves(true) {
		if !slices.ContainsFunc(slices.Concat(command.AllFlags(true)...), func(f *kong.Flag) bool { return f.Name == "token-file" }) {
			continue // the command does not use the API
		}
		for _, example := range helpExamples(command) {
			without, code := rec.runCommand(example)
			if code == cli.ExitUsage {
				continue // the example needs a node's files
			}
			for _, flag := range slices.Concat(command.AllFlags(true)...) {
				if flag.Name == "help" || flagsAllowedNoEffect["--"+flag.Name] != "" ||
					flagsAllowedNoEffect[strings.TrimPrefix(command.FullPath(), "authd ")+" --"+flag.Name] != "" ||
					flag.Group != nil && flag.Group.Key == "api" || slices.ContainsFunc(example, func(s string) bool {
					return s == "--"+flag.Name || strings.HasPrefix(s, "--"+flag.Name+"=")
				}) {
					continue
				}
				arg := "--" + flag.Name
				if !flag.IsBool() {
					arg += "=" + sampleFlagValue(flag)
				}
				numFlags++
				if with, _ := rec.runCommand(slices.Concat(example, []string{arg})); with == without {
					t.Errorf("authd %s: adding %s has no effect, want different requests or output:\n%s",
						strings.Join(example, " "), arg, without)
				}
			}
		}
	}
	if numFlags < 400 {
		t.Errorf("tried %d flags, want at least 400; are the examples missing from --help?", numFlags)
	}
}

// sampleFlagValue returns a value for f that differs from its default.
func sampleFlagValue(f *kong.Flag) string {
	if f.Enum != "" {
		others := slices.DeleteFunc(f.EnumSlice(), func(value string) bool { return value == "" || value == f.Default })
		return others[len(others)-1]
	}
	if f.Name == "within" {
		return "3s" // short enough to exclude the fixture's earlier changes
	}
	if value := sampleFlagValues[strings.TrimSuffix(f.FormatPlaceHolder(), ",...")]; value != "" {
		return value
	}
	return "typed"
}

var quotedArgPattern = regexp.MustCompile(`"([^"]*)"|'([^']*)'`)

// helpExamples returns the arguments of each example in a command's help text, except for examples
// that need a shell.
func helpExamples(command *kong.Node) (examples [][]string) {
	for line := range strings.Lines(command.Detail) {
		line, _, _ = strings.Cut(strings.TrimSpace(line), "   #")
		line, found := strings.CutPrefix(line, "authd ")
		if !found || strings.ContainsAny(line, "|>;$&") ||
			!strings.HasPrefix(line+" ", strings.TrimPrefix(command.FullPath(), "authd ")+" ") {
			continue
		}
		line = quotedArgPattern.ReplaceAllStringFunc(line, func(s string) string {
			return strings.ReplaceAll(s[1:len(s)-1], " ", "\x00") + "\x01"
		})
		args := strings.Fields(line)
		for i := range args {
			args[i] = strings.NewReplacer("\x00", " ", "\x01", "",
				"send.customer.example", "send.acme.example").Replace(args[i])
		}
		examples = append(examples, args)
	}
	return examples
}
