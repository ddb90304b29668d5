package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/api"
	"authd/zone/zonetest"
)

// docLanguages are the languages in which docs/how-to/application.md shows the application.
var docLanguages = []string{"ts", "python"}

// A docApplication runs the unmodified code of docs/how-to/application.md under a driver from
// testdata/clients, which controls its clock and scales its timeouts.
//
// The test and the driver exchange lines of JSON. The test writes a call. The driver writes the
// arguments of each call to deliver, and reads its result. Finally, it writes the call's result.
type docApplication struct {
	t             *testing.T
	language      string
	now           int64 // the application's clock, in Unix seconds
	timeoutFactor float64
	in            *json.Encoder
	out           *json.Decoder
}

// A deliverFunc passes a message to a mail server, and reports whether the server accepted it.
type deliverFunc func(from string, sender api.Sender) bool

// startDocApplication starts the application. The nodes argument is a comma-separated list of URLs.
func startDocApplication(t *testing.T, language, nodes, token string) *docApplication {
	t.Helper()
	zonetest.RequirePrograms(t, "node", "python3", filepath.Join(clientGeneratorDir, "installed"))
	program, driver := "python3", "../../testdata/clients/application.py"
	if language == "ts" {
		program, driver = "node", "../../testdata/clients/application.js"
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*scriptTimeout)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, program, driver, strings.Join(fencedCodeBlocks(t, apiDocPath, language), ""))
	cmd.Env = append(os.Environ(), "AUTHD_ADDR="+nodes, "AUTHD_TOKEN="+token,
		"NODE_PATH="+filepath.Join(clientGeneratorDir, "node_modules"))
	cmd.Stderr = t.Output()
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // the end of the test kills it
	return &docApplication{
		t:             t,
		language:      language,
		now:           time.Now().Unix(),
		timeoutFactor: 60,
		in:            json.NewEncoder(in),
		out:           json.NewDecoder(out),
	}
}

// addCustomer returns the new domain's ID, or "error: " and the message of an exception.
func (a *docApplication) addCustomer(tenant, name, typed string) string {
	a.t.Helper()
	return a.call("addCustomer", nil, tenant, name, typed)
}

// sendMail returns "sent", "deferred", "rejected", or "error: " and the message of an exception.
func (a *docApplication) sendMail(tenant, address string, deliver deliverFunc) string {
	a.t.Helper()
	result := a.call("sendMail", deliver, tenant, address)
	a.call("settle", nil, "") // waits for requests in the background
	return result
}

func (a *docApplication) call(function string, deliver deliverFunc, args ...string) string {
	a.t.Helper()
	var input any = map[string]any{"Function": function, "Args": args, "Now": a.now, "TimeoutFactor": a.timeoutFactor}
	for {
		var output struct {
			Result, From string
			Sender       *api.Sender
		}
		err := a.in.Encode(input)
		if err == nil {
			err = a.out.Decode(&output)
		}
		if err != nil {
			a.t.Fatalf("%s: %s(%q): %v", a.language, function, args, err)
		}
		if output.Sender == nil {
			return output.Result
		}
		input = deliver(output.From, *output.Sender)
	}
}

// A scriptedCluster plays two nodes, at the paths /0 and /1.
type scriptedCluster struct {
	mu       sync.Mutex // guards the fields below
	replies  [2]string  // for each node: an action and its age, an error status, or a fault
	requests int
}

// setReplies sets what the nodes reply, and returns the number of requests since the last call.
func (c *scriptedCluster) setReplies(first, second string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.replies = [2]string{first, second}
	requests := c.requests
	c.requests = 0
	return requests
}

func (c *scriptedCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	c.requests++
	reply := c.replies[r.URL.Path[1]-'0']
	c.mu.Unlock()
	w.Header().Set("Connection", "close") // so that no HTTP library retries by itself
	switch kind, age, _ := strings.Cut(reply, " "); kind {
	case "down":
		panic(http.ErrAbortHandler)
	case "silent":
		<-r.Context().Done()
	case "truncated":
		w.Header().Set("Content-Length", "100")
		fmt.Fprint(w, "{")
	case "404":
		http.Error(w, `{"detail": "not found"}`, http.StatusNotFound)
	case "429":
		http.Error(w, "{}", http.StatusTooManyRequests)
	case "503":
		http.Error(w, "{}", http.StatusServiceUnavailable)
	default:
		w.Header().Set("Cache-Control", "public, max-age=20, stale-if-error=86400")
		w.Header().Set("Age", age)
		fmt.Fprintf(w, `{"action": %q, "fallback_address": null}`, kind)
	}
}

// TestDocumentedApplicationCaches checks how the code in docs/how-to/application.md caches answers,
// and what it does if nodes fail or lag.
func TestDocumentedApplicationCaches(t *testing.T) {
	markLongParallel(t)
	const hour, day = 3600, 86400
	steps := []struct {
		name          string
		elapsed       int64 // seconds since the previous step
		first, second string
		want          string
		wantRequests  int
	}{
		{"outage with an empty cache", 0, "down", "down", "deferred", 2},
		{"end of the outage is found in the background", 0, "send 0", "down", "deferred", 1},
		{"before max-age", 19, "defer 0", "down", "sent", 0},
		{"at max-age", 1, "defer 15", "down", "sent", 1},
		{"before max-age less Age", 4, "fallback 0", "down", "deferred", 0},
		{"at max-age less Age", 1, "fallback 0", "down", "sent", 1},
		{"stale for an hour, and the first node lags", 20 + hour, "send 50", "reject 0", "rejected", 2},
		{"expired rejection is newer than the node", 20, "send 70", "down", "deferred", 2},
		{"both nodes lag", 100, "defer 30", "send 60", "deferred", 2},
		{"a node catches up", 0, "defer 0", "down", "deferred", 1},
		{"both nodes refuse", 20, "404", "404", "deferred", 2},
		{"first node refuses", 0, "404", "reject 0", "rejected", 2},
		{"first node is down", 20, "down", "send 0", "sent", 2},
		{"overload", 20, "429", "503", "sent", 2},
		{"outage of less than a day", day - 21, "truncated", "down", "sent", 2},
		{"outage of a day", 1, "down", "down", "deferred", 2},
		{"one node returns", 0, "send 200000", "down", "deferred", 2},
		{"no quorum for days", 0, "send 200000", "down", "sent", 2},
		{"recovery", 0, "send 0", "down", "sent", 1},
	}
	accept := func(string, api.Sender) bool { return true }
	for _, language := range docLanguages {
		t.Run(language, func(t *testing.T) {
			cluster := new(scriptedCluster)
			server := httptest.NewServer(cluster)
			t.Cleanup(server.Close)
			app := startDocApplication(t, language, server.URL+"/0,"+server.URL+"/1", "token")
			for _, step := range steps {
				app.now += step.elapsed
				cluster.setReplies(step.first, step.second)
				got := app.sendMail("acme", "help@acme.example", accept)
				requests := cluster.setReplies("down", "down")
				if got != step.want || requests != step.wantRequests {
					t.Errorf("%s: sendMail = %q after %d requests, want %q after %d",
						step.name, got, requests, step.want, step.wantRequests)
				}
			}
			if got := app.sendMail("acme", "help@acme.example",
				func(string, api.Sender) bool { return false }); got != "deferred" {
				t.Errorf("sendMail when the mail server refuses = %q, want deferred", got)
			}
			if got := app.sendMail("other", "help@acme.example", accept); got != "deferred" {
				t.Errorf("sendMail with only another tenant's answer cached = %q, want deferred", got)
			}
			if got := app.addCustomer("acme", "Acme", "acme.example"); got != "error: authd is unavailable" {
				t.Errorf("addCustomer in an outage = %q, want an error", got)
			}
			cluster.setReplies("404", "404")
			if got := app.addCustomer("acme", "Acme", "acme.example"); got != "error: not found" {
				t.Errorf("addCustomer when the nodes refuse = %q, want their error", got)
			}
			cluster.setReplies("silent", "silent")
			app.now += 20
			app.timeoutFactor = 0.01
			if got := app.sendMail("acme", "help@acme.example", accept); got != "sent" {
				t.Errorf("sendMail when all nodes time out = %q, want sent", got)
			}
		})
	}
}

// TestDocumentedApplicationDoesNotStall lets the nodes hang, with timeouts that outlast the test. A
// call that waits for a node therefore never returns.
func TestDocumentedApplicationDoesNotStall(t *testing.T) {
	markLongParallel(t)
	accept := func(string, api.Sender) bool { return true }
	for _, language := range docLanguages {
		t.Run(language, func(t *testing.T) {
			cluster := new(scriptedCluster)
			server := httptest.NewServer(cluster)
			t.Cleanup(server.Close)
			app := startDocApplication(t, language, server.URL+"/0,"+server.URL+"/1", "token")
			app.timeoutFactor = 10_000
			send := func(tenant, want string) {
				t.Helper()
				if got := app.call("sendMail", accept, tenant, "help@acme.example"); got != want {
					t.Errorf("sendMail(%q) = %q, want %q", tenant, got, want)
				}
			}
			cluster.setReplies("send 0", "down")
			send("acme", "sent")
			cluster.setReplies("silent", "silent")
			for range 50 {
				app.now += 60
				send("acme", "sent")
			}
			if requests := cluster.setReplies("down", "down"); requests > 1 {
				t.Errorf("%d requests hang, want at most 1", requests)
			}
			send("other", "deferred") // notices the outage
			cluster.setReplies("silent", "silent")
			app.now += 7200
			send("acme", "sent")
			send("other", "deferred")
		})
		t.Run(language+" without a quorum", func(t *testing.T) {
			cluster := new(scriptedCluster)
			server := httptest.NewServer(cluster)
			t.Cleanup(server.Close)
			app := startDocApplication(t, language, server.URL+"/0,"+server.URL+"/1", "token")
			app.timeoutFactor = 10_000
			for _, fault := range []string{"down", "silent"} {
				cluster.setReplies(fault, "send 200000")
				if got := app.call("sendMail", accept, "acme", "help@acme.example"); got != "sent" {
					t.Errorf("sendMail while one node is %s and one lags = %q, want sent", fault, got)
				}
			}
		})
	}
}
