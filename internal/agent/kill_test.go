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

// turning plays a node whose keys change as soon as the agent knows the last change. So the agent is always writing files.
type turning struct {
	mu      sync.Mutex
	turn    int
	stopped bool // no more changes
	now     map[string]api.FromDomainKeys
	changed map[string]int // the turn of the last change
	asked   chan string    // places in the feed at which the agent is
}

const (
	stays     = 5 // domains that always sign
	comesGoes = 3 // and some that come and go
)

func newTurning() *turning {
	w := &turning{now: map[string]api.FromDomainKeys{}, changed: map[string]int{}, asked: make(chan string, 1)}
	for i := range stays {
		w.rotate(staysName(i))
	}
	return w
}

func staysName(i int) string { return fmt.Sprintf("stays%d.example", i) }

func (w *turning) rotate(from string) {
	w.now[from], w.changed[from] = signed(from, "s"+strconv.Itoa(w.turn)), w.turn
}

// next changes some keys.
func (w *turning) next() {
	w.turn++
	for range 2 {
		w.rotate(staysName(rand.IntN(stays)))
	}
	other := fmt.Sprintf("comes%d.example", rand.IntN(comesGoes))
	if len(w.now[other].Selectors) == 0 {
		w.rotate(other)
	} else {
		w.now[other], w.changed[other] = api.FromDomainKeys{From: other}, w.turn
	}
}

// stop ends the changes, and gives the place of the last.
func (w *turning) stop() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
	return strconv.Itoa(w.turn)
}

// signing are the selectors of all domains that sign.
func (w *turning) signing() map[string]string {
	w.mu.Lock()
	defer w.mu.Unlock()
	out := map[string]string{}
	for from, item := range w.now {
		if len(item.Selectors) > 0 {
			out[from] = item.Selectors[0].Selector
		}
	}
	return out
}

func (w *turning) ServeHTTP(to http.ResponseWriter, r *http.Request) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var reply any
	switch from, _ := strings.CutPrefix(r.URL.Path, "/v1/dkim/"); {
	case r.Method == http.MethodPost:
		reply = api.KeyUsageResponse{}
	case from == "changes":
		after := r.URL.Query().Get("after")
		select {
		case w.asked <- after:
		default:
		}
		if after == strconv.Itoa(w.turn) && !w.stopped {
			w.next()
		}
		part := api.SigningChanges{Items: []api.FromDomainKeys{}, Next: strconv.Itoa(w.turn), First: after == "", Complete: true}
		known, _ := strconv.Atoi(after)
		for name, item := range w.now {
			if w.changed[name] > known || part.First {
				part.Items = append(part.Items, item)
			}
		}
		reply = part
	default:
		s, _ := keysOf(w.now)(r.Context(), from)
		reply = api.VaultSigningReply{Data: s}
	}
	_ = json.NewEncoder(to).Encode(reply) // the agent may be dead
}

// agentEnv is the configuration of an agent that the test starts as a process.
const agentEnv = "AUTHD_TEST_AGENT"

// The agent is a process here, and kill -9 ends it 201 times while it writes. Each time, the mail server can use the files, and
// the next agent goes on from them.
func TestKilledAtRandomMomentsTheFilesWork(t *testing.T) {
	if config := os.Getenv(agentEnv); config != "" {
		t.Fatal(Run(t.Context(), Options{Config: config, Logger: slog.New(slog.NewTextHandler(os.Stderr, nil))}))
	}
	opendkim := zonetest.RequirePrograms(t, "opendkim")[0]
	for _, format := range slices.Sorted(maps.Keys(formats)) {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			killOften(t, format, opendkim)
		})
	}
}

func killOften(t *testing.T, format, opendkim string) {
	const kills = 67 // for each of three formats
	w, dir, amid := newTurning(), filepath.Join(t.TempDir(), "files"), 0
	node := httptest.NewServer(w)
	defer node.Close()
	config := writeConfig(t, node.URL, format, dir)
	// On a busy machine, a key may not come in time. The agent asks for it again with the next change.
	for try := 0; try < 20 && unsigned(usable(t, format, dir)) != ""; try++ {
		asked := 0
		untilAt(t, w, config, func(string) bool { asked++; return asked > 2 })
	}
	for i := range kills {
		untilAt(t, w, config, func(string) bool {
			time.Sleep(rand.N(25 * time.Millisecond)) // not to wait for anything: any moment is good
			return true
		})
		got := usable(t, format, dir)
		if from := unsigned(got); from != "" {
			t.Fatalf("kill %d: nothing signs for %s", i, from)
		}
		if !maps.Equal(got, w.signing()) {
			amid++
		}
		if format == "opendkim" && i%7 == 0 {
			signsWith(t, opendkim, dir, got)
		}
	}
	t.Logf("%d kills, %d of them before the last change was in the tables", kills, amid)
	if amid < kills/20 {
		t.Errorf("only %d of %d kills came while the agent was writing", amid, kills)
	}
	last := w.stop()
	untilAt(t, w, config, func(after string) bool { return after == last })
	if got := usable(t, format, dir); !maps.Equal(got, w.signing()) {
		t.Errorf("the last agent wrote %v, want %v", got, w.signing())
	}
}

// unsigned is a domain that should always sign, and has no selector; empty: there is none.
func unsigned(selectors map[string]string) string {
	for n := range stays {
		if selectors[staysName(n)] == "" {
			return staysName(n)
		}
	}
	return ""
}

// untilAt starts an agent, and kills it when it asks for changes after the right place.
func untilAt(t *testing.T, w *turning, config string, right func(after string) bool) {
	t.Helper()
	select {
	case <-w.asked: // by the one before
	default:
	}
	run := exec.Command(os.Args[0], "-test.run=^TestKilledAtRandomMomentsTheFilesWork$", "-test.timeout=1m")
	run.Env = append(os.Environ(), agentEnv+"="+config)
	var said strings.Builder
	run.Stdout, run.Stderr = &said, &said
	if err := run.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- run.Wait() }()
	for {
		select {
		case after := <-w.asked:
			if !right(after) {
				continue
			}
			if err := run.Process.Kill(); err != nil {
				t.Fatal(err)
			}
			<-ended
			return
		case err := <-ended:
			t.Fatalf("the agent ended by itself: %v\n%s", err, said.String())
		}
	}
}

func writeConfig(t *testing.T, node, format, files string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{
		"token":      "authd_test",
		"agent.toml": fmt.Sprintf("nodes = [%q]\ntoken_file = \"token\"\n[[output]]\nformat = %q\ndir = %q\nname = \"mx-1\"\n", node, format, files),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return filepath.Join(dir, "agent.toml")
}

// signsWith lets OpenDKIM sign a message of each domain.
func signsWith(t *testing.T, program, files string, want map[string]string) {
	t.Helper()
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	config := write("opendkim.conf", fmt.Sprintf("Mode s\nKeyTable file:%s/KeyTable\nSigningTable refile:%s/SigningTable\nRequireSafeKeys no\n", files, files)) // everybody can write to /tmp
	var messages []string
	for from := range want {
		messages = append(messages, write(from, "From: a@"+from+"\r\nTo: b@example.net\r\nDate: Tue, 1 Dec 2026 12:00:00 +0000\r\n\r\nHello\r\n"))
	}
	said, err := exec.Command(program, "-x", config, "-t", strings.Join(messages, ",")).CombinedOutput()
	if err != nil {
		t.Fatalf("opendkim: %v\n%s", err, said)
	}
	flat := strings.Join(strings.Fields(string(said)), " ") // long headers are folded
	for from, selector := range want {
		if !strings.Contains(flat, "d=send."+from+"; s="+selector+";") {
			t.Errorf("opendkim does not sign for %s with %s:\n%s", from, selector, said)
		}
	}
}
