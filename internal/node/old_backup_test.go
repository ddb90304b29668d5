package node

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver"
	"authd/internal/cmdenv"
	"authd/internal/i18n"
	"authd/internal/leader"
	"authd/internal/leader/webhook"
	"authd/keys"
	"authd/keys/keystest"
	"authd/state"
	"authd/zone"
	"authd/zone/dnsdata"
)

// oldBackupDir holds a backup that v0.12.0 saved, and what its cluster answered at the time. Its
// README describes the files.
const oldBackupDir = "../../testdata/history/v0.12.0/"

// sleepUntilOldBackup advances a synctest bubble's clock to just after the backup was saved, when
// its tokens and setup links had not expired.
func sleepUntilOldBackup() {
	time.Sleep(time.Until(time.Date(2026, time.December, 28, 19, 0, 0, 0, time.UTC)))
}

// TestRestoreOldBackup restores a backup of v0.12.0 into a new cluster, as "authd init --restore"
// does.
func TestRestoreOldBackup(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	exchanges := atStorageVersion(state.MaxStorageVersion, readExchanges(t, oldBackupDir+"answers.txt"))
	synctest.Test(t, func(t *testing.T) {
		sleepUntilOldBackup()
		n := restoreOnNewNode(t, oldBackupDir+"backup.snapshot", oldBackupDir+"recovery.key")
		status, err := n.client.GetStatus(t.Context())
		if got := status.StorageVersion.StorageVersion; err != nil || got != state.MaxStorageVersion {
			t.Errorf("storage version = %d, %v; want %d", got, err, state.MaxStorageVersion)
		}
		n.checkAnswers(exchanges, "")
		n.checkSignatures(exchanges, oldBackupDir+"pasted.zone")
		n.checkFirstSetupLinks()
		if t.Failed() {
			return
		}

		// The new cluster must finish the emergencies, and leave the customers' records as they are.
		for range 12 {
			n.runLeaderJobs()
			n.skip(15 * time.Minute)
		}
		n.checkAnswers(exchanges, " domain.records ")
		n.checkSignatures(exchanges, oldBackupDir+"pasted.zone")
		n.checkKeysAreGone(exchanges, "", `leaked=true public_key="(.+)"`)
		n.checkKeysAreGone(exchanges, n.detailsPath("stark", "handed-over.example"), `"retired".* public_key="(.+)"`)
		rotations, err := n.client.ListRotations(t.Context())
		must(t, err)
		for _, r := range rotations {
			wantFinished := r.Reason != "pasted key" // only the customer can remove that key
			if isFinished := r.FinishedAt != nil; r.Emergency && isFinished != wantFinished {
				t.Errorf("emergency %q has finished = %t, want %t", r.Reason, isFinished, wantFinished)
			}
		}
		sender, err := n.client.GetSender(t.Context(), "hooli", "stopped.example")
		if err != nil || sender.Action != api.ActionSend {
			t.Errorf("GetSender after an emergency that stopped signing = %+v, %v, want send", sender, err)
		}

		// The emergency for importer's stolen token had not marked its keys. It must replace those that
		// authd generated for that tenant, and spare imported keys and other tenants.
		const activeKey = `stage="active" public_key="(.+)"`
		n.checkKeysAreGone(exchanges, n.detailsPath("importer", "apex.example"), activeKey)
		n.checkAnswers(exchanges, n.detailsPath("importer", "shared-one.example")+" keys ")
		n.checkAnswers(exchanges, "/v1/dkim/migrated-one.example?")
		n.checkAnswers(exchanges, "/v1/dkim/migrated-two.example?")
		n.checkAnswers(exchanges, "/v1/dkim/acme.example?")

		// An emergency finds the other domain that shares an imported key.
		r, err := n.client.StartEmergency(t.Context(), api.StartEmergencyRequest{
			Selection: api.Selection{Domains: []string{"migrated-one.example"}},
			Reason:    "shared key",
		})
		must(t, err)
		if got := r.Exposure.Remaining; len(got) != 1 || got[0].Record != "s1._domainkey.migrated-two.example" {
			t.Errorf("keys that remain after an emergency = %+v, want only that of migrated-two.example", got)
		}
	})
}

// Files that later code has written would make the restore succeed, and prove nothing.
func TestOldBackupIsUnchanged(t *testing.T) {
	for name, want := range map[string]string{
		"answers.txt":     "f0678fac45da548df13c9fdb93b12880c8ec06ca51ca29031a9d80edd70c21ff",
		"backup.snapshot": "233874f408e43f3e785d7a4a138b3a3797c8314e25ea30074970a9313eaac215",
		"pasted.zone":     "4e5120bdaf9f914066c5a5284889870f4c5284103615fa330abea6f17623a966",
		"recovery.key":    "7c441f3a9fb8cae2e05c216b0ad5f62ab6cf875e85f9bc362bc76865ca48b75e",
	} {
		data, err := os.ReadFile(oldBackupDir + name)
		must(t, err)
		if got := fmt.Sprintf("%x", sha256.Sum256(data)); got != want {
			t.Errorf("SHA-256 of %s = %s, want %s; restore the file, and read the README beside it", name, got, want)
		}
	}
}

// An exchange is a question to a node, and the lines of its answer.
type exchange struct {
	question string
	answer   []string
}

func readExchanges(t *testing.T, path string) (list []exchange) {
	text, err := os.ReadFile(path)
	must(t, err)
	for line := range strings.SplitSeq(string(text), "\n") {
		if question, ok := strings.CutPrefix(line, "> "); ok {
			list = append(list, exchange{question: question})
		} else if line != "" && line[0] != '#' {
			last := &list[len(list)-1]
			last.answer = append(last.answer, line)
		}
	}
	return list
}

// atStorageVersion returns recorded exchanges as a cluster answers them at the given storage
// version. It holds all answers that a version has changed on purpose.
func atStorageVersion(version uint16, recorded []exchange) (list []exchange) {
	for _, e := range recorded {
		e.answer = slices.Clone(e.answer)
		for i, line := range e.answer {
			if version >= 5 && strings.Contains(e.question, "._report._dmarc.") {
				e.answer[i] = strings.Replace(line, `"v=DMARC1"`, `"v=DMARC1;"`, 1)
			}
		}
		list = append(list, e)
	}
	return list
}

// A simulatedNode is the only node of a cluster in a synctest bubble. It has no sockets, does not
// check customers' DNS, and runs the leader's jobs only on request.
type simulatedNode struct {
	t       *testing.T
	node    *cluster.Node
	leader  *leader.Leader
	handler *apiserver.Handler
	client  *api.Client  // acts as root on the node
	skipped atomic.Int64 // the time.Duration by which the node's clock is ahead of the bubble's
}

// restoreOnNewNode takes the steps of "authd init --restore". It omits the last, which moves the
// name servers to the new machine's address.
func restoreOnNewNode(t *testing.T, backupFile, recoveryFile string) *simulatedNode {
	// Git does not keep a file's mode, and authd rejects a key file that others can read.
	text, err := os.ReadFile(recoveryFile)
	must(t, err)
	recoveryFile = filepath.Join(t.TempDir(), "recovery.key")
	must(t, CreateSecretFile(recoveryFile, text))

	flags := InitFlags{Address: "127.0.0.1", RecoveryFile: recoveryFile, Restore: backupFile}
	return startSimulatedNode(t, t.TempDir(), flags, keystest.NewSource())
}

// startSimulatedNode installs a new cluster in dir, and waits until its node leads.
func startSimulatedNode(t *testing.T, dir string, flags InitFlags, source keys.PairSource) *simulatedNode {
	installSimulatedNode(t, dir, flags)
	n := openSimulatedNode(t, dir, source, leader.Config{})
	time.Sleep(time.Minute)
	return n
}

// installSimulatedNode writes the files of a new cluster to dir.
func installSimulatedNode(t *testing.T, dir string, flags InitFlags) *Installer {
	in := &Installer{
		Config:    filepath.Join(dir, "authd.toml"),
		DataDir:   filepath.Join(dir, "data"),
		DNSListen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")},
		APIPort:   apiPort,
	}
	must(t, in.Open())
	must(t, in.Init(&cmdenv.Env{Ctx: t.Context(), Stdout: t.Output(), Stderr: t.Output()}, flags))
	return in
}

// openSimulatedNode starts the node whose files are in dir. The caller may set those fields of jobs
// through which the leader reaches other machines.
func openSimulatedNode(t *testing.T, dir string, source keys.PairSource, jobs leader.Config) *simulatedNode {
	in := Installer{Config: filepath.Join(dir, "authd.toml")}
	must(t, in.Open())
	keks, err := keys.OpenKEKFile(in.config.Keys.KEKFile)
	must(t, err)

	n := &simulatedNode{t: t}
	logger := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelError}))
	n.node, err = cluster.Open(cluster.Config{
		ID:               in.ID(),
		DataDir:          in.DataDir,
		DiskReserveBytes: 1,
		Bind:             in.PeerAddress(),
		Network:          make(emptyNetwork),
		CAFile:           in.config.Peer.EncryptedCAFile,
		KEKs:             keks,
		ReadKEKFile:      func() ([]byte, error) { return nil, errors.ErrUnsupported },
		KeySource:        source,
		Logger:           logger,
		Now:              func() time.Time { return time.Now().Add(time.Duration(n.skipped.Load())) },
		TrustWallClock:   true,
		Random:           rand.Reader,
		QuerySOA: func(_ context.Context, _ string, apex dnsdata.Name) (uint32, error) {
			return n.querySerial(apex.String()), nil
		},
	})
	must(t, err)
	t.Cleanup(func() { must(t, n.node.Close(context.Background())) })
	n.node.ServingNodes.SetDNSAddresses(in.config.DNS.Listen[0].AddrPort, in.config.DNS.Listen[0].AddrPort)
	n.node.ServingNodes.SetListening(true)
	jobs.Node = nodeWithoutJobs{n.node}
	jobs.Serving = n.node.ServingNodes
	jobs.Keyring = n.node.Keyring
	jobs.KEKs = keks
	jobs.Logger = logger
	jobs.Now = n.node.Now
	jobs.Random = rand.Reader
	n.leader = leader.New(jobs)
	must(t, n.node.Start())

	catalog, err := i18n.Load("")
	must(t, err)
	n.handler = apiserver.New(apiserver.Config{
		Replica:      n.node,
		Members:      n.node.Members,
		Propagation:  n.node.ServingNodes,
		Certificates: n.node.Certificates,
		Snapshots:    n.node.Backups,
		Keyring:      n.node.Keyring,
		DigestSigner: keys.NewSigningService(1),
		Leader:       n.leader,
		Webhooks:     apiserver.NewWebhooks(webhook.New(nil, n.node.Now), n.node.Keyring.DerivedKey, n.node.Now),
		Catalog:      catalog,
		Logger:       logger,
		NodeID:       in.ID(),
		Now:          n.node.Now,
	})
	n.client, err = api.NewClient(api.ClientConfig{
		NodeAddresses: []string{simulatedAPIURL},
		Transport:     n.handler.RootTransport(simulatedClientAddr),
	})
	must(t, err)
	return n
}

const (
	simulatedAPIURL     = "http://127.0.0.1"
	simulatedClientAddr = "192.0.2.25:50000"
)

// A nodeWithoutJobs does not start the leader's jobs when it leads.
type nodeWithoutJobs struct{ *cluster.Node }

func (nodeWithoutJobs) SetLeaderJobs(cluster.LeaderJobs) {}

// runLeaderJobs gives the leader's jobs enough simulated time to do all that is due.
func (n *simulatedNode) runLeaderJobs() {
	ctx, cancel := context.WithTimeout(n.t.Context(), 30*time.Second)
	defer cancel()
	n.leader.Lead(ctx)
	synctest.Wait()
}

// saveBackup returns a sealed snapshot of the node's state.
func (n *simulatedNode) saveBackup() []byte {
	r, err := n.client.GetBackup(n.t.Context())
	must(n.t, err)
	defer r.Close()
	snapshot, err := io.ReadAll(r)
	must(n.t, err)
	return snapshot
}

// skip advances the node's clock, without the cost of running its timers for that long.
func (n *simulatedNode) skip(d time.Duration) { n.skipped.Add(int64(d)) }

// An emptyNetwork has no peers, and is its own listener. A real socket would stop the simulated
// clock.
type emptyNetwork chan struct{}

func (emptyNetwork) Dial(context.Context, string) (net.Conn, error)         { return nil, net.ErrClosed }
func (n emptyNetwork) Listen(context.Context, string) (net.Listener, error) { return n, nil }
func (emptyNetwork) Addr() net.Addr                                         { return &net.TCPAddr{} }

func (n emptyNetwork) Accept() (net.Conn, error) {
	<-n
	return nil, net.ErrClosed
}

func (n emptyNetwork) Close() error {
	select {
	case <-n:
	default:
		close(n)
	}
	return nil
}

// checkAnswers asks the questions that contain substr, and compares the answers.
func (n *simulatedNode) checkAnswers(exchanges []exchange, substr string) {
	n.t.Helper()
	asked := 0
	for _, e := range exchanges {
		if !strings.Contains(e.question, substr) {
			continue
		}
		asked++
		got := n.ask(e.question)
		if !slices.Equal(got, e.answer) {
			n.t.Errorf("the answer has changed (- want, + got):\n> %s\n%s%s",
				e.question, linesNotIn("- ", e.answer, got), linesNotIn("+ ", got, e.answer))
		}
	}
	if asked == 0 {
		n.t.Errorf("no question contains %q", substr)
	}
}

// linesNotIn returns the lines that other lacks, each after prefix.
func linesNotIn(prefix string, lines, other []string) (text string) {
	for _, line := range lines {
		if !slices.Contains(other, line) {
			text += prefix + line + "\n"
		}
	}
	return text
}

// ask returns the sorted lines of the answer to a question of answers.txt.
func (n *simulatedNode) ask(question string) (lines []string) {
	const maxWords = 7 // the last is a request body, which may contain spaces
	words := append(strings.SplitN(question, " ", maxWords), "")
	switch words[0] {
	case "dns":
		lines = n.askDNS(words[1])
	case "serial-at-least":
		old, err := strconv.ParseUint(words[2], 10, 32)
		must(n.t, err)
		lines = []string{fmt.Sprint(int32(n.querySerial(words[1])-uint32(old)) >= 0)} // RFC 1982
	case "tombstone":
		id, err := state.ParseID(words[1])
		must(n.t, err)
		lines = []string{fmt.Sprint(n.node.State().IsTombstoned(id))}
	case "api":
		status, body := n.request(words[1], words[2], words[3], words[6])
		lines = formatResponse(status, body, words[4], strings.Split(words[5], ","))
	default:
		n.t.Fatalf("unknown question %q", question)
	}
	slices.Sort(lines)
	return lines
}

func (n *simulatedNode) query(name string, qtype uint16) *dns.Msg {
	query, err := new(dns.Msg).SetQuestion(dns.Fqdn(name), qtype).Pack()
	reply := new(dns.Msg)
	if err == nil {
		err = reply.Unpack(zone.NewResponder(n.node.ZoneIndex(), "").Reply(nil, query, true))
	}
	if err != nil {
		n.t.Errorf("query %s %s: %v", name, dns.Type(qtype), err)
	}
	return reply
}

// querySerial returns the serial of a zone, or 0 if the node does not serve it.
func (n *simulatedNode) querySerial(apex string) uint32 {
	for _, rr := range n.query(apex, dns.TypeSOA).Answer {
		if soa, ok := rr.(*dns.SOA); ok {
			return soa.Serial
		}
	}
	return 0
}

// askDNS queries name for all types in the backup. It returns the response codes other than
// NOERROR, and the records of answers and referrals. Serials are 0, because a restore raises them.
func (n *simulatedNode) askDNS(name string) (lines []string) {
	for _, qtype := range []uint16{
		dns.TypeA, dns.TypeAAAA, dns.TypeCAA, dns.TypeCNAME, dns.TypeMX,
		dns.TypeNS, dns.TypeSOA, dns.TypeSRV, dns.TypeTXT,
	} {
		reply := n.query(name, qtype)
		if reply.Rcode != dns.RcodeSuccess {
			lines = append(lines, dns.RcodeToString[reply.Rcode])
		}
		if !reply.Authoritative {
			reply.Answer = append(reply.Answer, reply.Ns...)
		}
		for _, rr := range reply.Answer {
			if soa, ok := rr.(*dns.SOA); ok {
				soa.Serial = 0
			}
			lines = append(lines, strings.TrimPrefix(strings.ReplaceAll(rr.String(), "\t", " "), name+". "))
		}
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

// request sends an API request as caller, which is "root" or a secret. It returns the status code
// and the decoded body.
func (n *simulatedNode) request(caller, method, path, body string) (status int, reply any) {
	r, err := http.NewRequestWithContext(n.t.Context(), method, simulatedAPIURL+path, strings.NewReader(body))
	must(n.t, err)
	r.Header.Set("Content-Type", "application/json")
	transport := n.handler.RootTransport(simulatedClientAddr)
	if caller != "root" {
		transport = n.handler.InProcessTransport(simulatedClientAddr)
		r.Header.Set("Authorization", "Bearer "+caller)
	}
	resp, err := transport.RoundTrip(r)
	must(n.t, err)
	defer resp.Body.Close()
	if err := json.NewDecoder(resp.Body).Decode(&reply); err != nil && err != io.EOF {
		n.t.Fatalf("%s %s: decode response with status %d: %v", method, path, resp.StatusCode, err)
	}
	return resp.StatusCode, reply
}

// formatResponse returns a line for the object at path in body, or for each object if there is a
// list. A line has those of the fields that are not empty. An error has only its status code.
func formatResponse(status int, body any, path string, fields []string) (lines []string) {
	if status >= http.StatusBadRequest {
		return []string{fmt.Sprint("status ", status)}
	}
	selected := jsonAt(body, path)
	objects, isList := selected.([]any)
	if !isList {
		objects = []any{selected}
	}
	for _, object := range objects {
		var pairs []string
		for _, field := range fields {
			value, _ := json.Marshal(jsonAt(object, field)) // it was decoded from JSON
			if !slices.Contains([]string{"null", "false", `""`, "0", "[]"}, string(value)) {
				pairs = append(pairs, field+"="+string(value))
			}
		}
		lines = append(lines, cmp.Or(strings.Join(pairs, " "), "empty"))
	}
	return lines
}

// jsonAt returns the value at a path such as "domain.name", or nil. The path "." is v itself.
func jsonAt(v any, path string) any {
	for _, name := range strings.FieldsFunc(path, func(r rune) bool { return r == '.' }) {
		object, _ := v.(map[string]any)
		v = object[name]
	}
	return v
}

// checkSignatures repeats the key requests that have returned keys. It signs a message with each
// key, and verifies it as a receiver would.
func (n *simulatedNode) checkSignatures(exchanges []exchange, pastedZone string) {
	n.t.Helper()
	options := &dkim.VerifyOptions{LookupTXT: n.newResolver(pastedZone)}
	keyRequest := regexp.MustCompile(`^api root GET /v1/dkim/(\S+)\?tenant=(\S+) `)
	verified := map[string]bool{} // by fingerprint and name
	for _, e := range exchanges {
		m := keyRequest.FindStringSubmatch(e.question)
		if m == nil || len(e.answer) == 0 || !strings.Contains(e.answer[0], "selector=") {
			continue
		}
		from, tenant := m[1], m[2]
		doc, err := n.client.GetSigningKeys(n.t.Context(), tenant, from)
		if err != nil || len(doc.Selectors) == 0 {
			n.t.Errorf("GetSigningKeys(%q, %q) = %d keys, %v, want some", tenant, from, len(doc.Selectors), err)
		}
		for _, k := range doc.Selectors {
			id := k.Fingerprint + k.Selector + k.Domain
			if verified[id] {
				continue
			}
			verified[id] = true
			if err := signAndVerify(k, from, options); err != nil {
				n.t.Errorf("mail from %s with key %s of %s: %v", from, k.Selector, k.Domain, err)
			}
		}
	}
	if len(verified) == 0 {
		n.t.Error("no key request has returned a key")
	}
}

func signAndVerify(k api.SigningKey, from string, options *dkim.VerifyOptions) error {
	pair, err := keys.ParsePrivate(string(k.PrivateKey))
	if err != nil {
		return err
	}
	var signed bytes.Buffer
	message := strings.NewReader("From: news@" + from + "\r\n\r\nHello\r\n")
	err = dkim.Sign(&signed, message, &dkim.SignOptions{Domain: k.Domain, Selector: k.Selector, Signer: pair.Signer()})
	if err != nil {
		return err
	}
	results, err := dkim.VerifyWithOptions(&signed, options)
	if err != nil {
		return err
	}
	return results[0].Err
}

// newResolver returns a function that looks up a key as a receiver would, if all customers have the
// CNAMEs that they were told to add, and still have the keys in the file pastedZone.
func (n *simulatedNode) newResolver(pastedZone string) func(name string) ([]string, error) {
	aliases := map[string]string{}
	for d, err := range n.client.ListDomains(n.t.Context(), api.DomainFilter{}) {
		must(n.t, err)
		for _, r := range d.Records {
			if r.Type == "CNAME" {
				aliases[r.Name] = r.Value
			}
		}
	}
	customers, err := os.Open(pastedZone)
	must(n.t, err)
	defer customers.Close()
	pasted := map[string][]dns.RR{}
	parser := dns.NewZoneParser(customers, ".", "")
	for rr, ok := parser.Next(); ok; rr, ok = parser.Next() {
		pasted[rr.Header().Name] = []dns.RR{rr}
	}
	must(n.t, parser.Err())
	return func(name string) (texts []string, _ error) {
		records, ok := pasted[name+"."]
		if !ok {
			records = n.query(cmp.Or(aliases[name], name), dns.TypeTXT).Answer
		}
		for _, rr := range records {
			if txt, ok := rr.(*dns.TXT); ok {
				texts = append(texts, strings.Join(txt.Txt, ""))
			}
		}
		return texts, nil
	}
}

// detailsPath returns the path at which the API describes a tenant's domain.
func (n *simulatedNode) detailsPath(tenant, name string) string {
	n.t.Helper()
	for d, err := range n.client.ListDomains(n.t.Context(), api.DomainFilter{Tenant: tenant}) {
		must(n.t, err)
		if d.Name == name {
			return "/v1/domains/" + d.ID + "/details"
		}
	}
	n.t.Fatalf("tenant %s has no domain %s", tenant, name)
	return ""
}

// checkFirstSetupLinks signs links without [state.Domain.LinkVariant]. They must stay ended for a
// domain that has it. New links must work for both.
func (n *simulatedNode) checkFirstSetupLinks() {
	n.t.Helper()
	key, err := n.node.Keyring.DerivedKey("set-up links")
	must(n.t, err)
	for name, want := range map[string]int{
		"relocated.example":   http.StatusOK,
		"handed-over.example": http.StatusUnauthorized,
	} {
		d, err := n.client.GetDomain(n.t.Context(), name)
		must(n.t, err)
		id, err := state.ParseID(d.ID)
		must(n.t, err)
		signed := binary.BigEndian.AppendUint32(id[:], uint32(time.Now().Add(time.Hour).Unix()))
		mac := hmac.New(sha256.New, key[:])
		mac.Write(slices.Concat(signed, make([]byte, 4), []byte(d.Tenant)))
		secret := base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(append(signed, mac.Sum(nil)[:16]...))
		if got, _ := n.request(strings.ToLower(secret), "GET", "/v1/setup", ""); got != want {
			n.t.Errorf("a first link of %s gets status %d, want %d", name, got, want)
		}
		_, link := n.request("root", "POST", "/v1/domains/"+d.ID+"/setup-links", "{}")
		if got, _ := n.request(fmt.Sprint(jsonAt(link, "secret")), "GET", "/v1/setup", ""); got != http.StatusOK {
			n.t.Errorf("a new link of %s gets status %d, want 200", name, got)
		}
	}
}

// checkKeysAreGone checks that the node serves none of the public keys that pattern captures in the
// answers to the questions that contain substr.
func (n *simulatedNode) checkKeysAreGone(exchanges []exchange, substr, pattern string) {
	n.t.Helper()
	leakedKey := regexp.MustCompile(pattern)
	var leaked []string
	for _, e := range exchanges {
		if !strings.Contains(e.question, substr) {
			continue
		}
		for _, m := range leakedKey.FindAllStringSubmatch(strings.Join(e.answer, "\n"), -1) {
			leaked = append(leaked, m[1])
		}
	}
	if len(leaked) == 0 {
		n.t.Errorf("no answer to a question with %q matches %s", substr, pattern)
	}
	for _, e := range exchanges {
		name, ok := strings.CutPrefix(e.question, "dns ")
		if !ok {
			continue
		}
		for _, rr := range n.query(name, dns.TypeTXT).Answer {
			if txt, ok := rr.(*dns.TXT); ok && slices.Contains(leaked, strings.Join(txt.Txt, "")) {
				n.t.Errorf("%s still has a leaked key", name)
			}
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
