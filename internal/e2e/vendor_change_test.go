package e2e_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/internal/connector/vendortest"
	"authd/zone/zonetest"
)

// vendorsPage says how an operator connects a mail vendor. The lab types its commands and uses its configuration.
const vendorsDocPath = "../../docs/vendors.md"

// vendorLab is a platform whose customers added CNAMEs, or delegated a subdomain. It sends their mail through stand-ins for mail vendors, or through its own
// mail server. The stand-ins were written by somebody who had not seen the connector.
type vendorLab struct {
	*internetEnv
	domains          []string
	publishedRecords map[string]string // what each customer has added to their DNS, by domain
	connectorHost    *mailHost         // runs the connector
	connectorBinary  string            // the path of authd-connector
	connector        *zonetest.Process // the running connector, or nil
	ownMailServer    *mailHost         // the platform's own mail server
	verifiers        *dkimVerifiers

	connectedPools []string // the vendors in connector.toml, by pool
	moveTable      strings.Builder
	clockOffset    time.Duration // for the nodes, besides the time that really passed

	mu           sync.RWMutex                 // guards what follows. Who sends a message holds it
	vendorByPool map[string]vendortest.Vendor // who sends for a pool
	fakeServers  map[string]*httptest.Server

	sent        map[string]int               // messages by pool
	failed      map[string]int               // those that a receiver did not accept
	lastMessage map[string]map[string][]byte // by pool: the last message of each customer
}

// atVendor is what an account at a vendor is called here, and what gives access to it.
type vendorAccount struct {
	name, key string
	newFake   func() vendortest.Vendor
}

const (
	postmarkToken = "01234567-89ab-cdef-0123-456789abcdef"
	mailgunToken  = "0123456789abcdef0123456789abcdef-01234567-89abcdef"
	sesID, sesKey = "AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
)

// fewAtVendors is for how many customers the lab saves time.
const minDomainsForRealTiming = 10

// account is that of docs/vendors.md for a pool.
func (v *vendorLab) accountForPool(pool string) vendorAccount {
	return map[string]vendorAccount{
		"postmark": {"postmark", postmarkToken, func() vendortest.Vendor { return vendortest.NewPostmark(postmarkToken, lookupTXT, lookupCNAME) }},
		"mailgun":  {"mailgun-eu", mailgunToken, func() vendortest.Vendor { return vendortest.NewMailgun(mailgunToken, lookupTXT) }},
		"ses": {"ses-eu-central-1", sesID + "\n" + sesKey, func() vendortest.Vendor {
			s := vendortest.NewSES(sesID, sesKey, "eu-central-1", lookupTXT)
			if len(v.domains) < minDomainsForRealTiming {
				s.DNSCheckInterval = time.Second // nobody waits half a minute for them
			}
			return s
		}},
	}[pool]
}

// TestCustomersChangeTheVendorAndNothingElse moves customers from Postmark to Amazon SES, to the platform's own mail servers, to Mailgun,
// and back to Postmark, as docs/vendors.md says. They added records once, and never change their DNS again. Meanwhile they send, and
// three programs of receivers verify each message. It must be signed by exactly the domain in From:.
//
//	AUTHD_VENDORS=300 go test ./internal/e2e -run CustomersChangeTheVendor -v -timeout 2h
func TestVendorChangeNeedsNoDNSEdits(t *testing.T) {
	if !requireMailServers(t) {
		return
	}
	in := zonetest.EnterLabNow(t)
	if in == nil {
		return
	}
	count, err := strconv.Atoi(os.Getenv("AUTHD_VENDORS"))
	if err != nil {
		count = 3
	}
	v := startVendorLab(&lab{T: t, dir: in.Dir}, count)
	v.connectVendor("postmark")
	v.onboardCustomers()

	start, done := time.Now(), make(chan struct{})
	var sending sync.WaitGroup
	sending.Go(func() { v.sendUntil(done) })
	v.connectVendor("ses", "postmark")
	v.moveAllDomains("postmark", "ses")
	v.disconnectVendor("postmark")

	v.mustRunCLI("pool", "set", "own", "--spf", "ip4:192.0.2.0/24", "--mx", "10 mx1.p-dns.test.", "--tenants", "acme,zeta")
	if out, err := v.runDocCommand("pool move ses postmark", "postmark", "own"); err == nil || !strings.Contains(out, "nobody has reported") {
		t.Fatalf("nobody has connected a mail server, and customers move there: %v\n%s", err, out)
	}
	v.connectOwnMailServer()
	v.moveAllDomains("ses", "own")
	v.disconnectVendor("ses")

	v.mustRunDocCommand("pool set ses --add-spf include:mailgun.org", "ses", "own")
	v.connectVendor("mailgun", "own")
	v.moveAllDomains("own", "mailgun")
	v.rotatePoolKeys("mailgun")

	v.connectVendor("postmark", "mailgun")
	v.moveAllDomains("mailgun", "postmark")
	v.disconnectVendor("mailgun")
	v.mustRunDocCommand("rotate --pool postmark", "Amazon SES", "Mailgun")
	close(done)
	sending.Wait()
	v.reportMoves(time.Since(start))
}

// startVendorLab starts the platform, and the machines of its operator and of receivers.
func startVendorLab(l *lab, count int) *vendorLab {
	l.Helper()
	const minPrimes, maxPrimes = 10, 100 // any two make a key
	l.Setenv("AUTHD_LAB_PRIMES", l.writeFile("primes", generatePrimes(l, min(minPrimes+count, maxPrimes))))
	l.Setenv("AUTHD_LAB_CLOCK", l.writeFile("clock", "0"))
	v := &vendorLab{
		internetEnv: startInternetEnv(l.startDev(l.buildAuthd("lab"))), publishedRecords: map[string]string{}, vendorByPool: map[string]vendortest.Vendor{}, fakeServers: map[string]*httptest.Server{},
		sent: map[string]int{}, failed: map[string]int{}, lastMessage: map[string]map[string][]byte{},
	}
	v.restartWithLabResolver()
	v.mustRequest(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false}, nil)
	v.mustRunCLI("tenant", "set", "zeta")
	for i := range count {
		v.domains = append(v.domains, fmt.Sprintf([...]string{"customer%d.test", "mail.customer%d.test"}[i%2], i))
	}
	v.connectorHost = v.newMailHost("vendors", "127.0.0.51", "authd-dns-connector")
	v.connectorHost.runShell("install -d -m 700 -o authd-dns-connector /etc/authd-dns-connector /var/lib/authd-dns-connector /run/authd-dns-connector")
	v.connectorBinary = l.buildProgram("authd-connector", "")
	v.ownMailServer = v.newMailHost("mx-1", "127.0.0.52", "authd-dns-agent", "_rspamd", "opendkim")
	v.verifiers = v.ownMailServer.startDKIMVerifiers()
	return v
}

// mustType types a command of docs/vendors.md in the connector's directory. It is the first that begins so. Some of its words are replaced.
func (v *vendorLab) mustRunDocCommand(prefix string, replace ...string) string {
	v.Helper()
	out, err := v.runDocCommand(prefix, replace...)
	if err != nil {
		v.Fatal(err)
	}
	return out
}

func (v *vendorLab) runDocCommand(prefix string, replace ...string) (string, error) {
	v.Helper()
	page, err := os.ReadFile(vendorsDocPath)
	if err != nil {
		v.Fatal(err)
	}
	line := string(regexp.MustCompile(`(?m)^ {4,}authd ` + regexp.QuoteMeta(prefix) + `.*`).Find(page))
	found := line != ""
	for i := 0; i < len(replace); i += 2 {
		found = found && strings.Contains(line, replace[i])
		line = strings.Replace(line, replace[i], replace[i+1], 1)
	}
	if !found {
		v.Fatalf("%s has no command authd %s with %q", vendorsDocPath, prefix, replace)
	}
	c := exec.Command("sh", "-ec", "authd() { "+v.binary+` "$@"; }; `+line)
	c.Dir = v.connectorHost.hostPath("/etc/authd-dns-connector")
	c.Env = append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR="+v.apiURL(1), "AUTHD_TOKEN="+v.token, "AUTHD_CA="+v.caFile())
	out, err := c.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", strings.TrimSpace(line), err, out)
	}
	return string(out), err
}

// joins connects a vendor: with a pool, a token, an access key and a section of connector.toml. The token also has the pool that customers leave.
func (v *vendorLab) connectVendor(pool string, from ...string) {
	v.Helper()
	account := v.accountForPool(pool)
	vendor := account.newFake()
	v.mu.Lock()
	v.vendorByPool[pool], v.fakeServers[pool] = vendor, httptest.NewServer(vendor)
	v.mu.Unlock()
	v.Cleanup(v.fakeServers[pool].Close)
	v.mustRunDocCommand("pool set " + pool + " --vendor " + pool)
	v.connectorHost.writeHostFile("/etc/authd-dns-connector/"+pool+".key", account.key+"\n")
	scope := "signer --checks-from"
	if pool == "postmark" {
		scope = "vendor:postmark"
	}
	v.mustRunDocCommand("token create --scope "+scope+" --pools "+pool, "--pools "+pool, "--pools "+strings.Join(append(from, pool), ","))
	v.connectedPools = append(v.connectedPools, pool)
	v.restartConnector()
	v.eventually(labSettleTimeout, "a report of the connector of "+account.name, func() error {
		if _, reported := v.findSigner(account.name); !reported {
			return errors.New("there is none")
		}
		return nil
	})
	if pool == "postmark" {
		v.mustRunDocCommand("signer allow postmark")
	}
}

// configure writes connector.toml for the vendors that the platform has now, and restarts the connector.
func (v *vendorLab) restartConnector() {
	v.Helper()
	config := docExample(v.lab, vendorsDocPath, "nodes = [")
	for i := 1; i <= numLabNodes; i++ {
		config = replaceOnce(v.lab, config, fmt.Sprintf("https://192.0.2.1%d:8301", i), v.apiURL(i))
	}
	for _, pool := range v.connectedPools {
		config += "\n" + docExample(v.lab, vendorsDocPath, fmt.Sprintf("vendor = %q", pool)) + fmt.Sprintf("endpoint = %q\n", v.fakeServers[pool].URL)
	}
	ca, err := os.ReadFile(v.caFile())
	if err != nil {
		v.Fatal(err)
	}
	v.connectorHost.writeHostFile("/etc/authd-dns-connector/ca.pem", string(ca))
	v.connectorHost.writeHostFile("/etc/authd-dns-connector/connector.toml", config)
	if v.connector != nil {
		v.connector.SignalAndWait(syscall.SIGTERM)
	}
	if len(v.connectedPools) == 0 {
		return
	}
	v.connectorHost.runShell("chown -R authd-dns-connector: /etc/authd-dns-connector; chmod 600 /etc/authd-dns-connector/*")
	if len(v.domains) >= minDomainsForRealTiming { // this takes ten seconds at SES
		if out, err := v.connectorHost.commandAsAgentUser(v.connectorBinary, "check").CombinedOutput(); err != nil {
			v.Errorf("with %q, the check says %v:\n%s", v.connectedPools, err, out)
		}
	}
	v.connector = v.startProcess("connector", v.connectorHost.commandAsAgentUser(v.connectorBinary))
}

// customersCome adds all customers, and waits until Postmark sends their mail. They add what authd wants, once.
func (v *vendorLab) onboardCustomers() {
	v.Helper()
	zones, ids := map[string]string{}, map[string]string{}
	for _, domain := range v.domains {
		if strings.HasPrefix(domain, "mail.") {
			v.mustRunDocCommand("add mail.customer.example --tenant acme --pool postmark", "mail.customer.example", domain)
		} else {
			v.mustRunDocCommand("add customer.example --tenant acme --pool ses", "customer.example", "support@"+domain, "ses", "postmark")
		}
		d := v.getDomain(1, domain)
		ids[domain], v.publishedRecords[domain] = d.ID, d.customerRecords()
		apex := strings.TrimPrefix(domain, "mail.") + "."
		zones[apex] = v.publishedRecords[domain] + apex + ` 300 IN TXT "v=spf1 include:mailgun.org ~all"` + "\n"
	}
	v.startManyCustomerZones(zones)
	v.startResolver()
	for _, domain := range v.domains {
		v.verifyDomain(ids[domain], "verified")
	}
	v.eventually(time.Hour, "all customers can send", func() error {
		for _, domain := range v.domains {
			if d := v.fetchMailStatus(domain); d.Mail.State != "ready" {
				return fmt.Errorf("%s: %+v", domain, d)
			}
		}
		return nil
	})
}

// connectServer connects the platform's own mail server, as docs/signing.md says.
func (v *vendorLab) connectOwnMailServer() {
	v.Helper()
	v.ownMailServer.startAgent("")
	own := customSigner{v.ownMailServer}
	v.eventually(labSettleTimeout, "a key for the mail server", func() error {
		_, err := own.Send(v.domains[0], nil)
		return err
	})
	v.mu.Lock()
	defer v.mu.Unlock()
	v.vendorByPool["own"] = own
}

// moves has all customers change the vendor.
func (v *vendorLab) moveAllDomains(from, to string) {
	v.Helper()
	start := time.Now()
	out := v.mustRunDocCommand("pool move ses postmark", "ses postmark", from+" "+to)
	took := time.Since(start)
	v.eventually(time.Hour, "a message of each customer through "+to, func() error {
		v.mu.Lock()
		defer v.mu.Unlock()
		if n := len(v.lastMessage[to]); n < len(v.domains) {
			return fmt.Errorf("%d customers have sent one", n)
		}
		return nil
	})
	fmt.Fprintf(&v.moveTable, "| %s to %s | %.0f s | %d |\n", from, to, took.Seconds(), v.countRequiredDNSEdits())
	v.Logf("authd pool move %s %s, after %s:\n%s", from, to, took.Round(time.Second), out)
}

// leaves ends the account at a vendor. Until then, receivers accept the mail that was sent there.
func (v *vendorLab) disconnectVendor(pool string) {
	v.Helper()
	v.mu.Lock()
	for domain, text := range v.lastMessage[pool] {
		server := v.dnsAddr(1)
		if !strings.HasPrefix(domain, "mail.") { // with CNAMEs, the way to the key begins in the customer's DNS
			server = resolverAddress
		}
		if err := verifyDKIMAt(server, text, domain); err != nil {
			v.Errorf("the last message of %s before authd forgets %s: %v", domain, pool, err)
		}
	}
	v.fakeServers[pool].Close()
	delete(v.vendorByPool, pool)
	delete(v.lastMessage, pool)
	delete(v.fakeServers, pool)
	v.mu.Unlock()
	v.connectedPools = slices.DeleteFunc(v.connectedPools, func(p string) bool { return p == pool })
	v.restartConnector()
	name := v.accountForPool(pool).name
	token, _ := v.findSigner(name)
	v.mustRunDocCommand("signer forget ses-eu-central-1", "ses-eu-central-1", name)
	v.mustRunDocCommand("token revoke 4be0643f1d98573b", "4be0643f1d98573b", token)
	v.connectorHost.runShell("rm /etc/authd-dns-connector/" + pool + ".token")
}

// rotates replaces the keys in a pool, because Amazon SES knows them. A day passes at once. Then each customer sends with the next key.
func (v *vendorLab) rotatePoolKeys(pool string) {
	v.Helper()
	const day = 25 * time.Hour // the next keys wait for it
	old := map[string]string{}
	for _, domain := range v.domains {
		old[domain] = v.activeKeyName(domain)
	}
	start := time.Now()
	v.mustRunDocCommand("rotate --pool postmark", "postmark", pool)
	v.clockOffset += day
	v.writeFile("clock", fmt.Sprint(int(v.clockOffset.Seconds())))
	v.eventually(time.Hour, "mail with the next keys through "+pool, func() error {
		for _, domain := range v.domains {
			selector, _, _ := strings.Cut(v.activeKeyName(domain), ".")
			v.mu.Lock()
			message := string(v.lastMessage[pool][domain])
			v.mu.Unlock()
			if v.activeKeyName(domain) == old[domain] || !strings.Contains(message, "s="+selector+";") {
				return fmt.Errorf("%s, whose key is %s, sends\n%s", domain, selector, message)
			}
		}
		return nil
	})
	v.Logf("all customers of %s sent with the next key after %s", pool, time.Since(start).Round(time.Second))
}

// signers finds a vendor in what "authd signer list" shows: the token of its connector, and whether the connector has reported.
func (v *vendorLab) findSigner(name string) (token string, reported bool) {
	v.Helper()
	var list struct {
		Items   []struct{ Name, Token string }
		Vendors []struct{ Name string }
	}
	v.mustRequest(1, "GET", "/v1/signers", nil, &list)
	for _, item := range list.Items {
		if item.Name == name {
			token = item.Token
		}
	}
	return token, slices.Contains(list.Vendors, struct{ Name string }{name})
}

// edits counts the customers who would have to change their DNS now, because authd wants other records than those that they added.
func (v *vendorLab) countRequiredDNSEdits() (n int) {
	v.Helper()
	for _, domain := range v.domains {
		d := v.getDomain(1, domain)
		// A customer may have more than authd asks for: only Postmark pools ask for the wildcard.
		required := d.customerRecords()
		isMissing := func(record string) bool { return !strings.Contains("\n"+v.publishedRecords[domain], "\n"+record) }
		if slices.ContainsFunc(slices.Collect(strings.Lines(required)), isMissing) {
			n++
			v.Errorf("%s has to change its DNS. It has\n%s\nand authd wants\n%s", domain, v.publishedRecords[domain], required)
		}
	}
	return n
}

// domainNow is what an application reads of a domain before it sends a message.
type domainMailStatus struct {
	Pool string
	Mail struct {
		State   string
		Problem any
	}
}

func (v *vendorLab) fetchMailStatus(domain string) (d domainMailStatus) {
	v.Helper()
	v.mustRequest(1, "GET", "/v1/domains/"+domain, nil, &d)
	return d
}

// sendUntil sends one message after the other. In each round, each customer sends one, in another order.
func (v *vendorLab) sendUntil(done <-chan struct{}) {
	interval := 100 * time.Millisecond
	if len(v.domains) < minDomainsForRealTiming { // each still sends every few seconds
		interval = 400 * time.Millisecond
	}
	var order []int
	for i := 0; ; i++ {
		select {
		case <-done:
			return
		case <-time.After(interval):
		}
		if i%len(v.domains) == 0 {
			order = rand.Perm(len(v.domains))
		}
		domain := v.domains[order[i%len(v.domains)]]
		pool, err := v.sendThroughVendor(i, domain)
		if v.sent[pool]++; err != nil {
			v.failed[pool]++
			v.Errorf("%s: message %d of %s through %s: %v", time.Now().Format(time.TimeOnly), i, domain, pool, err)
		}
	}
}

// send sends a message through the vendor of the domain's pool.
func (v *vendorLab) sendThroughVendor(i int, domain string) (pool string, err error) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	pool = v.fetchMailStatus(domain).Pool
	text := fmt.Sprintf("From: Shop <news@%s>\r\nTo: %s\r\nSubject: Your order %d\r\nDate: %s\r\nMessage-ID: <%d@%s>\r\n"+
		"MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\r\nThank you.\r\n", domain, recipientAddress, i, time.Now().Format(time.RFC1123Z), i, domain)
	vendor := v.vendorByPool[pool]
	if vendor == nil {
		return pool, errors.New("the platform has no such vendor")
	}
	signed, err := vendor.Send(domain, []byte(text))
	if err != nil {
		return pool, err
	}
	if v.lastMessage[pool] == nil {
		v.lastMessage[pool] = map[string][]byte{}
	}
	v.lastMessage[pool][domain] = signed
	return pool, v.verifiers.verify(signed, domain)
}

// judgeMoves says what happened in all.
func (v *vendorLab) reportMoves(took time.Duration) {
	v.Helper()
	var table strings.Builder
	sent, failed := 0, 0
	for _, pool := range slices.Sorted(maps.Keys(v.sent)) {
		fmt.Fprintf(&table, "| %s | %d | %d |\n", pool, v.sent[pool], v.failed[pool])
		sent, failed = sent+v.sent[pool], failed+v.failed[pool]
	}
	v.Logf("%d customers, %d messages, %d without an aligned signature, %d customers had to change their DNS, %s\n\n"+
		"| Move | Time | Customers who have to change their DNS |\n|---|---|---|\n%s\n| Vendor | Messages | Without an aligned signature |\n|---|---|---|\n%s",
		len(v.domains), sent, failed, v.countRequiredDNSEdits(), took.Round(time.Second), v.moveTable.String(), table.String())
}

// lookupCNAME gives the target of a CNAME record, which vendors look for.
func lookupCNAME(name string) (targets []string, err error) {
	r, err := queryDNS("udp", resolverAddress, name, dns.TypeCNAME)
	if err != nil {
		return nil, err
	}
	for _, rr := range r.Answer {
		if cname, ok := rr.(*dns.CNAME); ok {
			targets = append(targets, cname.Target)
		}
	}
	return targets, nil
}
