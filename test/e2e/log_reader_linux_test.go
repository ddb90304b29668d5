package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"authd/internal/cli"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// A node and an agent start, work and stop, although nothing reads their output.
func TestBrokenLogReaderStopsNothing(t *testing.T) {
	markLongParallel(t)
	testnet.RequirePrograms(t, "curl")
	binary := buildAuthd(t)
	for _, reader := range []string{"stalled", "dead"} {
		t.Run(reader, func(t *testing.T) {
			t.Parallel()
			r, w := newFullPipe(t)
			wantDropped := "0"
			if reader == "dead" {
				r.Close()
				wantDropped = "[1-9]"
			}
			o := startSingleNode(t, binary, "")
			o.mustRunCLI("token", "add", "--role", "signer", "--enforces-from", "--save", filepath.Join(o.dir, "token"))
			o.stop()

			node := startWithOutput(t, w, binary, "serve", "--config", filepath.Join(o.dir, "authd.toml"))
			o.waitForPort(o.dnsPort)
			o.mustRunCLI("nameserver", "add", "ns1", "192.0.2.53", "--force")
			o.mustRunCLI("zone", "add", "p-dns.test")
			o.mustRunCLI("pool", "add", "default", "--spf", "ip4:192.0.2.0/24")
			o.mustRunCLI("domain", "add", "shop.example", "--tenant", "default", "--mode", "cname", "--wait")
			o.waitForActiveKey("shop.example")
			o.waitForReply("\nauthd_log_lines_dropped_total "+wantDropped,
				"--unix-socket", "data/api.sock", "http://localhost/metrics")

			metricsPort, milterPort, err := testbed.AllocatePorts()
			if err != nil {
				t.Fatal(err)
			}
			config := filepath.Join(o.dir, "agent.toml")
			text := fmt.Appendf(nil, `nodes = ["https://%s"]
ca_file = "ca.pem"
token_file = "token"
listen = ["unix:%s/keys.sock"]
metrics_listen = [%q]
[milter]
listen = [%q]
`, loopbackAddr(o.apiPort), o.dir, loopbackAddr(metricsPort), loopbackAddr(milterPort))
			if err := os.WriteFile(config, text, 0o600); err != nil {
				t.Fatal(err)
			}
			agent := startWithOutput(t, w, binary, "agent", "run", "--config", config)
			o.waitForReply("PRIVATE KEY",
				"--unix-socket", "keys.sock", "-H", "X-Vault-Token: none", "http://localhost/v1/dkim/shop.example")
			o.waitForReply("\nauthd_agent_log_lines_dropped_total "+wantDropped, loopbackAddr(metricsPort)+"/metrics")
			o.provokeMilterWarning(milterPort)

			for _, cmd := range []*exec.Cmd{agent, node} {
				cmd.Process.Signal(syscall.SIGTERM)
				if err := cmd.Wait(); err != nil {
					t.Errorf("%s after SIGTERM: %v, want success", cmd, err)
				}
			}
		})
	}
}

// A fatal error ends the process whatever the reader does, and reaches one that is healthy.
func TestFatalErrorWithAnyLogReader(t *testing.T) {
	markLongParallel(t)
	binary := buildAuthd(t)
	config := filepath.Join(t.TempDir(), "invalid.toml")
	if err := os.WriteFile(config, []byte("no_such_setting = 1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{"serve", "agent run"} {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			_, stalled := newFullPipe(t)
			r, dead := newFullPipe(t)
			r.Close()
			var healthy strings.Builder
			for reader, w := range map[string]io.Writer{"stalled": stalled, "dead": dead, "healthy": &healthy} {
				start := time.Now()
				cmd := startWithOutput(t, w, binary, append(strings.Fields(command), "--config", config)...)
				if err := cmd.Wait(); cmd.ProcessState.ExitCode() != cli.ExitFailure {
					t.Errorf("%s reader: got %v, want exit status %d", reader, err, cli.ExitFailure)
				}
				// A healthy reader often gets the error by luck, so check that the process waits.
				if waited := time.Since(start); reader == "stalled" && waited < 5*time.Second {
					t.Errorf("the process gave its reader %s, want 5s", waited)
				}
			}
			if !strings.Contains(healthy.String(), "no_such_setting") {
				t.Errorf("the healthy reader got %q, want the error", &healthy)
			}
		})
	}
}

// newFullPipe returns a pipe on which the next write blocks.
func newFullPipe(t *testing.T) (r, w *os.File) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		r.Close()
		w.Close()
	})
	size, err := unix.FcntlInt(w.Fd(), unix.F_GETPIPE_SZ, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write(make([]byte, size)); err != nil {
		t.Fatal(err)
	}
	return r, w
}

// startWithOutput starts a program that prints to w. It is killed if it hangs, or when the test ends.
func startWithOutput(t *testing.T, w io.Writer, program string, args ...string) *exec.Cmd {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*scriptTimeout)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdout, cmd.Stderr = w, w
	cmd.SysProcAttr = testnet.EndWithParent(syscall.SIGKILL)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Wait() })
	return cmd
}

// waitForReply runs curl in the node's directory until its output matches pattern.
func (node *singleNode) waitForReply(pattern string, args ...string) {
	node.Helper()
	want := regexp.MustCompile(pattern)
	for deadline := time.Now().Add(scriptTimeout); ; time.Sleep(scriptPollInterval) {
		curl := exec.Command("curl", append([]string{"-sS", "--noproxy", "*"}, args...)...)
		curl.Dir = node.dir
		out, err := curl.CombinedOutput()
		if want.Match(out) {
			return
		}
		if time.Now().After(deadline) {
			node.Fatalf("%s: got %v and\n%s\nwant %q", curl, err, out, pattern)
		}
	}
}

// provokeMilterWarning sends the milter an unknown command. Its library warns through package log,
// and only then closes the connection.
func (node *singleNode) provokeMilterWarning(port int) {
	node.Helper()
	node.waitForPort(port)
	conn, err := net.Dial("tcp", loopbackAddr(port))
	if err != nil {
		node.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(scriptTimeout))
	if _, err := io.WriteString(conn, "\x00\x00\x00\x01?"); err != nil {
		node.Fatal(err)
	}
	if _, err := io.ReadAll(conn); err != nil {
		node.Errorf("after an unknown milter command: %v, want a closed connection", err)
	}
}
