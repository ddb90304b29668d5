package e2e

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// growing is a cluster that begins with one machine. Machine n has the address 127.0.0.n.
type growing struct {
	*testing.T
	binary, dir    string
	dnsPort, apiAt int
}

// serviceScript is what the machines have for systemctl: it starts the node, and waits until the node answers DNS. The nodes may
// ask name servers on loopback.
const serviceScript = `#!/bin/bash
grep -q '^\[verify\]' "$NODE/authd.toml" ||
    printf '\n[verify]\nallow = ["127.0.0.0/8"]\nserver_port = %s\n' "$DNS_PORT" >>"$NODE/authd.toml"
setsid "$AUTHD" serve --config "$NODE/authd.toml" >"$NODE/log" 2>&1 </dev/null &
echo $! >"$NODE/pid"
for i in {1..600}; do
    curl -sf --unix-socket "$NODE/data/api.sock" http://localhost/ready >/dev/null && exit
    sleep 0.1
done
exit 1
`

// TestOneMachineBecomesThree adds two machines with the two lines that an operator types for each, while resolvers ask.
func TestOneMachineBecomesThree(t *testing.T) {
	long(t)
	g := &growing{T: t, binary: build(t), dir: t.TempDir()}
	g.found()
	load := g.ask(1)

	line := g.line(2, "--life", "5s")
	time.Sleep(6 * time.Second) // until the line is too old
	g.refuses(2, line, "expired")
	line = g.line(2)
	g.refuses(2, line[:len(line)-1], "copy the whole line")
	g.joins(2, line, "It votes as soon as there is a third machine.", "ns2 is here now.", "ns2.p-dns.test.  A  127.0.0.2     (was 127.0.0.1, which still answers)")
	g.refuses(3, line, "was used before")

	g.kill(2)
	g.types(1, "tenant", "set", "without-the-second")
	g.starts(2)

	g.joins(3, g.line(3), "Any one of the three machines may fail now.")
	if asked, lost := load.end(); lost > 0 || asked < 2000 {
		t.Errorf("%d of %d queries were lost while one machine became three", lost, asked)
	} else {
		t.Logf("%d queries, none lost", asked)
	}
	g.kill(1)
	g.types(2, "tenant", "set", "without-the-first")
	if err := os.RemoveAll(filepath.Join(g.node(1), "data")); err != nil {
		t.Fatal(err)
	}
	g.starts(1) // it founds no other cluster
	if out := g.types(1, "tenant", "list"); !strings.Contains(out, "without-the-first") {
		t.Errorf("the first machine, which lost its data, has these tenants:\n%s", out)
	}
}

func (g *growing) node(n int) string { return filepath.Join(g.dir, nodeName(n)) }

// command is one that somebody types on a machine.
func (g *growing) command(n int, args ...string) *exec.Cmd {
	c := exec.Command(g.binary, args...)
	c.Env = append(os.Environ(), "PATH="+g.dir+":"+os.Getenv("PATH"), "AUTHD="+g.binary, "NODE="+g.node(n), "DNS_PORT="+strconv.Itoa(g.dnsPort),
		"AUTHD_ADDR=unix:"+filepath.Join(g.node(n), "data", "api.sock"), "AUTHD_YES=true")
	return c
}

func (g *growing) types(n int, args ...string) string {
	g.Helper()
	out, err := g.command(n, args...).CombinedOutput()
	if err != nil {
		g.Fatalf("authd %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// found makes the first machine a node. Both name servers are there.
func (g *growing) found() {
	g.Helper()
	var err error
	if g.dnsPort, g.apiAt, err = testPorts.take(); err != nil {
		g.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(g.dir, "systemctl"), []byte(serviceScript), 0o700); err != nil {
		g.Fatal(err)
	}
	g.types(1, "start", "--files", g.dir, "--node", "node-1="+loopback(g.dnsPort+linkAbove), "--dns", loopback(g.dnsPort),
		"--api-port", strconv.Itoa(g.apiAt), "--data-dir", filepath.Join(g.node(1), "data"))
	g.starts(1)
	for _, args := range [][]string{{"server", "set", "ns1", "127.0.0.1"}, {"server", "set", "ns2", "127.0.0.1"}, {"zone", "set", "p-dns.test"}} {
		g.types(1, args...)
	}
}

// starts starts a node whose files are there.
func (g *growing) starts(n int) {
	g.Helper()
	c := g.command(n)
	c.Path, c.Args = filepath.Join(g.dir, "systemctl"), []string{"systemctl"}
	if out, err := c.CombinedOutput(); err != nil {
		text, _ := os.ReadFile(filepath.Join(g.node(n), "log"))
		g.Fatalf("%s: %v\n%s%s", nodeName(n), err, out, text)
	}
	g.Cleanup(func() { g.kill(n) })
}

// kill ends a node at once.
func (g *growing) kill(n int) {
	if pid, err := readPID(filepath.Join(g.node(n), "pid")); err == nil {
		_ = syscall.Kill(-pid, syscall.SIGKILL) // it may have ended
	}
}

// line is what authd node add prints for another machine.
func (g *growing) line(n int, flags ...string) string {
	g.Helper()
	out := g.types(1, append([]string{"node", "add", fmt.Sprintf("127.0.0.%d:%d", n, g.dnsPort+linkAbove+n-1)}, flags...)...)
	found := regexp.MustCompile(`(?m)^  authd join (.*)$`).FindStringSubmatch(out)
	if found == nil {
		g.Fatalf("there is no line to type:\n%s", out)
	}
	return found[1]
}

func (g *growing) join(n int, line string) (string, error) {
	args := append([]string{"join"}, strings.Fields(line)...)
	args = append(args, "--dir", g.node(n), "--data-dir", filepath.Join(g.node(n), "data"), "--dns", fmt.Sprintf("127.0.0.%d:%d", n, g.dnsPort), "--api-port", strconv.Itoa(g.apiAt))
	out, err := g.command(n, args...).CombinedOutput()
	return string(out), err
}

func (g *growing) joins(n int, line string, want ...string) {
	g.Helper()
	began := time.Now()
	g.Cleanup(func() { g.kill(n) })
	out, err := g.join(n, line)
	g.Logf("%s joined in %s:\n%s", nodeName(n), time.Since(began).Round(time.Millisecond), out)
	if err != nil {
		g.Fatal(err)
	}
	for _, w := range want {
		if !strings.Contains(out, w) {
			g.Errorf("it did not say %q", w)
		}
	}
}

func (g *growing) refuses(n int, line, why string) {
	g.Helper()
	if out, err := g.join(n, line); err == nil || !strings.Contains(out, why) {
		g.Errorf("%v, and it did not say %q:\n%s", err, why, out)
	}
}

// resolvers send 2,000 queries a second, each once.
type resolvers struct {
	conn           net.Conn
	stop           atomic.Bool
	asked, replies atomic.Int64
}

func (g *growing) ask(n int) *resolvers {
	g.Helper()
	conn, err := net.Dial("udp", fmt.Sprintf("127.0.0.%d:%d", n, g.dnsPort))
	if err != nil {
		g.Fatal(err)
	}
	g.Cleanup(func() { conn.Close() })
	if err := roomy(conn.(*net.UDPConn)); err != nil {
		g.Fatal(err)
	}
	r := &resolvers{conn: conn}
	go func() {
		for reply := make([]byte, 1500); ; {
			n, err := conn.Read(reply)
			if err != nil {
				return
			}
			if soaReply(reply[:n]) == nil {
				r.replies.Add(1)
			}
		}
	}()
	go func() {
		for tick := time.NewTicker(500 * time.Microsecond); !r.stop.Load(); <-tick.C {
			if _, err := conn.Write(soaQuery(uint16(r.asked.Add(1)))); err != nil {
				return // the query counts as lost
			}
		}
	}()
	return r
}

// roomy gives a socket room for the replies that come while the test waits for a processor. Only root gets more than the system's limit.
func roomy(conn *net.UDPConn) error {
	const room = 8 << 20
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	return raw.Control(func(fd uintptr) {
		if syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUFFORCE, room) != nil {
			_ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF, room) // the kernel cuts it to its limit
		}
	})
}

// end waits for the last replies, and says how many queries got none.
func (r *resolvers) end() (asked, lost int64) {
	r.stop.Store(true)
	for until := time.Now().Add(scriptWait); time.Now().Before(until) && r.replies.Load() < r.asked.Load(); time.Sleep(scriptPoll) {
	}
	return r.asked.Load(), r.asked.Load() - r.replies.Load()
}
