package dig

import (
	"encoding/csv"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/test/integration/testbed"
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
func servedRRsets(c *testbed.Cluster, node int, path string) (all []expectedAnswer) {
	c.Helper()
	var s servedRecordsReply
	c.Request(node, "GET", path, nil, &s)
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
func allServedRRsets(c *testbed.Cluster, node int) (all []expectedAnswer, domains int) {
	c.Helper()
	var zones struct{ Items []struct{ Zone string } }
	c.Request(node, "GET", "/v1/zones", nil, &zones)
	for _, z := range zones.Items {
		all = append(all, servedRRsets(c, node, "/v1/records/"+z.Zone+"?include_generated=true")...)
	}
	for _, d := range c.ListDomains(node) {
		rrsets := servedRRsets(c, node, "/v1/records/"+d.ID+"?include_generated=true")
		if len(rrsets) < 3 {
			c.Fatalf("%s (%s) has %d served RRsets, want at least 3", d.Name, d.State, len(rrsets))
		}
		all = append(all, rrsets...)
		domains++
	}
	return all, domains
}

// checkAllAnswers queries the nodes for every RRset that the first node's API lists, and fails the
// test if an answer differs. Key rotation continues meanwhile, and publishing a standby key changes
// serials, so the check is retried if the applied index has advanced.
func checkAllAnswers(c *testbed.Cluster, phase string, nodes ...int) (all []expectedAnswer, domains int) {
	c.Helper()
	var servers []string
	for _, i := range nodes {
		servers = append(servers, c.DNSAddr(i))
	}
	// On a busy machine, a single comparison can take minutes.
	c.Eventually(10*time.Minute, phase, func() error {
		c.WaitForReplication(nodes...)
		before := appliedIndex(c, nodes[0])
		all, domains = allServedRRsets(c, nodes[0])
		numQueries, mismatches := compareAllAnswers(all, servers...)
		if mismatches == nil {
			c.Logf("%s: %d correct answers from %d nodes over UDP and TCP", phase, numQueries, len(nodes))
			return nil
		}
		err := fmt.Errorf("%d of %d answers are wrong, among them:\n%s",
			len(mismatches), numQueries, strings.Join(mismatches[:min(len(mismatches), 5)], "\n"))
		if appliedIndex(c, nodes[0]) == before {
			err = fmt.Errorf("%w: %w", testnet.ErrStopWaiting, err)
		}
		return err
	})
	return all, domains
}

// appliedIndex returns a node's applied index, from the Authd-Raft-Index header.
func appliedIndex(c *testbed.Cluster, node int) string {
	c.Helper()
	return c.Request(node, "GET", "/v1/status", nil, nil).Header.Get("Authd-Raft-Index")
}

// readCustomersFile returns the pools and domains that an import file names.
func readCustomersFile(l *testnet.Lab, file string) (pools []string, domains map[string]bool) {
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
func startClusterForImport(l *testnet.Lab) (c *testbed.Cluster, domains int) {
	l.Helper()
	// The lab build generates distinct keys of realistic size at almost no cost.
	c = testbed.StartCluster(l, testbed.Build(l, "lab"))
	pools, names := readCustomersFile(l, customersFile)
	c.AddPoolsAndTenant(pools...)
	return c, len(names)
}

// TestImportedDomainsServedByEveryNode imports a thousand customers, and queries every node for
// every record: immediately, after all nodes have restarted, and on a single node after all were
// killed.
func TestImportedDomainsServedByEveryNode(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	c, domains := startClusterForImport(l)
	if out, err := c.TryCLI(2, "domain", "import", customersFile); err != nil {
		l.Fatalf("importing: %v\n%s", err, out)
	}
	c.WaitForAllStandbys(domains)
	all, imported := checkAllAnswers(c, "after the import", 1, 2, 3)
	if imported != domains {
		l.Fatalf("imported %d domains, want %d", imported, domains)
	}
	checkSampleWithDig(c, all)

	if out, err := c.TryCLI(3, "domain", "import", customersFile); err != nil {
		l.Fatalf("importing again: %v\n%s", err, out)
	}
	reimported, _ := allServedRRsets(c, 3)
	checkSameAnswers(l, "after repeating the import", reimported, all)

	restartAll(c)
	if all, _ = checkAllAnswers(c, "after a restart of all nodes", 1, 2, 3); len(all) != len(reimported) {
		l.Fatalf("got %d RRsets after a restart, want %d", len(all), len(reimported))
	}

	// Omit serials, because key rotation may change one between the last check and the kill.
	last := append(withoutSerialRRsets(all), addConfirmedDomainsAndRecords(c)...)
	c.KillAll(1, 2, 3)
	c.StartNode(3)
	requireAnswers(l, "on one node alone, after all were killed", last, c.DNSAddr(3))
	c.StartNode(1)
	c.StartNode(2)
	checkAllAnswers(c, "after all nodes are back", 1, 2, 3)
}

// restartAll stops every node with SIGTERM and starts the cluster again from the
// same directory.
func restartAll(c *testbed.Cluster) {
	c.Helper()
	if err := c.Stop(); err != nil {
		c.Fatal(err)
	}
	*c = *testbed.StartCluster(c.Lab, c.Binary)
	c.WaitForLeader(1, 2, 3)
}

// addConfirmedDomainsAndRecords adds domains and records, each confirmed by every node, and returns
// the answers that must result. It returns immediately after the last write.
func addConfirmedDomainsAndRecords(c *testbed.Cluster) (all []expectedAnswer) {
	c.Helper()
	const writes = 20
	for i := range writes {
		d := c.AddDomain(fmt.Sprintf("last%d.customer.test", i), "delegated")
		c.WaitForStandby(d.ID) // the leader adds it later
		all = append(all, withoutSerialRRsets(servedRRsets(c, 1, "/v1/records/"+d.ID+"?include_generated=true"))...)
		r := c.Request(1+i%testbed.NumNodes, "PATCH", "/v1/records/"+d.ID+"?wait=propagated",
			testbed.SetTXTBody("note", 300, fmt.Sprintf("write %d", i)), nil)
		if r.Header.Get("Authd-Raft-Index") == "" {
			c.Fatal("write response has no Authd-Raft-Index header")
		}
		note, err := newExpectedAnswer("note."+d.Name, "TXT", 300, []string{fmt.Sprintf("\"write %d\"", i)})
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
func checkSampleWithDig(c *testbed.Cluster, all []expectedAnswer) {
	c.Helper()
	random := rand.New(rand.NewPCG(1, 2)) // the same sample in every run
	for i, index := range random.Perm(len(all))[:min(digSampleSize, len(all))] {
		if err := compareWithDig(c.DNSAddr(1+i%testbed.NumNodes), all[index]); err != nil {
			c.Fatal(err)
		}
	}
	c.Logf("dig confirmed a sample of %d answers", min(digSampleSize, len(all)))
}

// checkSameAnswers fails the test unless got and want hold the same RRsets, in any order.
func checkSameAnswers(l *testnet.Lab, phase string, got, want []expectedAnswer) {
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
	if l := testnet.EnterLab(t); l != nil {
		killLeaderWhileImporting(l, false)
	}
}

// TestImportResumesOnAnotherNode imports through the leader and kills it. The import has then lost
// its only node, so the test stops it and runs it again on another node.
func TestImportResumesOnAnotherNode(t *testing.T) {
	if l := testnet.EnterLab(t); l != nil {
		killLeaderWhileImporting(l, true)
	}
}

// killLeaderWhileImporting kills the leader during an import, and checks that repeating the import
// completes it. If viaLeader is set, the first import talks to the leader.
func killLeaderWhileImporting(l *testnet.Lab, viaLeader bool) {
	l.Helper()
	c, domains := startClusterForImport(l)
	leader := c.WaitForLeader(1, 2, 3)
	survivors := slices.DeleteFunc([]int{1, 2, 3}, func(i int) bool { return i == leader })
	target := survivors[0]
	if viaLeader {
		target = leader
	}
	cmd := exec.Command(c.Binary, "domain", "import", customersFile)
	cmd.Env = append(os.Environ(), "AUTHD_ADDR="+c.APIURL(target), "AUTHD_TOKEN="+c.Token, "AUTHD_CA_FILE="+c.CAFile())
	importer := l.Start("import", cmd)
	numImported := 0
	l.Eventually(testbed.Timeout, "the first imported domains", func() error {
		var page struct {
			Items []json.RawMessage `json:"items"`
		}
		c.Request(survivors[1], "GET", "/v1/domains?limit=1000", nil, &page)
		numImported = len(page.Items)
		if numImported > 0 {
			return nil
		}
		if !importer.IsRunning() {
			return fmt.Errorf("the import exited: %w", testnet.ErrStopWaiting)
		}
		return errors.New("no domain is imported yet")
	})
	c.KillNode(leader)
	if viaLeader {
		importer.SignalAndWait(syscall.SIGTERM)
	}
	<-importer.Done
	if numImported >= domains || viaLeader && importer.Err == nil {
		// On a busy machine, the import may finish before the kill. Start over in that case.
		l.Eventually(testbed.Timeout, "all domains of the finished import", func() error {
			if n := len(c.ListDomains(survivors[1])); n != domains {
				return fmt.Errorf("got %d domains, want %d", n, domains)
			}
			return nil
		})
		c.KillAll(survivors...)
		l.Run("rm", "-r", c.DataDir)
		killLeaderWhileImporting(l, viaLeader)
		return
	}
	l.Logf("killed the leader with at least %d of %d domains imported; import result: %v",
		numImported, domains, importer.Err)
	l.Eventually(testbed.Timeout, "the repeated import", func() error {
		out, err := c.TryCLI(survivors[1], "domain", "import", customersFile)
		if err != nil {
			err = fmt.Errorf("%w\n%s", err, out)
		}
		return err
	})
	_, imported := checkAllAnswers(c, "with the leader killed in the middle of the import", survivors...)
	if imported != domains {
		l.Fatalf("imported %d domains, want %d", imported, domains)
	}
	c.StartNode(leader)
	checkAllAnswers(c, "after the killed node is back", 1, 2, 3)
}

// TestAnswersUnchangedAfterLeaderKill kills the leader, and checks that the other nodes keep
// answering, that writes succeed again, and that the restarted node serves the same answers.
func TestAnswersUnchangedAfterLeaderKill(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	c := testbed.StartCluster(l, testbed.Build(l, "lab"))
	c.AddPoolsAndTenant("default")
	c.AddDomain("send.shop.example", "delegated")
	c.AddDomain("store.example", "cname")
	c.WaitForAllStandbys(2)
	all, _ := checkAllAnswers(c, "before the kill", 1, 2, 3)
	leader := c.WaitForLeader(1, 2, 3)
	survivors := slices.DeleteFunc([]int{1, 2, 3}, func(i int) bool { return i == leader })
	c.KillNode(leader)
	for attempt := 0; ; attempt++ {
		requireAnswers(l, "without the leader", all, c.DNSAddr(survivors[0]), c.DNSAddr(survivors[1]))
		r, err := c.TryRequest(survivors[0], "POST", "/v1/domains",
			map[string]any{"tenant": "acme", "from": "send.late.example", "mode": "delegated", "pool": "default"},
			"Idempotency-Key", "late")
		if err != nil {
			l.Fatal(err)
		}
		if r.Status == 201 {
			break
		}
		if r.Status != 503 {
			l.Fatalf("write without a leader: status %d, want 201 or 503\n%s", r.Status, r.Body)
		}
		if attempt == 1000 {
			l.Fatal("no write succeeded in 1000 retries, want a new leader")
		}
	}
	if newLeader := c.WaitForLeader(survivors...); newLeader == leader {
		l.Fatalf("leader = node %d, which was killed; want another node", leader)
	}
	checkAllAnswers(c, "after a write to the new leader", survivors...)
	c.StartNode(leader)
	c.WaitForAllStandbys(3)
	all, _ = checkAllAnswers(c, "with the killed node back", 1, 2, 3)
	restarted, _ := allServedRRsets(c, leader)
	checkSameAnswers(l, "at the API of the killed node", restarted, all)
}
