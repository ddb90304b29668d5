package e2e

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"authd/api"
	"authd/cluster/disk"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// A singleNode is a cluster of one node that was set up with "authd init".
type singleNode struct {
	*testing.T
	binary, dir      string
	dnsPort, apiPort int
	token            string
	stop             func()
	logFile          string   // holds the node's output
	extraCLIEnv      []string // additional environment variables for CLI commands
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

// startSingleNode sets up and starts a single-node cluster. initFlags replaces the flag of "authd
// init" that names a new recovery file, unless it is empty. Each extraConfig function returns TOML
// sections, which are merged into the node's configuration.
func startSingleNode(t *testing.T, binary, initFlags string, extraConfig ...func(*singleNode) string) *singleNode {
	t.Helper()
	node := &singleNode{T: t, binary: binary, dir: t.TempDir()}
	var err error
	if node.dnsPort, node.apiPort, err = testbed.AllocatePorts(); err != nil {
		t.Fatal(err)
	}
	config := filepath.Join(node.dir, "authd.toml")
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
	initFlags = cmp.Or(initFlags, "--recovery-file "+filepath.Join(node.dir, "backup.key"))
	node.mustRunCLI(append([]string{"init", "--no-start", "--config", config}, strings.Fields(initFlags)...)...)
	node.logFile = filepath.Join(node.dir, "log")
	node.start()
	return node
}

// start runs the node until stop is called or the test ends, and creates an admin token.
func (node *singleNode) start() {
	t, binary := node.T, node.binary
	t.Helper()
	log, err := os.Create(node.logFile)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	serve := exec.Command(binary, "serve", "--config", "authd.toml")
	serve.Dir = node.dir
	serve.Stdout, serve.Stderr = log, log
	serve.SysProcAttr = testnet.EndWithParent(syscall.SIGTERM)
	if err := serve.Start(); err != nil {
		t.Fatal(err)
	}
	stop := sync.OnceFunc(func() {
		serve.Process.Signal(syscall.SIGTERM)
		serve.Wait()
	})
	node.stop = stop
	t.Cleanup(func() {
		stop()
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
			return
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

// waitForLog waits until the node's log, which it writes in the background, contains all the texts.
func (node *singleNode) waitForLog(texts ...string) {
	node.Helper()
	deadline := time.Now().Add(scriptTimeout)
	for _, text := range texts {
		for ; !strings.Contains(node.readLog(), text); time.Sleep(scriptPollInterval) {
			if time.Now().After(deadline) {
				node.Fatalf("the node's log lacks %q", text)
			}
		}
	}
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

// TestFirstBackupIsSealed saves a backup as soon as the admin token works. A backup without a seal
// could not be restored.
func TestFirstBackupIsSealed(t *testing.T) {
	markLongParallel(t)
	node := startSingleNode(t, buildAuthd(t), "")
	backup := filepath.Join(t.TempDir(), "first.snapshot")
	node.mustRunCLI("backup", "save", backup)
	node.mustRunCLI("backup", "verify", backup, "--kek-file", filepath.Join(node.dir, "kek"))
}

const customerApexWire, platformApexWire = "\x04send\x04acme\x07example", "\x05p-dns\x04test"

// TestRestoreAndGoBack restores a backup into real processes: on a new machine, without its keys,
// and in place of the node that saved it. That node then returns to its old data.
func TestRestoreAndGoBack(t *testing.T) {
	markLongParallel(t)
	binary := buildAuthd(t)
	files := t.TempDir()
	first := startSingleNode(t, binary, "")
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
	identity := filepath.Join(first.dir, "backup.key")
	check := func(node *singleNode, before [2]uint32) {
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
			if int32(serial-before[i]) <= 0 { // RFC 1982
				t.Errorf("serial of zone %d went from %d to %d, want an increase", i, before[i], serial)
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

	// A new cluster that verifies domains must not inherit those that authd dev has never checked.
	out, err := first.runCLI("init", "--restore", backup, "--recovery-file", identity, "--no-start",
		"--config", filepath.Join(files, "authd.toml"), "--data-dir", filepath.Join(files, "data"),
		"--address", "127.0.0.1", "--dns-listen", "127.0.0.1:53")
	if err == nil || !strings.Contains(out, "comes from authd dev") {
		t.Errorf("restoring unverified domains = %v, want a refusal:\n%s", err, out)
	}

	keyless := startSingleNode(t, binary,
		"--without-keys --restore "+backup+" --recovery-file "+filepath.Join(files, "new.key"))
	if got := keyless.showDomain("send.acme.example").Domain; got.ID != saved.Domain.ID {
		t.Errorf("domain that was restored without keys = %+v, want the ID %s", got, saved.Domain.ID)
	}
	keyless.mustRunCLI("domain", "add", "later.example", "--tenant", "acme", "--mode", "cname", "--wait")
	keyless.waitForActiveKey("later.example")

	encrypted := filepath.Join(saveEncryptedBackup(t, first, keyless, filepath.Join(files, "new.key")), "x.snapshot")
	restored := startSingleNode(t, binary, "--restore "+encrypted+" --recovery-file "+identity)
	check(restored, serials)
	restored.joinWithOldData()

	for i := range 5 {
		first.mustRunCLI("pool", "set", "default", "--spf", fmt.Sprintf("ip4:192.0.2.%d", i))
		first.mustRunCLI("zone", "set", "p-dns.test", "--contact", fmt.Sprintf("c%d@p-dns.test", i))
	}
	first.mustRunCLI("tenant", "add", "since")
	serials = [2]uint32{first.querySerial(customerApexWire), first.querySerial(platformApexWire)}
	config := filepath.Join(first.dir, "authd.toml")
	replace := []string{"init", "--restore", backup, "--replace", "--recovery-file", identity, "--config", config, "--no-start",
		"--public-ip", "192.0.2.53"}
	if out, err := first.runCLI(replace...); err == nil {
		t.Fatalf("replacing a running node succeeded, want an error:\n%s", out)
	}
	first.stop()
	// As on a full disk, there is room for the small files, but not for the new data.
	limited := exec.Command("sh", append([]string{"-c", `ulimit -f 16; exec "$0" "$@" --yes`, binary}, replace...)...)
	if out, err := limited.CombinedOutput(); err == nil || !bytes.Contains(out, []byte("file too large")) {
		t.Fatalf("restoring without room = %v, want a failure to write:\n%s", err, out)
	}
	first.start()
	first.mustRunCLI("tenant", "show", "since")
	first.stop()
	out = first.mustRunCLI(replace...)
	first.start()
	check(first, serials)
	if out := first.mustRunCLI("tenant", "list"); strings.Contains(out, "since") {
		t.Errorf("tenant list after the restore still has the tenant added after the backup:\n%s", out)
	}
	if out := first.mustRunCLI("nameserver", "list"); !strings.Contains(out, "192.0.2.53") {
		t.Errorf("--replace has moved the name server:\n%s", out)
	}

	first.stop()
	guide, err := os.ReadFile("../../docs/how-to/recovery.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(guide), "\n### Go back to the old data\n")
	goBack := strings.NewReplacer(
		"systemctl stop authd-dns", "true",
		"/var/lib/authd-dns", filepath.Join(first.dir, "data"),
		"/etc/authd-dns", first.dir,
		"set-aside/20270105T101500Z", setAsideDirPattern.FindString(out),
	).Replace(regexp.MustCompile(`(?m)(^    .*\n)+`).FindString(section))
	if out, err := exec.Command("sh", "-c", goBack).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", goBack, err, out)
	}
	first.start()
	first.mustRunCLI("tenant", "show", "since")
}

var setAsideDirPattern = regexp.MustCompile(`set-aside/\w+`)

// joinWithOldData checks that a machine whose data is too old can join with --replace.
func (node *singleNode) joinWithOldData() {
	node.Helper()
	must := func(err error) {
		node.Helper()
		if err != nil {
			node.Fatal(err)
		}
	}
	dir := node.TempDir()
	want := []byte("a log that this release cannot read")
	must(os.Mkdir(filepath.Join(dir, "data"), 0o700))
	must(os.WriteFile(filepath.Join(dir, "data", "raft.db"), want, 0o600))
	must(disk.WriteCheckedFile(filepath.Join(dir, "data", "storage-version"), "storage version 3\n"))
	dnsPort, apiPort, err := testbed.AllocatePorts()
	must(err)
	config := filepath.Join(dir, "authd.toml")
	must(os.WriteFile(config, loopbackNodeConfig(dnsPort, apiPort, `kek_file = "kek"`), 0o600))

	node.extraCLIEnv = []string{"AUTHD_ADDR=unix:" + filepath.Join(node.dir, "data", "api.sock"), "AUTHD_TOKEN="}
	printed := node.mustRunCLI("node", "add", loopbackAddr(dnsPort+peerPortOffset))
	join := strings.Fields(regexp.MustCompile(`authd join .*`).FindString(printed))[1:]
	out := node.mustRunCLI(append(join, "--replace", "--no-start", "--config", config)...)
	got, err := os.ReadFile(filepath.Join(dir, "data", setAsideDirPattern.FindString(out), "raft.db"))
	if err != nil || !bytes.Equal(got, want) {
		node.Errorf("reading the log that was set aside = %v, want it unchanged:\n%s", err, out)
	}
	node.mustRunCLI("serve", "--check", "--config", config)
}

// saveEncryptedBackup saves a backup that is encrypted to the key from "authd init", and
// returns the directory that holds its copy. It also checks the errors of "backup save" and "backup
// check".
func saveEncryptedBackup(t *testing.T, node, foreign *singleNode, foreignIdentity string) (folder string) {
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
		{"does not decrypt this backup", []string{"--identity", foreignIdentity}},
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
