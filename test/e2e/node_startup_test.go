package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/api"
	"authd/test/testnet"
)

// A startupFault is something that is missing or broken when a node with existing data starts.
type startupFault struct {
	name string
	// injectScript causes the fault. It runs in the node's directory, with $IP set to the node's
	// address. If needsMount is set, it runs in the node's own mount namespace.
	injectScript string
	needsMount   bool
	busyPort     int // port on the node's address that another program holds, or 0
	// wantKind is the code of the issue that the node must report, or "" for none.
	// wantIssueMessage is a substring of that issue's message.
	wantKind, wantIssueMessage string
}

// startupFaults breaks, one at a time, everything that a node needs at startup besides its data. In
// each case the node must answer DNS queries and report an issue. For missing peers, see
// cluster/sim_test.go.
var startupFaults = []startupFault{
	{name: "no fault", wantKind: ""},
	{
		name:             "unknown configuration key",
		injectScript:     `echo 'nonsense = 1' >>node/authd.toml`,
		wantKind:         "config_not_applied",
		wantIssueMessage: "nonsense",
	},
	{
		name:             "invalid TOML",
		injectScript:     `echo '[[[' >>node/authd.toml`,
		wantKind:         "config_not_applied",
		wantIssueMessage: "authd.toml:",
	},
	{
		name:             "no configuration",
		injectScript:     `rm node/authd.toml`,
		wantKind:         "config_not_applied",
		wantIssueMessage: "no such file",
	},
	{
		name:             "no resolv.conf",
		injectScript:     `mount --bind /dev/null /etc/resolv.conf`,
		needsMount:       true,
		wantKind:         "config_not_applied",
		wantIssueMessage: "resolv.conf",
	},
	{
		name:             "world-readable key",
		injectScript:     `chmod 644 node/key.pem`,
		wantKind:         "config_not_applied",
		wantIssueMessage: "chmod 600",
	},
	{
		name:             "no CA",
		injectScript:     `rm node/authority.pem`,
		wantKind:         "config_not_applied",
		wantIssueMessage: "peer.encrypted_ca_file",
	},
	{name: "broken copy of the CA", injectScript: `echo >data/authority.pem`, wantKind: ""},
	{
		name:             "wrong key-encryption key",
		injectScript:     `echo "1 $(openssl rand -base64 32)" >node/kek`,
		wantKind:         "kek_unavailable",
		wantIssueMessage: "KEK",
	},
	{name: "no key-encryption key", injectScript: `rm node/kek`, wantKind: "kek_unavailable", wantIssueMessage: "kek"},
	{
		name:             "no pages certificate",
		injectScript:     `rm node/pages.pem`,
		wantKind:         "config_not_applied",
		wantIssueMessage: "web.cert_file",
	},
	{
		name:             "no login secret",
		injectScript:     `rm node/provider.secret`,
		wantKind:         "config_not_applied",
		wantIssueMessage: "web.oidc.client_secret_file",
	},
	{
		name:             "no custom texts",
		injectScript:     `rm -r node/words`,
		wantKind:         "config_not_applied",
		wantIssueMessage: "web.translations_dir",
	},
	{name: "no PID directory", injectScript: `rm -r run; touch run`, wantKind: ""},
	{
		name:             "API port in use",
		busyPort:         28301,
		wantKind:         "config_not_applied",
		wantIssueMessage: "address already in use",
	},
	{
		name:             "pages port in use",
		busyPort:         28311,
		wantKind:         "config_not_applied",
		wantIssueMessage: "address already in use",
	},
	{name: "reports port in use", busyPort: 20025, wantKind: "config_not_applied", wantIssueMessage: "reports"},
	{
		name:             "peer port in use",
		busyPort:         27301,
		wantKind:         "config_not_applied",
		wantIssueMessage: "address already in use",
	},
	{
		name:             "nonlocal API address",
		injectScript:     `sed -i "s/$IP:28301/192.0.2.1:28301/" node/authd.toml`,
		wantKind:         "config_not_applied",
		wantIssueMessage: "api.listen must be an address of this machine",
	},
	{
		name:             "one nonlocal DNS address",
		injectScript:     `sed -i "s/$IP:20053/192.0.2.1:20053\", \"$IP:20053/" node/authd.toml`,
		wantKind:         "config_not_applied",
		wantIssueMessage: "192.0.2.1:20053",
	},
	{
		name:             "full disk",
		injectScript:     `cp -a data full; mount -t tmpfs -o size=96m tmpfs data; cp -a full/. data; cat /dev/zero >data/fill || true`,
		needsMount:       true,
		wantKind:         "disk_failing",
		wantIssueMessage: "free",
	},
}

// A startupFixture is the directory of a single-node cluster, which subtests copy.
type startupFixture struct {
	*testing.T
	binary, dir string
	pid         int
}

const startupNodeConfig = `id = "node-1"
data_dir = "../data"
pid_file = "../run/pid"
[dns]
listen = ["IP:20053"]
catch_up_timeout = "1s"
[api]
listen = ["IP:28301"]
[web]
listen = ["IP:28311"]
cert_file = "pages.pem"
key_file = "key.pem"
translations_dir = "words"
[web.oidc]
issuer = "https://127.0.0.1:1"
client_id = "authd"
client_secret_file = "provider.secret"
console_url = "https://console.acme.example"
group_roles = { admins = "admin" }
[dmarc_reports]
listen = ["IP:20025"]
[peer]
listen = "IP:27301"
advertise = "127.0.0.1:27301"
encrypted_ca_file = "authority.pem"
[keys]
kek_file = "kek"
pregenerated_keys = 1
`

func TestNodeServesDNSDespiteStartupFaults(t *testing.T) {
	markLongParallel(t)
	f := newStartupFixture(t, "127.0.78.254")
	for i, fault := range startupFaults {
		t.Run(strings.ReplaceAll(fault.name, " ", "-"), func(t *testing.T) {
			t.Parallel()
			f := &startupFixture{T: t, binary: f.binary, dir: f.dir}
			f.checkStartWithFault(fault, fmt.Sprintf("127.0.78.%d", i+1))
		})
	}
	t.Run("read-only-disk", func(t *testing.T) {
		// A writable disk is the one thing that a node cannot start without.
		c := exec.Command("unshare", "--mount", "--propagation", "private", "bash", "-ec",
			"mount --bind data data; mount -o remount,bind,ro data; exec "+f.binary+" serve --config node/authd.toml")
		c.Dir = f.dir
		out, err := c.CombinedOutput()
		if err == nil || !strings.Contains(string(out), "is read-only, so the node cannot start") {
			t.Errorf("authd serve on a read-only disk = %v, want an error that names the cause\n%s", err, out)
		}
	})
}

// A node starts while a port is in use, and cannot save the copy of its configuration. A directory
// blocks that copy, because a full disk might also fence the node.
func TestStartupIssuesEndWithTheirCauses(t *testing.T) {
	markLongParallel(t)
	const ip = "127.0.79.4"
	f := newStartupFixture(t, ip)
	f.runShell(f.dir, ip, "rm data/authd.toml; mkdir data/authd.toml")
	busy, err := net.Listen("tcp", ip+":20025")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	f.startNode(f.dir, "")
	f.waitForStatus(f.dir, ip, func(h api.Status) error {
		for _, want := range []string{"fallback copy", "DMARC reports"} {
			if !strings.Contains(fmt.Sprint(h.Issues), want) {
				return fmt.Errorf("want an issue that contains %q, got %v", want, h.Issues)
			}
		}
		return nil
	})

	f.runShell(f.dir, ip, "rmdir data/authd.toml")
	busy.Close()
	f.waitForStatus(f.dir, ip, checkNoIssues)
	f.runShell(f.dir, ip, "cmp node/authd.toml data/authd.toml; exec 3<>/dev/tcp/$IP/20025")
}

// TestCheckFindsErrorsBeforeRestart runs "authd serve --check" beside a running node.
func TestCheckFindsErrorsBeforeRestart(t *testing.T) {
	markLongParallel(t)
	const ip = "127.0.79.1"
	f := newStartupFixture(t, ip)
	f.writeConfig(f.dir, ip)
	f.startNode(f.dir, "")
	f.waitForStatus(f.dir, ip, checkNoIssues)
	busy, err := net.Listen("tcp", ip+":28309")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	for _, c := range []struct{ shell, wantMessage string }{
		{`echo 'nonsense = 1' >>node/authd.toml`, "nonsense"},
		{`sed -i 's/^id = .*/id = "n2"/' node/authd.toml`, "node \"node-1\""},
		{`sed -i 's,\.\./data,../moved,' node/authd.toml`, "moved has no data"},
		{`sed -i 's/:28301/:28309/' node/authd.toml`, "api.listen: "},
		{`sed -i "s/$IP:20025/192.0.2.1:20025/" node/authd.toml`, "dmarc_reports.listen: "},
		{`sed -i "s/$IP:27301/192.0.2.1:27301/" node/authd.toml`, "peer.listen: "},
		{`sed -i "s/$IP:20053/192.0.2.1/" node/authd.toml`, "dns.listen: "},
		{`mv node/kek node/lost`, "keys.kek_file"},
		{`rm node/authd.toml`, "no such file"},
	} {
		f.runShell(f.dir, ip, c.shell)
		check := exec.Command(f.binary, "serve", "--check", "--config", "node/authd.toml")
		check.Dir = f.dir
		if out, err := check.CombinedOutput(); err == nil || !strings.Contains(string(out), c.wantMessage) {
			t.Errorf("after %s: serve --check = %v, want an error that contains %q\n%s",
				c.shell, err, c.wantMessage, out)
		}
		f.runShell(f.dir, ip, "[ ! -e node/lost ] || mv node/lost node/kek")
		f.writeConfig(f.dir, ip)
	}
	f.runShell(f.dir, ip, f.binary+" serve --check --config node/authd.toml")
	f.waitForStatus(f.dir, ip, checkNoIssues)
}

// Anycast routes and load balancers follow /ready, so it must speak for all addresses.
func TestNodeWithoutAllDNSAddressesIsNotReady(t *testing.T) {
	markLongParallel(t)
	const ip, secondIP = "127.0.79.2", "127.0.79.3"
	f := newStartupFixture(t, ip)
	startWith := func(addresses string) (stop func()) {
		f.writeConfig(f.dir, ip)
		f.runShell(f.dir, ip, `sed -i '/:20053/c listen = [`+addresses+`]' node/authd.toml`)
		return f.startNode(f.dir, "")
	}
	waitForReadiness := func(pattern string) {
		t.Helper()
		// The status explains the cause, and /ready gives the last code.
		const get = "curl -s -w %{http_code} --unix-socket data/api.sock http://node/v1/status http://node/ready"
		f.runShell(f.dir, ip, `until `+get+` | tr -d '\n' | tee reply | grep -q '`+pattern+`'; do
	[ $SECONDS -lt 120 ] || { cat reply log; exit 1; }
	sleep 0.2
done`)
	}

	busy, err := net.ListenPacket("udp", secondIP+":20053")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	stop := startWith(`"` + ip + `:20053", "` + secondIP + `:20053"`)
	waitForReadiness(secondIP + ":20053.*address already in use.*503$")
	if f.checkAnswersDNS(ip) == nil {
		t.Errorf("the node answers on %s, want no answer while %s is in use", ip, secondIP)
	}
	busy.Close()
	waitForReadiness("200$")
	f.waitForStatus(f.dir, ip, checkNoIssues)
	f.waitForStatus(f.dir, secondIP, checkNoIssues)
	stop()

	startWith(`"192.0.2.1:20053"`)
	waitForReadiness("none of the addresses in dns.listen.*503$")
}

// newStartupFixture creates a single-node cluster at ip and stops it. Tests run in parallel, so
// each needs its own IP address.
func newStartupFixture(t *testing.T, ip string) *startupFixture {
	t.Helper()
	f := &startupFixture{T: t, binary: buildAuthd(t), dir: t.TempDir()}
	f.runShell(f.dir, ip, `mkdir -m 700 node data run node/words; (umask 077; echo secret >node/provider.secret)
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pages -keyout node/key.pem -out node/pages.pem`)
	f.writeConfig(f.dir, ip)
	f.runShell(f.dir, ip, f.binary+" init --no-start --config node/authd.toml --recovery-file recovery.key")
	stop := f.startNode(f.dir, "")
	f.waitForStatus(f.dir, ip, checkNoIssues)
	stop()
	return f
}

// checkNoIssues returns an error for the first issue in h. It ignores issues about resolvers,
// which depend on the machine.
func checkNoIssues(h api.Status) error {
	for _, issue := range h.Issues {
		if issue.Kind != api.IssueDNSChecksFailing && issue.Severity != api.IssueInfo {
			return fmt.Errorf("unexpected issue %s: %s", issue.Kind, issue.Message)
		}
	}
	return nil
}

func (f *startupFixture) writeConfig(dir, ip string) {
	f.Helper()
	err := os.WriteFile(filepath.Join(dir, "node", "authd.toml"),
		[]byte(strings.ReplaceAll(startupNodeConfig, "IP", ip)), 0o600)
	if err != nil {
		f.Fatal(err)
	}
}

func (f *startupFixture) runShell(dir, ip, text string) {
	f.Helper()
	c := exec.Command("bash", "-ec", text)
	c.Dir, c.Env = dir, append(os.Environ(), "IP="+ip)
	if out, err := c.CombinedOutput(); err != nil {
		f.Fatalf("%s: %v\n%s", text, err, out)
	}
}

// startNode starts the node in dir. If mounts is not empty, the node gets its own mount namespace,
// in which those shell commands run first.
func (f *startupFixture) startNode(dir, mounts string) (stop func()) {
	f.Helper()
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		f.Fatal(err)
	}
	serve := "exec " + f.binary + " serve --config node/authd.toml"
	c := exec.Command("bash", "-ec", serve)
	if mounts != "" {
		c = exec.Command("unshare", "--mount", "--propagation", "private", "bash", "-ec", mounts+"\n"+serve)
	}
	c.Dir = dir
	c.Stdout = log
	c.Stderr = log
	c.Env = append(os.Environ(), "STATE_DIRECTORY="+filepath.Join(dir, "data"))
	if err := c.Start(); err != nil {
		f.Fatal(err)
	}
	f.pid = c.Process.Pid
	stopped := false
	stop = func() {
		if stopped {
			return
		}
		stopped = true
		c.Process.Signal(syscall.SIGTERM)
		err := c.Wait()
		log.Close()
		text, _ := os.ReadFile(log.Name())
		if full := strings.Contains(string(text), "no space left"); err != nil && !full {
			f.Errorf("node exited with %v, want success\n%s", err, text)
		}
	}
	f.Cleanup(stop)
	return stop
}

// checkStartWithFault starts a copy of the node with the fault, and checks that it answers DNS
// queries and reports the expected issue.
func (f *startupFixture) checkStartWithFault(fault startupFault, ip string) {
	dir := f.TempDir()
	f.runShell(dir, ip, "cp -a "+f.dir+"/. .")
	f.writeConfig(dir, ip)
	// Update the node's saved copy of its configuration, so that it has this subtest's paths and
	// addresses.
	f.runShell(dir, ip, "cp node/authd.toml data/authd.toml")
	mounts := ""
	if fault.needsMount {
		if os.Getuid() != 0 {
			testnet.SkipOrFail(f.T, "%s needs root to mount a file system", fault.name)
		}
		mounts = fault.injectScript
	} else {
		f.runShell(dir, ip, fault.injectScript)
	}
	if fault.busyPort > 0 {
		socket, err := net.Listen("tcp", fmt.Sprintf("%s:%d", ip, fault.busyPort))
		if err != nil {
			f.Fatal(err)
		}
		defer socket.Close()
	}
	f.startNode(dir, mounts)
	f.waitForStatus(dir, ip, func(h api.Status) error {
		for _, issue := range h.Issues {
			if string(issue.Kind) == fault.wantKind && strings.Contains(issue.Message, fault.wantIssueMessage) {
				return nil
			}
		}
		if fault.wantKind == "" {
			return checkNoIssues(h)
		}
		return fmt.Errorf("want an issue %s that contains %q, got %v", fault.wantKind, fault.wantIssueMessage, h.Issues)
	})
}

// waitForStatus waits until the node answers DNS queries and check accepts its status.
func (f *startupFixture) waitForStatus(dir, ip string, check func(api.Status) error) {
	f.Helper()
	poll := func() error {
		if err := f.checkAnswersDNS(ip); err != nil {
			return err
		}
		h, err := f.fetchStatus()
		if err != nil {
			return err
		}
		return check(h)
	}
	var err error
	for deadline := time.Now().Add(scriptTimeout); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		if err = poll(); err == nil {
			return
		}
	}
	text, _ := os.ReadFile(filepath.Join(dir, "log"))
	f.Fatalf("timed out waiting for the node: %v\n%s", err, text)
}

// checkAnswersDNS returns an error if the node at ip does not answer a DNS query.
func (f *startupFixture) checkAnswersDNS(ip string) error {
	conn, err := net.Dial("udp", ip+":20053")
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Second))
	query := "\x12\x34\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x04test\x00\x00\x06\x00\x01"
	reply := make([]byte, 512)
	if _, err := conn.Write([]byte(query)); err != nil {
		return err
	}
	if n, err := conn.Read(reply); err != nil || n < 12 || string(reply[:2]) != "\x12\x34" {
		return fmt.Errorf("no DNS reply: %v", err)
	}
	return nil
}

// fetchStatus requests the status over the node's Unix socket.
func (f *startupFixture) fetchStatus() (h api.Status, err error) {
	client := http.Client{
		Timeout: 5 * time.Second,
		Transport: &http.Transport{
			DisableKeepAlives: true,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, "unix", fmt.Sprintf("/proc/%d/cwd/data/api.sock", f.pid)) // through /proc, because the node may have its own mounts
			},
		},
	}
	reply, err := client.Get("http://node/v1/status")
	if err != nil {
		return h, err
	}
	defer reply.Body.Close()
	text, err := io.ReadAll(reply.Body)
	if err != nil {
		return h, err
	}
	return h, json.Unmarshal(text, &h)
}
