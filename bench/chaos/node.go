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
	"sync/atomic"
	"syscall"
	"time"
)

// A node is one authd server, with its own disk and network namespace.
type node struct {
	num            int
	peerAddr       string // the address at which other nodes reach it
	cluster        *testCluster
	disk           *disk
	configPath     string // initially the file from "authd init --output-dir", later possibly joinConfigPath
	joinConfigPath string // the same configuration without the bootstrap section

	pgid   int           // process group of the process and its children
	exited chan struct{} // closed when the whole process group has exited

	// faulty is set while the node has a fault or is recovering from one. Queries to it may fail
	// during that time.
	faulty atomic.Bool
}

func (n *node) String() string  { return n.id() }
func (n *node) id() string      { return fmt.Sprintf("node-%d", n.num) }
func (n *node) dataDir() string { return filepath.Join(n.disk.dir, "data") }
func (n *node) logPath() string { return filepath.Join(n.cluster.dir, n.id()+".log") }
func (n *node) apiURL() string  { return "https://" + clientFacingAddr(n.num) + ":8301" }

// start starts the node's process without waiting for it to be ready.
func (n *node) start() error { return n.startUnder() }

// startUnder is like start, but wraps authd in a command such as strace.
func (n *node) startUnder(prefix ...string) error {
	logFile, err := os.OpenFile(n.logPath(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer logFile.Close()
	args := append([]string{"--net=/run/netns/" + netnsName(n.num), "--"}, prefix...)
	args = append(args, n.cluster.binary, "serve", "--config", n.configPath)
	c := exec.Command("nsenter", args...)
	c.Stdout, c.Stderr = logFile, logFile
	c.Env = append(append(os.Environ(), "STATE_DIRECTORY="+n.dataDir()), n.cluster.extraNodeEnv...) // as systemd does
	if len(n.cluster.extraNodeEnv) == 0 {                                                           // otherwise env sets an accelerated clock
		c.Env = append(c.Env, "AUTHD_LAB_CLOCK_ERROR="+n.clockOffsetFile())
	}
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
	return n.waitExit(10 * time.Second)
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
func (n *node) clockOffsetFile() string { return filepath.Join(n.cluster.dir, n.id()+".clock") }

func (n *node) setClockOffset(offset time.Duration) error {
	return os.WriteFile(n.clockOffsetFile(), fmt.Appendf(nil, "%d\n", int64(offset.Seconds())), 0o600)
}

// A clusterStatus is a node's response to GET /v1/cluster.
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
	r, err := n.cluster.request(ctx, n, http.MethodGet, "/v1/cluster", nil, nil)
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

var (
	bootstrapSectionRE = regexp.MustCompile(`(?ms)^\[bootstrap\]$.*?^\]$`)
	dataDirLineRE      = regexp.MustCompile(`(?m)^data_dir *=.*$`)
	advertiseLineRE    = regexp.MustCompile(`(?m)^advertise *=.*$`)
	peerAddressRE      = regexp.MustCompile(`192\.0\.2\.1(\d):7301`)
)

// writeConfigs adapts the configuration from "authd init --output-dir" to the test environment, and
// writes a copy without the bootstrap section for rejoining.
func (n *node) writeConfigs() error {
	dir := filepath.Join(n.cluster.dir, "cluster", n.id())
	n.configPath = filepath.Join(dir, "authd.toml")
	n.joinConfigPath = filepath.Join(dir, "joiner.toml")
	text, err := os.ReadFile(n.configPath)
	if err != nil {
		return err
	}
	text = dataDirLineRE.ReplaceAll(text, fmt.Appendf(nil, "data_dir = %q", n.dataDir()))
	text = peerAddressRE.ReplaceAll(text, []byte("10.0.0.1$1:7301"))
	text = bytes.Replace(text, []byte(`"0.0.0.0:53"`), fmt.Appendf(nil, `"0.0.0.0:53", "[%s]:53"`, clientFacingAddr6(n.num)), 1)
	if n.num <= n.cluster.numVoters() && !bootstrapSectionRE.Match(text) {
		return fmt.Errorf("%s has no [bootstrap] section", n.configPath)
	}
	extraConfig := "\n[dns.rate_limit]\nexempt = [\"192.0.2.0/24\", \"" + peerNetwork + "\"]\n" + dnsCheckConfigSection
	joinConfig := bootstrapSectionRE.ReplaceAll(text, nil)
	if err := os.WriteFile(n.joinConfigPath, append(joinConfig, extraConfig...), 0o600); err != nil {
		return err
	}
	return os.WriteFile(n.configPath, append(text, extraConfig...), 0o600)
}

// updateAdvertisedAddr writes the node's current peer address to both of its configuration files.
func (n *node) updateAdvertisedAddr() error {
	for _, path := range []string{n.configPath, n.joinConfigPath} {
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		text = advertiseLineRE.ReplaceAll(text, fmt.Appendf(nil, "advertise = %q", n.peerAddr+":7301"))
		if err := os.WriteFile(path, text, 0o600); err != nil {
			return err
		}
	}
	return nil
}
