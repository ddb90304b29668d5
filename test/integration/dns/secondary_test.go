package dns

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/apiserver/secondaryconf"
	"authd/internal/testenv"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// transferredZones are the platform zones that the lab's secondaries transfer.
var transferredZones = []string{"p-dns.test", "p-dns.example"}

// A secondaryLab is a cluster with real secondaries (Knot, BIND, NSD or PowerDNS) that transfer its
// zones.
type secondaryLab struct {
	*testbed.Cluster
	secondaries     []*labSecondary
	random          *rand.Rand
	domains         []string
	addedRecords    []string // "name zone" of each record that random changes have added
	numChanges      int
	clockOffsetFile string // tells the nodes clockOffset, in seconds
	clockOffset     int
}

// A labSecondary is a running secondary and the TSIG key that it shares with the cluster.
type labSecondary struct {
	*testnet.Secondary
	name, software, tsigKeyName, tsigSecret string
}

// TestSecondariesMatchPrimary has Knot, BIND, NSD and PowerDNS transfer the platform zones, each
// with the configuration that authd prints. After each kind of change and failure, every secondary
// must have the same records as the nodes, and agree on which names do not exist.
func TestSecondariesMatchPrimary(t *testing.T) {
	testnet.RequirePrograms(t, testnet.SecondaryPrograms...)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	steps := testenv.Size(200, 500)
	f := startWithSecondaries(l)
	f.waitPlatformZonesInSync("the initial transfer")
	f.waitSecondariesServing()
	f.checkSeparateNotifyAddress()
	f.checkUnsignedAXFRLoggedOnce()
	for f.numChanges < steps {
		f.makeRandomChange()
		if f.numChanges%50 == 0 {
			f.waitPlatformZonesInSync(fmt.Sprintf("%d random changes", f.numChanges))
		}
	}

	f.changeDefaultPool()
	f.waitPlatformZonesInSync("a pool change")

	leader := f.killLeaderAndWrite()
	f.waitPlatformZonesInSync("killing the leader")
	f.StartNode(leader)

	f.rebuildFromBackup()
	f.waitPlatformZonesInSync("a restore")
	f.makeRandomChange()
	f.waitPlatformZonesInSync("a change after the restore")

	f.recoverFromNode1()
	f.waitPlatformZonesInSync("a recovery from one node")
	f.makeRandomChange()
	f.waitPlatformZonesInSync("a change after the recovery")

	offline := f.secondaries[f.random.IntN(len(f.secondaries))]
	offline.Stop()
	f.overflowIXFRHistory()
	offline.Start()
	f.waitPlatformZonesInSync(offline.software + "'s return")
}

// changeDefaultPool edits the default pool, which changes the records of every domain.
func (f *secondaryLab) changeDefaultPool() {
	f.Helper()
	f.Request(f.runningNodes()[0], "PATCH", "/v1/pools/default?wait=propagated", map[string]any{
		"spf": []string{"ip4:198.51.100.77"}, "spf_all": "-all",
		"mx": []string{"5 mx2.p-dns.test."}, "tracking": []string{},
		"dmarc_policy": "v=DMARC1; p=none; rua=mailto:dmarc@" + dmarcReportHost,
	}, nil)
}

// killLeaderAndWrite makes node 3 the leader, kills it, and makes ten changes without it. It
// returns the number of the killed node.
func (f *secondaryLab) killLeaderAndWrite() (leader int) {
	f.Helper()
	// Node 1 must stay up. All addresses are local in the lab, so every NOTIFY appears to come from
	// node 1, and PowerDNS then queries only that node. In production, each node has its own
	// address.
	for leader = f.WaitForLeader(1, 2); leader != 3; leader = f.WaitForLeader(1, 2) {
		f.KillNode(leader)
		f.StartNode(leader)
	}
	f.KillNode(leader)
	for range 10 {
		f.makeRandomChange()
	}
	return leader
}

// startWithSecondaries starts a cluster and one secondary of each supported implementation.
func startWithSecondaries(l *testnet.Lab) *secondaryLab {
	f := startSecondaryLab(l)
	for i, software := range secondaryconf.Software {
		f.secondaries = append(f.secondaries,
			f.addSecondary(fmt.Sprintf("far%d", i+1), software, fmt.Sprintf("192.0.2.%d", 61+i)))
	}
	return f
}

// startSecondaryLab starts a cluster that has no secondaries yet.
func startSecondaryLab(l *testnet.Lab) *secondaryLab {
	l.Helper()
	f := &secondaryLab{random: rand.New(rand.NewPCG(1, 0)), clockOffsetFile: l.WriteFile("clock", "0")}
	l.Setenv("AUTHD_LAB_CLOCK", f.clockOffsetFile)
	f.Cluster = testbed.StartCluster(l, testbed.Build(l, "lab"))
	f.Run("nft", "add table ip lab; add chain ip lab out { type nat hook output priority -100; }")
	for i := range testbed.NumNodes {
		address := fmt.Sprintf("192.0.2.%d", 31+i)
		for _, protocol := range []string{"udp", "tcp"} {
			f.Run("nft", fmt.Sprintf("add rule ip lab out ip daddr %s %s dport 53 dnat to %s",
				address, protocol, f.DNSAddr(i+1)))
		}
		f.Request(1, "PATCH", fmt.Sprintf("/v1/nameservers/ns%d?force=true", i+1),
			map[string]any{"addresses": []string{address}}, nil)
	}
	f.Request(1, "PATCH", "/v1/zones/p-dns.example?wait=propagated",
		map[string]any{"contact": "hostmaster.p-dns.example"}, nil)
	f.AddPoolsAndTenant("default")
	return f
}

var tsigSecretPattern = regexp.MustCompile(`[A-Za-z0-9+/]{43}=`)

// addSecondary registers a secondary with "authd nameserver add", and starts it with the configuration
// that authd prints. The options are further addresses or flags for that command.
func (f *secondaryLab) addSecondary(name, software, address string, options ...string) *labSecondary {
	f.Helper()
	if out, err := f.TryCLI(1, append([]string{"nameserver", "add", name, address}, options...)...); err != nil {
		f.Fatalf("adding %s: %v\n%s", name, err, out)
	}
	return f.startSecondary(name, software, address, options...)
}

// startSecondary starts a secondary that was already added with the given address and options.
func (f *secondaryLab) startSecondary(name, software, address string, options ...string) *labSecondary {
	f.Helper()
	config, err := f.TryCLI(1, "nameserver", "show", name, "--software", software)
	secret := tsigSecretPattern.FindString(config)
	if err != nil || secret == "" {
		f.Fatalf("authd nameserver show %s = %v, want a configuration with a TSIG secret\n%s", name, err, config)
	}
	return &labSecondary{f.StartSecondary(software, address, config),
		name, software, "authd-" + name, secret}
}

// secondaryConfig returns the configuration that authd currently prints for s.
func (f *secondaryLab) secondaryConfig(s *labSecondary) string {
	f.Helper()
	config, err := f.TryCLI(1, "nameserver", "show", s.name, "--software", s.software)
	if err != nil {
		f.Fatalf("authd nameserver show %s: %v\n%s", s.name, err, config)
	}
	return config
}

// runningNodes returns the numbers of the nodes whose API responds.
func (f *secondaryLab) runningNodes() (nodes []int) {
	for i := 1; i <= testbed.NumNodes; i++ {
		if _, err := f.TryRequest(i, "GET", "/health", nil); err == nil {
			nodes = append(nodes, i)
		}
	}
	if len(nodes) == 0 {
		f.Fatal("no node is running")
	}
	return nodes
}

// makeRandomChange tries random writes until one succeeds. The API rejects some, such as a second
// rotation of a domain.
func (f *secondaryLab) makeRandomChange() {
	f.Helper()
	apex := transferredZones[f.random.IntN(len(transferredZones))]
	for before := f.numChanges; f.numChanges == before; {
		switch n := f.random.IntN(10); {
		case n < 3 || len(f.domains) == 0:
			domain := fmt.Sprintf("c%d.customer.test", f.random.IntN(1e9))
			mode := []string{"cname", "cname", "delegated"}[f.random.IntN(3)]
			if f.tryChange("POST", "/v1/domains",
				map[string]any{"tenant": "acme", "from": domain, "mode": mode, "pool": "default"}) {
				f.domains = append(f.domains, domain)
			}
		case n < 4:
			f.tryChange("DELETE", "/v1/domains/"+f.popRandom(&f.domains)+"?reason=lab", nil)
		case n < 5:
			f.clockOffset += 3 * 3600
			f.WriteFile("clock", fmt.Sprint(f.clockOffset)) // so that keys become ready or expire
			f.tryChange("POST", "/v1/domains/"+f.domains[f.random.IntN(len(f.domains))]+"/rotate", nil)
		case n < 6:
			leak := api.StartEmergencyRequest{AllKeys: true, Reason: "lab"}
			leak.Domains = []string{f.domains[f.random.IntN(len(f.domains))]}
			f.tryChange("POST", "/v1/rotations/emergency", leak)
		case n < 9 || len(f.addedRecords) == 0:
			name := fmt.Sprintf("r%d", f.random.IntN(40))
			values := []string{fmt.Sprintf("text %d", f.random.Int()), `"two" "strings"`}[:1+f.random.IntN(2)]
			if f.tryChange("PATCH", "/v1/records/"+apex, testbed.SetTXTBody(name, 60+f.random.IntN(1000), values...)) {
				f.addedRecords = append(f.addedRecords, name+" "+apex)
			}
		default:
			name, apex, _ := strings.Cut(f.popRandom(&f.addedRecords), " ")
			f.tryChange("PATCH", "/v1/records/"+apex+"?reason=lab", testbed.SetTXTBody(name, 60))
		}
	}
}

// popRandom removes a random element from list and returns it.
func (f *secondaryLab) popRandom(list *[]string) string {
	i := f.random.IntN(len(*list))
	taken := (*list)[i]
	*list = slices.Delete(*list, i, i+1)
	return taken
}

// tryChange sends a write, retrying on server errors, and reports whether the API accepted it.
func (f *secondaryLab) tryChange(method, path string, body any) bool {
	f.Helper()
	var r *testbed.Response
	key := fmt.Sprintf("change %d", f.random.Uint64()) // makes retries safe, even if a killed node received the request
	f.Eventually(testbed.Timeout, method+" "+path, func() (err error) {
		r, err = f.TryRequest(f.runningNodes()[0], method, path, body, "Idempotency-Key", key)
		if err == nil && r.Status >= 500 {
			err = errors.New(string(r.Body)) // probably no leader
		}
		return err
	})
	if r.Status/100 == 2 {
		f.numChanges++
	}
	return r.Status/100 == 2
}

// waitPlatformZonesInSync waits until every secondary has the nodes' serials, and compares the
// complete zones. The after argument names the preceding step in messages.
func (f *secondaryLab) waitPlatformZonesInSync(after string) {
	f.Helper()
	start := time.Now()
	node := f.runningNodes()[0]
	for _, s := range f.secondaries {
		for _, apex := range transferredZones {
			f.Eventually(testbed.Timeout, fmt.Sprintf("after %s, %s of %s", after, apex, s.software), func() error {
				return f.compareZone(node, s, apex)
			})
		}
	}
	f.Logf("%s in sync after %s: %s", time.Now().Format("15:04:05"), after, time.Since(start).Round(time.Millisecond))
}

// compareZone returns an error if the copy of a zone at s differs from the zone at a node. The
// error wraps [testnet.ErrStopWaiting] if retrying cannot help.
func (f *secondaryLab) compareZone(node int, s *labSecondary, apex string) error {
	if !s.IsRunning() {
		return fmt.Errorf("the secondary exited: %w", testnet.ErrStopWaiting)
	}
	want, err := testnet.QuerySerial(f.DNSAddr(node), apex)
	serial, err2 := testnet.QuerySerial(s.Address+":53", apex)
	if err := errors.Join(err, err2); err != nil {
		return err
	}
	var nodeRecords, secondaryRecords map[string]bool
	if serial == want {
		want, nodeRecords, err = testnet.TransferZone(f.DNSAddr(node), apex, s.tsigKeyName, s.tsigSecret)
		serial, secondaryRecords, err2 = testnet.TransferZone(s.Address+":53", apex, s.tsigKeyName, s.tsigSecret)
		if err := errors.Join(err, err2); err != nil {
			return err
		}
	}
	if serial != want {
		return fmt.Errorf("the secondary has serial %d, node %d has %d", serial, node, want)
	}
	if maps.Equal(nodeRecords, secondaryRecords) {
		err := f.compareSampledNames(node, s, apex, nodeRecords)
		current, serialErr := testnet.QuerySerial(f.DNSAddr(node), apex)
		if err != nil && (current != want || serialErr != nil) {
			return fmt.Errorf("the serial changed from %d to %d during the comparison (%v)", want, current, serialErr)
		}
		return err
	}
	var diffs []string
	for r := range nodeRecords {
		if !secondaryRecords[r] {
			diffs = append(diffs, "missing: "+r)
		}
	}
	for r := range secondaryRecords {
		if !nodeRecords[r] {
			diffs = append(diffs, "extra: "+r)
		}
	}
	return fmt.Errorf("at serial %d, %d of %d records differ:\n%s\n%w",
		serial, len(diffs), len(nodeRecords), strings.Join(diffs[:min(len(diffs), 10)], "\n"), testnet.ErrStopWaiting)
}

// checkSeparateNotifyAddress checks that NOTIFY messages go to a secondary's --notify-addresses address.
// Commercial DNS providers use one that differs from the address that resolvers query.
func (f *secondaryLab) checkSeparateNotifyAddress() {
	f.Helper()
	s := f.secondaries[0]
	f.Run("nft", "add rule ip lab out ip daddr 192.0.2.99 udp dport 53 counter dnat to "+s.Address)
	if out, err := f.TryCLI(1, "nameserver", "set", s.name, s.Address, "--notify-addresses", "192.0.2.99"); err != nil {
		f.Fatalf("authd nameserver set --notify-addresses: %v\n%s", err, out)
	}
	f.makeRandomChange()
	f.waitPlatformZonesInSync("a NOTIFY to the separate address of " + s.software)
	// An earlier NOTIFY may have made the secondary transfer the change already.
	f.Eventually(testbed.Timeout, "a packet at the notify address", func() error {
		rules := f.Run("nft", "list", "chain", "ip", "lab", "out")
		if strings.Contains(rules, "counter packets 0 ") {
			return fmt.Errorf("the notify address received 0 packets, want at least 1:\n%s", rules)
		}
		return nil
	})
}

// checkUnsignedAXFRLoggedOnce sends several AXFR requests without TSIG. The node must refuse them
// all and log only one line.
func (f *secondaryLab) checkUnsignedAXFRLoggedOnce() {
	f.Helper()
	for range 5 {
		r, err := testbed.Query("tcp", f.DNSAddr(1), transferredZones[0], dns.TypeAXFR)
		if err != nil || r.Rcode != dns.RcodeRefused {
			f.Fatalf("unsigned AXFR = %v, %v, want REFUSED", r, err)
		}
	}
	f.Eventually(testbed.Timeout, "one log line about the refused transfers", func() error {
		log, err := os.ReadFile(filepath.Join(f.DataDir, "node-1", "log"))
		if n := strings.Count(string(log), "zone transfer refused"); err == nil && n != 1 {
			return fmt.Errorf("the log has %d", n)
		}
		return err
	})
}

// overflowIXFRHistory makes more changes than a node keeps for incremental zone transfers.
func (f *secondaryLab) overflowIXFRHistory() {
	f.Helper()
	const history = 1000 // the limit in package cluster
	for i := range history + 10 {
		f.Request(1, "PATCH", "/v1/records/p-dns.test", testbed.SetTXTBody("busy", 60, fmt.Sprint(i)), nil)
	}
}

// rebuildFromBackup saves a backup, kills the cluster, and rebuilds it from the backup on the same
// machines.
func (f *secondaryLab) rebuildFromBackup() {
	f.Helper()
	backup := filepath.Join(f.Dir, "backup")
	if out, err := f.TryCLI(1, "backup", "save", backup); err != nil {
		f.Fatalf("saving: %v\n%s", err, out)
	}
	f.makeRandomChange() // not in the backup
	f.waitPlatformZonesInSync("the last change before a restore")
	f.KillAll(1, 2, 3)
	run := func(args ...string) string { // as root on the first node
		f.Helper()
		cmd := exec.Command(f.Binary, args...)
		cmd.Env = append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR=unix:node-1/api.sock")
		cmd.Dir = f.DataDir
		out, err := cmd.CombinedOutput()
		if err != nil {
			f.Fatalf("authd %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		return string(out)
	}
	config := func(i int) string { return filepath.Join(f.DataDir, fmt.Sprintf("node-%d.toml", i)) }
	run("init", "--restore", backup, "--replace", "--no-start", "--public-ip", "192.0.2.31",
		"--config", config(1), "--recovery-file", filepath.Join(f.DataDir, "recovery.key"))
	f.StartNode(1)
	f.Token = regexp.MustCompile(`authd_\S+`).FindString(run("token", "add", "--role", "admin", "--never-expires"))
	for _, i := range []int{2, 3} {
		text, err := os.ReadFile(config(i))
		if err != nil {
			f.Fatal(err)
		}
		address := regexp.MustCompile(`\[peer\]\nlisten = "(.*)"`).FindStringSubmatch(string(text))[1]
		join := strings.Fields(regexp.MustCompile(`authd join .*`).FindString(run("node", "add", address)))[1:]
		run(append(join, "--replace", "--no-start", "--config", config(i))...)
		f.StartNode(i)
	}
}

// recoverFromNode1 kills all nodes, and rebuilds the cluster from node 1 alone with "authd node
// recover".
func (f *secondaryLab) recoverFromNode1() {
	f.Helper()
	f.KillAll(1, 2, 3)
	out, err := exec.Command(f.Binary, "node", "recover", "--config", filepath.Join(f.DataDir, "node-1.toml"),
		"--reason", "lab", "--confirm-dns-moved", "--yes").CombinedOutput()
	if err != nil {
		f.Fatalf("recovering: %v\n%s", err, out)
	}
	f.StartNode(1)
}
