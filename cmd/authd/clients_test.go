package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/zone/zonetest"
)

// generators is where make programs puts what makes clients of api/openapi.json.
const generators = "../../.tools/clients"

// goGenerator is oapi-codegen.
const goGenerator = "../../.tools/oapi-codegen-v2.9.0"

// codeOf is all code of a language that a document shows.
func codeOf(t *testing.T, document, language string) (blocks []string) {
	t.Helper()
	text, err := os.ReadFile(document)
	if err != nil {
		t.Fatal(err)
	}
	for _, part := range strings.Split(string(text), "```"+language+"\n")[1:] {
		code, _, _ := strings.Cut(part, "```")
		blocks = append(blocks, code)
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no code of %s", document, language)
	}
	return blocks
}

const apiPage = "../../docs/api.md"

// TestGeneratedClientsWork makes clients with common generators, compiles a small program with each, and runs it against a node. One program
// is that of docs/api.md. A document may be valid and still have clients that nobody can use.
func TestGeneratedClientsWork(t *testing.T) {
	longAlone(t)
	zonetest.Need(t, "node", filepath.Join(generators, "installed"), goGenerator, "/usr/lib/python3/dist-packages/httpx/__init__.py")
	dir := t.TempDir()
	modules, err := filepath.Abs(filepath.Join(generators, "node_modules"))
	if err == nil {
		err = os.CopyFS(dir, os.DirFS("../../testdata/clients"))
	}
	if err == nil {
		err = os.Symlink(modules, filepath.Join(dir, "node_modules"))
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "page.ts"), []byte(strings.Join(codeOf(t, apiPage, "ts"), "")), 0o600); err != nil {
		t.Fatal(err)
	}
	documents, err := filepath.Abs("../../api")
	if err != nil {
		t.Fatal(err)
	}
	forGo, err := filepath.Abs(goGenerator)
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", filepath.Join(modules, ".bin")+string(os.PathListSeparator)+os.Getenv("PATH"))
	t.Setenv("REDOCLY_TELEMETRY", "off")
	t.Setenv("REDOCLY_SUPPRESS_UPDATE_NOTICE", "true")
	run := func(name string, args ...string) string {
		t.Helper()
		c := exec.Command(name, args...)
		c.Dir = dir
		out, err := c.CombinedOutput()
		if err != nil {
			t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	document := filepath.Join(documents, "openapi.json")
	for _, file := range []string{document, filepath.Join(documents, "openapi-operators.json")} {
		if out := run("redocly", "lint", file); strings.Contains(strings.ToLower(out), "warning") {
			t.Errorf("%s:\n%s", file, out)
		}
	}
	run("openapi-typescript", document, "--output", "openapi.d.ts")
	run("openapi-ts", "--input", document, "--output", "hey-api", "--client", "@hey-api/client-fetch")
	run("tsc")
	run("redocly", "generate-client", document, "--generator", "python", "--output", "authd.ts")
	run(forGo, "-generate", "types,client", "-package", "main", "-o", "with-oapi-codegen/client.gen.go", document)
	run("go", "-C", "with-oapi-codegen", "build", "-o", "built", ".")

	heard := make(chan string, 100)
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var message api.WebhookMessage
		if err := json.NewDecoder(r.Body).Decode(&message); err != nil {
			t.Errorf("a webhook's message: %v", err)
		}
		heard <- r.URL.Path + " " + message.Type
	}))
	defer receiver.Close()
	t.Setenv("RECEIVER", receiver.URL)
	newPlatform(t)
	for program, wants := range map[string][]string{
		"node built/with-openapi-fetch.js": {"CNAME *._domainkey.fetch.example", "link https://setup.acme.example/s/", "ready true", "removed"},
		"node built/with-hey-api.js":       {"NS send.hey.example", "rotated"},
		"/usr/bin/python3 with-redocly.py": {"NS send.python.example", "rotated"},
		"with-oapi-codegen/built":          {"NS send.go.example", "rotated"},
	} {
		command := strings.Fields(program)
		out := run(command[0], command[1:]...)
		for _, want := range wants {
			if !strings.Contains(out, want) {
				t.Errorf("%s does not say %q:\n%s", program, want, out)
			}
		}
	}
	missing := map[string]bool{}
	for _, receiver := range []string{"/hey", "/go", "/python"} {
		missing[receiver+" domain.added"], missing[receiver+" key.activated"] = true, true
	}
	for late := time.After(scriptWait); len(missing) > 0; {
		select {
		case event := <-heard:
			delete(missing, event)
		case <-late:
			t.Fatalf("these events did not come: %v", missing)
		}
	}
}

// newPlatform starts a node, and tells programs of all languages where it is. They have an application's token.
func newPlatform(t *testing.T) (token string) {
	t.Helper()
	o := operate(t, build(t), "", func(*operated) string { return "[webhooks]\nallow = [\"127.0.0.0/8\"]\n" })
	o.started()
	o.must("server", "set", "ns1", "192.0.2.53", "--force")
	o.must("zone", "set", "p-dns.test")
	o.must("pool", "set", "default", "--spf", "ip4:192.0.2.0/24")
	o.must("settings", "--address", "https://setup.acme.example")
	// A domain's next key can sign at once only if it came with the domain, and a new node has no keys yet.
	enough := regexp.MustCompile(`(?m)^authd_keys_ready ([89]|\d\d+)$`)
	for until := time.Now().Add(scriptWait); ; time.Sleep(scriptPoll) {
		metrics, err := exec.Command("curl", "-sS", "--cacert", filepath.Join(o.dir, "ca.pem"), "-H", "Authorization: Bearer "+o.token, "https://"+loopback(o.api)+"/metrics").Output()
		if err == nil && enough.Match(metrics) {
			break
		}
		if time.Now().After(until) {
			t.Fatalf("the node has no keys for four domains: %v", err)
		}
	}
	token = filepath.Join(o.dir, "app.token")
	o.must("token", "create", "--scope", "app", "--save", token)
	text, err := os.ReadFile(token)
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("AUTHD_ADDR", "https://"+loopback(o.api))
	t.Setenv("AUTHD_TOKEN", strings.TrimSpace(string(text)))
	for _, name := range []string{"NODE_EXTRA_CA_CERTS", "CURL_CA_BUNDLE", "SSL_CERT_FILE"} {
		t.Setenv(name, filepath.Join(o.dir, "ca.pem"))
	}
	return token
}

// People copy the commands and the Python of docs/api.md.
func TestTheAPIPageWorks(t *testing.T) {
	longAlone(t)
	dir := filepath.Dir(newPlatform(t))
	run := func(name string, args ...string) string {
		t.Helper()
		c := exec.Command(name, args...)
		c.Dir, c.Stderr = dir, os.Stderr
		out, err := c.Output()
		if err != nil {
			t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	commands := codeOf(t, apiPage, "sh")
	var added api.AddedDomain
	if err := json.Unmarshal([]byte(run("sh", "-ec", commands[0])), &added); err != nil || added.Domain.Domain != "initech.example" || added.SetupURL == "" {
		t.Fatalf("%v: %+v", err, added)
	}
	t.Setenv("ID", added.ID)
	replies := json.NewDecoder(strings.NewReader(run("sh", "-ec", strings.Join(commands[1:], ""))))
	for _, want := range []string{"verified", "verified", "", "leaving"} { // a webhook has no such state, and this node asks nobody's DNS
		var reply struct {
			State, Detail string
			Signs         []string
			Webhook       api.Webhook
		}
		if err := replies.Decode(&reply); err != nil || reply.State != want || reply.Detail != "" || want == "" && reply.Webhook.ID == "" {
			t.Errorf("%v: %+v, want the state %q", err, reply, want)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, "page.py"), []byte(strings.Join(codeOf(t, apiPage, "python"), "")), 0o600); err != nil {
		t.Fatal(err)
	}
	out := run("python3", "-c", "import page; d = page.add_customer('python', 'Snake Ltd', 'python.example'); print(d['setup_url'], page.is_ready(d['id'])); page.remove_customer(d['id'])")
	if !strings.HasPrefix(out, "https://setup.acme.example/s/") || !strings.HasSuffix(out, " True\n") {
		t.Errorf("Python says %q", out)
	}
}
