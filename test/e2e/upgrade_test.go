package e2e

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"authd/test/integration/testbed"
	"authd/test/nextrelease"
	"authd/test/testnet"
)

// An upgradeCluster is a cluster whose nodes switch between two releases while clients query and
// write.
type upgradeCluster struct {
	*devCluster
	oldBinary, newBinary string // paths of the two releases
	domainID             string // an arbitrary example domain
	startTime            time.Time

	// writeMu is held during a write and its repetition, and while the state must not change.
	writeMu   sync.Mutex
	numWrites int
}

// startUpgradeCluster builds two releases, and starts a cluster that runs the old one. Its storage
// version is pinned.
func startUpgradeCluster(t *testing.T, buildOld, buildNew func(t *testing.T, path string)) *upgradeCluster {
	t.Helper()
	dir := t.TempDir()
	u := &upgradeCluster{
		oldBinary: filepath.Join(dir, "authd-old"),
		newBinary: filepath.Join(dir, "authd-new"),
		startTime: time.Now(),
	}
	buildOld(t, u.oldBinary)
	buildNew(t, u.newBinary)
	u.devCluster = &devCluster{Cluster: &testbed.Cluster{Lab: &testnet.Lab{T: t}, Binary: filepath.Join(dir, "authd")}}
	u.replaceBinary(u.oldBinary)
	u.logStep("built")
	u.devCluster = startDevClusterWithBinary(t, u.Binary, filepath.Join(dir, "live"))
	var list struct{ Items []struct{ ID string } }
	text, err := u.adminRequest(1, http.MethodGet, "/v1/domains", "")
	if err == nil {
		err = json.Unmarshal([]byte(text), &list)
	}
	if err != nil || len(list.Items) == 0 {
		t.Fatalf("listing domains: error %v, response %s; want at least one domain", err, text)
	}
	u.domainID = list.Items[0].ID
	u.storageVersionRequest(`{"storage_version_pinned":true}`)
	u.logStep("started")
	return u
}

// logStep logs a message with the time since the test began.
func (u *upgradeCluster) logStep(format string, args ...any) {
	u.Helper()
	u.Logf("%5.1f s: %s", time.Since(u.startTime).Seconds(), fmt.Sprintf(format, args...))
}

// replaceBinary atomically copies binary to the path from which all nodes are started.
func (u *upgradeCluster) replaceBinary(binary string) {
	u.Helper()
	text, err := os.ReadFile(binary)
	if err == nil {
		err = writeProgram(u.Binary+".new", text)
	}
	if err == nil {
		err = os.Rename(u.Binary+".new", u.Binary)
	}
	if err != nil {
		u.Fatal(err)
	}
}

// restartWithBinary switches the given nodes to binary, one at a time.
func (u *upgradeCluster) restartWithBinary(binary string, nodes ...int) {
	u.Helper()
	u.replaceBinary(binary)
	for _, i := range nodes {
		u.restartNode(i)
	}
	u.logStep("%s runs on %v", filepath.Base(binary), nodes)
}

// makeLeader transfers leadership to node i and waits until it is the leader.
func (u *upgradeCluster) makeLeader(i int) {
	u.Helper()
	u.waitFor(nodeName(i)+" to become the leader", func() error {
		text, err := u.adminRequest(i, http.MethodGet, "/v1/status", "")
		if err != nil || strings.Contains(text, fmt.Sprintf(`"leader_id":%q`, nodeName(i))) {
			return err
		}
		_, err = u.adminRequest(i, http.MethodPost, "/v1/cluster/lead", "{}")
		return fmt.Errorf("another node is the leader (transfer: %w)", err)
	})
}

// checkConsistencyUnderEachLeader makes each node the leader in turn, and runs a consistency check
// each time. It then compares snapshots and audit logs.
func (u *upgradeCluster) checkConsistencyUnderEachLeader() {
	u.Helper()
	for i := 1; i <= testbed.NumNodes; i++ {
		u.makeLeader(i)
		u.checkConsistency(i)
	}
	u.checkSnapshotsEqual()
	u.logStep("each node has been the leader")
}

// checkConsistency waits for the consistency check, which the leader also runs hourly, to find the
// same state on all nodes.
func (u *upgradeCluster) checkConsistency(node int) {
	u.Helper()
	u.waitConsistencyResult(node, "consistent")
}

func (u *upgradeCluster) waitConsistencyResult(node int, want string) {
	u.Helper()
	u.waitFor("a successful consistency check", func() error {
		text, err := u.adminRequest(node, http.MethodPost, "/v1/cluster/compare", "{}")
		if strings.Contains(text, `"diverged"`) || strings.Contains(text, `"no_majority"`) {
			u.Fatalf("consistency check = %s: the releases compute different data from the same log", text)
		}
		if err == nil && !strings.Contains(text, strconv.Quote(want)) {
			err = fmt.Errorf("consistency check = %s, want the result %s", text, want)
		}
		return err
	})
}

// checkSnapshotsEqual pauses writes and waits until the nodes' snapshots, which include the audit
// log, are identical, byte for byte.
func (u *upgradeCluster) checkSnapshotsEqual() {
	u.Helper()
	u.writeMu.Lock()
	defer u.writeMu.Unlock()
	u.waitFor("equal backups", func() error {
		var snapshots []string
		for i := 1; i <= testbed.NumNodes; i++ {
			text, err := u.adminRequest(i, http.MethodGet, "/v1/cluster/backup", "")
			if err != nil {
				return err
			}
			snapshots = append(snapshots, text)
		}
		if len(slices.Compact(snapshots)) > 1 {
			return errors.New("the nodes' snapshots differ")
		}
		return nil
	})
}

// writeInterval keeps the state small, because the nodes take a snapshot after every few writes.
const writeInterval = 100 * time.Millisecond

// startWriter adds tenants in the background until the returned function is called. Each request
// goes to one node after another until one accepts it. It is then repeated, with the same
// idempotency key, on the next node, which often runs the other release and must recognize it.
func (u *upgradeCluster) startWriter() (stopWriter func()) {
	stop := make(chan struct{})
	var wg sync.WaitGroup
	tick := time.NewTicker(writeInterval)
	wg.Go(func() {
		for {
			select {
			case <-tick.C:
				u.addTenantAndRepeatRequest()
			case <-stop:
				return
			}
		}
	})
	stopWriter = sync.OnceFunc(func() { close(stop); wg.Wait() })
	u.Cleanup(stopWriter)
	return stopWriter
}

func (u *upgradeCluster) addTenantAndRepeatRequest() {
	u.writeMu.Lock()
	defer u.writeMu.Unlock()
	u.numWrites++
	name, accepted := "t"+strconv.Itoa(u.numWrites), 0
	var err error
	for start, attempt := time.Now(), u.numWrites; accepted < 2; attempt++ {
		_, err = u.idempotentRequest(attempt%testbed.NumNodes+1, name,
			http.MethodPost, "/v1/tenants", fmt.Sprintf(`{"id":%q}`, name))
		if err == nil {
			accepted++
		} else if strings.HasPrefix(err.Error(), "409") ||
			strings.HasPrefix(err.Error(), "422") || time.Since(start) > scriptTimeout {
			u.Errorf("adding tenant %s failed after %d of 2 accepted requests: %v", name, accepted, err)
			return
		}
	}
}

// countInLog returns the number of times that text occurs in the log of node i.
func (u *upgradeCluster) countInLog(i int, text string) int {
	u.Helper()
	log, err := os.ReadFile(u.nodePath(i, "log"))
	if err != nil {
		u.Fatal(err)
	}
	return bytes.Count(log, []byte(text))
}

// catchUpFromSnapshot stops node 3 until the other nodes have compacted their logs, and restarts it
// with binary. It must then catch up from a snapshot that the given leader's release wrote.
func (u *upgradeCluster) catchUpFromSnapshot(leader int, binary string) {
	u.Helper()
	const node = 3
	u.makeLeader(leader)
	u.stopNode(node)
	u.waitConsistencyResult(leader, "incomplete") // the running nodes agree
	for _, i := range []int{1, 2} {
		before := u.countInLog(i, "snapshot saved")
		u.waitFor("snapshots of "+nodeName(i), func() error {
			if n := u.countInLog(i, "snapshot saved") - before; n < 2 {
				return fmt.Errorf("%d new snapshots, want 2", n)
			}
			return nil
		})
	}
	restoredBefore := u.countInLog(node, "state replaced by a snapshot")
	u.replaceBinary(binary)
	u.startNode(node)
	u.waitFor(nodeName(node)+" to log the snapshot", func() error {
		if u.countInLog(node, "state replaced by a snapshot") == restoredBefore {
			return errors.New("it caught up without a snapshot, want the logs compacted")
		}
		return nil
	})
	u.checkConsistency(leader)
	u.logStep("%s caught up and runs %s", nodeName(node), filepath.Base(binary))
}

// checkNewFeatures uses the next release's new command and new field on each of the nodes. The
// requests must succeed if wantEnabled is set, and otherwise fail with status 501.
func (u *upgradeCluster) checkNewFeatures(wantEnabled bool, nodes ...int) {
	u.Helper()
	bodies := map[string]string{"/v1/tenants": `{"id":"greeted"}`, "/v1/domains/" + u.domainID + "?reason=blue": "{}"}
	for _, i := range nodes {
		for path, body := range bodies {
			method := map[bool]string{true: http.MethodPost, false: http.MethodPatch}[path == "/v1/tenants"]
			_, err := u.adminRequest(i, method, path, body)
			if wantEnabled && err != nil {
				u.Errorf("%s %s at %s = %v, want success", method, path, nodeName(i), err)
			}
			isDisabled := err != nil && strings.HasPrefix(err.Error(), "501")
			if !wantEnabled && !isDisabled {
				u.Errorf("%s %s at %s = %v, want status 501", method, path, nodeName(i), err)
			}
		}
	}
}

// checkSPFRenderingVersion checks that every node renders SPF records by the rules of the given
// storage version.
func (u *upgradeCluster) checkSPFRenderingVersion(version int) {
	u.Helper()
	for i := 1; i <= testbed.NumNodes; i++ {
		text, err := u.adminRequest(i, http.MethodGet, "/v1/records/"+u.domainID+"?include_generated=true", "")
		wantAll := map[int]string{nextrelease.StorageVersion - 1: "~all", nextrelease.StorageVersion: "-all"}[version]
		if err != nil || !strings.Contains(text, wantAll) {
			u.Errorf("%s serves no SPF record with %s (error: %v): %s", nodeName(i), wantAll, err, text)
		}
	}
}

// storageVersionRequest applies patch, unless it is empty, to the cluster's settings. It returns the
// status of the storage version as JSON.
func (u *upgradeCluster) storageVersionRequest(patch string) string {
	u.Helper()
	var cluster struct {
		StorageVersion json.RawMessage `json:"storage_version"`
	}
	u.waitFor("the storage version request", func() error {
		if patch != "" {
			if _, err := u.adminRequest(1, http.MethodPatch, "/v1/settings", patch); err != nil {
				return err
			}
		}
		text, err := u.adminRequest(1, http.MethodGet, "/v1/status", "")
		if err != nil {
			return err
		}
		return json.Unmarshal([]byte(text), &cluster)
	})
	return string(cluster.StorageVersion)
}

// saveBackup saves a backup from node i and returns its path.
func (u *upgradeCluster) saveBackup(i int) (path string) {
	u.Helper()
	path = filepath.Join(u.TempDir(), "backup")
	text, err := u.adminRequest(i, http.MethodGet, "/v1/cluster/backup", "")
	if err == nil {
		err = os.WriteFile(path, []byte(text), 0o600)
	}
	if err != nil {
		u.Fatal(err)
	}
	return path
}

// A joiningNode is a node that has been invited to the cluster.
type joiningNode struct {
	id, dir          string
	dnsPort, apiPort int
	tokenFile        string
}

func (u *upgradeCluster) inviteNode(id string) *joiningNode {
	u.Helper()
	j := &joiningNode{id: id, dir: filepath.Join(u.DataDir, id+"-etc")}
	var err error
	if j.dnsPort, j.apiPort, err = testbed.AllocatePorts(); err != nil {
		u.Fatal(err)
	}
	j.tokenFile = filepath.Join(u.DataDir, id+".token")
	add := exec.Command(u.oldBinary, "node", "add", loopbackAddr(j.dnsPort+peerPortOffset),
		"--id", id, "--non-voter", "--save", j.tokenFile,
		"--addr", "unix:"+filepath.Join(u.DataDir, nodeName(1), "api.sock"))
	if out, err := add.CombinedOutput(); err != nil {
		u.Fatalf("authd node add: %v\n%s", err, out)
	}
	return j
}

// joinNode runs "authd join" for j with binary, starts the node, and waits until it has caught up.
// It returns an error if the join command fails.
func (u *upgradeCluster) joinNode(j *joiningNode, binary string) error {
	u.Helper()
	token, err := os.ReadFile(j.tokenFile)
	if err != nil {
		return err
	}
	out, err := exec.Command(binary, "join", loopbackAddr(u.dnsPort+peerPortOffset),
		strings.TrimSpace(string(token)), "--kek-file", filepath.Join(u.DataDir, "kek"), "--no-start",
		"--config", filepath.Join(j.dir, "authd.toml"),
		"--dns-listen", loopbackAddr(j.dnsPort), "--api-port", strconv.Itoa(j.apiPort),
		"--data-dir", filepath.Join(j.dir, "data")).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	u.replaceBinary(binary)
	serve := u.startUnsupervisedNode(filepath.Join(j.dir, "authd.toml"), filepath.Join(j.dir, "log"))
	u.waitFor(j.id+" answering", func() error { return querySOA("udp", loopbackAddr(j.dnsPort), 1) })
	u.checkConsistency(1)
	u.waitFor(j.id+" to finish joining", func() error {
		if text := u.storageVersionRequest(""); strings.Contains(text, "a new node") {
			return errors.New(text)
		}
		return nil
	})
	u.logStep("%s joined with %s", j.id, filepath.Base(binary))
	u.Cleanup(func() { serve.Process.Signal(syscall.SIGTERM) })
	return nil
}

// removeNode removes j from the cluster.
func (u *upgradeCluster) removeNode(j *joiningNode) {
	u.Helper()
	u.waitFor(j.id+" removed", func() error {
		_, err := u.adminRequest(1, http.MethodDelete, "/v1/cluster/nodes/"+j.id, "")
		return err
	})
}

// runCLI runs a command of binary against node i, and returns its combined output.
func (u *upgradeCluster) runCLI(binary string, i int, args ...string) string {
	u.Helper()
	c := exec.Command(binary, args...)
	c.Env = u.cliEnv(i)
	out, err := c.CombinedOutput()
	if err != nil {
		u.Errorf("%s at %s: authd %s: %v\n%s", filepath.Base(binary), nodeName(i), strings.Join(args, " "), err, out)
	}
	return string(out)
}

// runGuideBlock runs the first code block that contains substr in "Install a new release" in
// docs/how-to/upgrade.md, as if on the machine of node i.
func (u *upgradeCluster) runGuideBlock(i int, substr string) {
	u.Helper()
	guide, err := os.ReadFile("../../docs/how-to/upgrade.md")
	if err != nil {
		u.Fatal(err)
	}
	_, page, _ := strings.Cut(string(guide), "\n## Install a new release\n")
	page, _, _ = strings.Cut(page, "\n## ")
	for block := range strings.SplitSeq(page, "\n\n") {
		if !strings.HasPrefix(block, "    ") || !strings.Contains(block, substr) {
			continue
		}
		// Stub apt-get with a copy of the binary, the only part of the package that matters here.
		// Retry "authd status", which on a busy machine may briefly report a node as unreachable.
		c := exec.Command("bash", "-ec", "apt-get() { install -m 755 "+u.newBinary+" "+
			u.Binary+"; }\nsystemctl() { kill $(cat "+u.nodePath(i, "pid")+"); }\n"+
			"authd() { until "+u.oldBinary+
			" \"$@\"; do [ $1 = status ] && [ $SECONDS -lt 60 ] || return; sleep 0.2; done; }\n"+block)
		c.Env, c.Dir = u.cliEnv(i), u.TempDir()
		if out, err := c.CombinedOutput(); err != nil {
			u.Errorf("the guide's commands:\n%s\nfailed: %v\n%s", block, err, out)
		}
		return
	}
	u.Errorf("the upgrade guide has no commands with %q", substr)
}

// cliEnv returns the environment for an admin command that talks to node i.
func (u *upgradeCluster) cliEnv(i int) []string {
	u.Helper()
	token, err := os.ReadFile(filepath.Join(u.DataDir, "admin.token"))
	if err != nil {
		u.Fatal(err)
	}
	return append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR=http://"+loopbackAddr(u.apiPort+i-1),
		"AUTHD_TOKEN="+strings.TrimSpace(string(token)))
}

// checkClientsWork runs several CLI commands and the agent of binary against node i.
func (u *upgradeCluster) checkClientsWork(binary string, i int) {
	u.Helper()
	dir := u.TempDir()
	for _, args := range [][]string{
		{"domain", "set", u.domainID, "--dmarc-policy", "v=DMARC1; p=none"},
		{"pool", "set", "default", "--spf", fmt.Sprintf("ip4:192.0.2.%d", i)},
		{"audit", "list"},
		{"token", "add", "--role", "signer", "--enforces-from", "--save", filepath.Join(dir, "token")},
	} {
		u.runCLI(binary, i, args...)
	}
	socket, configFile := filepath.Join(dir, "keys.sock"), filepath.Join(dir, "agent.toml")
	config := fmt.Sprintf("nodes = [%q]\ntoken_file = \"token\"\nlisten = [%q]\n",
		"http://"+loopbackAddr(u.apiPort+i-1), "unix:"+socket)
	if err := os.WriteFile(configFile, []byte(config), 0o600); err != nil {
		u.Fatal(err)
	}
	agent := exec.Command(binary, "agent", "run", "--config", configFile)
	if err := agent.Start(); err != nil {
		u.Fatal(err)
	}
	defer func() {
		_ = agent.Process.Kill()
		_ = agent.Wait()
	}()
	u.waitFor("the agent of "+filepath.Base(binary)+" to fetch a key from "+nodeName(i), func() error {
		out, err := exec.Command(binary, "agent", "check", "--config", configFile).CombinedOutput()
		from := regexp.MustCompile(`(\S+): \S+\._domainkey\.`).FindSubmatch(out)
		if err != nil || from == nil {
			return fmt.Errorf("agent check: %v\n%s", err, out)
		}
		out, err = exec.Command("curl", "-sS", "--unix-socket", socket, "-H", "X-Vault-Token: none",
			"http://localhost/v1/dkim/"+string(from[1])).CombinedOutput()
		if !bytes.Contains(out, []byte("PRIVATE KEY")) {
			return fmt.Errorf("curl: %v\n%s", err, out)
		}
		return nil
	})
	u.logStep("a client and an agent of %s have used %s", filepath.Base(binary), nodeName(i))
}

// createSetupLink creates a setup link on node i, checks that every node accepts it, and returns
// its secret.
func (u *upgradeCluster) createSetupLink(i int) (secret string) {
	u.Helper()
	text, err := u.adminRequest(i, http.MethodPost, "/v1/domains/"+u.domainID+"/setup-links", "{}")
	var created struct{ Secret string }
	if err == nil {
		err = json.Unmarshal([]byte(text), &created)
	}
	if err != nil {
		u.Fatal(err)
	}
	u.checkSetupLinkOnAllNodes(created.Secret)
	return created.Secret
}

// checkSetupLinkOnAllNodes waits until every node accepts the setup link with the given secret.
func (u *upgradeCluster) checkSetupLinkOnAllNodes(secret string) {
	u.Helper()
	for i := 1; i <= testbed.NumNodes; i++ {
		u.waitFor("the setup page at "+nodeName(i), func() error {
			_, err := u.requestWithToken(i, secret, "", http.MethodGet, "/v1/setup", "")
			return err
		})
	}
}

// checkNeverFenced fails the test if any node has logged that it was fenced.
func (u *upgradeCluster) checkNeverFenced() {
	u.Helper()
	for i := 1; i <= testbed.NumNodes; i++ {
		if u.countInLog(i, "node is fenced") > 0 {
			u.Errorf("%s was fenced, want no fenced node", nodeName(i))
		}
	}
}

// TestUpgradeWithPinnedStorageVersion checks that a release with a new storage version keeps to the
// old rules while the version is pinned, so that it can be rolled back.
func TestUpgradeWithPinnedStorageVersion(t *testing.T) {
	markLongParallel(t)
	u := startUpgradeCluster(t, nextrelease.BuildCurrent, nextrelease.BuildNext)
	stopWriter := u.startWriter()
	u.restartWithBinary(u.newBinary, 1)
	l := u.startQueryLoad(1, 2)
	u.checkConsistencyUnderEachLeader()
	u.checkNewFeatures(false, 1)
	u.createSetupLink(1)
	u.createSetupLink(2)
	u.catchUpFromSnapshot(1, u.oldBinary)
	fourth := u.inviteNode("node-4")
	if err := u.joinNode(fourth, u.oldBinary); err != nil {
		t.Fatal(err)
	}
	u.catchUpFromSnapshot(2, u.newBinary)
	u.checkConsistencyUnderEachLeader()
	l.stopAndCount()
	u.restartWithBinary(u.newBinary, 2)
	l = u.startQueryLoad()
	u.checkNewFeatures(false, 1, 2, 3)
	u.checkSPFRenderingVersion(nextrelease.StorageVersion - 1)
	u.waitFor("a storage version that waits for node-4", func() error {
		if text := u.storageVersionRequest(""); !strings.Contains(text, "an older release is running on node-4") {
			return errors.New(text)
		}
		return nil
	})
	u.removeNode(fourth)
	u.checkNewerBackupRejected()
	l.stopAndCount()
	u.restartWithBinary(u.oldBinary, 1, 2, 3)
	l = u.startQueryLoad()
	u.checkConsistencyUnderEachLeader()
	stopWriter()
	u.logStep("%d queries, %d changes", l.stopAndCount(), u.numWrites)
	u.checkNeverFenced()
}

// unpinStorageVersionWithoutNode3 stops node 3 and unpins the storage version. The leader relies on
// the version that node 3 last reported, but only until the next election. If an election comes
// first, it restarts node 3 and returns an error so that the caller retries.
func (u *upgradeCluster) unpinStorageVersionWithoutNode3() error {
	raised := fmt.Sprintf(`"storage_version":%d`, nextrelease.StorageVersion)
	u.stopNode(3)
	u.storageVersionRequest(`{"storage_version_pinned":false}`)
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); time.Sleep(scriptPollInterval) {
		if strings.Contains(u.storageVersionRequest(""), raised) {
			return nil
		}
	}
	text := u.storageVersionRequest(`{"storage_version_pinned":true}`)
	if strings.Contains(text, raised) {
		return nil
	}
	u.startNode(3)
	u.makeLeader(1)
	u.checkConsistency(1)
	return fmt.Errorf("storage version = %s, want %s", text, raised)
}

// TestOldBinaryRejectsNewerStorageVersion lets the leader raise the storage version once all nodes
// support it. The old binary must then leave the data untouched and name the release to install.
func TestOldBinaryRejectsNewerStorageVersion(t *testing.T) {
	markLongParallel(t)
	u := startUpgradeCluster(t, nextrelease.BuildCurrent, nextrelease.BuildNext)
	u.restartWithBinary(u.newBinary, 1, 2, 3)
	before := u.saveBackup(1)
	link := u.createSetupLink(1)
	l := u.startQueryLoad(1, 2)
	stopWriter := u.startWriter()
	u.waitFor("the next storage version", u.unpinStorageVersionWithoutNode3)
	u.logStep("the storage version has risen")
	u.checkNewFeatures(true, 1, 2)
	stopWriter()
	u.logStep("%d queries, %d changes", l.stopAndCount(), u.numWrites)
	u.checkOutdatedNodeExits()

	u.replaceBinary(u.newBinary)
	u.startNode(3)
	u.checkConsistencyUnderEachLeader()
	u.checkNewFeatures(true, 1, 2, 3)
	u.checkSPFRenderingVersion(nextrelease.StorageVersion)
	u.checkClientsWork(u.oldBinary, 3)
	u.checkSetupLinkOnAllNodes(link)
	u.createSetupLink(2)
	u.checkRestore(u.newBinary, before, nextrelease.StorageVersion-1) // The backup is pinned.
	fifth := u.inviteNode("node-5")
	if err := u.joinNode(fifth, u.oldBinary); err == nil || !strings.Contains(err.Error(), "install authd") {
		t.Errorf("joining with the old binary = %v, want an error that names the release to install", err)
	}
	if err := u.joinNode(fifth, u.newBinary); err != nil {
		t.Errorf("joining with the new binary: %v", err)
	}
	u.checkBinaryRejectsData(u.oldBinary)
	u.checkRestore(u.oldBinary, before, nextrelease.StorageVersion-1)
}

// checkRestore restores a backup into a new cluster that runs binary, and must have the given
// storage version.
func (u *upgradeCluster) checkRestore(binary, backup string, version int) *singleNode {
	u.Helper()
	node := startSingleNode(u.T, binary,
		"--restore "+backup+" --recovery-file "+filepath.Join(u.DataDir, "recovery.key"))
	if d := node.showDomain(u.domainID).Domain; d.ID != u.domainID {
		u.Errorf("restored domain = %+v, want ID %s", d, u.domainID)
	}
	if out := node.mustRunCLI("settings", "show"); !strings.Contains(out, fmt.Sprintf("storage version %d.", version)) {
		u.Errorf("settings after the restore:\n%s\nwant storage version %d", out, version)
	}
	u.logStep("restored with storage version %d", version)
	return node
}

// checkNewerBackupRejected checks that the old binary rejects a backup of the next storage version.
func (u *upgradeCluster) checkNewerBackupRejected() {
	u.Helper()
	newer := startSingleNode(u.T, u.newBinary, "")
	backup := filepath.Join(u.TempDir(), "later")
	u.waitFor("a backup of the next storage version", func() error {
		out := newer.mustRunCLI("settings", "show")
		if !strings.Contains(out, fmt.Sprintf("storage version %d.", nextrelease.StorageVersion)) {
			return errors.New(out)
		}
		return nil
	})
	newer.mustRunCLI("backup", "save", backup)
	newer.stop()
	newer.binary = u.oldBinary
	out, err := newer.runCLI("init", "--restore", backup, "--replace", "--no-start",
		"--config", filepath.Join(newer.dir, "authd.toml"), "--recovery-file", filepath.Join(newer.dir, "backup.key"))
	if err == nil || !strings.Contains(out, "written by another release") {
		u.Errorf("restoring a backup of a newer storage version = %v, want an error about the release:\n%s", err, out)
	}
	u.logStep("a newer backup was rejected")
}

// checkOutdatedNodeExits starts node 3 with the old binary and with data from before the storage
// version was raised. It must exit once it reaches a peer, and name the release to install.
func (u *upgradeCluster) checkOutdatedNodeExits() {
	u.Helper()
	u.replaceBinary(u.oldBinary)
	config := filepath.Join(u.DataDir, "node-3.toml")
	out, err := exec.Command(u.Binary, "serve", "--config", config).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "install authd") {
		u.Errorf("authd serve with the old binary = %v, want an error that names the release to install\n%s", err, out)
	}

	// As long as it reaches no peer, the node answers DNS queries.
	for _, i := range []int{1, 2} {
		pid := u.nodePID(i)
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			u.Fatal(err)
		}
		defer syscall.Kill(pid, syscall.SIGCONT)
	}
	log := filepath.Join(u.DataDir, "too-old.log")
	u.startUnsupervisedNode(config, log)
	u.waitFor("an answer of node-3", func() error { return querySOA("udp", u.DNSAddr(3), 1) })
	for _, i := range []int{1, 2} {
		if err := syscall.Kill(u.nodePID(i), syscall.SIGCONT); err != nil {
			u.Fatal(err)
		}
	}
	u.waitFor("the outdated node to exit", func() error {
		if pid, err := readPID(u.nodePath(3, "pid")); err == nil {
			return fmt.Errorf("process %d is still running", pid)
		}
		return nil
	})
	u.waitFor("a final log message that names the release", func() error {
		// The node logs it after removing its PID file.
		text, err := os.ReadFile(log)
		if tail := text[max(0, len(text)-500):]; err != nil || !bytes.Contains(tail, []byte("install authd")) {
			return fmt.Errorf("end of the log (read error: %v): %s", err, tail)
		}
		return nil
	})
	u.logStep("a node that is too old has stopped")
}

// checkBinaryRejectsData checks that each command of binary that opens a node's data or a backup
// fails, names the release to install, and leaves the data unchanged.
func (u *upgradeCluster) checkBinaryRejectsData(binary string) {
	u.Helper()
	for op, args := range map[string][]string{
		"check":    {"serve", "--check", "--config", filepath.Join(u.DataDir, "node-2.toml")},
		"start":    {"serve", "--config", filepath.Join(u.DataDir, "node-2.toml")},
		"recovery": {"node", "recover", "--yes", "--config", filepath.Join(u.DataDir, "node-2.toml")},
		"backup":   {"backup", "verify", u.saveBackup(2)},
	} {
		out, err := exec.Command(binary, args...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "install authd") {
			u.Errorf("%s with the old binary = %v, want an error that names the release to install\n%s", op, err, out)
		}
	}
	for i := 1; i <= testbed.NumNodes; i++ {
		u.waitFor(nodeName(i)+" to stay ready", func() error { return u.checkReady(i) })
	}
	for i := 1; i <= testbed.NumNodes; i++ {
		u.stopNode(i)
	}
	for i := 1; i <= testbed.NumNodes; i++ {
		before := checksumFiles(u.T, filepath.Dir(u.nodePath(i, "log")))
		out, err := exec.Command(binary, "serve", "--config",
			filepath.Join(u.DataDir, nodeName(i)+".toml")).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "install authd") {
			u.Errorf("authd serve with the old binary = %v, want an error that names the release to install\n%s",
				err, out)
		}
		if !maps.Equal(before, checksumFiles(u.T, filepath.Dir(u.nodePath(i, "log")))) {
			u.Errorf("the old binary modified the data of %s, want it unchanged", nodeName(i))
		}
	}
	u.replaceBinary(u.newBinary)
	for i := 1; i <= testbed.NumNodes; i++ {
		u.startUnsupervisedNode(filepath.Join(u.DataDir, nodeName(i)+".toml"), u.nodePath(i, "log"))
	}
	u.waitFor("all nodes back", func() error { return errors.Join(u.checkReady(1), u.checkReady(2), u.checkReady(3)) })
	u.checkConsistency(1)
	u.logStep("the old binary left all data unchanged")
}

// checksumFiles returns the SHA-256 checksum of each regular file below dir, by path.
func checksumFiles(t *testing.T, dir string) map[string][sha256.Size]byte {
	t.Helper()
	checksums := make(map[string][sha256.Size]byte)
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		text, err := os.ReadFile(path)
		checksums[path] = sha256.Sum256(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return checksums
}
