package node

import (
	"archive/zip"
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	_ "unsafe" // for go:linkname

	"filippo.io/age"

	"authd/cluster"
	"authd/internal/agent"
	"authd/internal/leader"
	"authd/internal/testenv"
	"authd/keys/keystest"
	"authd/state"
)

var releaseFlag = flag.String("release", "", "keep the recording in testdata/history, as that of this `version`")

// TestRecordRelease records what this code stores, and checks that it opens. Without -release, it
// discards the recording.
func TestRecordRelease(t *testing.T) {
	testenv.MarkSlow(t)
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	out := t.TempDir()
	if *releaseFlag != "" {
		out = filepath.Join(historyDir, *releaseFlag)
		must(t, os.Mkdir(out, 0o755)) // a recording is never replaced
	}
	for _, name := range []string{"authd.toml", "agent.toml"} {
		saveFile(t, out, name, readFile(t, "../../deploy/"+name))
	}

	// The agent runs in real time, so the simulated history ends just before the present.
	var m manifest
	var exchanges []exchange
	var signerToken string
	end := time.Now().Add(-time.Hour)
	synctest.Test(t, func(t *testing.T) {
		s := playHistory(t, end)
		signerToken = s.secrets["signer"]
		for _, q := range s.listQuestions() {
			exchanges = append(exchanges, exchange{q, s.ask(q)})
		}
		saveExchanges(t, out, "answers.txt", exchanges)
		saveFile(t, out, "pasted.zone", s.pastedZone)
		m = s.saveNodeFiles(out)
		m.StorageVersion = s.node.State().StorageVersion().Number
	})
	text, err := json.Marshal(m)
	must(t, err)
	saveFile(t, out, "manifest.json", append(text, '\n'))
	checkCoverage(t, exchanges)

	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(m.Time))
		n := restoreOnNewNode(t, out+"/backup.snapshot", out+"/recovery.key")
		var changed []exchange
		for _, e := range exchanges {
			if got := n.ask(e.question); !slices.Equal(got, e.answer) {
				changed = append(changed, exchange{e.question, got})
			}
		}
		saveExchanges(t, out, "restored.txt", changed)
	})
	recordAgent(t, out, signerToken)
	checkRecording(t, out)
	t.Logf("digest for releaseDigests: %s", digestRecording(t, out))
}

// checkCoverage checks that the history has reached each state for which it was written.
func checkCoverage(t *testing.T, exchanges []exchange) {
	var all strings.Builder
	for _, e := range exchanges {
		all.WriteString(strings.Join(e.answer, "\n") + "\n")
	}
	for want := range strings.FieldsSeq(`
		domain.state="pending" domain.state="verified" domain.state="lost" domain.state="deleting"
		domain.mode="cname" domain.mode="delegated" domain.needs_repair=true suspended=true
		stage="standby" stage="active" stage="retired" imported=true leaked=true pasted=true p="
		algorithm="rsa" algorithm="ed25519" emergency=true canceled=true skipped_domains= dmarc_results.failed_messages=
		state="serving" state="marked_down" state="pending" state="failing" state="disabled"
		suspended_by_admin=true "*.accounts.example" name="_dmarc.offered.example"
		action="send" action="fallback" action="reject"`) {
		if !strings.Contains(all.String(), want) {
			t.Errorf("no answer contains %s", want)
		}
	}
}

// takeSnapshot is how a node takes a snapshot once its log has grown far beyond that of a recording.
//
//go:linkname takeSnapshot authd/cluster.(*Node).takeSnapshot
func takeSnapshot(*cluster.Node) error

// saveNodeFiles stops the node, and writes its backup and its files to the directory out.
func (s *history) saveNodeFiles(out string) (m manifest) {
	t := s.t
	secrets, err := readRecoveryFile(s.recoveryFile)
	must(t, err)
	saveFile(t, out, "recovery.key", secrets.encode())
	recipients := []age.Recipient{secrets.backupKey.Recipient()}
	_, _, err = SaveSnapshot(bytes.NewReader(s.saveBackup()), out+"/backup.snapshot", recipients)
	must(t, err)
	s.stop()
	saveFile(t, out, "log.zip", zipDir(t, s.dir))
	m.Checksum = checksumStoppedNode(t, s.dir)

	time.Sleep(time.Duration(s.skipped.Load()))
	n := restartSimulatedNode(t, s.dir)
	must(t, takeSnapshot(n.node))
	n.propose(state.CheckConsistency{}) // so that the log goes on after the snapshot
	n.stop()
	saveFile(t, out, "snapshot.zip", zipDir(t, s.dir))
	m.Time = time.Now().Add(time.Second).UTC().Truncate(time.Second)
	return m
}

// listQuestions returns questions about every object and every DNS name of the cluster.
func (s *history) listQuestions() (questions []string) {
	st := s.node.State()
	var domains, senders, keyRequests, records, names []string
	for z := range st.PlatformConfig().AllZones() {
		records = append(records, "/v1/records/"+z.Apex.Host())
		questions = append(questions, fmt.Sprintf("serial-at-least %s %d", z.Apex.Host(), s.querySerial(z.Apex.Host())))
		for _, set := range z.ServedRRsets() {
			names = append(names, set.Owner.Host())
		}
	}
	for d := range st.Domains(state.ID{}) {
		domains = append(domains, "/v1/domains/"+d.ID.String()+"/details")
		from := strings.TrimPrefix(d.Name.Host(), "send.")
		senders = append(senders, "/v1/tenants/"+d.Tenant+"/senders/"+from)
		keyRequests = append(keyRequests, "/v1/dkim/"+from+"?tenant="+d.Tenant)
		names = append(names, d.Name.Host())
		for _, set := range st.ServedRRsets(d) {
			names = append(names, set.Owner.Host())
		}
	}
	for _, paths := range [][]string{
		{"/v1/settings"}, {"/v1/zones"}, records, {"/v1/nameservers"}, {"/v1/nameservers/backup1/config"},
		{"/v1/pools"}, {"/v1/tenants"}, {"/v1/tokens"}, {"/v1/webhooks"}, {"/v1/rotations"},
		{"/v1/domains?limit=200"}, domains, senders,
	} {
		questions = append(questions, s.questionsAbout(paths)...)
	}
	// The hash of an audit entry covers all earlier ones.
	const numEntries = 20
	newest := jsonAt(s.do("GET /v1/audit", ""), "newest_seq").(float64)
	questions = append(questions, fmt.Sprintf("api root GET /v1/audit?after=%.0f&limit=%d items seq,time,type,actor,hash",
		newest-numEntries, numEntries))
	for _, path := range slices.Compact(slices.Sorted(slices.Values(keyRequests))) {
		questions = append(questions, "api root GET "+path+" data.selectors domain,selector,alg,fingerprint")
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if !strings.HasPrefix(name, "_serial.") { // rises with the zone's
			questions = append(questions, "dns "+strings.Replace(name, "*", "any", 1))
		}
	}
	return append(questions, s.questions...)
}

// unstoredFields are the fields of responses that a release may change, although the data is the
// same: wording, forecasts, views for pages, and what a node knows only while it runs.
var unstoredFields = strings.Fields(`message remedy command warnings rotation_wait_reason fix observed
	version next next_rotation_at until exposure setup serial last_used_at`)

// questionsAbout returns questions for all fields in the responses to paths, which must be of one
// type. It thereby covers the fields that a release adds.
func (s *history) questionsAbout(paths []string) (questions []string) {
	fields := map[string]map[string]bool{} // by the path of the object or list that has them
	var collect func(object, prefix string, v map[string]any)
	collect = func(object, prefix string, v map[string]any) {
		for name, value := range v {
			child, isObject := value.(map[string]any)
			list, _ := value.([]any)
			hasObjects := slices.ContainsFunc(list, func(e any) bool { _, ok := e.(map[string]any); return ok })
			switch {
			case prefix+name == "domain.keys": // "keys" has the same fields, and more
			case slices.Contains(unstoredFields, name), value == nil, list != nil && len(list) == 0:
			case isObject:
				collect(object, prefix+name+".", child)
			case hasObjects && object == ".":
				for _, e := range list {
					collect(prefix+name, "", e.(map[string]any))
				}
			case hasObjects: // a question cannot select a list within a list
			case fields[object] == nil:
				fields[object] = map[string]bool{prefix + name: true}
			default:
				fields[object][prefix+name] = true
			}
		}
	}
	paths = slices.Compact(slices.Sorted(slices.Values(paths)))
	for _, path := range paths {
		collect(".", "", s.do("GET "+path, "").(map[string]any))
	}
	for _, path := range paths {
		for _, object := range slices.Sorted(maps.Keys(fields)) {
			names := strings.Join(slices.Sorted(maps.Keys(fields[object])), ",")
			questions = append(questions, fmt.Sprintf("api root GET %s %s %s", path, object, names))
		}
	}
	return questions
}

// recordAgent runs an agent beside the recorded node. It writes the agent's files to agent.zip in
// the directory out, together with its replies to a mail server.
func recordAgent(t *testing.T, out, token string) {
	n := openSimulatedNode(t, unzipNode(t, out+"/log.zip"), keystest.NewSource(), leader.Config{})
	defer n.stop()
	n.node.WatchStaleness()
	waitUntil(t, "the node is current", func() bool { return !n.node.Condition().MayLackChanges() })
	dir, run := t.TempDir(), t.TempDir()
	listener, err := net.Listen("unix", run+"/node")
	must(t, err)
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "127.0.0.1"})
	proxy.Transport = n.handler.InProcessTransport(simulatedClientAddr)
	var hasFullList atomic.Bool // the agent has stored it, and asks for changes
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if after := r.URL.Query().Get("after"); after != "" && !strings.Contains(after, ".list.") {
			hasFullList.Store(true)
		}
		proxy.ServeHTTP(w, r)
	})}
	go server.Serve(listener)
	defer server.Close()

	must(t, CreateSecretFile(run+"/token", []byte(token)))
	saveFile(t, run, "agent.toml", fmt.Appendf(nil, `nodes = ["unix:%[1]s/node"]
		token_file = "token"
		listen = ["unix:%[1]s/keys"]
		cache_dir = "%[2]s/cache"
		cache_key_file = "%[2]s/cache.key"`, run, dir))
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	wg.Go(func() {
		options := agent.Options{ConfigPath: run + "/agent.toml", Logger: slog.New(slog.DiscardHandler)}
		if err := agent.Run(ctx, options); err != nil {
			t.Errorf("agent.Run = %v", err)
		}
	})

	waitUntil(t, "the agent has stored all keys", func() bool {
		return hasFullList.Load() && fileExists(dir+"/cache/nodes.json") && fileExists(run+"/keys")
	})

	mailServer := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", run+"/keys")
	}}
	defer mailServer.CloseIdleConnections()
	replies := map[string]json.RawMessage{}
	ask := func(path string) {
		r, err := http.NewRequest(http.MethodGet, simulatedAPIURL+path, nil)
		must(t, err)
		r.Header.Set("X-Vault-Token", "none")
		resp, err := mailServer.RoundTrip(r)
		must(t, err)
		defer resp.Body.Close()
		if replies[path], err = io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("GET %s = %s, %v; want keys", path, replies[path], err)
		}
	}
	ask("/v1/dkim/acme.example?tenant=acme")
	ask("/v1/dkim/acme-shop.example")
	ask("/v1/dkim/shop.accounts.example") // is below a wildcard
	must(t, server.Close())
	ask("/v1/dkim/globex.example?tenant=globex") // was only prefetched
	stop()
	wg.Wait()
	text, err := json.Marshal(map[string]any{"time": time.Now().UTC(), "replies": replies})
	must(t, err)
	saveFile(t, dir, "replies.json", text)
	saveFile(t, out, "agent.zip", zipDir(t, dir))
}

// waitUntil polls until isDone returns true.
func waitUntil(t *testing.T, what string, isDone func() bool) {
	t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !isDone(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func zipDir(t *testing.T, dir string) []byte {
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	must(t, w.AddFS(os.DirFS(dir)))
	must(t, w.Close())
	return archive.Bytes()
}

func saveExchanges(t *testing.T, dir, name string, exchanges []exchange) {
	var text []byte
	for _, e := range exchanges {
		text = fmt.Appendln(text, strings.Join(append([]string{"> " + e.question}, e.answer...), "\n"))
	}
	saveFile(t, dir, name, text)
}

func saveFile(t *testing.T, dir, name string, data []byte) {
	must(t, os.WriteFile(filepath.Join(dir, name), data, 0o644))
}
