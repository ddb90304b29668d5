package e2e_test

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
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/zone/zonetest"
)

// followedZones are the platform zones that secondaries copy in the lab.
var followedZones = []string{"p-dns.test", "p-dns.example"}

// followed is a cluster whose platform zones secondaries of four makers copy.
type followed struct {
	*cluster
	secondaries []*follower
	random      *rand.Rand
	domains     []string
	records     []string // "ZONE NAME" of operator's records
	made        int
	clock       string // the file with how many seconds the cluster is ahead
	ahead       int
}

// follower is a secondary, with the key that it shares with the cluster.
type follower struct {
	*zonetest.Secondary
	name, software, key, secret string
}

// secondaryStepsOr is how many changes the lab makes at random.
func secondaryStepsOr(t *testing.T, steps int) int {
	t.Helper()
	if text := os.Getenv("AUTHD_SECONDARY_STEPS"); text != "" {
		var err error
		if steps, err = strconv.Atoi(text); err != nil {
			t.Fatal(err)
		}
	}
	return steps
}

// TestSecondariesHaveWhatAuthdAnswers has Knot, BIND, NSD and PowerDNS copy the platform zones, each with the
// configuration that authd prints. After each kind of change and accident, the zones of all are equal, and all say of
// the same names that they don't exist.
//
//	AUTHD_SECONDARY_STEPS=5000 go test ./internal/e2e -run SecondariesHave -v -timeout 60m
func TestSecondariesHaveWhatAuthdAnswers(t *testing.T) {
	zonetest.RequirePrograms(t, zonetest.SecondaryPrograms...)
	l := enterLab(t)
	if l == nil {
		return
	}
	steps := secondaryStepsOr(t, 200)
	f := follow(l)
	f.equal("the first copy")
	f.serving()
	f.hearsElsewhere()
	f.strangersAreToldOnce()
	for f.made < steps {
		f.change()
		if f.made%50 == 0 {
			f.equal(fmt.Sprintf("%d random changes", f.made))
		}
	}

	f.anotherPool()
	f.equal("another pool")

	leader := f.leaderDies()
	f.equal("the leader's death")
	f.serve(leader)

	f.restore()
	f.equal("a restore into an empty cluster")
	f.change()
	f.equal("a change after it")

	f.recover()
	f.equal("a recovery from one node")
	f.change()
	f.equal("a change after it")

	away := f.secondaries[f.random.IntN(len(f.secondaries))]
	away.Stop()
	f.beyondHistory()
	away.Start()
	f.equal(away.software + "'s return")
}

// anotherPool changes the records of all customers.
func (f *followed) anotherPool() {
	f.Helper()
	f.call(f.up()[0], "PATCH", "/v1/pools/default?wait=served", map[string]any{
		"spf": []string{"ip4:198.51.100.77"}, "spf_all": "-all",
		"mx": []any{map[string]any{"preference": 5, "host": "mx2.p-dns.test."}}, "click": map[string]any{},
		"dmarc": "v=DMARC1; p=none; rua=mailto:dmarc@" + reportHost,
	}, nil)
}

// leaderDies kills the leader, and makes changes without it.
func (f *followed) leaderDies() (leader int) {
	f.Helper()
	// Every address is local here, so notifications always come from that of node 1, and PowerDNS then asks node 1 alone.
	// On a machine of its own, each node has its own address.
	f.eventually(labSettle, "node 3 leading", func() error { // the nodes of a busy machine may elect another one meanwhile
		if leader = f.leader(1, 2); leader == 3 {
			return nil
		}
		out, err := f.cli(1, "node", "lead", "node-3")
		return fmt.Errorf("node %d leads (%v) %s", leader, err, out)
	})
	f.kill(leader)
	for range 10 {
		f.change()
	}
	return leader
}

// follow starts a cluster and its secondaries.
func follow(l *lab) *followed {
	f := lead(l)
	for i, software := range api.SecondarySoftware {
		f.secondaries = append(f.secondaries, f.add(fmt.Sprintf("far%d", i+1), software, fmt.Sprintf("192.0.2.%d", 61+i)))
	}
	return f
}

// lead starts a cluster that has no secondaries yet.
func lead(l *lab) *followed {
	l.Helper()
	f := &followed{random: rand.New(rand.NewPCG(1, 0)), clock: l.write("clock", "0")}
	l.Setenv("AUTHD_LAB_CLOCK", f.clock)
	f.cluster = l.startDev(l.build("lab"))
	f.run("nft", "add table ip lab; add chain ip lab out { type nat hook output priority -100; }")
	for i := range labNodes {
		address := fmt.Sprintf("192.0.2.%d", 31+i)
		for _, protocol := range []string{"udp", "tcp"} {
			f.run("nft", fmt.Sprintf("add rule ip lab out ip daddr %s %s dport 53 dnat to %s", address, protocol, f.dns(i+1)))
		}
		f.call(1, "PUT", fmt.Sprintf("/v1/servers/ns%d?force=true", i+1), map[string]any{"addresses": []string{address}}, nil)
	}
	f.call(1, "PUT", "/v1/zones/p-dns.example?wait=served", map[string]any{"contact": "hostmaster.p-dns.example"}, nil)
	f.platform("default")
	return f
}

var base64Key = regexp.MustCompile(`[A-Za-z0-9+/]{43}=`)

// add adds a secondary as its operator would, and starts it. Options may be more addresses.
func (f *followed) add(name, software, address string, options ...string) *follower {
	f.Helper()
	if out, err := f.cli(1, append([]string{"server", "set", name, address}, options...)...); err != nil {
		f.Fatalf("adding %s: %v\n%s", name, err, out)
	}
	config, err := f.cli(1, "server", "show", name, "--for", software)
	secret := base64Key.FindString(config)
	if err != nil || secret == "" {
		f.Fatalf("the configuration of %s: %v\n%s", name, err, config)
	}
	return &follower{f.in().StartSecondary(software, address, config), name, software, "authd-" + name, secret}
}

// config is what authd prints for a secondary now.
func (f *followed) config(s *follower) string {
	f.Helper()
	config, err := f.cli(1, "server", "show", s.name, "--for", s.software)
	if err != nil {
		f.Fatalf("%v\n%s", err, config)
	}
	return config
}

// up are the nodes that run.
func (f *followed) up() (nodes []int) {
	for i := 1; i <= labNodes; i++ {
		if _, err := f.try(i, "GET", "/health", nil); err == nil {
			nodes = append(nodes, i)
		}
	}
	if len(nodes) == 0 {
		f.Fatal("no node runs")
	}
	return nodes
}

// change makes a change at random. What the API refuses, such as a second rotation of a domain, is none.
func (f *followed) change() {
	f.Helper()
	apex := followedZones[f.random.IntN(len(followedZones))]
	for before := f.made; f.made == before; {
		switch n := f.random.IntN(10); {
		case n < 3 || len(f.domains) == 0:
			domain := fmt.Sprintf("c%d.customer.test", f.random.IntN(1e9))
			mode := []string{"cname", "cname", "delegated"}[f.random.IntN(3)]
			if f.done("POST", "/v1/domains", map[string]any{"tenant": "acme", "domain": domain, "mode": mode, "pool": "default"}) {
				f.domains = append(f.domains, domain)
			}
		case n < 4:
			f.done("DELETE", "/v1/domains/"+f.take(&f.domains)+"?reason=lab", nil)
		case n < 5:
			f.ahead += 3 * 3600
			f.write("clock", fmt.Sprint(f.ahead)) // so that keys get ready, or end
			f.done("POST", "/v1/domains/"+f.domains[f.random.IntN(len(f.domains))]+"/rotate", map[string]any{})
		case n < 6:
			f.done("POST", "/v1/domains/"+f.domains[f.random.IntN(len(f.domains))]+"/rotate", map[string]any{"emergency": true, "compromised": "store", "old": "revoke", "reason": "lab"})
		case n < 9 || len(f.records) == 0:
			name := fmt.Sprintf("r%d", f.random.IntN(40))
			values := []string{fmt.Sprintf("text %d", f.random.Int()), `"two" "strings"`}[:1+f.random.IntN(2)]
			if f.done("PUT", "/v1/zones/"+apex+"/records/"+name+"/TXT", map[string]any{"ttl": 60 + f.random.IntN(1000), "values": values}) {
				f.records = append(f.records, "/v1/zones/"+apex+"/records/"+name+"/TXT")
			}
		default:
			f.done("DELETE", f.take(&f.records)+"?reason=lab", nil)
		}
	}
}

// take removes a member of a list at random.
func (f *followed) take(list *[]string) string {
	i := f.random.IntN(len(*list))
	taken := (*list)[i]
	*list = slices.Delete(*list, i, i+1)
	return taken
}

// done makes a request, and says whether it changed something.
func (f *followed) done(method, path string, body any) bool {
	f.Helper()
	var r *reply
	key := fmt.Sprintf("change %d", f.random.Uint64()) // it happens once, also if a node that ended got it first
	f.eventually(labSettle, method+" "+path, func() (err error) {
		if r, err = f.send(f.up()[0], key, method, path, body); err == nil && r.status >= 500 {
			err = errors.New(string(r.body)) // no leader
		}
		return err
	})
	if r.status/100 == 2 {
		f.made++
	}
	return r.status/100 == 2
}

// equal waits until all secondaries have the serials of the nodes, and compares the whole zones.
func (f *followed) equal(after string) {
	f.Helper()
	began := time.Now()
	node := f.up()[0]
	for _, s := range f.secondaries {
		for _, apex := range followedZones {
			f.eventually(labSettle, fmt.Sprintf("after %s, %s of %s", after, apex, s.software), func() error { return f.same(node, s, apex) })
		}
	}
	f.Logf("%s equal after %s: %s", time.Now().Format("15:04:05"), after, time.Since(began).Round(time.Millisecond))
}

// same compares a zone at a node with the copy of a secondary.
func (f *followed) same(node int, s *follower, apex string) error {
	if !s.IsRunning() {
		return fmt.Errorf("it ended: %w", zonetest.ErrStopWaiting)
	}
	want, err := zonetest.QuerySerial(f.dns(node), apex)
	serial, err2 := zonetest.QuerySerial(s.Address+":53", apex)
	if err := errors.Join(err, err2); err != nil {
		return err
	}
	var ours, theirs map[string]bool
	if serial == want {
		want, ours, err = zonetest.TransferZone(f.dns(node), apex, s.key, s.secret)
		serial, theirs, err2 = zonetest.TransferZone(s.Address+":53", apex, s.key, s.secret)
		if err := errors.Join(err, err2); err != nil {
			return err
		}
	}
	if serial != want {
		return fmt.Errorf("it has serial %d, node %d has %d", serial, node, want)
	}
	if maps.Equal(ours, theirs) {
		err := f.answersAlike(node, s, apex, ours)
		if now, failed := zonetest.QuerySerial(f.dns(node), apex); err != nil && (now != want || failed != nil) {
			return fmt.Errorf("the zone changed from serial %d to %d while both were asked (%v)", want, now, failed)
		}
		return err
	}
	var wrong []string
	for r := range ours {
		if !theirs[r] {
			wrong = append(wrong, "missing: "+r)
		}
	}
	for r := range theirs {
		if !ours[r] {
			wrong = append(wrong, "too many: "+r)
		}
	}
	return fmt.Errorf("at serial %d, %d of %d records differ:\n%s\n%w", serial, len(wrong), len(ours), strings.Join(wrong[:min(len(wrong), 10)], "\n"), zonetest.ErrStopWaiting)
}

// hearsElsewhere has a secondary hear of changes at an address that resolvers don't ask, as those of DNS companies do.
func (f *followed) hearsElsewhere() {
	f.Helper()
	s := f.secondaries[0]
	f.run("nft", "add rule ip lab out ip daddr 192.0.2.99 udp dport 53 counter dnat to "+s.Address)
	if out, err := f.cli(1, "server", "set", s.name, s.Address, "--notify", "192.0.2.99"); err != nil {
		f.Fatalf("%v\n%s", err, out)
	}
	f.change()
	f.equal("a change that " + s.software + " heard of elsewhere")
	if rules := f.run("nft", "list", "chain", "ip", "lab", "out"); strings.Contains(rules, "counter packets 0 ") {
		f.Errorf("nobody told the other address:\n%s", rules)
	}
}

// strangersAreToldOnce asks for a zone without a signature. The log has one line of it.
func (f *followed) strangersAreToldOnce() {
	f.Helper()
	for range 5 {
		r, err := ask("tcp", f.dns(1), followedZones[0], dns.TypeAXFR)
		if err != nil || r.Rcode != dns.RcodeRefused {
			f.Fatalf("a stranger got %v, error %v", r, err)
		}
	}
	log, err := os.ReadFile(filepath.Join(f.dir, "node-1", "log"))
	if err != nil {
		f.Fatal(err)
	}
	if n := strings.Count(string(log), "zone transfer refused"); n != 1 {
		f.Errorf("the log has %d lines of one stranger", n)
	}
}

// beyondHistory makes more changes than a node remembers.
func (f *followed) beyondHistory() {
	f.Helper()
	const history = 1000 // maxHistory of package cluster
	for i := range history + 10 {
		f.call(1, "PUT", "/v1/zones/p-dns.test/records/busy/TXT", map[string]any{"ttl": 60, "values": []string{fmt.Sprint(i)}}, nil)
	}
}

// restore saves a backup, and restores it into an empty cluster at the same addresses.
func (f *followed) restore() {
	f.Helper()
	backup := filepath.Join(f.lab.dir, "backup")
	if out, err := f.cli(1, "backup", "save", backup); err != nil {
		f.Fatalf("saving: %v\n%s", err, out)
	}
	f.change() // which the backup does not have
	f.equal("the last change before a restore")
	f.killAll(1, 2, 3)
	kek := filepath.Join(f.dir, "kek")
	next := filepath.Join(f.lab.dir, "restored")
	f.run("mkdir", next)
	f.run("cp", kek, next)
	f.startAgain(next)
	if out, err := f.cli(1, "backup", "restore", "--yes", backup); err != nil {
		f.Fatalf("restoring: %v\n%s", err, out)
	}
}

// startAgain starts an empty cluster in another directory.
func (f *followed) startAgain(dir string) {
	f.Helper()
	again := f.startDevIn(f.binary, dir)
	f.cluster = again
}

// recover makes a cluster of the first node alone.
func (f *followed) recover() {
	f.Helper()
	f.killAll(1, 2, 3)
	out, err := exec.Command(f.binary, "node", "recover", "--config", filepath.Join(f.dir, "node-1.toml"), "--reason", "lab", "--dns-moved", "--yes").CombinedOutput()
	if err != nil {
		f.Fatalf("recovering: %v\n%s", err, out)
	}
	f.serve(1)
}
