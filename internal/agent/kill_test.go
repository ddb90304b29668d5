package agent

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"authd/api"
	"authd/zone/zonetest"
)

// A fakeRotatingNode is a fake node that changes its keys as soon as the agent has caught up, so
// the agent is always writing files.
type fakeRotatingNode struct {
	mu                       sync.Mutex
	generation               int
	stopped                  bool // no more changes
	feedItemsByDomain        map[string]api.FromDomainKeys
	changeGenerationByDomain map[string]int // the generation of each domain's last change
	requestedCursors         chan string    // receives the cursor of each feed request that waits
}

const (
	numStableDomains    = 5 // domains that always sign
	numTransientDomains = 3 // domains that are added and removed
)

func newRotatingNode() *fakeRotatingNode {
	n := &fakeRotatingNode{
		feedItemsByDomain:        map[string]api.FromDomainKeys{},
		changeGenerationByDomain: map[string]int{},
		requestedCursors:         make(chan string, 1),
	}
	for i := range numStableDomains {
		n.rotate(nthStableDomain(i))
	}
	return n
}

func nthStableDomain(i int) string { return fmt.Sprintf("stays%d.example", i) }

func (n *fakeRotatingNode) rotate(from string) {
	n.feedItemsByDomain[from] = feedItemWithSelectors(from, "s"+strconv.Itoa(n.generation))
	n.changeGenerationByDomain[from] = n.generation
}

// advance starts the next generation by changing some keys.
func (n *fakeRotatingNode) advance() {
	n.generation++
	for range 2 {
		n.rotate(nthStableDomain(rand.IntN(numStableDomains)))
	}
	transient := fmt.Sprintf("comes%d.example", rand.IntN(numTransientDomains))
	if len(n.feedItemsByDomain[transient].Selectors) == 0 {
		n.rotate(transient)
	} else {
		n.feedItemsByDomain[transient] = api.FromDomainKeys{From: transient}
		n.changeGenerationByDomain[transient] = n.generation
	}
}

// stopRotating ends the changes and returns the final cursor.
func (n *fakeRotatingNode) stopRotating() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stopped = true
	return strconv.Itoa(n.generation)
}

// currentSelectors returns the selector of each domain that signs.
func (n *fakeRotatingNode) currentSelectors() map[string]string {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := map[string]string{}
	for from, item := range n.feedItemsByDomain {
		if len(item.Selectors) > 0 {
			out[from] = item.Selectors[0].Selector
		}
	}
	return out
}

func (n *fakeRotatingNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	n.mu.Lock()
	defer n.mu.Unlock()
	var reply any
	switch from, _ := strings.CutPrefix(r.URL.Path, "/v1/dkim/"); {
	case r.Method == http.MethodPost:
		reply = struct{}{}
	case from == "changes":
		after := r.URL.Query().Get("after")
		isPoll := r.URL.Query().Get("wait") != "0" // the agent has applied all earlier pages
		if isPoll {
			select {
			case n.requestedCursors <- after:
			default:
			}
		}
		if isPoll && after == strconv.Itoa(n.generation) && !n.stopped {
			n.advance()
		}
		page := api.SigningChanges{
			Items:            []api.FromDomainKeys{},
			NextCursor:       strconv.Itoa(n.generation),
			StartsFullList:   after == "",
			FullListComplete: true,
		}
		cursor, _ := strconv.Atoi(after)
		for name, item := range n.feedItemsByDomain {
			if n.changeGenerationByDomain[name] > cursor || page.StartsFullList {
				page.Items = append(page.Items, item)
			}
		}
		page.Lease = testLease
		reply = page
	default:
		s, _ := fakeFetchForFeedItems(n.feedItemsByDomain)(r.Context(), from)
		reply = api.VaultSigningReply{Data: s}
	}
	_ = json.NewEncoder(w).Encode(reply) // the agent may have been killed
}

// agentConfigEnv names the environment variable that makes the test binary run as an agent with the
// given configuration file.
const agentConfigEnv = "AUTHD_TEST_AGENT"

// The test runs the agent as a process, and sends it SIGKILL 201 times while it writes. Each time,
// the mail server must be able to use the files, and the next agent must resume from them.
func TestFilesUsableAfterRandomKills(t *testing.T) {
	if config := os.Getenv(agentConfigEnv); config != "" {
		t.Fatal(Run(t.Context(), Options{ConfigPath: config, Logger: slog.New(slog.NewTextHandler(os.Stderr, nil))}))
	}
	opendkim := zonetest.RequirePrograms(t, "opendkim")[0]
	for _, format := range slices.Sorted(maps.Keys(tableFormats)) {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			testRandomKills(t, format, opendkim)
		})
	}
}

func testRandomKills(t *testing.T, format, opendkim string) {
	const kills = 67 // for each of three formats
	n := newRotatingNode()
	dir := filepath.Join(t.TempDir(), "files")
	midUpdate := 0
	node := httptest.NewServer(n)
	defer node.Close()
	config := writeConfig(t, node.URL, format, dir)
	// On a busy machine, a key may not arrive in time. The agent requests it again with the next
	// change.
	for try := 0; try < 20 && firstUnsignedDomain(selectorsInTables(t, format, dir)) != ""; try++ {
		requests := 0
		runAgentUntil(t, n, config, func(string) bool { requests++; return requests > 2 })
	}
	for i := range kills {
		runAgentUntil(t, n, config, func(string) bool {
			time.Sleep(rand.N(25 * time.Millisecond)) // pick a random moment
			return true
		})
		got := selectorsInTables(t, format, dir)
		if from := firstUnsignedDomain(got); from != "" {
			t.Fatalf("after kill %d, %s has no selector", i, from)
		}
		if !maps.Equal(got, n.currentSelectors()) {
			midUpdate++
		}
		if format == "opendkim" && i%7 == 0 {
			checkOpenDKIMSigns(t, opendkim, dir, got)
		}
	}
	t.Logf("%d kills, %d of them before the last change was in the tables", kills, midUpdate)
	if midUpdate < kills/20 {
		t.Errorf("%d of %d kills interrupted an update, want at least one in twenty", midUpdate, kills)
	}
	last := n.stopRotating()
	requests := 0
	runAgentUntil(t, n, config, func(after string) bool {
		if after == last {
			requests++
		}
		return requests > 2 // each page retries a key that has not arrived in time
	})
	if got := selectorsInTables(t, format, dir); !maps.Equal(got, n.currentSelectors()) {
		t.Errorf("the last agent wrote %v, want %v", got, n.currentSelectors())
	}
}

// firstUnsignedDomain returns a stable domain that has no selector, or "" if there is none.
func firstUnsignedDomain(selectors map[string]string) string {
	for i := range numStableDomains {
		if selectors[nthStableDomain(i)] == "" {
			return nthStableDomain(i)
		}
	}
	return ""
}

// runAgentUntil starts an agent process, and kills it once it sends a feed request whose cursor
// satisfies shouldKill.
func runAgentUntil(t *testing.T, n *fakeRotatingNode, config string, shouldKill func(after string) bool) {
	t.Helper()
	select {
	case <-n.requestedCursors:
		// Discard a cursor from the previous agent.
	default:
	}
	cmd := exec.Command(os.Args[0], "-test.run=^TestFilesUsableAfterRandomKills$", "-test.timeout=1m")
	cmd.Env = append(os.Environ(), agentConfigEnv+"="+config)
	var output strings.Builder
	cmd.Stdout, cmd.Stderr = &output, &output
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	for {
		select {
		case after := <-n.requestedCursors:
			if !shouldKill(after) {
				continue
			}
			if err := cmd.Process.Kill(); err != nil {
				t.Fatal(err)
			}
			<-exited
			return
		case err := <-exited:
			t.Fatalf("the agent exited before it was killed: %v\n%s", err, output.String())
		}
	}
}

func writeConfig(t *testing.T, node, format, files string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{
		"token":      "authd_test",
		"agent.toml": fmt.Sprintf("nodes = [%q]\ntoken_file = \"token\"\n[[output]]\nformat = %q\ndir = %q\nsigner_name = \"mx-1\"\n", node, format, files),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return filepath.Join(dir, "agent.toml")
}

// checkOpenDKIMSigns checks that OpenDKIM signs a message from each domain with the wanted
// selector.
func checkOpenDKIMSigns(t *testing.T, program, files string, want map[string]string) {
	t.Helper()
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	// RequireSafeKeys is off because /tmp is world-writable.
	config := write("opendkim.conf", fmt.Sprintf("Mode s\nKeyTable file:%s/KeyTable\nSigningTable refile:%s/SigningTable\nRequireSafeKeys no\n", files, files))
	var messages []string
	for from := range want {
		messages = append(messages, write(from,
			"From: a@"+from+"\r\nTo: b@example.net\r\nDate: Tue, 1 Dec 2026 12:00:00 +0000\r\n\r\nHello\r\n"))
	}
	output, err := exec.Command(program, "-x", config, "-t", strings.Join(messages, ",")).CombinedOutput()
	if err != nil {
		t.Fatalf("opendkim: %v\n%s", err, output)
	}
	flat := strings.Join(strings.Fields(string(output)), " ") // long headers are folded
	for from, selector := range want {
		if !strings.Contains(flat, "d=send."+from+"; s="+selector+";") {
			t.Errorf("opendkim does not sign for %s with %s:\n%s", from, selector, output)
		}
	}
}
