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
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// upgraded is a cluster whose nodes change between two releases. Clients ask and write all the time.
type upgradeCluster struct {
	*devCluster
	oldBinary, newBinary string // the programs
	domainID             string // the ID of one
	startTime            time.Time

	// writing is held for one write with its repetition, and while nothing may change.
	writeMu   sync.Mutex
	numWrites int
}

// startUpgraded starts a cluster with today's program, which tomorrow's will replace.
func startNextReleaseUpgrade(t *testing.T) *upgradeCluster {
	t.Helper()
	return startUpgradeCluster(t, "today", func(path string) { buildWithEdits(t, path, speedupEdits) },
		"tomorrow", func(path string) { buildWithEdits(t, path, slices.Concat(speedupEdits, nextReleaseEdits)) })
}

// startOld builds two programs, and starts a cluster with the old one.
func startUpgradeCluster(t *testing.T, oldName string, buildOld func(path string), newName string, buildNew func(path string)) *upgradeCluster {
	t.Helper()
	dir := t.TempDir()
	u := &upgradeCluster{oldBinary: filepath.Join(dir, oldName), newBinary: filepath.Join(dir, newName), startTime: time.Now()}
	buildOld(u.oldBinary)
	buildNew(u.newBinary)
	u.devCluster = &devCluster{T: t, binary: filepath.Join(dir, "authd")}
	u.replaceBinary(u.oldBinary)
	u.logStep("built")
	u.devCluster = startDevClusterWithBinary(t, u.binary, filepath.Join(dir, "live"))
	var list struct{ Items []struct{ ID string } }
	text, err := u.adminRequest(1, http.MethodGet, "/v1/domains", "")
	if err == nil {
		err = json.Unmarshal([]byte(text), &list)
	}
	if err != nil || len(list.Items) == 0 {
		t.Fatalf("no domain: %v %s", err, text)
	}
	u.domainID = list.Items[0].ID
	u.logStep("started")
	return u
}

// step tells how long the test has taken.
func (u *upgradeCluster) logStep(format string, args ...any) {
	u.Helper()
	u.Logf("%5.1f s: %s", time.Since(u.startTime).Seconds(), fmt.Sprintf(format, args...))
}

// put installs a program where all nodes have theirs.
func (u *upgradeCluster) replaceBinary(binary string) {
	u.Helper()
	text, err := os.ReadFile(binary)
	if err == nil {
		err = errors.Join(os.WriteFile(u.binary+".new", text, 0o700), os.Rename(u.binary+".new", u.binary))
	}
	if err != nil {
		u.Fatal(err)
	}
}

// install has nodes run another program, one after the other, without losing a query.
func (u *upgradeCluster) reloadWithBinary(binary string, nodes ...int) {
	u.Helper()
	u.replaceBinary(binary)
	for _, i := range nodes {
		l, pid := u.startQueryLoad(i), u.nodePID(i)
		if err := syscall.Kill(pid, syscall.SIGHUP); err != nil {
			u.Fatal(err)
		}
		u.waitForSuccessor(i, pid)
		l.stopAndCount()
	}
	u.logStep("%s runs on %v", filepath.Base(binary), nodes)
}

// lead makes a node the leader.
func (u *upgradeCluster) makeLeader(i int) {
	u.Helper()
	u.waitFor(nodeName(i)+" leading", func() error {
		text, err := u.adminRequest(i, http.MethodGet, "/v1/cluster", "")
		if err != nil || strings.Contains(text, fmt.Sprintf(`"leader":%q`, nodeName(i))) {
			return err
		}
		_, err = u.adminRequest(i, http.MethodPost, "/v1/cluster/leader", fmt.Sprintf(`{"id":%q}`, nodeName(i)))
		return fmt.Errorf("another leads (%w)", err)
	})
}

// leadInTurn has each node lead once, and all nodes compare their data each time.
func (u *upgradeCluster) checkWithEachLeader() {
	u.Helper()
	for i := 1; i <= numDevNodes; i++ {
		u.makeLeader(i)
		u.checkConsistency(i)
	}
	u.checkSnapshotsAndAuditsEqual()
	u.logStep("each node has led")
}

// agree compares the data of all nodes that run, as the leader does every hour.
func (u *upgradeCluster) checkConsistency(node int) {
	u.Helper()
	u.waitFor("equal data", func() error {
		text, err := u.adminRequest(node, http.MethodPost, "/v1/cluster/check", "{}")
		if err == nil && !strings.Contains(text, `"verdict":"agreed"`) {
			err = fmt.Errorf("%s", text)
		}
		return err
	})
}

// same says whether all nodes write the same backup, and the same audit, byte for byte.
func (u *upgradeCluster) checkSnapshotsAndAuditsEqual() {
	u.Helper()
	u.writeMu.Lock()
	defer u.writeMu.Unlock()
	u.waitFor("equal backups", func() error {
		var snapshots []string
		for i := 1; i <= numDevNodes; i++ {
			text, err := u.adminRequest(i, http.MethodGet, "/v1/cluster/snapshot", "")
			if err != nil {
				return err
			}
			snapshots = append(snapshots, text)
		}
		if len(slices.Compact(snapshots)) > 1 {
			return errors.New("they differ")
		}
		return nil
	})
	u.checkAuditLogsEqual()
}

func (u *upgradeCluster) checkAuditLogsEqual() {
	u.Helper()
	u.waitFor("equal audits", func() error {
		var audits []string
		for _, i := range []int{1, 2} { // node 3 was away, and has gaps
			files, err := filepath.Glob(u.nodePath(i, "audit/*"))
			if err != nil || len(files) != 1 {
				return fmt.Errorf("%d files (%w)", len(files), err)
			}
			text, err := os.ReadFile(files[0])
			if err != nil {
				return err
			}
			audits = append(audits, string(text))
		}
		if err := firstLineDiff(audits[0], audits[1]); err == nil || !strings.Contains(err.Error(), `{"gap":`) {
			return err
		}
		// When a backup replaced the state, one of them was an entry behind, which it never got.
		return firstLineDiff(afterLastGap(audits[0]), afterLastGap(audits[1]))
	})
}

// sinceGap is the audit of what happened since the node last missed something.
func afterLastGap(audit string) string {
	_, since, _ := strings.Cut(audit[strings.LastIndex(audit, `{"gap":`)+1:], "\n")
	return since
}

// difference names the first line in which two texts differ.
func firstLineDiff(a, b string) error {
	if a == b {
		return nil
	}
	linesA, linesB := strings.Split(a, "\n"), strings.Split(b, "\n")
	i := 0
	for i < min(len(linesA), len(linesB))-1 && linesA[i] == linesB[i] {
		i++
	}
	return fmt.Errorf("of %d and %d lines, line %d differs:\n%s\n%s", len(linesA), len(linesB), i+1, linesA[i], linesB[i])
}

// write adds tenants until the returned function is called. One node after the other is asked until
// one takes the request. Then the next node, which often has the other release, gets the same request
// again: it must recognise it.
func (u *upgradeCluster) startWriter() (stopWriter func()) {
	stop := make(chan struct{})
	var wg sync.WaitGroup
	tick := time.NewTicker(scriptPollInterval)
	wg.Go(func() {
		for {
			select {
			case <-tick.C:
				u.writeTenantTwice()
			case <-stop:
				return
			}
		}
	})
	stopWriter = sync.OnceFunc(func() { close(stop); wg.Wait() })
	u.Cleanup(stopWriter)
	return stopWriter
}

func (u *upgradeCluster) writeTenantTwice() {
	u.writeMu.Lock()
	defer u.writeMu.Unlock()
	u.numWrites++
	name, accepted := "t"+strconv.Itoa(u.numWrites), 0
	var err error
	for start, attempt := time.Now(), u.numWrites; accepted < 2; attempt++ {
		_, err = u.idempotentRequest(attempt%numDevNodes+1, name, http.MethodPost, "/v1/tenants", fmt.Sprintf(`{"id":%q}`, name))
		if err == nil {
			accepted++
		} else if strings.HasPrefix(err.Error(), "409") || strings.HasPrefix(err.Error(), "422") || time.Since(start) > scriptTimeout {
			u.Errorf("write %s, taken %d times: %v", name, accepted, err)
			return
		}
	}
}

// says counts the lines of a node's log that have a text.
func (u *upgradeCluster) countInLog(i int, text string) int {
	u.Helper()
	log, err := os.ReadFile(u.nodePath(i, "log"))
	if err != nil {
		u.Fatal(err)
	}
	return bytes.Count(log, []byte(text))
}

// lag stops node 3 until the others have cut their logs, and starts it with another program. So it
// gets a snapshot of the leader's program.
func (u *upgradeCluster) catchUpFromSnapshot(leader int, binary string) {
	u.Helper()
	const node = 3
	u.makeLeader(leader)
	u.stopNode(node)
	u.checkConsistency(leader)
	for _, i := range []int{1, 2} {
		before := u.countInLog(i, "snapshot made")
		u.waitFor("snapshots of "+nodeName(i), func() error {
			if n := u.countInLog(i, "snapshot made") - before; n < 2 {
				return fmt.Errorf("%d", n)
			}
			return nil
		})
	}
	restoredBefore := u.countInLog(node, "state replaced by a snapshot")
	u.replaceBinary(binary)
	u.startUnsupervised(filepath.Join(u.dir, "node-3.toml"), u.nodePath(node, "log"))
	u.waitFor("node-3 back", func() error { return u.checkReady(node) })
	if u.countInLog(node, "state replaced by a snapshot") == restoredBefore {
		u.Errorf("%s caught up without a snapshot: the logs are not cut", nodeName(node))
	}
	u.checkConsistency(leader)
	u.logStep("%s, which was off, runs %s", nodeName(node), filepath.Base(binary))
}

// end stops a node.
func (u *upgradeCluster) stopNode(i int) {
	u.Helper()
	pid := u.nodePID(i)
	if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
		u.Fatal(err)
	}
	u.waitFor("the end of "+nodeName(i), func() error {
		if processExists(pid) {
			return errors.New("it runs")
		}
		return nil
	})
}

// serve starts a node without a supervisor.
func (u *upgradeCluster) startUnsupervised(config, log string) *exec.Cmd {
	u.Helper()
	file, err := os.OpenFile(log, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		u.Fatal(err)
	}
	defer file.Close()
	serve := exec.Command(u.binary, "serve", "--config", config)
	serve.Stdout, serve.Stderr = file, file
	if err := serve.Start(); err != nil {
		u.Fatal(err)
	}
	go serve.Wait()
	u.Cleanup(func() { serve.Process.Signal(syscall.SIGTERM) })
	return serve
}

// useNews asks nodes for what only tomorrow's program has.
func (u *upgradeCluster) checkNewFeatures(wantEnabled bool, nodes ...int) {
	u.Helper()
	for _, i := range nodes {
		for path, body := range map[string]string{"/v1/tenants": `{"id":"greeted"}`, "/v1/domains/" + u.domainID: `{"labels":{"colour":"blue"}}`} {
			method := map[bool]string{true: http.MethodPost, false: http.MethodPatch}[path == "/v1/tenants"]
			_, err := u.adminRequest(i, method, path, body)
			if wantEnabled && err != nil || !wantEnabled && (err == nil || !strings.HasPrefix(err.Error(), "501")) {
				u.Errorf("%s %s at %s: %v", method, path, nodeName(i), err)
			}
		}
	}
}

// answers says whether all nodes answer by the rules of a storage version.
func (u *upgradeCluster) checkRenderingRules(version int) {
	u.Helper()
	for i := 1; i <= numDevNodes; i++ {
		text, err := u.adminRequest(i, http.MethodGet, "/v1/domains/"+u.domainID+"/records?served=true", "")
		if wantAll := map[int]string{nextStorageVersion - 1: "~all", nextStorageVersion: "-all"}[version]; err != nil || !strings.Contains(text, wantAll) {
			u.Errorf("%s does not answer with %s (%v): %s", nodeName(i), wantAll, err, text)
		}
	}
}

// storage version changes the storage version, or shows it.
func (u *upgradeCluster) storageVersionRequest(patch string) (text string) {
	u.Helper()
	u.waitFor("an answer about the storage version", func() (err error) {
		if patch == "" {
			text, err = u.adminRequest(1, http.MethodGet, "/v1/cluster/storage-version", "")
		} else {
			text, err = u.adminRequest(1, http.MethodPatch, "/v1/cluster/storage-version", patch)
		}
		return err
	})
	return text
}

// save saves a backup.
func (u *upgradeCluster) saveBackup(i int) (path string) {
	u.Helper()
	path = filepath.Join(u.TempDir(), "backup")
	text, err := u.adminRequest(i, http.MethodGet, "/v1/cluster/snapshot", "")
	if err == nil {
		err = os.WriteFile(path, []byte(text), 0o600)
	}
	if err != nil {
		u.Fatal(err)
	}
	return path
}

// restore has a leader put a backup back.
func (u *upgradeCluster) restoreBackup(leader int, backup string) {
	u.Helper()
	text, err := os.ReadFile(backup)
	if err != nil {
		u.Fatal(err)
	}
	u.makeLeader(leader)
	u.writeMu.Lock()
	u.checkConsistency(leader)
	u.checkAuditLogsEqual() // a node that has not written the last changes to its audit has a gap there then
	_, err = u.adminRequest(leader, http.MethodPost, "/v1/cluster/snapshot", string(text))
	u.writeMu.Unlock()
	if err != nil {
		u.Fatalf("restoring at %s: %v", nodeName(leader), err)
	}
	u.checkConsistency(leader)
	u.logStep("restored by %s", nodeName(leader))
}

// joiner is a node that joins the cluster.
type joiningNode struct {
	id, dir          string
	dnsPort, apiPort int
	tokenFile        string
}

func (u *upgradeCluster) inviteNode(id string) *joiningNode {
	u.Helper()
	j := &joiningNode{id: id, dir: filepath.Join(u.dir, id+"-etc")}
	var err error
	if j.dnsPort, j.apiPort, err = testPorts.allocate(); err != nil {
		u.Fatal(err)
	}
	j.tokenFile = filepath.Join(u.dir, id+".token")
	u.runCLI(u.oldBinary, 1, "node", "add", loopbackAddr(j.dnsPort+peerPortOffset), "--id", id, "--no-vote", "--save", j.tokenFile)
	return j
}

// join has a program join, and start.
func (u *upgradeCluster) joinNode(j *joiningNode, binary string) error {
	u.Helper()
	token, err := os.ReadFile(j.tokenFile)
	if err != nil {
		return err
	}
	out, err := exec.Command(binary, "join", loopbackAddr(u.dnsPort+peerPortOffset), strings.TrimSpace(string(token)), "--kek", filepath.Join(u.dir, "kek"), "--no-start",
		"--dir", j.dir, "--dns", loopbackAddr(j.dnsPort), "--api-port", strconv.Itoa(j.apiPort), "--data-dir", filepath.Join(j.dir, "data")).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	u.replaceBinary(binary)
	serve := u.startUnsupervised(filepath.Join(j.dir, "authd.toml"), filepath.Join(j.dir, "log"))
	u.waitFor(j.id+" answering", func() error { return querySOA("udp", loopbackAddr(j.dnsPort), 1) })
	u.checkConsistency(1)
	u.waitFor(j.id+" settled", func() error {
		if text := u.storageVersionRequest(""); strings.Contains(text, "was invited") {
			return errors.New(text)
		}
		return nil
	})
	u.logStep("%s joined with %s", j.id, filepath.Base(binary))
	u.Cleanup(func() { serve.Process.Signal(syscall.SIGTERM) })
	return nil
}

// leave removes a node that joined.
func (u *upgradeCluster) removeNode(j *joiningNode) {
	u.Helper()
	u.waitFor(j.id+" removed", func() error {
		_, err := u.adminRequest(1, http.MethodDelete, "/v1/cluster/nodes/"+j.id, "")
		return err
	})
}

// cli runs a command of a program against a node.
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

// types runs the commands of one paragraph of the runbook's page on upgrades, on the machine of a node.
func (u *upgradeCluster) runRunbookBlock(i int, substr string) {
	u.Helper()
	runbook, err := os.ReadFile("../../docs/runbook.md")
	if err != nil {
		u.Fatal(err)
	}
	_, page, _ := strings.Cut(string(runbook), "\n## Upgrade\n")
	page, _, _ = strings.Cut(page, "\n## ")
	for block := range strings.SplitSeq(page, "\n\n") {
		if !strings.HasPrefix(block, "    ") || !strings.Contains(block, substr) {
			continue
		}
		// The package has the program in it, and nothing else that matters here. On a busy machine, the status may call a node silent for a moment.
		c := exec.Command("bash", "-ec", "apt-get() { install -m 755 "+u.newBinary+" "+u.binary+"; }\nsystemctl() { kill -HUP $(cat "+u.nodePath(i, "pid")+"); }\n"+
			"authd() { until "+u.oldBinary+" \"$@\"; do [ $1 = status ] && [ $SECONDS -lt 60 ] || return; sleep 0.2; done; }\n"+block)
		c.Env, c.Dir = u.cliEnv(i), u.TempDir()
		if out, err := c.CombinedOutput(); err != nil {
			u.Errorf("%s\n%v\n%s", block, err, out)
		}
		return
	}
	u.Errorf("the runbook has no commands with %q about upgrades", substr)
}

// environment is that of a command line which asks a node.
func (u *upgradeCluster) cliEnv(i int) []string {
	u.Helper()
	token, err := os.ReadFile(filepath.Join(u.dir, "admin.token"))
	if err != nil {
		u.Fatal(err)
	}
	return append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR=http://"+loopbackAddr(u.apiPort+i-1), "AUTHD_TOKEN="+strings.TrimSpace(string(token)))
}

// clients has the command line and the agent of a program use a node.
func (u *upgradeCluster) checkClientsWork(binary string, i int) {
	u.Helper()
	dir := u.TempDir()
	for _, args := range [][]string{
		{"domain", "set", u.domainID, "--label", "by=" + filepath.Base(binary)},
		{"pool", "set", "default", "--spf", fmt.Sprintf("ip4:192.0.2.%d", u.numWrites%256)},
		{"node", "list"},
		{"log"},
		{"token", "create", "--scope", "signer", "--checks-from", "--save", filepath.Join(dir, "token")},
	} {
		u.runCLI(binary, i, args...)
	}
	config := fmt.Sprintf("nodes = [%q]\ntoken_file = \"token\"\nlisten = []\n[[output]]\nformat = \"pem\"\ndir = \"keys\"\n", "http://"+loopbackAddr(u.apiPort+i-1))
	if err := os.WriteFile(filepath.Join(dir, "agent.toml"), []byte(config), 0o600); err != nil {
		u.Fatal(err)
	}
	u.runCLI(binary, i, "agent", "--once", "--config", filepath.Join(dir, "agent.toml"))
	if keys, err := filepath.Glob(filepath.Join(dir, "keys/keys/*/*.pem")); len(keys) == 0 {
		u.Errorf("the agent of %s got no keys from %s (%v)", filepath.Base(binary), nodeName(i), err)
	}
	u.logStep("a client and an agent of %s have used %s", filepath.Base(binary), nodeName(i))
}

// link makes a link to a domain's set-up page at a node. Each node must know it.
func (u *upgradeCluster) createSetupLink(i int) (secret string) {
	u.Helper()
	text, err := u.adminRequest(i, http.MethodPost, "/v1/domains/"+u.domainID+"/links", "{}")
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

// follow opens a set-up page at each node.
func (u *upgradeCluster) checkSetupLinkOnAllNodes(secret string) {
	u.Helper()
	for i := 1; i <= numDevNodes; i++ {
		u.waitFor("the set-up page at "+nodeName(i), func() error {
			_, err := u.requestWithToken(i, secret, "", http.MethodGet, "/v1/setup", "")
			return err
		})
	}
}

// calm says whether no node was ever fenced off.
func (u *upgradeCluster) checkNeverFenced() {
	u.Helper()
	for i := 1; i <= numDevNodes; i++ {
		if u.countInLog(i, "node is fenced off") > 0 {
			u.Errorf("%s was fenced off", nodeName(i))
		}
	}
}

// Until the storage version rises, nodes of two releases work together in every order, and each can go back.
func TestRollingUpgradeAndRollback(t *testing.T) {
	markLongParallel(t)
	u := startNextReleaseUpgrade(t)
	u.storageVersionRequest(`{"pin":true}`)
	l, stopWriter := u.startQueryLoad(1, 2), u.startWriter()
	u.reloadWithBinary(u.newBinary, 1)
	u.checkWithEachLeader()
	u.checkNewFeatures(false, 1)
	u.checkClientsWork(u.oldBinary, 1)
	u.checkClientsWork(u.newBinary, 2)
	u.createSetupLink(1)
	u.createSetupLink(2)
	u.catchUpFromSnapshot(1, u.oldBinary)
	backup := u.saveBackup(2)
	u.restoreBackup(1, backup)
	fourth := u.inviteNode("node-4")
	if err := u.joinNode(fourth, u.oldBinary); err != nil {
		t.Fatal(err)
	}
	u.catchUpFromSnapshot(2, u.newBinary)
	u.restoreBackup(2, backup)
	u.checkWithEachLeader()
	u.reloadWithBinary(u.newBinary, 2)
	u.checkNewFeatures(false, 1, 2, 3)
	u.checkRenderingRules(nextStorageVersion - 1)
	u.waitFor("a storage version that waits for node-4", func() error {
		if text := u.storageVersionRequest(""); !strings.Contains(text, "node-4 has an older program") {
			return errors.New(text)
		}
		return nil
	})
	u.removeNode(fourth)
	u.checkNewerBackupRejected()
	u.reloadWithBinary(u.oldBinary, 1, 2, 3)
	u.checkWithEachLeader()
	stopWriter()
	u.logStep("%d queries, %d changes", l.stopAndCount(), u.numWrites)
	u.checkNeverFenced()
}

// riseWithoutTheThird ends node 3, and lets the storage version rise. The node counts with what it said last, but only until the
// next election. If one came first, the node is started again for another try.
func (u *upgradeCluster) raiseVersionWithNode3Down() error {
	raised := fmt.Sprintf(`"storage_version":%d`, nextStorageVersion)
	u.stopNode(3)
	u.storageVersionRequest(`{"pin":false}`)
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); time.Sleep(scriptPollInterval) {
		if strings.Contains(u.storageVersionRequest(""), raised) {
			return nil
		}
	}
	text := u.storageVersionRequest(`{"pin":true}`)
	if strings.Contains(text, raised) {
		return nil
	}
	u.startUnsupervised(filepath.Join(u.dir, "node-3.toml"), u.nodePath(3, "log"))
	u.waitFor("node-3 back", func() error { return u.checkReady(3) })
	u.makeLeader(1)
	u.checkConsistency(1)
	return errors.New(text)
}

// The leader raises the storage version when all nodes know it. Then the old program refuses the data, and names the
// release to install.
func TestOldBinaryRejectsNewerStorageVersion(t *testing.T) {
	markLongParallel(t)
	u := startNextReleaseUpgrade(t)
	u.storageVersionRequest(`{"pin":true}`)
	u.runRunbookBlock(1, "backup save")
	for i := 1; i <= numDevNodes; i++ {
		pid := u.nodePID(i)
		u.runRunbookBlock(i, "systemctl reload")
		u.waitForSuccessor(i, pid)
		u.waitFor(nodeName(i)+" hears the leader", func() error { // for a moment, a new process does not
			text, err := u.adminRequest(i, http.MethodGet, "/v1/cluster", "")
			if err == nil && !strings.Contains(text, `"leader":"node-`) {
				err = errors.New(text)
			}
			return err
		})
		u.runRunbookBlock(i, "authd status")
	}
	u.logStep("upgraded as the runbook says")
	before, link := u.saveBackup(1), u.createSetupLink(1)
	l, stopWriter := u.startQueryLoad(1, 2), u.startWriter()
	u.waitFor("the next storage version", u.raiseVersionWithNode3Down)
	u.logStep("the storage version has risen")
	u.checkNewFeatures(true, 1, 2)
	stopWriter()
	u.logStep("%d queries, %d changes", l.stopAndCount(), u.numWrites)
	u.checkOutdatedNodeExits()

	u.replaceBinary(u.newBinary)
	u.startUnsupervised(filepath.Join(u.dir, "node-3.toml"), u.nodePath(3, "log"))
	u.waitFor("node-3 back", func() error { return u.checkReady(3) })
	u.checkWithEachLeader()
	u.checkNewFeatures(true, 1, 2, 3)
	u.checkRenderingRules(nextStorageVersion)
	u.checkClientsWork(u.oldBinary, 3)
	u.checkSetupLinkOnAllNodes(link)
	u.createSetupLink(2)
	u.restoreBackup(3, before)
	u.checkRenderingRules(nextStorageVersion)
	fifth := u.inviteNode("node-5")
	if err := u.joinNode(fifth, u.oldBinary); err == nil || !strings.Contains(err.Error(), "install authd") {
		t.Errorf("the old program joins: %v", err)
	}
	if err := u.joinNode(fifth, u.newBinary); err != nil {
		t.Error(err)
	}
	u.checkBinaryRejectsData(u.oldBinary)
	u.checkDowngradeFromBackup(before)
}

// wayBack puts a backup of before the rise into a new cluster of the old program.
func (u *upgradeCluster) checkDowngradeFromBackup(backup string) {
	u.Helper()
	downgraded := startSingleNode(u.T, u.oldBinary, filepath.Join(u.dir, "kek"))
	downgraded.waitReady()
	downgraded.mustRunCLI("backup", "restore", backup)
	if d := downgraded.showDomain(u.domainID); d.ID != u.domainID {
		u.Errorf("the old program has domain %+v", d)
	}
	u.logStep("back with the old program")
}

// refusesLaterBackup brings a backup of the next storage version to a cluster whose storage version has not risen.
func (u *upgradeCluster) checkNewerBackupRejected() {
	u.Helper()
	newer := startSingleNode(u.T, u.newBinary, "")
	newer.waitReady()
	backup := filepath.Join(u.TempDir(), "later")
	u.waitFor("a backup of the next storage version", func() error {
		out := newer.mustRunCLI("node", "storage-version")
		if !strings.Contains(out, fmt.Sprintf("storage version %d.", nextStorageVersion)) {
			return errors.New(out)
		}
		return nil
	})
	newer.mustRunCLI("backup", "save", backup)
	text, err := os.ReadFile(backup)
	if err != nil {
		u.Fatal(err)
	}
	u.makeLeader(1)
	_, err = u.adminRequest(1, http.MethodPost, "/v1/cluster/snapshot", string(text))
	if err == nil || !strings.Contains(err.Error(), "raise the storage version") {
		u.Errorf("a backup of a later storage version is restored: %v", err)
	}
	u.logStep("a later backup is refused")
}

// tooOld starts node 3 with the old program, and with data from before the storage version rose.
func (u *upgradeCluster) checkOutdatedNodeExits() {
	u.Helper()
	u.replaceBinary(u.oldBinary)
	config := filepath.Join(u.dir, "node-3.toml")
	out, err := exec.Command(u.binary, "serve", "--config", config).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "install authd") {
		u.Errorf("a node that is too old starts: %v\n%s", err, out)
	}

	// While it reaches nobody, it answers.
	for _, i := range []int{1, 2} {
		pid := u.nodePID(i)
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			u.Fatal(err)
		}
		defer syscall.Kill(pid, syscall.SIGCONT)
	}
	log := filepath.Join(u.dir, "too-old.log")
	u.startUnsupervised(config, log)
	u.waitFor("an answer of node-3", func() error { return querySOA("udp", u.dnsAddr(3), 1) })
	for _, i := range []int{1, 2} {
		if err := syscall.Kill(u.nodePID(i), syscall.SIGCONT); err != nil {
			u.Fatal(err)
		}
	}
	u.waitFor("the end of the old answers", func() error {
		if pid, err := readPID(u.nodePath(3, "pid")); err == nil {
			return fmt.Errorf("process %d runs", pid)
		}
		return nil
	})
	u.waitFor("last words that name the release", func() error { // they come after the file with the process ID is gone
		text, err := os.ReadFile(log)
		if tail := text[max(0, len(text)-500):]; err != nil || !bytes.Contains(tail, []byte("install authd")) {
			return fmt.Errorf("the log ends so (%v): %s", err, tail)
		}
		return nil
	})
	u.logStep("a node that is too old has stopped")
}

// refuses says that a program doesn't touch the data of nodes, and names the one that can.
func (u *upgradeCluster) checkBinaryRejectsData(binary string) {
	u.Helper()
	for op, args := range map[string][]string{
		"check":    {"serve", "--check", "--config", filepath.Join(u.dir, "node-2.toml")},
		"start":    {"serve", "--take-over", "--config", filepath.Join(u.dir, "node-2.toml")},
		"recovery": {"node", "recover", "--yes", "--config", filepath.Join(u.dir, "node-2.toml")},
		"backup":   {"backup", "check", u.saveBackup(2)},
	} {
		out, err := exec.Command(binary, args...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "install authd") {
			u.Errorf("%s by the old program: %v\n%s", op, err, out)
		}
	}
	for i := 1; i <= numDevNodes; i++ {
		u.waitFor(nodeName(i)+" going on", func() error { return u.checkReady(i) })
	}
	for i := 1; i <= numDevNodes; i++ {
		u.stopNode(i)
	}
	for i := 1; i <= numDevNodes; i++ {
		before := checksumFiles(u.T, filepath.Dir(u.nodePath(i, "log")))
		out, err := exec.Command(binary, "serve", "--config", filepath.Join(u.dir, nodeName(i)+".toml")).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "install authd") {
			u.Errorf("a start by the old program: %v\n%s", err, out)
		}
		if !maps.Equal(before, checksumFiles(u.T, filepath.Dir(u.nodePath(i, "log")))) {
			u.Errorf("the old program has changed the data of %s", nodeName(i))
		}
	}
	u.replaceBinary(u.newBinary)
	for i := 1; i <= numDevNodes; i++ {
		u.startUnsupervised(filepath.Join(u.dir, nodeName(i)+".toml"), u.nodePath(i, "log"))
	}
	u.waitFor("all nodes back", func() error { return errors.Join(u.checkReady(1), u.checkReady(2), u.checkReady(3)) })
	u.checkConsistency(1)
	u.logStep("the old program has left all data alone")
}

// treeSum is the sum of each file below a directory.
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
