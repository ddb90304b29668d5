package e2e

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/api"
	"authd/zone/zonetest"
)

// A singleNode is a cluster of one node that was set up with "authd init".
type singleNode struct {
	*testing.T
	binary, dir      string
	dnsPort, apiPort int
	token            string
	logFile          string   // holds the node's output
	extraCLIEnv      []string // additional environment variables for CLI commands
}

// reportTo makes n report failures to the subtest t until t ends.
func (n *singleNode) reportTo(t *testing.T) {
	parent := n.T
	n.T = t
	t.Cleanup(func() { n.T = parent })
}

// loopbackNodeConfig returns a configuration for "authd init" or "authd join" to complete. It turns
// verification off, for tests that have no customer DNS.
func loopbackNodeConfig(dnsPort, apiPort int, keysSection string) []byte {
	return fmt.Appendf(nil, `id = "new"
data_dir = "data"
[dns]
listen = ["127.0.0.1:%d"]
[api]
listen = ["127.0.0.1:%d"]
[web]
listen = ["127.0.0.1:%d"]
[peer]
listen = "127.0.0.1:%d"
encrypted_ca_file = "authority.pem"
[keys]
%s
[demo]
enabled = true
`, dnsPort, apiPort, apiPort+webPagesPortOffset, dnsPort+peerPortOffset, keysSection)
}

// startSingleNode sets up and starts a single-node cluster. If kekFile is not empty, the node uses
// that key-encryption key instead of a new one. Each extraConfig function returns TOML sections,
// which are merged into the node's configuration.
func startSingleNode(t *testing.T, binary string, kekFile string, extraConfig ...func(*singleNode) string) *singleNode {
	t.Helper()
	node := &singleNode{T: t, binary: binary, dir: t.TempDir()}
	var err error
	if node.dnsPort, node.apiPort, err = testPorts.allocate(); err != nil {
		t.Fatal(err)
	}
	config := filepath.Join(node.dir, "authd.toml")
	if kekFile != "" {
		text, err := os.ReadFile(kekFile)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(node.dir, "kek"), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	text := loopbackNodeConfig(node.dnsPort, node.apiPort, `kek_file = "kek"`)
	for _, configFunc := range extraConfig {
		for section := range strings.SplitSeq("\n"+configFunc(node), "\n[") {
			name, lines, ok := strings.Cut("\n["+section, "]\n")
			if head := []byte(name + "]\n"); ok && bytes.Contains(text, head) {
				text = bytes.Replace(text, head, append(head, lines+"\n"...), 1)
			} else if ok {
				text = append(text, name+"]\n"+lines+"\n"...)
			}
		}
	}
	if err := os.WriteFile(config, text, 0o600); err != nil {
		t.Fatal(err)
	}
	node.mustRunCLI("init", "--no-start", "--config", config, "--recovery-file", filepath.Join(node.dir, "backup.key"))
	node.logFile = filepath.Join(node.dir, "log")
	log, err := os.Create(node.logFile)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	serve := exec.Command(binary, "serve", "--config", config)
	serve.Dir = node.dir
	serve.Stdout, serve.Stderr = log, log
	serve.SysProcAttr = zonetest.EndWithParent(syscall.SIGTERM)
	if err := serve.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		serve.Process.Signal(syscall.SIGTERM)
		serve.Wait()
		if t.Failed() {
			t.Logf("%s:\n%s", node.dir, node.readLog())
		}
	})
	// The local socket opens before these ports.
	for _, port := range []int{node.apiPort, node.apiPort + webPagesPortOffset, node.dnsPort} {
		node.waitForPort(port)
	}
	for deadline := time.Now().Add(scriptTimeout); ; time.Sleep(scriptPollInterval) {
		add := exec.Command(binary, "token", "add", "--role", "admin", "--addr", "unix:data/api.sock")
		add.Dir = node.dir
		out, err := add.CombinedOutput()
		if err == nil {
			node.token = string(regexp.MustCompile(`authd_\S+`).Find(out))
			return node
		}
		if time.Now().After(deadline) {
			t.Fatalf("authd token add: %v\n%s", err, out)
		}
	}
}

// waitForPort waits until a TCP port on loopback accepts connections.
func (node *singleNode) waitForPort(port int) {
	node.Helper()
	for deadline := time.Now().Add(scriptTimeout); ; time.Sleep(scriptPollInterval) {
		conn, err := net.Dial("tcp", loopbackAddr(port))
		if err == nil {
			conn.Close()
			return
		}
		if time.Now().After(deadline) {
			node.Fatal(err)
		}
	}
}

// waitForActiveKey waits until the leader has made the first key of domain, and that signs.
func (node *singleNode) waitForActiveKey(domain string) {
	node.Helper()
	isActive := func(k api.KeyDetails) bool { return k.Stage == api.KeyActive }
	deadline := time.Now().Add(scriptTimeout)
	for ; !slices.ContainsFunc(node.showDomain(domain).Keys, isActive); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			node.Fatalf("%s has no active key", domain)
		}
	}
}

// readLog returns everything that the node has logged so far.
func (node *singleNode) readLog() string {
	text, err := os.ReadFile(node.logFile)
	if err != nil {
		node.Error(err)
	}
	return string(text)
}

// runCLI runs an authd command against the node with the admin token, and returns its combined
// output.
func (node *singleNode) runCLI(args ...string) (string, error) {
	c := exec.Command(node.binary, args...)
	c.Env = append(append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR=https://"+loopbackAddr(node.apiPort),
		"AUTHD_TOKEN="+node.token, "AUTHD_CA_FILE="+filepath.Join(node.dir, "ca.pem")), node.extraCLIEnv...)
	out, err := c.CombinedOutput()
	return string(out), err
}

func (node *singleNode) mustRunCLI(args ...string) string {
	node.Helper()
	out, err := node.runCLI(args...)
	if err != nil {
		node.Fatalf("authd %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

// newAPIClient returns an admin client for the node that does not retry requests.
func (node *singleNode) newAPIClient() *api.Client {
	node.Helper()
	ca, err := os.ReadFile(filepath.Join(node.dir, "ca.pem"))
	if err != nil {
		node.Fatal(err)
	}
	client, err := api.NewClient(api.ClientConfig{
		NodeAddresses: []string{"https://" + loopbackAddr(node.apiPort)},
		Token:         node.token,
		RootCAsPEM:    ca,
		RetryTimeout:  -1,
	})
	if err != nil {
		node.Fatal(err)
	}
	return client
}

func (node *singleNode) showDomain(name string) (d api.DomainDetails) {
	node.Helper()
	if err := json.Unmarshal([]byte(node.mustRunCLI("domain", "show", name, "-o", "json")), &d); err != nil {
		node.Fatal(err)
	}
	return d
}

// querySerial queries the node for the SOA serial of a zone. The apex is in wire format, without
// the root label.
func (node *singleNode) querySerial(apex string) uint32 {
	node.Helper()
	query := append([]byte("\x00\x07\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00"), apex+"\x00\x00\x06\x00\x01"...)
	conn, err := net.Dial("udp", loopbackAddr(node.dnsPort))
	if err != nil {
		node.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(scriptTimeout))
	reply := make([]byte, 1500)
	n := 0
	if _, err = conn.Write(query); err == nil {
		n, err = conn.Read(reply)
	}
	// The reply must have one answer and no further records, so that the serial starts 20 bytes
	// before its end (RFC 1035, section 3.3.13).
	if err != nil || n < 40 || binary.BigEndian.Uint64(reply[4:]) != 1<<48|1<<32 {
		node.Fatalf("SOA query: error %v, reply %x; want exactly one record", err, reply[:n])
	}
	return binary.BigEndian.Uint32(reply[n-20:])
}

// postSnapshot uploads a snapshot directly, bypassing the client's validation. It declares length
// as the Content-Length; if that exceeds the data, the upload is cut short. The status is 0 if the
// request fails.
func (node *singleNode) postSnapshot(snapshot []byte, length int) (status int, text string) {
	node.Helper()
	ca, err := os.ReadFile(filepath.Join(node.dir, "ca.pem"))
	if err != nil {
		node.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	client := &http.Client{
		Timeout:   scriptTimeout,
		Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: roots}},
	}
	r, err := http.NewRequest("POST", "https://"+loopbackAddr(node.apiPort)+"/v1/cluster/restore",
		io.MultiReader(bytes.NewReader(snapshot)))
	if err != nil {
		node.Fatal(err)
	}
	r.ContentLength = int64(length)
	r.Header.Set("Authorization", "Bearer "+node.token)
	reply, err := client.Do(r)
	if err != nil {
		return 0, err.Error()
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	if err != nil || reply.Header.Get("Content-Type") != "application/problem+json" &&
		reply.StatusCode != http.StatusNoContent {
		node.Errorf("POST /v1/cluster/restore = %s %s, %v, want 204 or a problem document", reply.Status, body, err)
	}
	return reply.StatusCode, string(body)
}

// TestFirstBackupIsSealed saves a backup as soon as the admin token works. A backup without a seal
// could not be restored.
func TestFirstBackupIsSealed(t *testing.T) {
	markLongParallel(t)
	node := startSingleNode(t, buildAuthd(t), "")
	backup, err := node.newAPIClient().GetBackup(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	snapshot, err := io.ReadAll(backup)
	if err != nil {
		t.Fatal(err)
	}
	if status, text := node.postSnapshot(snapshot, len(snapshot)); status != http.StatusNoContent {
		t.Errorf("restoring the first backup: status %d, want 204\n%s", status, text)
	}
}

const customerApexWire, platformApexWire = "\x04send\x04acme\x07example", "\x05p-dns\x04test"

// TestRestoreIntoEmptyNewerAndOlderClusters restores backups into real processes: an empty cluster,
// one whose state is newer than the backup, and one whose state is older. An invalid backup must be
// rejected with a reason and change nothing.
func TestRestoreIntoEmptyNewerAndOlderClusters(t *testing.T) {
	markLongParallel(t)
	binary := buildAuthd(t)
	files := t.TempDir()
	first := startSingleNode(t, binary, "")
	foreign := startSingleNode(t, binary, "") // has a different key-encryption key
	restored := startSingleNode(t, binary, filepath.Join(first.dir, "kek"))
	first.mustRunCLI("nameserver", "add", "ns1", "192.0.2.53", "--force")
	first.mustRunCLI("zone", "add", "p-dns.test")
	first.mustRunCLI("pool", "add", "default", "--spf", "ip4:192.0.2.0/24")
	first.mustRunCLI("tenant", "add", "acme")
	first.mustRunCLI("domain", "add", "send.acme.example", "--tenant", "acme", "--mode", "delegated", "--wait")
	first.mustRunCLI("domain", "add", "cname.example", "--tenant", "acme", "--mode", "cname", "--wait")
	first.mustRunCLI("domain", "add", "gone.example", "--tenant", "acme", "--mode", "cname", "--wait")
	deletedID := first.showDomain("gone.example").Domain.ID
	first.mustRunCLI("domain", "purge", "gone.example", "--reason", "a test")
	first.waitForActiveKey("send.acme.example")
	first.waitForActiveKey("cname.example")
	// A standby key may raise the serials at any time, so read them before the backup.
	serials := [2]uint32{first.querySerial(customerApexWire), first.querySerial(platformApexWire)}
	backup := filepath.Join(files, "first.snapshot")
	if out := first.mustRunCLI("backup", "save", backup); !strings.Contains(out, "2 domains") {
		t.Errorf("backup save printed %q, want it to mention 2 domains", out)
	}
	saved := first.showDomain("send.acme.example")
	snapshot, err := os.ReadFile(backup)
	if err != nil {
		t.Fatal(err)
	}

	t.Run("invalid backups", func(t *testing.T) { checkInvalidBackupsRejected(t, foreign, snapshot, files) })

	identity := filepath.Join(first.dir, "backup.key")
	restore := func(node *singleNode) {
		t := node.T
		t.Helper()
		node.mustRunCLI("backup", "restore", backup, "--identity", identity)
	}
	check := func(node *singleNode, atLeast [2]uint32, mustIncrease bool) {
		t := node.T
		t.Helper()
		d := node.showDomain("send.acme.example")
		hasKey := slices.ContainsFunc(d.Keys, func(k api.KeyDetails) bool {
			return k.Selector == saved.Keys[0].Selector && k.PublicKey == saved.Keys[0].PublicKey
		})
		hasRecords := fmt.Sprint(d.Domain.Records) == fmt.Sprint(saved.Domain.Records)
		if d.Domain.ID != saved.Domain.ID {
			t.Errorf("restored domain = %+v, want the ID %s", d, saved.Domain.ID)
		}
		if !hasKey {
			t.Errorf("restored domain = %+v, want the first key of %+v", d, saved)
		}
		if !hasRecords {
			t.Errorf("restored domain = %+v, want the records of %+v", d, saved)
		}
		for i, serial := range [2]uint32{node.querySerial(customerApexWire), node.querySerial(platformApexWire)} {
			ahead := int32(serial - atLeast[i]) // RFC 1982
			if ahead < 0 || mustIncrease && ahead == 0 {
				t.Errorf("serial of zone %d went from %d to %d, want no decrease (increase required: %t)",
					i, atLeast[i], serial, mustIncrease)
			}
		}
		if out, err := node.runCLI("domain", "restore", deletedID); err == nil {
			t.Errorf("restoring a permanently deleted domain succeeded, want an error:\n%s", out)
		}
		doc, err := node.newAPIClient().GetSigningKeys(t.Context(), "acme", "send.acme.example")
		if err != nil || len(doc.Selectors) == 0 || doc.Selectors[0].PrivateKey == "" {
			t.Errorf("GetSigningKeys = %+v, %v, want a private key", doc, err)
		}
	}
	t.Run("empty cluster", func(t *testing.T) {
		restored.reportTo(t)
		restore(restored)
		check(restored, serials, false)
	})
	t.Run("cluster ahead of the backup", func(t *testing.T) {
		first.reportTo(t)
		for i := range 5 {
			first.mustRunCLI("pool", "set", "default", "--spf", fmt.Sprintf("ip4:192.0.2.%d", i))
			first.mustRunCLI("zone", "set", "p-dns.test", "--contact", fmt.Sprintf("c%d@p-dns.test", i))
		}
		first.mustRunCLI("tenant", "add", "since")
		before := [2]uint32{first.querySerial(customerApexWire), first.querySerial(platformApexWire)}
		if before == serials {
			t.Fatalf("serials = %v, want them changed since the backup", before)
		}
		restore(first)
		check(first, before, true)
		if out := first.mustRunCLI("tenant", "list"); strings.Contains(out, "since") {
			t.Errorf("tenant list after the restore still has the tenant added after the backup:\n%s", out)
		}
	})
	t.Run("cluster behind the backup", func(t *testing.T) {
		first.reportTo(t)
		foreign.reportTo(t)
		restored.reportTo(t)
		first.mustRunCLI("domain", "set", "send.acme.example", "--dmarc-policy", "v=DMARC1; p=none")
		serials := [2]uint32{first.querySerial(customerApexWire), first.querySerial(platformApexWire)}
		backup = saveEncryptedBackup(t, first, foreign)
		restore(restored) // this node still has the earlier state and a lower index
		check(restored, serials, false)
	})
}

// saveEncryptedBackup saves a backup that is encrypted to the key from "authd init", and
// returns the directory that holds its copy. It also checks the errors of "backup save" and "backup
// check".
func saveEncryptedBackup(t *testing.T, node, foreign *singleNode) (folder string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(node.dir, "backup.env"))
	if err != nil {
		t.Fatal(err)
	}
	recipient := regexp.MustCompile("age1[a-z0-9]+").FindString(string(text))
	folder = t.TempDir()
	save := func(name, recipient, copy string) (string, error) {
		node.extraCLIEnv = []string{"AUTHD_BACKUP_RECIPIENT=" + recipient}
		return node.runCLI("backup", "save", filepath.Join(t.TempDir(), name), "--copy-command", copy)
	}
	if out, err := save("x.snapshot", "", "true"); err == nil ||
		!strings.Contains(out, "AUTHD_BACKUP_RECIPIENT is empty") {
		t.Errorf("backup save without a recipient printed:\n%s\nwant an error about AUTHD_BACKUP_RECIPIENT", out)
	}
	if out, err := save("x.snapshot", recipient, "exit 3"); err == nil ||
		!strings.Contains(out, "the copy command failed: exit status 3") {
		t.Errorf("backup save with a failing copy command printed:\n%s\nwant an error with its exit status", out)
	}
	if out, err := save("x.snapshot", recipient, `cp "$FILE" `+folder); err != nil {
		t.Fatalf("backup save: %v\n%s", err, out)
	}
	identity := filepath.Join(node.dir, "backup.key")
	out := node.mustRunCLI("backup", "verify", folder, "--identity", identity,
		"--kek-file", filepath.Join(node.dir, "kek"), "--max-age", "1h")
	if !strings.Contains(out, "key-encryption key: version 1\n") ||
		!strings.Contains(out, "decrypts the private keys") {
		t.Errorf("backup verify printed %q, want key-encryption key version 1 and confirmation that it decrypts the private keys", out)
	}
	time.Sleep(time.Second) // a backup's timestamp has a resolution of one second
	for _, tt := range []struct {
		wantErr string
		args    []string
	}{
		{"--identity", nil},
		{"does not decrypt this backup", []string{"--identity", filepath.Join(foreign.dir, "backup.key")}},
		{"of another cluster", []string{"--identity", identity, "--kek-file", filepath.Join(foreign.dir, "kek")}},
		{"is older than 1ns", []string{"--identity", identity, "--max-age", "1ns"}},
	} {
		out, err := node.runCLI(append([]string{"backup", "verify", folder}, tt.args...)...)
		if err == nil || !strings.Contains(out, tt.wantErr) {
			t.Errorf("backup verify %v = %v, want an error that contains %q\n%s", tt.args, err, tt.wantErr, out)
		}
	}
	return folder
}

// checkInvalidBackupsRejected checks that node rejects corrupted copies of snapshot and keeps its
// state. The intact snapshot has a different key-encryption key, so it can be restored only with
// --without-keys.
func checkInvalidBackupsRejected(t *testing.T, node *singleNode, snapshot []byte, files string) {
	node.reportTo(t)
	node.mustRunCLI("tenant", "add", "kept")
	state := func() string {
		path := filepath.Join(t.TempDir(), "now.snapshot")
		node.mustRunCLI("backup", "save", path)
		out := node.mustRunCLI("backup", "verify", path)
		return regexp.MustCompile(`(?m)^(domains|changes):.*$`).FindString(out) + node.mustRunCLI("tenant", "list")
	}
	before := state()
	flipped := func(at int) []byte {
		b := bytes.Clone(snapshot)
		b[at] ^= 0x10
		return b
	}
	const version = "storage version "
	newer := bytes.Clone(snapshot)
	newer[bytes.Index(snapshot, []byte(version))+len(version)] = '9'
	for _, tt := range []struct {
		name     string
		snapshot []byte
		length   int
		wantErr  string
	}{
		{"empty", nil, 0, "snapshot"},
		{"truncated", snapshot[:len(snapshot)-7], len(snapshot) - 7, "nothing was changed"},
		{"truncated to half", snapshot[:len(snapshot)/2], len(snapshot) / 2, "nothing was changed"},
		{"a byte flipped early", flipped(40), len(snapshot), "nothing was changed"},
		{"a byte flipped in the middle", flipped(len(snapshot) / 2), len(snapshot), "nothing was changed"},
		{"a byte flipped at the end", flipped(len(snapshot) - 1), len(snapshot), "nothing was changed"},
		{"a newer format", newer, len(snapshot), "written by another release of authd"},
		{"not a snapshot", bytes.Repeat([]byte("x"), 1000), 1000, "nothing was changed"},
		{"another key-encryption key", snapshot, len(snapshot), "key-encryption key"},
	} {
		status, text := node.postSnapshot(tt.snapshot, tt.length)
		if status != http.StatusUnprocessableEntity || !strings.Contains(text, tt.wantErr) {
			t.Errorf("%s: upload = %d %s, want 422 with %q", tt.name, status, text, tt.wantErr)
		}
		if tt.length == 0 {
			continue
		}
		path := filepath.Join(files, strings.ReplaceAll(tt.name, " ", "-"))
		if err := os.WriteFile(path, tt.snapshot, 0o600); err != nil {
			t.Fatal(err)
		}
		out, err := node.runCLI("backup", "restore", path)
		if err == nil {
			t.Errorf("%s: backup restore succeeded, want an error:\n%s", tt.name, out)
		}
	}
	if status, text := node.postSnapshot(snapshot[:len(snapshot)/2], len(snapshot)); status == http.StatusNoContent {
		t.Errorf("interrupted upload = %d %s, want a failure", status, text)
	}
	if after := state(); after != before {
		t.Errorf("state after the rejected restores:\n%s\nwant it unchanged:\n%s", after, before)
	}
	if leftovers, _ := filepath.Glob(filepath.Join(node.dir, "data", "restore-*")); len(leftovers) > 0 {
		t.Errorf("temporary files after the rejected restores = %v, want none", leftovers)
	}
	defer func(env []string) { node.extraCLIEnv = env }(node.extraCLIEnv)
	node.extraCLIEnv = []string{"AUTHD_ADDR=unix:" + filepath.Join(node.dir, "data", "api.sock"), "AUTHD_TOKEN="}
	if out := node.mustRunCLI("backup", "restore", filepath.Join(files, "another-key-encryption-key"),
		"--without-keys"); !strings.Contains(out, "restored") {
		t.Errorf("backup restore --without-keys printed %q, want it to contain %q", out, "restored")
	}
}
