package rehearsal

import (
	"bufio"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// A rehearsal is the platform of [TestRehearsal], and the internet around it:
//
//	192.0.2.10-12    the root, and the top-level domains
//	192.0.2.25-26    the addresses from which the default pool sends, one after the other
//	192.0.2.30       the application, with its webhook receiver
//	192.0.2.31-33    the nodes
//	192.0.2.61       a Knot secondary
//	192.0.2.100      Unbound, for the nodes and for the receiver of all mail
//	192.0.2.110-159  the customers' DNS providers, two addresses each
//	198.51.100.25    the address of the pool to which customers move
//	203.0.113.0/24   the name servers of hostile accounts, which never answer
type rehearsal struct {
	*testbed.Cluster
	*scorecard
	admin, app *api.Client
	appToken   string
	resolver   *testnet.Process

	mailServer *testbed.MailHost // signs with the milter
	inbox      *testbed.Inbox
	dkimpy     *testbed.Verifier
	pyspf      *spfChecker

	regulars, signUps, migrated, hostile []*customer
	byTenant                             map[string]*customer

	background sync.WaitGroup
	skipped    time.Duration // only the test's goroutine uses it

	numSignUpsEnded      atomic.Int64
	numMessages          atomic.Int64
	numMilterDeferrals   atomic.Int64
	numZoneEdits         atomic.Int64
	isMailServerSwitched atomic.Bool // the agent signs for migrated customers
	isTheftReported      atomic.Bool

	mailGate  sync.RWMutex // read-locked while a message is in transit
	inTransit sync.Map     // from Message-ID to the channel that receives the message

	mu            sync.Mutex        // guards the fields below, and the last fields of each customer
	sending       []*customer       // the customers who have mail to send
	addressOfPool map[string]string // see sendingAddress
}

// A customer is an account with one domain, from whose apex it sends.
type customer struct {
	tenant, zone string
	provider     int
	mode         api.DomainMode
	isHostile    bool

	// A migrated customer has a key already. Two CNAMEs lead to it, unless it is pasted.
	oldKeyFile, oldKey, oldKeyRecord string
	hasPastedKey                     bool

	domain api.Domain // as it was added; not set for a migrated customer

	lastDelivery  delivery
	causedAt      map[string]time.Time // by type, when a request that causes an event returned
	receivedAt    map[string]time.Time // by type, when the first such event arrived
	wasAskedToFix bool
}

const (
	// A third of the customers use provider 0, and the others share the rest.
	numDNSProviders = 25
	// oldZone has the keys of migrated customers. It stays at provider 1.
	oldZone = "old-mailer.example"
	// oldRecordTTL applies to those keys and the CNAMEs to them. The migration waits for it twice.
	oldRecordTTL = 300
	// oldKeysDir keeps those keys between runs, because 5,000 take minutes to generate.
	oldKeysDir       = "../../.tools/rehearsal-keys"
	secondaryAddress = "192.0.2.61"
)

func (c *customer) oldTarget(selector string) string {
	return selector + "." + c.tenant + "." + oldZone
}

// platformNameServers returns the addresses of the nodes, and then that of the secondary.
func platformNameServers() []string {
	return []string{"192.0.2.31", "192.0.2.32", "192.0.2.33", secondaryAddress}
}

// startRehearsal starts everything, but adds no customer. If the test fails, its files are kept.
func startRehearsal(l *testnet.Lab) *rehearsal {
	l.Helper()
	dir, err := os.MkdirTemp("", "authd-rehearsal-")
	if err != nil {
		l.Fatal(err)
	}
	l.Dir = dir
	r := &rehearsal{scorecard: newScorecard(l.T), byTenant: map[string]*customer{}, addressOfPool: map[string]string{}}
	r.beginPhase("Setting up. Logs and data are in %s, and stay there if the rehearsal fails.", dir)
	l.Cleanup(func() { // this runs last, when all programs have stopped
		r.background.Wait()
		r.readMailServerLogs(dir)
		r.printTable()
		if l.Failed() {
			l.Logf("logs and data are in %s", dir)
		} else {
			os.RemoveAll(dir)
		}
	})

	r.regulars = r.newCustomers("regular", numRegulars)
	r.signUps = r.newCustomers("new", *rehearsalSignUps)
	r.migrated = r.newCustomers("old", *rehearsalCustomers)
	r.hostile = r.newCustomers("evil", *rehearsalHostile)
	for _, c := range r.regulars {
		c.provider = 0
	}
	for _, c := range r.hostile {
		c.isHostile = true
	}
	var g errgroup.Group
	g.SetLimit(runtime.NumCPU())
	for i, c := range r.migrated {
		c.hasPastedKey = i%50 == 1
		g.Go(c.loadOldKey)
	}
	if err := g.Wait(); err != nil {
		l.Fatal(err)
	}
	r.sending = slices.Clone(r.migrated)

	r.startInternet(l)
	r.startNodes(l)
	r.startApplication()
	r.Run("ip", "addr", "add", testbed.RemoteClient+"/32", "dev", "lo")
	r.inbox = testbed.StartInbox(l, testbed.InboxAddress)
	r.inbox.Verify = r.receiveMail
	r.dkimpy = testbed.NewVerifier(r.T, testbed.DKIMPy, nil)
	r.dkimpy.OnTemporaryError = func(message []byte, reason string) {
		if id := messageIDOf(message); id != forgedMessageID {
			r.recordDeferral(id, byReceiver, "DKIM: "+reason)
		}
	}
	r.pyspf = startSPFChecker(l)
	r.startMailServer()
	return r
}

// checkSPFScript reads a client's address and its MAIL FROM from each line, and prints pyspf's
// result and its explanation.
const checkSPFScript = `
import sys, dns.resolver, spf
dns.resolver.default_resolver = dns.resolver.Resolver(configure=False)
dns.resolver.default_resolver.nameservers = [sys.argv[1]]
while line := sys.stdin.readline():
    client, mail_from = line.split()
    result, explanation = spf.check2(client, mail_from, "mx.test")
    print(result, repr(explanation), flush=True)
`

// An spfChecker is a running [checkSPFScript], because [testbed.CheckSPF] would start Python for
// each message. It is safe for concurrent use.
type spfChecker struct {
	mu  sync.Mutex // guards the pipes
	in  io.Writer
	out *bufio.Reader
}

func startSPFChecker(l *testnet.Lab) *spfChecker {
	l.Helper()
	resolver, _, _ := strings.Cut(testbed.ResolverAddress, ":")
	cmd := exec.Command("/usr/bin/python3", "-c", checkSPFScript, resolver)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		l.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		l.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		l.Fatal(err)
	}
	l.Cleanup(func() {
		in.Close()
		_ = cmd.Wait() // check has reported any failure
	})
	return &spfChecker{in: in, out: bufio.NewReader(out)}
}

var errSPFTemporary = errors.New("temperror")

// check returns an error unless SPF passes. It wraps [errSPFTemporary] if a DNS lookup failed.
func (c *spfChecker) check(client, mailFrom string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, err := fmt.Fprintln(c.in, client, mailFrom); err != nil {
		return err
	}
	line, err := c.out.ReadString('\n')
	if err != nil {
		return err
	}
	result, explanation, _ := strings.Cut(strings.TrimSpace(line), " ")
	switch result {
	case "pass":
		return nil
	case "temperror":
		return fmt.Errorf("%w\n%s", errSPFTemporary, explanation)
	}
	return fmt.Errorf("%s: %s", result, explanation)
}

// startMailServer starts one Postfix with the milter. It stands for a server at every sending
// address, which the application chooses with [submissionPort].
func (r *rehearsal) startMailServer() {
	r.Helper()
	r.mailServer = testbed.StartMailHost(r.Cluster, "milter", "127.0.0.54")
	for _, address := range sendingAddresses() {
		r.Run("ip", "addr", "add", address+"/32", "dev", "lo")
		port := submissionPort(address)
		r.mailServer.Shell(fmt.Sprintf(`postconf -M "%[1]d/inet=$(postconf -M %[2]s/inet | sed s/^%[2]s/%[1]d/)"
postconf -P %[1]d/inet/content_filter=out%[1]d:[%[3]s]
postconf -M 'out%[1]d/unix=out%[1]d unix - - n - - smtp -o smtp_bind_address=%[4]s'`,
			port, testbed.OutgoingPort, testbed.InboxAddress, address))
	}
	r.mailServer.RestartPostfix()
}

// submissionPort returns the port at which the mail server accepts the mail for a sending address.
func submissionPort(address string) int { return 2500 + slices.Index(sendingAddresses(), address) }

func (r *rehearsal) newCustomers(prefix string, n int) (list []*customer) {
	for i := range n {
		c := &customer{
			tenant:     fmt.Sprint(prefix, i),
			zone:       fmt.Sprint(prefix, i, ".test"),
			mode:       []api.DomainMode{api.ModeCNAME, api.ModeDelegated}[i%2],
			causedAt:   map[string]time.Time{},
			receivedAt: map[string]time.Time{},
		}
		if i%3 != 0 {
			c.provider = 1 + i/3%(numDNSProviders-1)
		}
		r.byTenant[c.tenant] = c
		list = append(list, c)
	}
	return list
}

// loadOldKey reads the customer's key from [oldKeysDir], and generates it if it is not there.
func (c *customer) loadOldKey() (err error) {
	if c.oldKeyFile, err = filepath.Abs(filepath.Join(oldKeysDir, c.tenant+".pem")); err != nil {
		return err
	}
	text, err := os.ReadFile(c.oldKeyFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	block, _ := pem.Decode(text)
	if block == nil { // also if an earlier run was interrupted while it wrote the file
		key, err := rsa.GenerateKey(rand.Reader, 2048)
		if err != nil {
			return err
		}
		block = &pem.Block{Type: "PRIVATE KEY"}
		block.Bytes, err = x509.MarshalPKCS8PrivateKey(key)
		text = pem.EncodeToMemory(block)
		err = errors.Join(err, os.MkdirAll(oldKeysDir, 0o700), os.WriteFile(c.oldKeyFile, text, 0o600))
		if err != nil {
			return err
		}
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return fmt.Errorf("%s: %w", c.oldKeyFile, err)
	}
	public, err := x509.MarshalPKIXPublicKey(key.(*rsa.PrivateKey).Public())
	record := "v=DKIM1; k=rsa; p=" + base64.StdEncoding.EncodeToString(public)
	c.oldKey = string(text)
	c.oldKeyRecord = fmt.Sprintf("%d TXT %q %q\n", oldRecordTTL, record[:200], record[200:])
	return err
}

func providerNameServers(provider int) []string {
	return []string{fmt.Sprintf("ns1.dns%d.example.", provider), fmt.Sprintf("ns2.dns%d.example.", provider)}
}

// hostedZone returns the records with which a zone at the given DNS provider begins.
func hostedZone(provider int) string {
	return testbed.SOA + testbed.NSRecords("@", providerNameServers(provider)) + "_dmarc TXT \"v=DMARC1; p=reject\"\n"
}

// zoneWith returns the zone of c with the records that authd asks for.
func (c *customer) zoneWith(records []api.Record) string {
	text := hostedZone(c.provider)
	for _, record := range records {
		text += fmt.Sprintf("%s. %s %s.\n", record.Name, record.Type, strings.TrimSuffix(record.Value, "."))
	}
	return text
}

// startInternet starts the name servers of everyone but the platform, and the resolver.
func (r *rehearsal) startInternet(l *testnet.Lab) {
	l.Helper()
	var test, example, old strings.Builder
	test.WriteString(testbed.SOA + "@ NS a.nic\na.nic A 192.0.2.11\n")
	for i, label := range []string{"ns1", "ns2", "ns3", "backup1"} {
		fmt.Fprintf(&test, "p-dns NS %s.p-dns\n%[1]s.p-dns A %s\n", label, platformNameServers()[i])
	}
	example.WriteString(testbed.SOA + "@ NS a.nic\na.nic A 192.0.2.12\n" +
		testbed.NSRecords(oldZone+".", providerNameServers(1)))
	var addrs []string
	for provider := range numDNSProviders {
		for _, host := range providerNameServers(provider) {
			address := fmt.Sprint("192.0.2.", 110+len(addrs))
			fmt.Fprintf(&example, "%s A %s\n", host, address)
			addrs = append(addrs, address+":53")
		}
	}
	zones := map[string]string{}
	for _, c := range slices.Concat(r.regulars, r.signUps, r.migrated) {
		test.WriteString(testbed.NSRecords(c.zone+".", providerNameServers(c.provider)))
		text := hostedZone(c.provider)
		if c.hasPastedKey {
			text += "mk1._domainkey " + c.oldKeyRecord
		} else if c.oldKey != "" {
			for _, selector := range []string{"mk1", "mk2"} {
				text += fmt.Sprintf("%s._domainkey %d CNAME %s.\n", selector, oldRecordTTL, c.oldTarget(selector))
			}
			old.WriteString(c.oldTarget("mk1") + ". " + c.oldKeyRecord)
		}
		zones[c.zone+"."] = text
	}
	zones[oldZone+"."] = hostedZone(1) + old.String()
	for i, c := range r.hostile {
		// With a host name outside the zone, resolvers can tell authd where to ask.
		fmt.Fprintf(&test, "%s. NS ns.%s.example.\n", c.zone, c.tenant)
		fmt.Fprintf(&example, "ns.%s A 203.0.113.%d\n", c.tenant, 1+i%250)
	}
	l.Run("ip", "addr", "add", "203.0.113.1/24", "dev", "lo")
	l.Run("nft", "add table ip lab; add chain ip lab in { type filter hook input priority 0; };"+
		"add rule ip lab in ip daddr 203.0.113.0/24 drop")

	testbed.StartNameServer(l, "root", "192.0.2.10:53", map[string]string{".": testbed.SOA + testbed.RootZone})
	testbed.StartNameServer(l, "tlds", "192.0.2.11:53",
		map[string]string{"test.": test.String(), "example.": example.String()},
		"192.0.2.12:53")
	testbed.StartNameServer(l, "customers", addrs[0], zones, addrs[1:]...)
	// The default caches are too small for all keys, and would forget what a receiver remembers.
	r.resolver = testbed.StartResolver(l, "do-ip6: no", "msg-cache-size: 128m", "rrset-cache-size: 256m",
		"remote-control:", "control-enable: yes", "control-interface: 127.0.0.1", "control-use-cert: no")
}

// editZone replaces a zone at the customers' DNS providers.
func (r *rehearsal) editZone(apex, text string) error {
	dir := filepath.Join(r.Dir, "customers")
	serial := fmt.Sprintf("invalid. %d ", 1+r.numZoneEdits.Add(1))
	text = "$TTL 3600\n$ORIGIN " + apex + ".\n" + strings.Replace(text, "invalid. 1 ", serial, 1)
	if err := os.WriteFile(filepath.Join(dir, apex+".zone"), []byte(text), 0o644); err != nil {
		return err
	}
	args := []string{"-b", "-s", filepath.Join(dir, "knot.sock"), "zone-reload", apex}
	return r.retry(func() error {
		if out, err := exec.Command(r.ProgramPath("knotc"), args...).CombinedOutput(); err != nil {
			return fmt.Errorf("reload %s: %w: %s", apex, err, out)
		}
		return nil
	})
}

func (r *rehearsal) flushResolver() {
	r.Helper()
	args := r.resolver.Cmd.Args
	r.Run("unbound-control", "-c", args[len(args)-1], "flush_zone", ".")
}

// rehearsalNodeConfig differs from the defaults only in addresses and paths. Its arguments are the
// node's number and its public address.
const rehearsalNodeConfig = `id = "node-%[1]d"
data_dir = "node-%[1]d"
dns.listen = ["%[2]s:53", "127.0.0.1:530%[1]d"]
api.listen = ["127.0.0.1:830%[1]d"]
web.listen = ["127.0.0.1:831%[1]d"]
peer.listen = "127.0.0.1:730%[1]d"
peer.encrypted_ca_file = "authority.pem"
keys.kek_file = "kek"
dns_checks.resolvers = ["` + testbed.ResolverAddress + `"]
dns_checks.allowed_private_networks = ["192.0.2.0/24", "203.0.113.0/24"]
webhooks.allowed_private_networks = ["192.0.2.0/24"]
`

// startNodes starts three nodes and a secondary. "authd dev" only creates the cluster: none of its
// shortcuts remains.
func (r *rehearsal) startNodes(l *testnet.Lab) {
	l.Helper()
	binary := filepath.Join(l.Dir, "authd")
	if *rehearsalRelease != "" {
		l.Run("cp", *rehearsalRelease, binary)
	} else {
		l.Setenv("AUTHD_LAB_SIGNING", "1")
		l.Setenv("AUTHD_LAB_CLOCK", l.WriteFile("clock", "0"))
		binary = testbed.Build(l, "lab")
	}
	r.Cluster = testbed.StartCluster(l, binary)
	r.Request(1, "PATCH", "/v1/settings?wait=propagated", map[string]any{"verification_disabled": false}, nil)
	if err := r.Stop(); err != nil {
		r.Fatal(err)
	}
	for i, address := range platformNameServers()[:testbed.NumNodes] {
		l.WriteFile(fmt.Sprintf("cluster/node-%d.toml", i+1), fmt.Sprintf(rehearsalNodeConfig, i+1, address))
		r.StartNode(i + 1)
	}
	for i, address := range platformNameServers()[:testbed.NumNodes] {
		path := fmt.Sprintf("/v1/nameservers/ns%d?force=true", i+1)
		r.Request(1, "PATCH", path, map[string]any{"addresses": []string{address}}, nil)
	}
	r.AddPoolsAndTenant("default")
	r.CLI("nameserver", "add", "backup1", secondaryAddress, "--serves-delegated-zones")
	l.StartSecondary("knot", secondaryAddress, r.CLI("nameserver", "show", "backup1", "--software", "knot"))
	r.Eventually(testbed.Timeout, "the secondary to serve", func() error {
		var s api.NameServer
		r.Request(1, "GET", "/v1/nameservers/backup1", nil, &s)
		if s.State != "serving" {
			return fmt.Errorf("its state is %s", s.State)
		}
		return nil
	})
}

// now returns the time on the nodes' clocks.
func (r *rehearsal) now() time.Time { return time.Now().Add(r.skipped) }

// skip advances the clocks of a lab build, and does nothing with a release. It first lets happen
// what that time would have allowed: mail arrives, all servers get all keys, and caches expire.
func (r *rehearsal) skip(d time.Duration) {
	r.Helper()
	if *rehearsalRelease != "" || d <= 0 {
		return
	}
	d = d.Truncate(time.Second) // the unit of the lab's clock
	r.mailGate.Lock()
	defer r.mailGate.Unlock()
	r.Eventually(testbed.Timeout, "all name servers to have all keys", func() error {
		marks := r.State().Watermarks()
		if marks.ServersBehind() {
			time.Sleep(time.Second)
			return fmt.Errorf("a watermark is behind: %+v", marks)
		}
		return nil
	})
	r.flushResolver()
	r.SkipTime(d)
	r.skipped += d
}

// waitUntil waits until the nodes' clocks show t.
func (r *rehearsal) waitUntil(t time.Time) {
	r.Helper()
	r.skip(t.Sub(r.now()))
	time.Sleep(t.Sub(r.now()))
}

// await waits until isDone is true for all the customers and their domains. It allows for the work,
// and with a release also for authd's timers. The lab build instead skips step after each look.
func (r *rehearsal) await(what string, customers []*customer, timers, step time.Duration,
	isDone func(*customer, *api.Domain) bool) {
	r.Helper()
	size := time.Duration(len(r.byTenant))
	deadline := time.Now().Add(5*time.Minute + size*time.Second/2)
	if *rehearsalRelease != "" {
		deadline = deadline.Add(timers)
	}
	if end, ok := r.Deadline(); ok && end.Add(-time.Minute).Before(deadline) {
		deadline = end.Add(-time.Minute) // leave time for the table
	}
	for nextLog := time.Now(); ; r.skip(step) {
		domains := r.listDomains()
		waiting := slices.DeleteFunc(slices.Clone(customers), func(c *customer) bool {
			return domains[c.tenant] != nil && isDone(c, domains[c.tenant])
		})
		if len(waiting) == 0 {
			r.logf("Waiting for %s: all %d customers are done.", what, len(customers))
			return
		}
		if time.Now().After(deadline) {
			r.Fatalf("%d customers still wait for %s, among them %s: %+v",
				len(waiting), what, waiting[0].tenant, domains[waiting[0].tenant])
		}
		if time.Now().After(nextLog) {
			r.logf("Waiting for %s: %d of %d customers are left.", what, len(waiting), len(customers))
			nextLog = time.Now().Add(time.Minute)
		}
		time.Sleep(2*time.Second + size*3*time.Millisecond) // a long list costs the node a second
	}
}

// listDomains returns the domain of each honest tenant.
func (r *rehearsal) listDomains() map[string]*api.Domain {
	r.Helper()
	domains := map[string]*api.Domain{}
	r.Eventually(testbed.Timeout, "the list of domains", func() error {
		for d, err := range r.admin.ListDomains(r.ctx, api.DomainFilter{AllTenants: true}) {
			if err != nil {
				return err
			}
			domains[d.Tenant] = &d
		}
		return nil
	})
	return domains
}

// retry calls try each second until it succeeds, and returns its error if that takes minutes. Unlike
// [testnet.Lab.Eventually], any goroutine can call it.
func (r *rehearsal) retry(try func() error) error {
	for deadline := time.Now().Add(maxRehearsalWait); ; {
		if err := try(); err == nil || time.Now().After(deadline) || !r.sleep(time.Second) {
			return err
		}
	}
}

// sleep waits for d, and reports whether the day goes on.
func (r *rehearsal) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-r.ctx.Done():
	}
	return r.ctx.Err() == nil
}
