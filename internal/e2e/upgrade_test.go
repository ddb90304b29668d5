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
type upgraded struct {
	*liveCluster
	old, new string // the programs
	domain   string // the ID of one
	began    time.Time

	// writing is held for one write with its repetition, and while nothing may change.
	writing sync.Mutex
	wrote   int
}

// startUpgraded starts a cluster with today's program, which tomorrow's will replace.
func startUpgraded(t *testing.T) *upgraded {
	t.Helper()
	return startOld(t, "today", func(path string) { buildEdited(t, path, faster) },
		"tomorrow", func(path string) { buildEdited(t, path, slices.Concat(faster, tomorrow)) })
}

// startOld builds two programs, and starts a cluster with the old one.
func startOld(t *testing.T, old string, buildOld func(path string), next string, buildNext func(path string)) *upgraded {
	t.Helper()
	dir := t.TempDir()
	u := &upgraded{old: filepath.Join(dir, old), new: filepath.Join(dir, next), began: time.Now()}
	buildOld(u.old)
	buildNext(u.new)
	u.liveCluster = &liveCluster{T: t, binary: filepath.Join(dir, "authd")}
	u.put(u.old)
	u.step("built")
	u.liveCluster = startProgram(t, u.binary, filepath.Join(dir, "live"))
	var list struct{ Items []struct{ ID string } }
	text, err := u.api(1, http.MethodGet, "/v1/domains", "")
	if err == nil {
		err = json.Unmarshal([]byte(text), &list)
	}
	if err != nil || len(list.Items) == 0 {
		t.Fatalf("no domain: %v %s", err, text)
	}
	u.domain = list.Items[0].ID
	u.step("started")
	return u
}

// step tells how long the test has taken.
func (u *upgraded) step(format string, args ...any) {
	u.Helper()
	u.Logf("%5.1f s: %s", time.Since(u.began).Seconds(), fmt.Sprintf(format, args...))
}

// put installs a program where all nodes have theirs.
func (u *upgraded) put(program string) {
	u.Helper()
	text, err := os.ReadFile(program)
	if err == nil {
		err = errors.Join(os.WriteFile(u.binary+".new", text, 0o700), os.Rename(u.binary+".new", u.binary))
	}
	if err != nil {
		u.Fatal(err)
	}
}

// install has nodes run another program, one after the other, without losing a query.
func (u *upgraded) install(program string, nodes ...int) {
	u.Helper()
	u.put(program)
	for _, i := range nodes {
		l, pid := u.load(i), u.pid(i)
		if err := syscall.Kill(pid, syscall.SIGHUP); err != nil {
			u.Fatal(err)
		}
		u.succeeded(i, pid)
		l.end()
	}
	u.step("%s runs on %v", filepath.Base(program), nodes)
}

// lead makes a node the leader.
func (u *upgraded) lead(i int) {
	u.Helper()
	u.until(nodeName(i)+" leading", func() error {
		text, err := u.api(i, http.MethodGet, "/v1/cluster", "")
		if err != nil || strings.Contains(text, fmt.Sprintf(`"leader":%q`, nodeName(i))) {
			return err
		}
		_, err = u.api(i, http.MethodPost, "/v1/cluster/leader", fmt.Sprintf(`{"id":%q}`, nodeName(i)))
		return fmt.Errorf("another leads (%w)", err)
	})
}

// leadInTurn has each node lead once, and all nodes compare their data each time.
func (u *upgraded) leadInTurn() {
	u.Helper()
	for i := 1; i <= scriptNodes; i++ {
		u.lead(i)
		u.agree(i)
	}
	u.same()
	u.step("each node has led")
}

// agree compares the data of all nodes that run, as the leader does every hour.
func (u *upgraded) agree(at int) {
	u.Helper()
	u.until("equal data", func() error {
		text, err := u.api(at, http.MethodPost, "/v1/cluster/check", "{}")
		if err == nil && !strings.Contains(text, `"verdict":"agreed"`) {
			err = fmt.Errorf("%s", text)
		}
		return err
	})
}

// same says whether all nodes write the same backup, and the same audit, byte for byte.
func (u *upgraded) same() {
	u.Helper()
	u.writing.Lock()
	defer u.writing.Unlock()
	u.until("equal backups", func() error {
		var images []string
		for i := 1; i <= scriptNodes; i++ {
			text, err := u.api(i, http.MethodGet, "/v1/cluster/snapshot", "")
			if err != nil {
				return err
			}
			images = append(images, text)
		}
		if len(slices.Compact(images)) > 1 {
			return errors.New("they differ")
		}
		return nil
	})
	u.sameAudits()
}

func (u *upgraded) sameAudits() {
	u.Helper()
	u.until("equal audits", func() error {
		var audits []string
		for _, i := range []int{1, 2} { // node 3 was away, and has gaps
			files, err := filepath.Glob(u.path(i, "audit/*"))
			if err != nil || len(files) != 1 {
				return fmt.Errorf("%d files (%w)", len(files), err)
			}
			text, err := os.ReadFile(files[0])
			if err != nil {
				return err
			}
			audits = append(audits, string(text))
		}
		if err := difference(audits[0], audits[1]); err == nil || !strings.Contains(err.Error(), `{"gap":`) {
			return err
		}
		// When a backup replaced the state, one of them was an entry behind, which it never got.
		return difference(sinceGap(audits[0]), sinceGap(audits[1]))
	})
}

// sinceGap is the audit of what happened since the node last missed something.
func sinceGap(audit string) string {
	_, since, _ := strings.Cut(audit[strings.LastIndex(audit, `{"gap":`)+1:], "\n")
	return since
}

// difference names the first line in which two texts differ.
func difference(a, b string) error {
	if a == b {
		return nil
	}
	one, two := strings.Split(a, "\n"), strings.Split(b, "\n")
	i := 0
	for i < min(len(one), len(two))-1 && one[i] == two[i] {
		i++
	}
	return fmt.Errorf("of %d and %d lines, line %d differs:\n%s\n%s", len(one), len(two), i+1, one[i], two[i])
}

// write adds tenants until the returned function is called. One node after the other is asked until
// one takes the request. Then the next node, which often has the other release, gets the same request
// again: it must recognise it.
func (u *upgraded) write() (end func()) {
	stop := make(chan struct{})
	var wg sync.WaitGroup
	tick := time.NewTicker(scriptPoll)
	wg.Go(func() {
		for {
			select {
			case <-tick.C:
				u.writeOne()
			case <-stop:
				return
			}
		}
	})
	end = sync.OnceFunc(func() { close(stop); wg.Wait() })
	u.Cleanup(end)
	return end
}

func (u *upgraded) writeOne() {
	u.writing.Lock()
	defer u.writing.Unlock()
	u.wrote++
	name, taken := "t"+strconv.Itoa(u.wrote), 0
	var err error
	for began, at := time.Now(), u.wrote; taken < 2; at++ {
		_, err = u.keyed(at%scriptNodes+1, name, http.MethodPost, "/v1/tenants", fmt.Sprintf(`{"id":%q}`, name))
		if err == nil {
			taken++
		} else if strings.HasPrefix(err.Error(), "409") || strings.HasPrefix(err.Error(), "422") || time.Since(began) > scriptWait {
			u.Errorf("write %s, taken %d times: %v", name, taken, err)
			return
		}
	}
}

// says counts the lines of a node's log that have a text.
func (u *upgraded) says(i int, text string) int {
	u.Helper()
	log, err := os.ReadFile(u.path(i, "log"))
	if err != nil {
		u.Fatal(err)
	}
	return bytes.Count(log, []byte(text))
}

// lag stops node 3 until the others have cut their logs, and starts it with another program. So it
// gets a snapshot of the leader's program.
func (u *upgraded) lag(leader int, program string) {
	u.Helper()
	const node = 3
	u.lead(leader)
	u.end(node)
	u.agree(leader)
	for _, i := range []int{1, 2} {
		made := u.says(i, "snapshot made")
		u.until("snapshots of "+nodeName(i), func() error {
			if n := u.says(i, "snapshot made") - made; n < 2 {
				return fmt.Errorf("%d", n)
			}
			return nil
		})
	}
	got := u.says(node, "state replaced by a snapshot")
	u.put(program)
	u.serve(filepath.Join(u.dir, "node-3.toml"), u.path(node, "log"))
	u.until("node-3 back", func() error { return u.ready(node) })
	if u.says(node, "state replaced by a snapshot") == got {
		u.Errorf("%s caught up without a snapshot: the logs are not cut", nodeName(node))
	}
	u.agree(leader)
	u.step("%s, which was off, runs %s", nodeName(node), filepath.Base(program))
}

// end stops a node.
func (u *upgraded) end(i int) {
	u.Helper()
	pid := u.pid(i)
	if err := syscall.Kill(pid, syscall.SIGTERM); err != nil {
		u.Fatal(err)
	}
	u.until("the end of "+nodeName(i), func() error {
		if alive(pid) {
			return errors.New("it runs")
		}
		return nil
	})
}

// serve starts a node without a supervisor.
func (u *upgraded) serve(config, log string) *exec.Cmd {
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
func (u *upgraded) useNews(possible bool, nodes ...int) {
	u.Helper()
	for _, i := range nodes {
		for path, body := range map[string]string{"/v1/tenants": `{"id":"greeted"}`, "/v1/domains/" + u.domain: `{"labels":{"colour":"blue"}}`} {
			method := map[bool]string{true: http.MethodPost, false: http.MethodPatch}[path == "/v1/tenants"]
			_, err := u.api(i, method, path, body)
			if possible && err != nil || !possible && (err == nil || !strings.HasPrefix(err.Error(), "501")) {
				u.Errorf("%s %s at %s: %v", method, path, nodeName(i), err)
			}
		}
	}
}

// answers says whether all nodes answer by the rules of a storage version.
func (u *upgraded) answers(version int) {
	u.Helper()
	for i := 1; i <= scriptNodes; i++ {
		text, err := u.api(i, http.MethodGet, "/v1/domains/"+u.domain+"/records?served=true", "")
		if all := map[int]string{nextStorageVersion - 1: "~all", nextStorageVersion: "-all"}[version]; err != nil || !strings.Contains(text, all) {
			u.Errorf("%s does not answer with %s (%v): %s", nodeName(i), all, err, text)
		}
	}
}

// storage version changes the storage version, or shows it.
func (u *upgraded) version(change string) (text string) {
	u.Helper()
	u.until("an answer about the storage version", func() (err error) {
		if change == "" {
			text, err = u.api(1, http.MethodGet, "/v1/cluster/storage-version", "")
		} else {
			text, err = u.api(1, http.MethodPatch, "/v1/cluster/storage-version", change)
		}
		return err
	})
	return text
}

// save saves a backup.
func (u *upgraded) save(i int) (path string) {
	u.Helper()
	path = filepath.Join(u.TempDir(), "backup")
	text, err := u.api(i, http.MethodGet, "/v1/cluster/snapshot", "")
	if err == nil {
		err = os.WriteFile(path, []byte(text), 0o600)
	}
	if err != nil {
		u.Fatal(err)
	}
	return path
}

// restore has a leader put a backup back.
func (u *upgraded) restore(leader int, backup string) {
	u.Helper()
	text, err := os.ReadFile(backup)
	if err != nil {
		u.Fatal(err)
	}
	u.lead(leader)
	u.writing.Lock()
	u.agree(leader)
	u.sameAudits() // a node that has not written the last changes to its audit has a gap there then
	_, err = u.api(leader, http.MethodPost, "/v1/cluster/snapshot", string(text))
	u.writing.Unlock()
	if err != nil {
		u.Fatalf("restoring at %s: %v", nodeName(leader), err)
	}
	u.agree(leader)
	u.step("restored by %s", nodeName(leader))
}

// joiner is a node that joins the cluster.
type joiner struct {
	id, dir   string
	dns, api  int
	tokenFile string
}

func (u *upgraded) invite(id string) *joiner {
	u.Helper()
	j := &joiner{id: id, dir: filepath.Join(u.dir, id+"-etc")}
	var err error
	if j.dns, j.api, err = testPorts.take(); err != nil {
		u.Fatal(err)
	}
	j.tokenFile = filepath.Join(u.dir, id+".token")
	u.cli(u.old, 1, "node", "add", loopback(j.dns+linkAbove), "--id", id, "--no-vote", "--save", j.tokenFile)
	return j
}

// join has a program join, and start.
func (u *upgraded) join(j *joiner, program string) error {
	u.Helper()
	token, err := os.ReadFile(j.tokenFile)
	if err != nil {
		return err
	}
	out, err := exec.Command(program, "join", loopback(u.dnsPort+linkAbove), strings.TrimSpace(string(token)), "--kek", filepath.Join(u.dir, "kek"), "--no-start",
		"--dir", j.dir, "--dns", loopback(j.dns), "--api-port", strconv.Itoa(j.api), "--data-dir", filepath.Join(j.dir, "data")).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	u.put(program)
	serve := u.serve(filepath.Join(j.dir, "authd.toml"), filepath.Join(j.dir, "log"))
	u.until(j.id+" answering", func() error { return askSOA("udp", loopback(j.dns), 1) })
	u.agree(1)
	u.until(j.id+" settled", func() error {
		if text := u.version(""); strings.Contains(text, "was invited") {
			return errors.New(text)
		}
		return nil
	})
	u.step("%s joined with %s", j.id, filepath.Base(program))
	u.Cleanup(func() { serve.Process.Signal(syscall.SIGTERM) })
	return nil
}

// leave removes a node that joined.
func (u *upgraded) leave(j *joiner) {
	u.Helper()
	u.until(j.id+" removed", func() error {
		_, err := u.api(1, http.MethodDelete, "/v1/cluster/nodes/"+j.id, "")
		return err
	})
}

// cli runs a command of a program against a node.
func (u *upgraded) cli(program string, i int, args ...string) string {
	u.Helper()
	c := exec.Command(program, args...)
	c.Env = u.environment(i)
	out, err := c.CombinedOutput()
	if err != nil {
		u.Errorf("%s at %s: authd %s: %v\n%s", filepath.Base(program), nodeName(i), strings.Join(args, " "), err, out)
	}
	return string(out)
}

// types runs the commands of one paragraph of the runbook's page on upgrades, on the machine of a node.
func (u *upgraded) types(i int, words string) {
	u.Helper()
	runbook, err := os.ReadFile("../../docs/runbook.md")
	if err != nil {
		u.Fatal(err)
	}
	_, page, _ := strings.Cut(string(runbook), "\n## Upgrade\n")
	page, _, _ = strings.Cut(page, "\n## ")
	for block := range strings.SplitSeq(page, "\n\n") {
		if !strings.HasPrefix(block, "    ") || !strings.Contains(block, words) {
			continue
		}
		// The package has the program in it, and nothing else that matters here. On a busy machine, the status may call a node silent for a moment.
		c := exec.Command("bash", "-ec", "apt-get() { install -m 755 "+u.new+" "+u.binary+"; }\nsystemctl() { kill -HUP $(cat "+u.path(i, "pid")+"); }\n"+
			"authd() { until "+u.old+" \"$@\"; do [ $1 = status ] && [ $SECONDS -lt 60 ] || return; sleep 0.2; done; }\n"+block)
		c.Env, c.Dir = u.environment(i), u.TempDir()
		if out, err := c.CombinedOutput(); err != nil {
			u.Errorf("%s\n%v\n%s", block, err, out)
		}
		return
	}
	u.Errorf("the runbook has no commands with %q about upgrades", words)
}

// environment is that of a command line which asks a node.
func (u *upgraded) environment(i int) []string {
	u.Helper()
	token, err := os.ReadFile(filepath.Join(u.dir, "admin.token"))
	if err != nil {
		u.Fatal(err)
	}
	return append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR=http://"+loopback(u.apiPort+i-1), "AUTHD_TOKEN="+strings.TrimSpace(string(token)))
}

// clients has the command line and the agent of a program use a node.
func (u *upgraded) clients(program string, i int) {
	u.Helper()
	dir := u.TempDir()
	for _, args := range [][]string{
		{"domain", "set", u.domain, "--label", "by=" + filepath.Base(program)},
		{"pool", "set", "default", "--spf", fmt.Sprintf("ip4:192.0.2.%d", u.wrote%256)},
		{"node", "list"},
		{"log"},
		{"token", "create", "--scope", "signer", "--checks-from", "--save", filepath.Join(dir, "token")},
	} {
		u.cli(program, i, args...)
	}
	config := fmt.Sprintf("nodes = [%q]\ntoken_file = \"token\"\nlisten = []\n[[output]]\nformat = \"pem\"\ndir = \"keys\"\n", "http://"+loopback(u.apiPort+i-1))
	if err := os.WriteFile(filepath.Join(dir, "agent.toml"), []byte(config), 0o600); err != nil {
		u.Fatal(err)
	}
	u.cli(program, i, "agent", "--once", "--config", filepath.Join(dir, "agent.toml"))
	if keys, err := filepath.Glob(filepath.Join(dir, "keys/keys/*/*.pem")); len(keys) == 0 {
		u.Errorf("the agent of %s got no keys from %s (%v)", filepath.Base(program), nodeName(i), err)
	}
	u.step("a client and an agent of %s have used %s", filepath.Base(program), nodeName(i))
}

// link makes a link to a domain's set-up page at a node. Each node must know it.
func (u *upgraded) link(i int) (secret string) {
	u.Helper()
	text, err := u.api(i, http.MethodPost, "/v1/domains/"+u.domain+"/links", "{}")
	var made struct{ Secret string }
	if err == nil {
		err = json.Unmarshal([]byte(text), &made)
	}
	if err != nil {
		u.Fatal(err)
	}
	u.follow(made.Secret)
	return made.Secret
}

// follow opens a set-up page at each node.
func (u *upgraded) follow(secret string) {
	u.Helper()
	for i := 1; i <= scriptNodes; i++ {
		u.until("the set-up page at "+nodeName(i), func() error {
			_, err := u.as(i, secret, "", http.MethodGet, "/v1/setup", "")
			return err
		})
	}
}

// calm says whether no node was ever fenced off.
func (u *upgraded) calm() {
	u.Helper()
	for i := 1; i <= scriptNodes; i++ {
		if u.says(i, "node is fenced off") > 0 {
			u.Errorf("%s was fenced off", nodeName(i))
		}
	}
}

// Until the storage version rises, nodes of two releases work together in every order, and each can go back.
func TestAClusterIsUpgradedAndGoesBack(t *testing.T) {
	long(t)
	u := startUpgraded(t)
	u.version(`{"pin":true}`)
	l, end := u.load(1, 2), u.write()
	u.install(u.new, 1)
	u.leadInTurn()
	u.useNews(false, 1)
	u.clients(u.old, 1)
	u.clients(u.new, 2)
	u.link(1)
	u.link(2)
	u.lag(1, u.old)
	backup := u.save(2)
	u.restore(1, backup)
	fourth := u.invite("node-4")
	if err := u.join(fourth, u.old); err != nil {
		t.Fatal(err)
	}
	u.lag(2, u.new)
	u.restore(2, backup)
	u.leadInTurn()
	u.install(u.new, 2)
	u.useNews(false, 1, 2, 3)
	u.answers(nextStorageVersion - 1)
	u.until("a storage version that waits for node-4", func() error {
		if text := u.version(""); !strings.Contains(text, "node-4 has an older program") {
			return errors.New(text)
		}
		return nil
	})
	u.leave(fourth)
	u.refusesLaterBackup()
	u.install(u.old, 1, 2, 3)
	u.leadInTurn()
	end()
	u.step("%d queries, %d changes", l.end(), u.wrote)
	u.calm()
}

// riseWithoutTheThird ends node 3, and lets the storage version rise. The node counts with what it said last, but only until the
// next election. If one came first, the node is started again for another try.
func (u *upgraded) riseWithoutTheThird() error {
	risen := fmt.Sprintf(`"storage_version":%d`, nextStorageVersion)
	u.end(3)
	u.version(`{"pin":false}`)
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(scriptPoll) {
		if strings.Contains(u.version(""), risen) {
			return nil
		}
	}
	text := u.version(`{"pin":true}`)
	if strings.Contains(text, risen) {
		return nil
	}
	u.serve(filepath.Join(u.dir, "node-3.toml"), u.path(3, "log"))
	u.until("node-3 back", func() error { return u.ready(3) })
	u.lead(1)
	u.agree(1)
	return errors.New(text)
}

// The leader raises the storage version when all nodes know it. Then the old program refuses the data, and names the
// release to install.
func TestTheOldProgramLeavesDataOfTheNextStorageVersionAlone(t *testing.T) {
	long(t)
	u := startUpgraded(t)
	u.version(`{"pin":true}`)
	u.types(1, "backup save")
	for i := 1; i <= scriptNodes; i++ {
		pid := u.pid(i)
		u.types(i, "systemctl reload")
		u.succeeded(i, pid)
		u.until(nodeName(i)+" hears the leader", func() error { // for a moment, a new process does not
			text, err := u.api(i, http.MethodGet, "/v1/cluster", "")
			if err == nil && !strings.Contains(text, `"leader":"node-`) {
				err = errors.New(text)
			}
			return err
		})
		u.types(i, "authd status")
	}
	u.step("upgraded as the runbook says")
	before, link := u.save(1), u.link(1)
	l, end := u.load(1, 2), u.write()
	u.until("the next storage version", u.riseWithoutTheThird)
	u.step("the storage version has risen")
	u.useNews(true, 1, 2)
	end()
	u.step("%d queries, %d changes", l.end(), u.wrote)
	u.tooOld()

	u.put(u.new)
	u.serve(filepath.Join(u.dir, "node-3.toml"), u.path(3, "log"))
	u.until("node-3 back", func() error { return u.ready(3) })
	u.leadInTurn()
	u.useNews(true, 1, 2, 3)
	u.answers(nextStorageVersion)
	u.clients(u.old, 3)
	u.follow(link)
	u.link(2)
	u.restore(3, before)
	u.answers(nextStorageVersion)
	fifth := u.invite("node-5")
	if err := u.join(fifth, u.old); err == nil || !strings.Contains(err.Error(), "install authd") {
		t.Errorf("the old program joins: %v", err)
	}
	if err := u.join(fifth, u.new); err != nil {
		t.Error(err)
	}
	u.refuses(u.old)
	u.wayBack(before)
}

// wayBack puts a backup of before the rise into a new cluster of the old program.
func (u *upgraded) wayBack(backup string) {
	u.Helper()
	back := operate(u.T, u.old, filepath.Join(u.dir, "kek"))
	back.started()
	back.must("backup", "restore", backup)
	if d := back.domain(u.domain); d.ID != u.domain {
		u.Errorf("the old program has domain %+v", d)
	}
	u.step("back with the old program")
}

// refusesLaterBackup brings a backup of the next storage version to a cluster whose storage version has not risen.
func (u *upgraded) refusesLaterBackup() {
	u.Helper()
	later := operate(u.T, u.new, "")
	later.started()
	backup := filepath.Join(u.TempDir(), "later")
	u.until("a backup of the next storage version", func() error {
		out := later.must("node", "storage-version")
		if !strings.Contains(out, fmt.Sprintf("storage version %d.", nextStorageVersion)) {
			return errors.New(out)
		}
		return nil
	})
	later.must("backup", "save", backup)
	text, err := os.ReadFile(backup)
	if err != nil {
		u.Fatal(err)
	}
	u.lead(1)
	_, err = u.api(1, http.MethodPost, "/v1/cluster/snapshot", string(text))
	if err == nil || !strings.Contains(err.Error(), "raise the storage version") {
		u.Errorf("a backup of a later storage version is restored: %v", err)
	}
	u.step("a later backup is refused")
}

// tooOld starts node 3 with the old program, and with data from before the storage version rose.
func (u *upgraded) tooOld() {
	u.Helper()
	u.put(u.old)
	config := filepath.Join(u.dir, "node-3.toml")
	out, err := exec.Command(u.binary, "serve", "--config", config).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "install authd") {
		u.Errorf("a node that is too old starts: %v\n%s", err, out)
	}

	// While it reaches nobody, it answers.
	for _, i := range []int{1, 2} {
		pid := u.pid(i)
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			u.Fatal(err)
		}
		defer syscall.Kill(pid, syscall.SIGCONT)
	}
	log := filepath.Join(u.dir, "too-old.log")
	u.serve(config, log)
	u.until("an answer of node-3", func() error { return askSOA("udp", u.dns(3), 1) })
	for _, i := range []int{1, 2} {
		if err := syscall.Kill(u.pid(i), syscall.SIGCONT); err != nil {
			u.Fatal(err)
		}
	}
	u.until("the end of the old answers", func() error {
		if pid, err := readPID(u.path(3, "pid")); err == nil {
			return fmt.Errorf("process %d runs", pid)
		}
		return nil
	})
	u.until("last words that name the release", func() error { // they come after the file with the process ID is gone
		text, err := os.ReadFile(log)
		if end := text[max(0, len(text)-500):]; err != nil || !bytes.Contains(end, []byte("install authd")) {
			return fmt.Errorf("the log ends so (%v): %s", err, end)
		}
		return nil
	})
	u.step("a node that is too old has stopped")
}

// refuses says that a program doesn't touch the data of nodes, and names the one that can.
func (u *upgraded) refuses(program string) {
	u.Helper()
	for what, args := range map[string][]string{
		"check":    {"serve", "--check", "--config", filepath.Join(u.dir, "node-2.toml")},
		"start":    {"serve", "--take-over", "--config", filepath.Join(u.dir, "node-2.toml")},
		"recovery": {"node", "recover", "--yes", "--config", filepath.Join(u.dir, "node-2.toml")},
		"backup":   {"backup", "check", u.save(2)},
	} {
		out, err := exec.Command(program, args...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "install authd") {
			u.Errorf("%s by the old program: %v\n%s", what, err, out)
		}
	}
	for i := 1; i <= scriptNodes; i++ {
		u.until(nodeName(i)+" going on", func() error { return u.ready(i) })
	}
	for i := 1; i <= scriptNodes; i++ {
		u.end(i)
	}
	for i := 1; i <= scriptNodes; i++ {
		before := treeSum(u.T, filepath.Dir(u.path(i, "log")))
		out, err := exec.Command(program, "serve", "--config", filepath.Join(u.dir, nodeName(i)+".toml")).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "install authd") {
			u.Errorf("a start by the old program: %v\n%s", err, out)
		}
		if !maps.Equal(before, treeSum(u.T, filepath.Dir(u.path(i, "log")))) {
			u.Errorf("the old program has changed the data of %s", nodeName(i))
		}
	}
	u.put(u.new)
	for i := 1; i <= scriptNodes; i++ {
		u.serve(filepath.Join(u.dir, nodeName(i)+".toml"), u.path(i, "log"))
	}
	u.until("all nodes back", func() error { return errors.Join(u.ready(1), u.ready(2), u.ready(3)) })
	u.agree(1)
	u.step("the old program has left all data alone")
}

// treeSum is the sum of each file below a directory.
func treeSum(t *testing.T, dir string) map[string][sha256.Size]byte {
	t.Helper()
	all := make(map[string][sha256.Size]byte)
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		text, err := os.ReadFile(path)
		all[path] = sha256.Sum256(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}
