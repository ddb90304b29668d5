package e2e_test

import (
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/test/testnet"
)

// customersFile is an import file with a thousand varied customers in both modes.
const customersFile = "../../testdata/customers.csv"

// digSampleSize is the number of answers that are also checked with dig.
const digSampleSize = 200

// A servedRecordsReply is the response to GET …/records?include_generated=true.
type servedRecordsReply struct {
	Records []struct {
		Name   string   `json:"name"`
		Type   string   `json:"type"`
		TTL    uint32   `json:"ttl"`
		Values []string `json:"values"`
	} `json:"items"`
}

// servedRRsets returns the RRsets that a node's API lists at path.
func (c *cluster) servedRRsets(node int, path string) (all []expectedAnswer) {
	c.Helper()
	var s servedRecordsReply
	c.mustRequest(node, "GET", path, nil, &s)
	for _, r := range s.Records {
		a, err := newExpectedAnswer(r.Name, r.Type, r.TTL, r.Values)
		if err != nil {
			c.Fatal(err)
		}
		all = append(all, a)
	}
	return all
}

// allServedRRsets returns every RRset of the platform zones and of all domains, according to a
// node's API. It also returns the number of domains.
func (c *cluster) allServedRRsets(node int) (all []expectedAnswer, domains int) {
	c.Helper()
	var zones struct{ Items []struct{ Zone string } }
	c.mustRequest(node, "GET", "/v1/zones", nil, &zones)
	for _, z := range zones.Items {
		all = append(all, c.servedRRsets(node, "/v1/records/"+z.Zone+"?include_generated=true")...)
	}
	for _, raw := range c.listItems(node, "/v1/domains") {
		var d domainResponse
		c.decodeJSON(raw, &d)
		rrsets := c.servedRRsets(node, "/v1/records/"+d.ID+"?include_generated=true")
		if len(rrsets) < 3 {
			c.Fatalf("%s (%s) has %d served RRsets, want at least 3", d.Domain, d.State, len(rrsets))
		}
		all = append(all, rrsets...)
		domains++
	}
	return all, domains
}

// checkAllAnswers queries the nodes for every RRset that the first node's API lists, and fails the
// test if an answer differs. Key rotation continues meanwhile, and publishing a standby key changes
// serials, so the check is retried if the applied index has advanced.
func (c *cluster) checkAllAnswers(phase string, nodes ...int) (all []expectedAnswer, domains int) {
	c.Helper()
	var servers []string
	for _, i := range nodes {
		servers = append(servers, c.dnsAddr(i))
	}
	// On a busy machine, a single comparison can take minutes.
	c.eventually(10*time.Minute, phase, func() error {
		c.waitForReplication(nodes...)
		before := c.appliedIndex(nodes[0])
		all, domains = c.allServedRRsets(nodes[0])
		numQueries, mismatches := compareAllAnswers(all, servers...)
		if mismatches == nil {
			c.Logf("%s: %d correct answers from %d nodes over UDP and TCP", phase, numQueries, len(nodes))
			return nil
		}
		err := fmt.Errorf("%d of %d answers are wrong, among them:\n%s",
			len(mismatches), numQueries, strings.Join(mismatches[:min(len(mismatches), 5)], "\n"))
		if c.appliedIndex(nodes[0]) == before {
			err = fmt.Errorf("%w: %w", testnet.ErrStopWaiting, err)
		}
		return err
	})
	return all, domains
}

// appliedIndex returns a node's applied index, from the Authd-Raft-Index header.
func (c *cluster) appliedIndex(node int) string {
	c.Helper()
	return c.mustRequest(node, "GET", "/v1/status", nil, nil).header.Get("Authd-Raft-Index")
}

// listItems returns the items on all pages of an API list.
func (c *cluster) listItems(node int, path string) (items []json.RawMessage) {
	c.Helper()
	for cursor := ""; ; {
		var page struct {
			Items []json.RawMessage `json:"items"`
			Next  string            `json:"next"`
		}
		c.mustRequest(node, "GET", path+"?limit=500&cursor="+url.QueryEscape(cursor), nil, &page)
		items = append(items, page.Items...)
		cursor = page.Next
		if cursor == "" {
			return items
		}
	}
}

func (c *cluster) decodeJSON(raw []byte, v any) {
	c.Helper()
	if err := json.Unmarshal(raw, v); err != nil {
		c.Fatalf("decoding JSON: %v\n%s", err, raw)
	}
}

// readCustomersFile returns the pools and domains that an import file names.
func readCustomersFile(l *lab, file string) (pools []string, domains map[string]bool) {
	l.Helper()
	f, err := os.Open(file)
	if err != nil {
		l.Fatal(err)
	}
	defer f.Close()
	rows, err := csv.NewReader(f).ReadAll()
	if err != nil {
		l.Fatal(err)
	}
	column := map[string]int{}
	for i, name := range rows[0] {
		column[name] = i
	}
	seen := map[string]bool{}
	domains = map[string]bool{}
	for _, r := range rows[1:] {
		if pool := r[column["pool"]]; !seen[pool] {
			seen[pool] = true
			pools = append(pools, pool)
		}
		domains[r[column["domain"]]] = true
	}
	return pools, domains
}

// startClusterForImport starts a cluster with the pools that [customersFile] needs. It also returns
// the number of domains in that file.
func (l *lab) startClusterForImport() (c *cluster, domains int) {
	l.Helper()
	// The lab build generates distinct keys of realistic size at almost no cost.
	c = l.startAuthdDev(l.buildAuthd("lab"))
	pools, names := readCustomersFile(l, customersFile)
	c.createPoolsAndTenant(pools...)
	return c, len(names)
}

// TestImportedDomainsServedByEveryNode imports a thousand customers, and queries every node for
// every record: immediately, after all nodes have restarted, and on a single node after all were
// killed.
func TestImportedDomainsServedByEveryNode(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	c, domains := l.startClusterForImport()
	if out, err := c.runCLI(2, "domain", "import", customersFile); err != nil {
		l.Fatalf("importing: %v\n%s", err, out)
	}
	c.waitForStandbyKeys(domains)
	all, imported := c.checkAllAnswers("after the import", 1, 2, 3)
	if imported != domains {
		l.Fatalf("imported %d domains, want %d", imported, domains)
	}
	c.checkSampleWithDig(all)

	if out, err := c.runCLI(3, "domain", "import", customersFile); err != nil {
		l.Fatalf("importing again: %v\n%s", err, out)
	}
	reimported, _ := c.allServedRRsets(3)
	checkSameAnswers(l, "after repeating the import", reimported, all)

	c.restartAll()
	if all, _ = c.checkAllAnswers("after a restart of all nodes", 1, 2, 3); len(all) != len(reimported) {
		l.Fatalf("got %d RRsets after a restart, want %d", len(all), len(reimported))
	}

	// Omit serials, because key rotation may change one between the last check and the kill.
	last := append(withoutSerialRRsets(all), c.addConfirmedDomainsAndRecords()...)
	c.killAll(1, 2, 3)
	c.startNodeAndWait(3)
	l.requireAnswers("on one node alone, after all were killed", last, c.dnsAddr(3))
	c.startNodeAndWait(1)
	c.startNodeAndWait(2)
	c.checkAllAnswers("after all nodes are back", 1, 2, 3)
}

// restartAll stops every node with SIGTERM and starts the cluster again from the
// same directory.
func (c *cluster) restartAll() {
	c.Helper()
	c.authdDevProcess.SignalAndWait(syscall.SIGTERM)
	if c.authdDevProcess.Err != nil {
		c.Fatalf("authd dev did not stop cleanly: %v\n%s",
			c.authdDevProcess.Err, testnet.TailFile(c.authdDevProcess.LogFile, 20))
	}
	*c = *c.startAuthdDev(c.binary)
	c.waitForLeader(1, 2, 3)
}

// addConfirmedDomainsAndRecords adds domains and records, each confirmed by every node, and returns
// the answers that must result. It returns immediately after the last write.
func (c *cluster) addConfirmedDomainsAndRecords() (all []expectedAnswer) {
	c.Helper()
	const writes = 20
	for i := range writes {
		d := c.addDomain(fmt.Sprintf("last%d.customer.test", i), "delegated")
		c.waitForStandbyOf(d.ID) // the leader adds it later
		all = append(all, withoutSerialRRsets(c.servedRRsets(1, "/v1/records/"+d.ID+"?include_generated=true"))...)
		r := c.mustRequest(1+i%numLabNodes, "PATCH", "/v1/records/"+d.ID+"?wait=propagated",
			txtRecordBody("note", 300, fmt.Sprintf("write %d", i)), nil)
		if r.header.Get("Authd-Raft-Index") == "" {
			c.Fatal("write response has no Authd-Raft-Index header")
		}
		note, err := newExpectedAnswer("note."+d.Domain, "TXT", 300, []string{fmt.Sprintf("\"write %d\"", i)})
		if err != nil {
			c.Fatal(err)
		}
		all = append(all, note)
	}
	return all
}

// withoutSerialRRsets returns all without the RRsets that contain a serial: SOA records and the TXT
// record at _serial.dkim.
func withoutSerialRRsets(all []expectedAnswer) []expectedAnswer {
	return slices.DeleteFunc(slices.Clone(all), func(a expectedAnswer) bool {
		return a.qtype == dns.TypeSOA || strings.HasPrefix(a.owner, "_serial.dkim.")
	})
}

// checkSampleWithDig uses dig to check a random sample of the answers, spread over the nodes.
func (c *cluster) checkSampleWithDig(all []expectedAnswer) {
	c.Helper()
	random := rand.New(rand.NewPCG(1, 2)) // the same sample in every run
	for i, index := range random.Perm(len(all))[:min(digSampleSize, len(all))] {
		c.requireAnswerWithDig(c.dnsAddr(1+i%numLabNodes), all[index])
	}
	c.Logf("dig confirmed a sample of %d answers", min(digSampleSize, len(all)))
}

// checkSameAnswers fails the test unless got and want hold the same RRsets, in any order.
func checkSameAnswers(l *lab, phase string, got, want []expectedAnswer) {
	l.Helper()
	format := func(answers []expectedAnswer) []string {
		var lines []string
		for _, a := range answers {
			lines = append(lines, fmt.Sprintf("%s %d %s", a.owner, a.qtype, a.records))
		}
		slices.Sort(lines)
		return lines
	}
	g, w := format(got), format(want)
	if slices.Equal(g, w) {
		return
	}
	if len(g) != len(w) {
		l.Fatalf("%s: got %d RRsets, want %d", phase, len(g), len(w))
	}
	for i := range g {
		if g[i] != w[i] {
			l.Fatalf("%s:\n got %s\nwant %s", phase, g[i], w[i])
		}
	}
}

// TestImportSurvivesLeaderKill imports through a follower, and kills the leader during the import.
func TestImportSurvivesLeaderKill(t *testing.T) {
	if l := enterLab(t); l != nil {
		l.killLeaderWhileImporting(false)
	}
}

// TestImportResumesOnAnotherNode imports through the leader and kills it. The import has then lost
// its only node, so the test stops it and runs it again on another node.
func TestImportResumesOnAnotherNode(t *testing.T) {
	if l := enterLab(t); l != nil {
		l.killLeaderWhileImporting(true)
	}
}

// killLeaderWhileImporting kills the leader during an import, and checks that repeating the import
// completes it. If viaLeader is set, the first import talks to the leader.
func (l *lab) killLeaderWhileImporting(viaLeader bool) {
	l.Helper()
	c, domains := l.startClusterForImport()
	leader := c.waitForLeader(1, 2, 3)
	survivors := slices.DeleteFunc([]int{1, 2, 3}, func(i int) bool { return i == leader })
	target := survivors[0]
	if viaLeader {
		target = leader
	}
	cmd := exec.Command(c.binary, "domain", "import", customersFile)
	cmd.Env = append(os.Environ(), "AUTHD_ADDR="+c.apiURL(target), "AUTHD_TOKEN="+c.token, "AUTHD_CA_FILE="+c.caFile())
	importer := l.startProcess("import", cmd)
	numImported := 0
	l.eventually(labSettleTimeout, "the first imported domains", func() error {
		var page struct {
			Items []json.RawMessage `json:"items"`
		}
		c.mustRequest(survivors[1], "GET", "/v1/domains?limit=1000", nil, &page)
		numImported = len(page.Items)
		if numImported > 0 {
			return nil
		}
		if !importer.IsRunning() {
			return fmt.Errorf("the import exited: %w", testnet.ErrStopWaiting)
		}
		return errors.New("no domain is imported yet")
	})
	c.killNode(leader)
	if viaLeader {
		importer.SignalAndWait(syscall.SIGTERM)
	}
	<-importer.Done
	if numImported >= domains || viaLeader && importer.Err == nil {
		// On a busy machine, the import may finish before the kill. Start over in that case.
		l.eventually(labSettleTimeout, "all domains of the finished import", func() error {
			if n := len(c.listItems(survivors[1], "/v1/domains")); n != domains {
				return fmt.Errorf("got %d domains, want %d", n, domains)
			}
			return nil
		})
		c.killAll(survivors...)
		l.runProgram("rm", "-r", c.dir, c.binary)
		l.killLeaderWhileImporting(viaLeader)
		return
	}
	l.Logf("killed the leader with at least %d of %d domains imported; import result: %v",
		numImported, domains, importer.Err)
	l.eventually(labSettleTimeout, "the repeated import", func() error {
		out, err := c.runCLI(survivors[1], "domain", "import", customersFile)
		if err != nil {
			err = fmt.Errorf("%w\n%s", err, out)
		}
		return err
	})
	_, imported := c.checkAllAnswers("with the leader killed in the middle of the import", survivors...)
	if imported != domains {
		l.Fatalf("imported %d domains, want %d", imported, domains)
	}
	c.startNodeAndWait(leader)
	c.checkAllAnswers("after the killed node is back", 1, 2, 3)
}

// TestAnswersUnchangedAfterLeaderKill kills the leader, and checks that the other nodes keep
// answering, that writes succeed again, and that the restarted node serves the same answers.
func TestAnswersUnchangedAfterLeaderKill(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	c := l.startAuthdDev(l.buildAuthd("lab"))
	c.createPoolsAndTenant("default")
	c.addDomain("send.shop.example", "delegated")
	c.addDomain("store.example", "cname")
	c.waitForStandbyKeys(2)
	all, _ := c.checkAllAnswers("before the kill", 1, 2, 3)
	leader := c.waitForLeader(1, 2, 3)
	survivors := slices.DeleteFunc([]int{1, 2, 3}, func(i int) bool { return i == leader })
	c.killNode(leader)
	for attempt := 0; ; attempt++ {
		l.requireAnswers("without the leader", all, c.dnsAddr(survivors[0]), c.dnsAddr(survivors[1]))
		r, err := c.tryRequestWithIdempotencyKey(survivors[0], "late", "POST", "/v1/domains",
			map[string]any{"tenant": "acme", "from": "send.late.example", "mode": "delegated", "pool": "default"})
		if err != nil {
			l.Fatal(err)
		}
		if r.status == 201 {
			break
		}
		if r.status != 503 {
			l.Fatalf("write without a leader: status %d, want 201 or 503\n%s", r.status, r.body)
		}
		if attempt == 1000 {
			l.Fatal("no write succeeded in 1000 retries, want a new leader")
		}
	}
	if newLeader := c.waitForLeader(survivors...); newLeader == leader {
		l.Fatalf("leader = node %d, which was killed; want another node", leader)
	}
	c.checkAllAnswers("after a write to the new leader", survivors...)
	c.startNodeAndWait(leader)
	c.waitForStandbyKeys(3)
	all, _ = c.checkAllAnswers("with the killed node back", 1, 2, 3)
	restarted, _ := c.allServedRRsets(leader)
	checkSameAnswers(l, "at the API of the killed node", restarted, all)
}

// dataFiles returns the paths of all files that the cluster wrote, including its processes' output.
func (c *cluster) dataFiles() (files []string) {
	c.Helper()
	err := filepath.WalkDir(c.lab.dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() && path != c.binary && !strings.HasPrefix(filepath.Base(path), "authd-") {
			files = append(files, path)
		}
		return err
	})
	if err != nil {
		c.Fatal(err)
	}
	return files
}
