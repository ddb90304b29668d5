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
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// node is one process of authd with its disk and its network.
type node struct {
	num            int
	peerAddr       string // where the other nodes find it
	cluster        *testCluster
	disk           *disk
	configPath     string // the file that it starts with: as authd start --files wrote it, or joiner
	joinConfigPath string // the same without the founding members

	pgid   int           // process group: the process, and successors that it started
	exited chan struct{} // closed once all of them are gone

	// touched: a fault is on this node, or it comes back from one. Queries that
	// fail then are the node's own, not a survivor's.
	faulty atomic.Bool

	// renewing: a new process takes over. Its API knows of changes before its DNS server answers, and until then the old process
	// answers what it knew.
	reloading atomic.Bool
}

func (n *node) id() string      { return fmt.Sprintf("node-%d", n.num) }
func (n *node) dataDir() string { return filepath.Join(n.disk.dir, "data") }
func (n *node) logPath() string { return filepath.Join(n.cluster.dir, n.id()+".log") }
func (n *node) apiURL() string  { return "https://" + clientFacingAddr(n.num) + ":8301" }

// start starts the process; it does not wait for anything.
func (n *node) start(prefix ...string) error {
	logFile, err := os.OpenFile(n.logPath(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer logFile.Close()
	args := append([]string{"--net=/run/netns/" + netnsName(n.num), "--"}, prefix...)
	args = append(args, n.cluster.binary, "serve", "--config", n.configPath)
	c := exec.Command("nsenter", args...)
	c.Stdout, c.Stderr = logFile, logFile
	c.Env = append(append(os.Environ(), "STATE_DIRECTORY="+n.dataDir()), n.cluster.env...) // as systemd does
	if len(n.cluster.env) == 0 {                                                           // else their time is another's matter
		c.Env = append(c.Env, "AUTHD_LAB_CLOCK="+n.clockFile())
	}
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := c.Start(); err != nil {
		return fmt.Errorf("starting %s: %w", n.id(), err)
	}
	n.pgid, n.exited = c.Process.Pid, make(chan struct{})
	go reapProcessGroup(n.pgid, n.exited)
	return c.Process.Release()
}

// reap waits for all of a process group. A fenced process starts its successor
// and ends: the successor is this process's child then, which is the first of its
// namespace. How they end does not matter here; a fault meant them to.
func reapProcessGroup(pgid int, exited chan struct{}) {
	defer close(exited)
	for {
		if _, err := syscall.Wait4(-pgid, nil, 0, nil); err != nil && !errors.Is(err, syscall.EINTR) {
			return // ECHILD: none is left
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

// signal goes to the whole process group, and with it to what was put before the
// program.
func (n *node) signal(s syscall.Signal) error {
	if !n.isRunning() {
		return nil
	}
	if err := syscall.Kill(-n.pgid, s); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("signal %v for %s: %w", s, n.id(), err)
	}
	return nil
}

// kill ends the process with SIGKILL and waits until it is gone.
func (n *node) kill() error {
	if err := n.signal(syscall.SIGKILL); err != nil {
		return err
	}
	return n.waitExit(10 * time.Second)
}

// stop ends the process as an operator would.
func (n *node) stop() error {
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
		return fmt.Errorf("%s is still there after %s", n.id(), timeout)
	}
}

func (n *node) pidFile() string { return filepath.Join(n.cluster.dir, n.id()+".pid") }

// clockFile says by how many seconds the node's clock is wrong.
func (n *node) clockFile() string { return filepath.Join(n.cluster.dir, n.id()+".clock") }

func (n *node) setClockOffset(offset time.Duration) error {
	return os.WriteFile(n.clockFile(), fmt.Appendf(nil, "%d\n", int64(offset.Seconds())), 0o600)
}

// pid is the process that runs now, as it wrote it.
func (n *node) readPID() (int, error) {
	text, err := os.ReadFile(n.pidFile())
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(strings.TrimSpace(string(text)))
}

// view is what a node says of the cluster.
type clusterStatus struct {
	Leader string `json:"leader"`
	Nodes  []struct {
		ID      string `json:"id"`
		Applied uint64 `json:"applied"`
		Voter   bool   `json:"voter"`
		Serving bool   `json:"serving"`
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

// ready says whether the node answers queries.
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

// connect gives a node the network that it begins with, whatever a cluster before this one left.
func (n *node) resetNetwork() error {
	return errors.Join(n.setPeerAddr(peerAddress(0, n.num)), n.setIPv6(true), n.setFirewall(false))
}

var (
	bootstrapSectionRE = regexp.MustCompile(`(?ms)^\[bootstrap\]$.*?^\]$`)
	dataDirLineRE      = regexp.MustCompile(`(?m)^data_dir *=.*$`)
	advertiseLineRE    = regexp.MustCompile(`(?m)^advertise *=.*$`)
	peerAddressRE      = regexp.MustCompile(`192\.0\.2\.1(\d):7301`)
)

// configure turns what authd start --files wrote into a file of this node's.
func (n *node) writeConfigs() error {
	dir := filepath.Join(n.cluster.dir, "cluster", n.id())
	n.configPath, n.joinConfigPath = filepath.Join(dir, "authd.toml"), filepath.Join(dir, "joiner.toml")
	text, err := os.ReadFile(n.configPath)
	if err != nil {
		return err
	}
	text = dataDirLineRE.ReplaceAll(text, fmt.Appendf(nil, "data_dir = %q\npid_file = %q", n.dataDir(), n.pidFile()))
	text = peerAddressRE.ReplaceAll(text, []byte("10.0.0.1$1:7301"))
	text = bytes.Replace(text, []byte(`"0.0.0.0:53"`), fmt.Appendf(nil, `"0.0.0.0:53", "[%s]:53"`, clientFacingAddr6(n.num)), 1)
	if !bootstrapSectionRE.Match(text) {
		return fmt.Errorf("%s has no founding members", n.configPath)
	}
	extraConfig := "\n[dns.rate_limit]\nexempt = [\"192.0.2.0/24\", \"" + peerNetwork + "\"]\n" + verifyConfigSection
	joinConfig := bootstrapSectionRE.ReplaceAll(text, nil)
	if err := os.WriteFile(n.joinConfigPath, append(joinConfig, extraConfig...), 0o600); err != nil {
		return err
	}
	return os.WriteFile(n.configPath, append(text, extraConfig...), 0o600)
}

// advertise writes a node's home into its configuration.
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
