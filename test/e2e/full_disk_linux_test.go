package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"authd/api"
)

// fullDiskEnvVar names the environment variable that marks the re-executed test process. Its value
// is the cluster directory, in which node 2 gets a small file system of its own.
const fullDiskEnvVar = "AUTHD_TEST_FULL_DISK"

// TestNodeSurvivesFullDisk fills a node's disk. The node must fence itself, keep answering DNS
// queries, and exit once there is space. It must also answer if it is killed and restarted on a
// full disk. The test re-executes itself in a mount namespace.
func TestNodeSurvivesFullDisk(t *testing.T) {
	markLongParallel(t)
	if dir := os.Getenv(fullDiskEnvVar); dir != "" {
		runFullDiskScenario(t, dir)
		return
	}
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.count=1", "-test.timeout=15m", "-test.v")
	child.Env = append(os.Environ(), fullDiskEnvVar+"="+t.TempDir())
	child.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if os.Getuid() != 0 {
		child.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		child.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		child.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	runtime.LockOSThread() // Pdeathsig fires when this thread exits
	defer runtime.UnlockOSThread()
	out, err := child.CombinedOutput()
	t.Logf("output from the mount namespace:\n%s", out)
	if err != nil {
		t.Fatal(err)
	}
}

func runFullDiskScenario(t *testing.T, dir string) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
	disk := filepath.Join(dir, nodeName(2))
	must(os.MkdirAll(disk, 0o700))
	must(syscall.Mount("tmpfs", disk, "tmpfs", 0, "size=64m,mode=0700"))
	c := startDevClusterIn(t, dir)
	l := c.startQueryLoad()
	filler := filepath.Join(disk, "filler")
	fill := func() {
		f, err := os.Create(filler)
		must(err)
		defer f.Close()
		for block := make([]byte, 4096); err == nil; {
			_, err = f.Write(block)
		}
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("filling the disk: %v, want ENOSPC", err)
		}
	}
	pid := c.nodePID(2)
	fill()
	addTenant := func(id string) error {
		_, err := c.adminRequest(1, http.MethodPost, "/v1/tenants",
			fmt.Sprintf(`{"id":%q,"name":%q}`, id, strings.Repeat("x", 200)))
		return err
	}
	written := 0
	c.waitFor("node-2 to fence itself", func() error {
		if addTenant(fmt.Sprintf("t%d", written)) == nil {
			written++
		}
		text, err := c.adminRequest(2, http.MethodGet, "/v1/status", "")
		var status api.Status
		if err := errors.Join(err, json.Unmarshal([]byte(text), &status)); err != nil {
			return err
		}
		// The full disk can be reported before a write has failed, with a remedy that mentions fencing.
		isFence := func(i api.Issue) bool { return strings.Contains(i.Message, "node is fenced") }
		if !slices.ContainsFunc(status.Issues, isFence) {
			return fmt.Errorf("the status reports no fence: %s", text)
		}
		return nil
	})
	must(querySOA("udp", c.DNSAddr(2), 1))
	l.stopAndCount()
	must(os.Remove(filler))
	c.waitForExit(pid)
	c.startNode(2)
	c.waitFor("a write", func() error { return addTenant("after") })
	c.waitFor("node-2 to rejoin", func() error {
		_, err := c.adminRequest(2, http.MethodGet, "/v1/tenants/after", "")
		return err
	})
	t.Logf("%d tenants on a full disk, %d queries", written, l.stopAndCount())

	// Restart the node on a full disk. It cannot answer while it is down, so the query load has
	// been stopped.
	fill()
	pid = c.nodePID(2)
	must(syscall.Kill(pid, syscall.SIGKILL))
	restarted := exec.Command(c.Binary, "serve", "--config", filepath.Join(dir, "node-2.toml"))
	restarted.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	restarted.Stdout = t.Output()
	restarted.Stderr = t.Output()
	c.waitForExit(pid)
	must(restarted.Start())
	defer restarted.Wait()
	defer restarted.Process.Signal(syscall.SIGTERM)
	c.waitFor("node-2 answering from a full disk", func() error { return querySOA("udp", c.DNSAddr(2), 1) })
}
