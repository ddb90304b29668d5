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
	"authd/zone/zonetest"
)

// trouble is something that is missing or wrong when a node with data starts.
type trouble struct {
	name string
	// shell makes it, in the node's directory. $IP is the node's address. mount says that the commands change what is mounted.
	shell string
	mount bool
	busy  int // a port on the node's address that another program has; 0: none
	// check is the check that fails, and says what its text has.
	check, says string
}

// All that a start needs beside the data. Whatever of it is missing or wrong, a node that has data answers DNS, and a check says what
// is wrong. If other nodes are missing, see cluster/virtual_test.go.
var troubles = []trouble{
	{name: "nothing", check: ""},
	{name: "mistake in the configuration", shell: `echo 'nonsense = 1' >>node/authd.toml`, check: "configuration", says: "nonsense"},
	{name: "configuration that is no TOML", shell: `echo '[[[' >>node/authd.toml`, check: "configuration", says: "authd.toml:"},
	{name: "no configuration", shell: `rm node/authd.toml`, check: "configuration", says: "no such file"},
	{name: "no resolv.conf", shell: `mount --bind /dev/null /etc/resolv.conf`, mount: true, check: "configuration", says: "resolv.conf"},
	{name: "no certificate", shell: `rm node/cert.pem`, check: "certificate", says: "link.cert_file"},
	{name: "broken certificate", shell: `echo >node/cert.pem`, check: "certificate", says: "link.cert_file"},
	{name: "no key of the certificate", shell: `rm node/key.pem`, check: "certificate", says: "link.key_file"},
	{name: "key that others may read", shell: `chmod 644 node/key.pem`, check: "configuration", says: "chmod 600"},
	{name: "no CA", shell: `rm node/ca.pem`, check: "certificate", says: "link.ca_file"},
	{name: "no key-encryption key", shell: `rm node/kek`, check: "kek_file", says: "kek"},
	{name: "no certificate of the pages", shell: `rm node/pages.pem`, check: "configuration", says: "pages.cert_file"},
	{name: "no secret for log-ins", shell: `rm node/provider.secret`, check: "configuration", says: "pages.login.client_secret_file"},
	{name: "no sentences", shell: `rm -r node/words`, check: "configuration", says: "pages.words"},
	{name: "no directory for the process id", shell: `rm -r run; touch run`, check: ""},
	{name: "no directory for the audit", shell: `rm -rf data/audit; touch data/audit`, check: "audit", says: "audit"},
	{name: "no directory for key reads", shell: `rm -rf data/reads; touch data/reads`, check: "reads", says: "reads"},
	{name: "port of the API in use", busy: 28301, check: "configuration", says: "address already in use"},
	{name: "port of the pages in use", busy: 28311, check: "configuration", says: "address already in use"},
	{name: "port for reports in use", busy: 20025, check: "configuration", says: "reports"},
	{name: "port for nodes in use", busy: 27301, check: "link", says: "address already in use"},
	{name: "API on an address of another machine", shell: `sed -i "s/$IP:28301/192.0.2.1:28301/" node/authd.toml`, check: "configuration", says: "api.listen must be an address of this machine"},
	{name: "DNS also on an address of another machine", shell: `sed -i "s/$IP:20053/192.0.2.1:20053\", \"$IP:20053/" node/authd.toml`, check: "configuration", says: "192.0.2.1:20053"},
	{name: "full disk", shell: `cp -a data full; mount -t tmpfs -o size=96m tmpfs data; cp -a full/. data; cat /dev/zero >data/fill || true`, mount: true, check: "disk", says: "free"},
}

// startLab has a node with data, which each test copies.
type startLab struct {
	*testing.T
	binary, dir string
	pid         int
}

const labNodeFile = `id = "n1"
data_dir = "../data"
pid_file = "../run/pid"
[dns]
listen = ["IP:20053"]
catch_up = "1s"
[api]
listen = ["IP:28301"]
cert_file = "cert.pem"
key_file = "key.pem"
[pages]
listen = ["IP:28311"]
cert_file = "pages.pem"
key_file = "key.pem"
words = "words"
[pages.login]
issuer = "https://127.0.0.1:1"
client_id = "authd"
client_secret_file = "provider.secret"
address = "https://console.acme.example"
groups = { admins = "admin" }
[reports]
listen = ["IP:20025"]
[link]
listen = "IP:27301"
advertise = "127.0.0.1:27301"
ca_file = "ca.pem"
cert_file = "cert.pem"
key_file = "key.pem"
[keys]
kek_file = "kek"
stock = 1
`

func TestANodeWithDataAnswersWhateverElseIsMissing(t *testing.T) {
	long(t)
	l := newStartLab(t, "127.0.78.254")
	for i, w := range troubles {
		t.Run(strings.ReplaceAll(w.name, " ", "-"), func(t *testing.T) {
			t.Parallel()
			l := &startLab{T: t, binary: l.binary, dir: l.dir}
			l.meets(w, fmt.Sprintf("127.0.78.%d", i+1))
		})
	}
	t.Run("read-only-disk", func(t *testing.T) { // the one thing that a node cannot do without
		c := exec.Command("unshare", "--mount", "--propagation", "private", "bash", "-ec",
			"mount --bind data data; mount -o remount,bind,ro data; exec "+l.binary+" serve --config node/authd.toml")
		c.Dir = l.dir
		if out, err := c.CombinedOutput(); err == nil || !strings.Contains(string(out), "is read-only, and a node must write there") {
			t.Errorf("%v\n%s", err, out)
		}
	})
}

// What a reload cannot apply is said at once, by the command that systemd runs and by the node, which goes on as before.
func TestAReloadSaysWhatItCannotApply(t *testing.T) {
	long(t)
	const ip = "127.0.79.1"
	l := newStartLab(t, ip)
	l.write(l.dir, ip, "")
	l.start(l.dir, "")
	l.await(l.dir, ip, healthy)
	busy, err := net.Listen("tcp", ip+":28309")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	for _, c := range []struct{ shell, says string }{
		{`echo 'nonsense = 1' >>node/authd.toml`, "nonsense"},
		{`sed -i 's/^id = .*/id = "n2"/' node/authd.toml`, "node \"n1\""},
		{`sed -i 's#^data_dir.*#data_dir = "../other"#' node/authd.toml`, "data_dir: "},
		{`sed -i 's/:28301/:28309/' node/authd.toml`, "api.listen: "},
		{`sed -i "s/$IP:20025/192.0.2.1:20025/" node/authd.toml`, "reports.listen: "},
		{`sed -i "s/$IP:27301/192.0.2.1:27301/" node/authd.toml`, "link.listen: "},
		{`sed -i "s/$IP:20053/192.0.2.1/" node/authd.toml`, "dns.listen: "},
		{`mv node/kek node/lost; echo >>node/authd.toml`, "keys.kek_file"},
		{`rm node/authd.toml`, "no such file"},
	} {
		l.shell(l.dir, ip, c.shell)
		check := exec.Command(l.binary, "serve", "--check", "--config", "node/authd.toml")
		check.Dir, check.Env = l.dir, append(os.Environ(), fmt.Sprintf("MAINPID=%d", l.pid))
		if out, err := check.CombinedOutput(); err == nil || !strings.Contains(string(out), c.says) {
			t.Errorf("%s: the check says %v: %s", c.shell, err, out)
		}
		l.await(l.dir, ip, func(h api.Health) string {
			if text := allWrong(h); !strings.Contains(text, "older configuration") || !strings.Contains(text, c.says) {
				return fmt.Sprintf("%s: the node says %s", c.shell, text)
			}
			return ""
		})
		l.shell(l.dir, ip, "[ ! -e node/lost ] || mv node/lost node/kek")
		l.write(l.dir, ip, "")
	}
	l.await(l.dir, ip, healthy) // without a reload: the file is as it was
	l.write(l.dir, ip, "[log]\nformat = \"json\"\n")
	l.await(l.dir, ip, func(h api.Health) string {
		if text := allWrong(h); !strings.Contains(text, "has changed since it started: reload") {
			return "a changed file that nobody reloads: " + text
		}
		return ""
	})
	l.shell(l.dir, ip, `echo 'nonsense = 1' >>node/authd.toml`)
	if err := syscall.Kill(l.pid, syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	l.await(l.dir, ip, func(h api.Health) string { // of the same process: no other has started
		if text := allWrong(h); !strings.Contains(text, "nonsense") {
			return "after a reload: " + text
		}
		return ""
	})
}

// newStartLab founds a cluster of one node, and stops it. Tests run at once, so each has an address of its own.
func newStartLab(t *testing.T, ip string) *startLab {
	t.Helper()
	l := &startLab{T: t, binary: build(t), dir: t.TempDir()}
	l.shell(l.dir, ip, l.binary+` start --files made --node n1=127.0.0.1:27301 >/dev/null
mv made/n1 node; mkdir -m 700 data run node/words; cp node/cert.pem node/pages.pem; (umask 077; echo secret >node/provider.secret)
sed -n '/^\[bootstrap\]/,$p' node/authd.toml >bootstrap`)
	bootstrap, err := os.ReadFile(filepath.Join(l.dir, "bootstrap"))
	if err != nil {
		t.Fatal(err)
	}
	l.write(l.dir, ip, string(bootstrap))
	stop := l.start(l.dir, "")
	l.await(l.dir, ip, healthy)
	stop()
	return l
}

// healthy says what is wrong with a node, apart from its resolvers, which the machine decides.
func healthy(h api.Health) string {
	for _, w := range h.Issues {
		if w.Code != "resolvers" {
			return w.Code + ": " + w.Message
		}
	}
	return ""
}

func allWrong(h api.Health) (says string) {
	for _, w := range h.Issues {
		says += w.Message + "; "
	}
	return says
}

func (l *startLab) write(dir, ip, more string) {
	l.Helper()
	if err := os.WriteFile(filepath.Join(dir, "node", "authd.toml"), []byte(strings.ReplaceAll(labNodeFile, "IP", ip)+more), 0o600); err != nil {
		l.Fatal(err)
	}
}

func (l *startLab) shell(dir, ip, text string) {
	l.Helper()
	c := exec.Command("bash", "-ec", text)
	c.Dir, c.Env = dir, append(os.Environ(), "IP="+ip)
	if out, err := c.CombinedOutput(); err != nil {
		l.Fatalf("%s: %v\n%s", text, err, out)
	}
}

// start starts the node of a directory, after some commands in a mount namespace of its own; empty: in none.
func (l *startLab) start(dir, mounts string) (stop func()) {
	l.Helper()
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		l.Fatal(err)
	}
	serve := "exec " + l.binary + " serve --config node/authd.toml"
	c := exec.Command("bash", "-ec", serve)
	if mounts != "" {
		c = exec.Command("unshare", "--mount", "--propagation", "private", "bash", "-ec", mounts+"\n"+serve)
	}
	c.Dir, c.Stdout, c.Stderr = dir, log, log
	c.Env = append(os.Environ(), "STATE_DIRECTORY="+filepath.Join(dir, "data"))
	if err := c.Start(); err != nil {
		l.Fatal(err)
	}
	l.pid = c.Process.Pid
	ended := false
	stop = func() {
		if ended {
			return
		}
		ended = true
		c.Process.Signal(syscall.SIGTERM)
		err := c.Wait()
		log.Close()
		text, _ := os.ReadFile(log.Name())
		if full := strings.Contains(string(text), "no space left"); err != nil && !full {
			l.Errorf("the node ended: %v\n%s", err, text)
		}
	}
	l.Cleanup(func() {
		stop()
		// A reload may have started another process.
		if pid, err := readPID(filepath.Join(dir, "data", "lock")); err == nil && pid != c.Process.Pid && alive(pid) {
			syscall.Kill(pid, syscall.SIGTERM)
		}
	})
	return stop
}

// meets starts a node that is in trouble, and sees that it answers and says what is wrong.
func (l *startLab) meets(w trouble, ip string) {
	dir := l.TempDir()
	l.shell(dir, ip, "cp -a "+l.dir+"/. .")
	l.write(dir, ip, "")
	// As the node itself keeps it: with the paths and addresses of this copy.
	l.shell(dir, ip, "cp node/authd.toml data/authd.toml")
	mounts := ""
	if w.mount {
		if os.Getuid() != 0 {
			zonetest.FailUnlessShort(l.T, "%s needs root, to mount something", w.name)
		}
		mounts = w.shell
	} else {
		l.shell(dir, ip, w.shell)
	}
	if w.busy > 0 {
		socket, err := net.Listen("tcp", fmt.Sprintf("%s:%d", ip, w.busy))
		if err != nil {
			l.Fatal(err)
		}
		defer socket.Close()
	}
	l.start(dir, mounts)
	l.await(dir, ip, func(h api.Health) string {
		for _, c := range h.Issues {
			if c.Code == w.check && strings.Contains(c.Message, w.says) {
				return ""
			}
		}
		if w.check == "" {
			return healthy(h)
		}
		return fmt.Sprintf("no check %s says %q: %v", w.check, w.says, h.Issues)
	})
}

// await waits until the node answers DNS, and its health is as it should be.
func (l *startLab) await(dir, ip string, wrong func(api.Health) string) {
	l.Helper()
	why := ""
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		if why = l.silent(ip); why != "" {
			continue
		}
		h, err := l.health()
		if err != nil {
			why = err.Error()
		} else if why = wrong(h); why == "" {
			return
		}
	}
	text, _ := os.ReadFile(filepath.Join(dir, "log"))
	l.Fatalf("%s\n%s", why, text)
}

// silent says why the node does not answer DNS; empty: it does.
func (l *startLab) silent(ip string) string {
	conn, err := net.Dial("udp", ip+":20053")
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(time.Second))
	query := "\x12\x34\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x04test\x00\x00\x06\x00\x01"
	reply := make([]byte, 512)
	if _, err := conn.Write([]byte(query)); err != nil {
		return err.Error()
	}
	if n, err := conn.Read(reply); err != nil || n < 12 || string(reply[:2]) != "\x12\x34" {
		return fmt.Sprintf("no answer from DNS: %v", err)
	}
	return ""
}

// health is that of the node's local socket.
func (l *startLab) health() (h api.Health, err error) {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", fmt.Sprintf("/proc/%d/cwd/data/api.sock", l.pid)) // as the node sees it: it may have mounted something there
	}}}
	reply, err := client.Get("http://node/ready")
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
