//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// A node is one authd server, with its own disk and network namespace.
type node struct {
	num        int
	peerAddr   string // the address at which other nodes reach it
	cluster    *testCluster
	disk       *disk
	configPath string
	memberID   atomic.Pointer[string] // changes when the node is replaced; nil before it first joins

	pgid   int           // process group of the process and its children
	exited chan struct{} // closed when the whole process group has exited

	// faulty is set while the node has a fault or is recovering from one. Queries to it may fail
	// during that time.
	faulty atomic.Bool
}

// id returns the ID under which the machine is a member now.
func (n *node) id() string {
	if id := n.memberID.Load(); id != nil {
		return *id
	}
	return n.String()
}

// setMemberID takes the machine's new ID from the output of "authd init" or "authd join".
func (n *node) setMemberID(output string) error {
	match := regexp.MustCompile(`(\S+) is configured`).FindStringSubmatch(output)
	if match == nil {
		return fmt.Errorf("%s: no ID in %q: %w", n, output, errPermanent)
	}
	n.memberID.Store(&match[1])
	return nil
}

func (n *node) String() string  { return fmt.Sprintf("node-%d", n.num) }
func (n *node) dataDir() string { return filepath.Join(n.disk.dir, "data") }
func (n *node) logPath() string { return filepath.Join(n.cluster.dir, n.String()+".log") }
func (n *node) apiURL() string  { return "https://" + clientFacingAddr(n.num) + ":8301" }

// start starts the node's process without waiting for it to be ready.
func (n *node) start() error { return n.startUnder() }

// startUnder is like start, but wraps authd in a command such as strace.
func (n *node) startUnder(prefix ...string) error {
	logFile, err := n.openLog()
	if err != nil {
		return err
	}
	defer logFile.Close()
	return n.startWithOutput(logFile, prefix...)
}

func (n *node) openLog() (*os.File, error) {
	return os.OpenFile(n.logPath(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
}

// startWithOutput is like startUnder, but the node prints to output instead of its log file.
func (n *node) startWithOutput(output *os.File, prefix ...string) error {
	args := append([]string{"--net=/run/netns/" + netnsName(n.num), "--"}, prefix...)
	args = append(args, n.cluster.binary, "serve", "--config", n.configPath)
	c := exec.Command("nsenter", args...)
	c.Stdout, c.Stderr = output, output
	c.Env = append(os.Environ(),
		"STATE_DIRECTORY="+n.dataDir(), // as systemd does
		"AUTHD_LAB_CLOCK_ERROR="+n.clockOffsetFile())
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := c.Start(); err != nil {
		return fmt.Errorf("start %s: %w", n.id(), err)
	}
	n.pgid = c.Process.Pid
	n.exited = make(chan struct{})
	go reapProcessGroup(n.pgid, n.exited)
	return c.Process.Release()
}

// reapProcessGroup waits for all processes of a group and then closes exited. Orphans become
// children of this process, which is the init process of its namespace.
// Exit statuses are ignored, because faults cause failures on purpose.
func reapProcessGroup(pgid int, exited chan struct{}) {
	defer close(exited)
	for {
		if _, err := syscall.Wait4(-pgid, nil, 0, nil); err != nil && !errors.Is(err, syscall.EINTR) {
			return // ECHILD: no process is left
		}
	}
}

func (n *node) isRunning() bool {
	if n.exited == nil {
		return false
	}
	select {
	case <-n.exited:
		return false
	default:
		return true
	}
}

// signal sends s to the node's whole process group, including any wrapper command.
func (n *node) signal(s syscall.Signal) error {
	if !n.isRunning() {
		return nil
	}
	if s != syscall.SIGCONT && n.cluster.waitForLateAnswers != nil {
		n.cluster.waitForLateAnswers() // a node that has merely stalled would never send them
	}
	if err := syscall.Kill(-n.pgid, s); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("send signal %v to %s: %w", s, n.id(), err)
	}
	return nil
}

// suspend marks the node as faulty and sends it SIGSTOP.
func (n *node) suspend() error {
	n.faulty.Store(true)
	return n.signal(syscall.SIGSTOP)
}

var panicRE = regexp.MustCompile(`(?m)(^panic: |^fatal error: |panic while serving).{0,200}`)

// checkNoPanic returns an error if the node's log shows a panic, which a restart or a retry would
// otherwise hide.
func (n *node) checkNoPanic() error {
	text, err := os.ReadFile(n.logPath())
	if line := panicRE.Find(text); line != nil {
		return fmt.Errorf("%s: %s", n, line)
	}
	return err
}

// lastLogLine returns the last line that the node has printed.
func (n *node) lastLogLine() string {
	text, err := os.ReadFile(n.logPath())
	if err != nil {
		return err.Error()
	}
	text = bytes.TrimSpace(text)
	return string(text[bytes.LastIndexByte(text, '\n')+1:])
}

// kill marks the node as faulty, sends it SIGKILL and waits for it to exit.
func (n *node) kill() error {
	n.faulty.Store(true)
	if err := n.signal(syscall.SIGKILL); err != nil {
		return err
	}
	return n.waitExit(recoveryTimeout)
}

// stop marks the node as faulty, sends it SIGTERM and waits for it to exit.
func (n *node) stop() error {
	n.faulty.Store(true)
	if err := n.signal(syscall.SIGTERM); err != nil {
		return err
	}
	return n.waitExit(30 * time.Second)
}

func (n *node) waitExit(timeout time.Duration) error {
	if n.exited == nil {
		return nil
	}
	select {
	case <-n.exited:
		return nil
	case <-time.After(timeout):
		return fmt.Errorf("%s is still running after %s", n.id(), timeout)
	}
}

// clockOffsetFile returns the path of the file that holds the node's clock offset in seconds.
func (n *node) clockOffsetFile() string { return filepath.Join(n.cluster.dir, n.String()+".clock") }

func (n *node) setClockOffset(offset time.Duration) error {
	return os.WriteFile(n.clockOffsetFile(), fmt.Appendf(nil, "%d\n", int64(offset.Seconds())), 0o600)
}

// A clusterStatus is a node's response to GET /v1/status.
type clusterStatus struct {
	Leader string `json:"leader_id"`
	Nodes  []struct {
		ID      string `json:"id"`
		Applied uint64 `json:"applied_index"`
		Voter   bool   `json:"voter"`
		Serving bool   `json:"serves_dns"`
		Healthy bool   `json:"healthy"`
	} `json:"nodes"`
}

func (n *node) fetchClusterStatus(ctx context.Context) (v clusterStatus, err error) {
	r, err := n.cluster.request(ctx, n, http.MethodGet, "/v1/status", nil, nil)
	if err != nil {
		return v, err
	}
	if r.status != http.StatusOK {
		return v, fmt.Errorf("%s: %d: %s", n.id(), r.status, r.body)
	}
	return v, json.Unmarshal(r.body, &v)
}

// checkReady returns an error unless the node's /ready endpoint reports success.
func (n *node) checkReady(ctx context.Context) error {
	r, err := n.cluster.request(ctx, n, http.MethodGet, "/ready", nil, nil)
	if err != nil {
		return err
	}
	if r.status != http.StatusOK {
		return fmt.Errorf("%s is not ready: %s", n.id(), r.body)
	}
	return nil
}

// resetNetwork restores the node's initial addresses and firewall, which a previous cluster may
// have changed.
func (n *node) resetNetwork() error {
	return errors.Join(n.setPeerAddr(peerAddress(0, n.num)), n.setIPv6(true), n.setPeerPortBlocked(false))
}

var advertiseLineRE = regexp.MustCompile(`(?m)^advertise *=.*$`)

const configTemplate = `id = "new"
data_dir = %q
[dns]
listen = ["0.0.0.0:53", "[%s]:53"]
[dns.rate_limit]
exempt = ["192.0.2.0/24", %q]
[api]
listen = [%[4]q]
[web]
listen = [%[4]q]
[peer]
listen = "0.0.0.0:7301"
advertise = "%s:7301"
encrypted_ca_file = "authority.pem"
[keys]
kek_file = "kek"
[dns_checks]
resolvers = ["` + hostAddress + `:53"] # nothing answers there
timeout = "500ms"
`

// writeConfig writes a configuration for "authd init" or "authd join" to complete.
func (n *node) writeConfig() error {
	dir := filepath.Join(n.cluster.dir, "cluster", n.String())
	n.configPath = filepath.Join(dir, "authd.toml")
	text := fmt.Sprintf(configTemplate,
		n.dataDir(), clientFacingAddr6(n.num), peerNetwork, clientFacingAddr(n.num), n.peerAddr)
	return errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(n.configPath, []byte(text), 0o600))
}

// updateAdvertisedAddr writes the node's current peer address to its configuration file.
func (n *node) updateAdvertisedAddr() error {
	text, err := os.ReadFile(n.configPath)
	if err != nil {
		return err
	}
	text = advertiseLineRE.ReplaceAll(text, fmt.Appendf(nil, "advertise = %q", n.peerAddr+":7301"))
	return os.WriteFile(n.configPath, text, 0o600)
}

// run runs an authd command on the node's machine, and returns its output.
func (n *node) run(ctx context.Context, args ...string) (string, error) {
	c := exec.CommandContext(ctx, "nsenter", "--net=/run/netns/"+netnsName(n.num), "--", n.cluster.binary)
	c.Args = append(c.Args, args...)
	c.Env = append(os.Environ(), "AUTHD_ADDR="+n.socketAddr())
	out, err := c.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: authd %s: %w: %s", n, strings.Join(args, " "), err, out)
	}
	return string(out), err
}
