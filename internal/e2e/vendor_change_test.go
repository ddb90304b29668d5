package e2e_test

import (
	"cmp"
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

	"authd/api"
	"authd/internal/connector/vendortest"
	"authd/zone/zonetest"
)

// vendorsDocPath is the document that explains how to connect a mail vendor. The test runs its
// commands and uses its configuration examples.
const vendorsDocPath = "../../docs/how-to/vendors.md"

// A vendorLab is a platform with customers in both modes that sends their mail through fake mail
// vendors or through its own mail server. The fakes were written independently of the connector.
type vendorLab struct {
	*internetEnv
	domains                  []string
	publishedRecordsByDomain map[string]string // the records in each customer's DNS, by domain
	connectorHost            *mailHost
	connectorBinary          string            // path of authd-connector
	connector                *zonetest.Process // nil until the connector is first started
	resolver                 *zonetest.Process
	ownMailServer            *mailHost
	verifiers                *dkimVerifiers

	connectedKinds     []string // vendors that have an account in connector.toml
	switchResultsTable strings.Builder
	clockOffset        time.Duration // how far the nodes' clocks are ahead of real time

	mu           sync.RWMutex // guards the fields below; held while a message is sent
	vendorByKind map[string]vendortest.Vendor
	fakeServers  map[string]*httptest.Server

	sentCountByKind            map[string]int               // messages sent, by kind
	failedCountByKind          map[string]int               // messages that could not be sent or verified, by kind
	lastMessageByKindAndDomain map[string]map[string][]byte // by kind, then by domain
}

// A vendorAccount holds the signer name and the access key of an account at a mail vendor, and
// creates the fake for it.
type vendorAccount struct {
	signerName, accessKey string
	newFake               func() vendortest.Vendor
}

const (
	postmarkToken                      = "01234567-89ab-cdef-0123-456789abcdef"
	mailgunToken                       = "0123456789abcdef0123456789abcdef-01234567-89abcdef"
	sesAccessKeyID, sesSecretAccessKey = "AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
)

// minDomainsForRealTiming is the number of domains below which the test shortens delays and skips
// slow checks.
const minDomainsForRealTiming = 10

// switchTimeout bounds a wait for all domains.
func (v *vendorLab) switchTimeout() time.Duration {
	return 10*time.Minute + time.Duration(len(v.domains))*12*time.Second
}

// accountForKind returns the vendor account that docs/how-to/vendors.md uses for kind.
func (v *vendorLab) accountForKind(kind string) vendorAccount {
	return map[string]vendorAccount{
		"postmark": {"postmark", postmarkToken, func() vendortest.Vendor { return vendortest.NewPostmark(postmarkToken, lookupTXT, lookupCNAME) }},
		"mailgun":  {"mailgun-eu", mailgunToken, func() vendortest.Vendor { return vendortest.NewMailgun(mailgunToken, lookupTXT) }},
		"ses": {"ses-eu-central-1", sesAccessKeyID + "\n" + sesSecretAccessKey, func() vendortest.Vendor {
			s := vendortest.NewSES(sesAccessKeyID, sesSecretAccessKey, "eu-central-1", lookupTXT)
			if len(v.domains) < minDomainsForRealTiming {
				s.DNSCheckInterval = time.Second // instead of half a minute
			}
			return s
		}},
	}[kind]
}

// TestVendorChangeNeedsNoDNSEdits follows docs/how-to/vendors.md to move customers from Postmark to
// Amazon SES, to the platform's own mail server, to Mailgun, and back to Postmark. The customers
// publish their records once and never change them. They send mail throughout, and three verifiers
// must find each message signed by exactly its From domain.
//
//	AUTHD_VENDORS=300 go test ./internal/e2e -run VendorChangeNeedsNoDNSEdits -v -timeout 2h
func TestVendorChangeNeedsNoDNSEdits(t *testing.T) {
	requireMailServers(t)
	in := zonetest.EnterLabNow(t)
	if in == nil {
		return
	}
	count, err := strconv.Atoi(os.Getenv("AUTHD_VENDORS"))
	if err != nil {
		count = 3
	}
	v := startVendorLab(&lab{T: t, dir: in.Dir}, count)
	v.mustRunDocCommand("pool add main --transports postmark")
	v.mustRunCLI("pool", "set", "main", "--tracking-a", "192.0.2.80")
	v.connectVendor("postmark")
	v.onboardCustomers()

	start, done := time.Now(), make(chan struct{})
	var sending sync.WaitGroup
	sending.Go(func() { v.sendUntil(done) })
	var linkHosts []string
	for _, domain := range v.domains {
		linkHosts = append(linkHosts, v.fetchSender(domain).TrackingDomain)
	}
	v.connectVendor("ses")
	v.switchTransport("postmark", "ses")
	v.setTransports("ses")
	v.disconnectVendor("postmark")

	v.mustRunCLI("pool", "set", "main", "--spf", "ip4:192.0.2.0/24", "--mx", "10 mx1.p-dns.test.")
	v.connectOwnMailServer()
	v.switchTransport("ses", "smtp")
	v.keepOnlyAndWaitForNewKeys("smtp")
	v.disconnectVendor("ses")

	v.mustRunDocCommand("pool set main --add-spf include:mailgun.org")
	v.connectVendor("mailgun")
	v.switchTransport("smtp", "mailgun")
	v.keepOnlyAndWaitForNewKeys("mailgun")
	v.restartResolver() // a day has passed for the nodes, but not for the resolver's cache

	v.connectVendor("postmark")
	v.switchTransport("mailgun", "postmark")
	v.setTransports("postmark")
	v.disconnectVendor("mailgun")
	for _, host := range linkHosts {
		if r, err := queryDNS("udp", resolverAddress, host, dns.TypeA); err != nil || !strings.Contains(r.String(), "192.0.2.80") {
			t.Errorf("link host %q of the first message = %v, %v, want 192.0.2.80", host, r, err)
		}
	}
	close(done)
	sending.Wait()
	v.reportSwitches(time.Since(start))
}

// startVendorLab starts a cluster, a machine for the connector, and a machine for the platform's
// mail server and the verifiers.
func startVendorLab(l *lab, count int) *vendorLab {
	l.Helper()
	const minPrimes, maxPrimes = 10, 100 // any two primes make a key
	l.Setenv("AUTHD_LAB_PRIMES", l.writeFile("primes", generatePrimes(l, min(minPrimes+count, maxPrimes))))
	l.Setenv("AUTHD_LAB_CLOCK", l.writeFile("clock", "0"))
	v := &vendorLab{
		internetEnv: startInternetEnv(l.startAuthdDev(l.buildAuthd("lab"))), publishedRecordsByDomain: map[string]string{}, vendorByKind: map[string]vendortest.Vendor{}, fakeServers: map[string]*httptest.Server{},
		sentCountByKind: map[string]int{}, failedCountByKind: map[string]int{}, lastMessageByKindAndDomain: map[string]map[string][]byte{},
	}
	v.restartWithLabResolver()
	v.mustRequest(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_disabled": false}, nil)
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

// mustRunDocCommand runs the first authd command in docs/how-to/vendors.md that starts with prefix,
// in the connector's directory, and stops the test if it fails. The replace arguments are pairs of
// old and new strings to substitute in the command.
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
	line = strings.TrimSuffix(line, " &&") // each command of a chain runs on its own
	found := line != ""
	for i := 0; i < len(replace); i += 2 {
		found = found && strings.Contains(line, replace[i])
		line = strings.Replace(line, replace[i], replace[i+1], 1)
	}
	if !found {
		v.Fatalf("%s has no command authd %s with %q", vendorsDocPath, prefix, replace)
	}
	c := exec.Command("sh", "-ec", "authd() { "+v.binary+` "$@"; }; `+line)
	c.Dir = v.connectorHost.pathFromOutside("/etc/authd-dns-connector")
	c.Env = append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR="+v.apiURL(1), "AUTHD_TOKEN="+v.token, "AUTHD_CA_FILE="+v.caFile())
	out, err := c.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", strings.TrimSpace(line), err, out)
	}
	return string(out), err
}

// connectVendor starts a fake vendor and sets up its token, access key and section of
// connector.toml.
func (v *vendorLab) connectVendor(kind string) {
	v.Helper()
	account := v.accountForKind(kind)
	vendor := account.newFake()
	v.mu.Lock()
	v.vendorByKind[kind], v.fakeServers[kind] = vendor, httptest.NewServer(vendor)
	v.mu.Unlock()
	v.Cleanup(v.fakeServers[kind].Close)
	v.connectorHost.writeHostFile("/etc/authd-dns-connector/"+kind+".key", account.accessKey+"\n")
	scope := "signer"
	if kind == "postmark" {
		scope = "vendor:postmark"
	}
	v.mustRunDocCommand("token add --scope " + scope + " --transport " + account.signerName)
	v.connectedKinds = append(v.connectedKinds, kind)
	v.restartConnector()
	v.eventually(labSettleTimeout, "a report of the connector of "+account.signerName, func() error {
		if _, reported := v.findConnectorToken(account.signerName); !reported {
			return errors.New("the connector has not reported")
		}
		return nil
	})
	if kind == "postmark" {
		v.mustRunDocCommand("signer lift-key-limit postmark")
	}
}

// restartConnector writes connector.toml for the currently connected vendors, and restarts the
// connector.
func (v *vendorLab) restartConnector() {
	v.Helper()
	config := docExample(v.lab, vendorsDocPath, "nodes = [")
	for i := 1; i <= numLabNodes; i++ {
		config = replaceOnce(v.lab, config, fmt.Sprintf("https://192.0.2.1%d:8301", i), v.apiURL(i))
	}
	for _, kind := range v.connectedKinds {
		config += "\n" + docExample(v.lab, vendorsDocPath, fmt.Sprintf("vendor = %q", kind)) + fmt.Sprintf("endpoint = %q\n", v.fakeServers[kind].URL)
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
	if len(v.connectedKinds) == 0 {
		return
	}
	v.connectorHost.runShell("chown -R authd-dns-connector: /etc/authd-dns-connector; chmod 600 /etc/authd-dns-connector/*")
	if len(v.domains) >= minDomainsForRealTiming { // the check takes ten seconds for SES
		if out, err := v.connectorHost.commandAsAgentUser(v.connectorBinary, "check").CombinedOutput(); err != nil {
			v.Errorf("connector check with the vendors %q = %v, want success:\n%s", v.connectedKinds, err, out)
		}
	}
	v.connector = v.startProcess("connector", v.connectorHost.commandAsAgentUser(v.connectorBinary))
}

// onboardCustomers adds all domains to the pool, publishes the records that authd
// requires, and waits until every domain can send.
func (v *vendorLab) onboardCustomers() {
	v.Helper()
	zones := map[string]string{}
	ids := map[string]string{}
	for _, domain := range v.domains {
		if strings.HasPrefix(domain, "mail.") {
			v.mustRunDocCommand("add mail.customer.example --tenant acme --pool main", "mail.customer.example", domain)
		} else {
			v.mustRunDocCommand("add customer.example --tenant acme --pool main", "customer.example", "support@"+domain)
		}
		d := v.getDomain(1, domain)
		ids[domain], v.publishedRecordsByDomain[domain] = d.ID, d.customerRecords()
		apex := strings.TrimPrefix(domain, "mail.") + "."
		zones[apex] = v.publishedRecordsByDomain[domain] + apex + ` 300 IN TXT "v=spf1 include:mailgun.org ~all"` + "\n"
	}
	v.startManyCustomerZones(zones)
	v.resolver = v.startResolver()
	for _, domain := range v.domains {
		v.verifyDomain(ids[domain], api.DomainVerified)
	}
	v.skipExternalKeyCacheWait()
	v.eventually(v.switchTimeout(), "all customers can send", func() error {
		for _, domain := range v.domains {
			if d := v.fetchSender(domain); d.Action != "send" {
				return fmt.Errorf("status of %s = %+v, want ready", domain, d)
			}
		}
		return nil
	})
}

// connectOwnMailServer connects the platform's own mail server, as docs/how-to/signing.md
// describes.
func (v *vendorLab) connectOwnMailServer() {
	v.Helper()
	v.ownMailServer.startAgent("")
	own := ownMailServerVendor{v.ownMailServer}
	v.eventually(labSettleTimeout, "a key for the mail server", func() error {
		_, err := own.Send(v.domains[0], nil)
		return err
	})
	v.mu.Lock()
	defer v.mu.Unlock()
	v.vendorByKind["smtp"] = own
}

// setTransports makes the accounts at the given vendors the transports of the pool.
func (v *vendorLab) setTransports(vendors ...string) {
	v.Helper()
	var names []string
	for _, vendor := range vendors {
		names = append(names, cmp.Or(v.accountForKind(vendor).signerName, vendor))
	}
	v.mustRunDocCommand("pool set main --transports ses-eu-central-1,postmark", "ses-eu-central-1,postmark", strings.Join(names, ","))
}

// switchTransport puts a new transport first, and waits until each domain has sent mail through it.
func (v *vendorLab) switchTransport(from, to string) {
	v.Helper()
	start := time.Now()
	v.setTransports(to, from)
	if to == "postmark" {
		v.skipExternalKeyCacheWait()
	}
	v.eventually(v.switchTimeout(), "a message of each customer through "+to, func() error {
		v.mu.Lock()
		defer v.mu.Unlock()
		if n := len(v.lastMessageByKindAndDomain[to]); n < len(v.domains) {
			return fmt.Errorf("%d domains have sent a message, want %d", n, len(v.domains))
		}
		return nil
	})
	fmt.Fprintf(&v.switchResultsTable, "| %s to %s | %.0f s | %d |\n", from, to, time.Since(start).Seconds(), v.countRequiredDNSEdits())
}

// disconnectVendor removes the vendor account of kind. It first checks that the last messages sent
// through it still verify.
func (v *vendorLab) disconnectVendor(kind string) {
	v.Helper()
	v.mu.Lock()
	for domain, text := range v.lastMessageByKindAndDomain[kind] {
		server := v.dnsAddr(1)
		if !strings.HasPrefix(domain, "mail.") { // in CNAME mode, the lookup starts in the customer's zone
			server = resolverAddress
		}
		if err := verifyDKIMAt(server, text, domain); err != nil {
			v.Errorf("verifying the last message of %s before disconnecting %s: %v", domain, kind, err)
		}
	}
	v.fakeServers[kind].Close()
	delete(v.vendorByKind, kind)
	delete(v.lastMessageByKindAndDomain, kind)
	delete(v.fakeServers, kind)
	v.mu.Unlock()
	v.connectedKinds = slices.DeleteFunc(v.connectedKinds, func(p string) bool { return p == kind })
	v.restartConnector()
	name := v.accountForKind(kind).signerName
	token, _ := v.findConnectorToken(name)
	v.mustRunDocCommand("signer delete ses-eu-central-1", "ses-eu-central-1", name)
	v.mustRunDocCommand("token revoke 4be0643f1d98573b", "4be0643f1d98573b", token)
	v.connectorHost.runShell("rm /etc/authd-dns-connector/" + kind + ".token")
}

// keepOnlyAndWaitForNewKeys removes the other transports, which know the current keys. It advances
// the clock past the planned rotation, and waits until every domain sends with a new key.
func (v *vendorLab) keepOnlyAndWaitForNewKeys(kind string) {
	v.Helper()
	// In CNAME mode, a standby is ready 65 minutes after its confirmation, and signs a day later.
	const rotationDelay = 26 * time.Hour
	old := map[string]string{}
	for _, domain := range v.domains {
		old[domain] = v.waitActiveKeyRecordName(domain)
		v.waitForConfirmedStandby(domain)
	}
	start := time.Now()
	v.setTransports(kind)
	v.restartResolver() // its cache does not follow the nodes' clock
	v.clockOffset += rotationDelay
	v.writeFile("clock", fmt.Sprint(int(v.clockOffset.Seconds())))
	v.eventually(v.switchTimeout(), "mail with the next keys through "+kind, func() error {
		for _, domain := range v.domains {
			selector, _, _ := strings.Cut(v.waitActiveKeyRecordName(domain), ".")
			v.mu.Lock()
			message := string(v.lastMessageByKindAndDomain[kind][domain])
			v.mu.Unlock()
			if v.waitActiveKeyRecordName(domain) == old[domain] || !strings.Contains(message, "s="+selector+";") {
				return fmt.Errorf("%s has the active selector %s, want a new one that signs this message:\n%s", domain, selector, message)
			}
		}
		return nil
	})
	v.Logf("all customers of %s sent with the next key after %s", kind, time.Since(start).Round(time.Second))
}

// findConnectorToken returns the token of the named vendor's connector from the signer list, and
// whether that connector has reported.
func (v *vendorLab) findConnectorToken(name string) (token string, reported bool) {
	v.Helper()
	var list struct {
		Items   []api.Signer
		Vendors []struct{ Name string }
	}
	v.mustRequest(1, "GET", "/v1/signers", nil, &list)
	for _, item := range list.Items {
		if item.Name == name {
			token = item.TokenID
		}
	}
	return token, slices.Contains(list.Vendors, struct{ Name string }{name})
}

// countRequiredDNSEdits returns the number of domains for which authd now requires a record that
// the customer has not published. It reports each as a test error.
func (v *vendorLab) countRequiredDNSEdits() (n int) {
	v.Helper()
	for _, domain := range v.domains {
		d := v.getDomain(1, domain)
		required := d.customerRecords()
		isMissing := func(record string) bool {
			return !strings.Contains("\n"+v.publishedRecordsByDomain[domain], "\n"+record)
		}
		if slices.ContainsFunc(slices.Collect(strings.Lines(required)), isMissing) {
			n++
			v.Errorf("%s needs a DNS change, want none; published:\n%s\nrequired:\n%s", domain, v.publishedRecordsByDomain[domain], required)
		}
	}
	return n
}

// A senderAnswer holds the fields that an application reads before it sends a message.
type senderAnswer struct {
	Action         string
	Transports     []struct{ Name string }
	TrackingDomain string `json:"tracking_domain"`
	Problem        api.Diagnosis
}

func (v *vendorLab) fetchSender(domain string) (s senderAnswer) {
	v.Helper()
	v.mustRequest(1, "GET", "/v1/tenants/acme/senders/news@"+domain, nil, &s)
	return s
}

// sendUntil sends messages until done is closed. In each round, every domain sends one, in random
// order.
func (v *vendorLab) sendUntil(done <-chan struct{}) {
	interval := 100 * time.Millisecond
	if len(v.domains) < minDomainsForRealTiming { // each domain still sends every few seconds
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
		kind, err := v.sendThroughVendor(i, domain)
		v.sentCountByKind[kind]++
		if err != nil {
			v.failedCountByKind[kind]++
			v.Errorf("%s: message %d of %s through %s: %v", time.Now().Format(time.TimeOnly), i, domain, kind, err)
		}
	}
}

// sendThroughVendor sends message number i through the first transport that authd names, and
// verifies its signature.
func (v *vendorLab) sendThroughVendor(i int, domain string) (kind string, err error) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	answer := v.fetchSender(domain)
	if answer.Action != "send" {
		return "", fmt.Errorf("answer = %+v, want send", answer)
	}
	kind, _, _ = strings.Cut(answer.Transports[0].Name, "-")
	text := fmt.Sprintf("From: Shop <news@%s>\r\nTo: %s\r\nSubject: Your order %d\r\nDate: %s\r\nMessage-ID: <%d@%s>\r\n"+
		"MIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\r\nThank you.\r\n", domain, recipientAddress, i, time.Now().Format(time.RFC1123Z), i, domain)
	vendor := v.vendorByKind[kind]
	if vendor == nil {
		return kind, errors.New("no vendor is connected for the transport")
	}
	signed, err := vendor.Send(domain, []byte(text))
	if err != nil {
		return kind, err
	}
	if v.lastMessageByKindAndDomain[kind] == nil {
		v.lastMessageByKindAndDomain[kind] = map[string][]byte{}
	}
	v.lastMessageByKindAndDomain[kind][domain] = signed
	return kind, v.verifiers.verify(signed, domain)
}

// reportSwitches checks once more that no DNS change is required, and logs the statistics.
func (v *vendorLab) reportSwitches(took time.Duration) {
	v.Helper()
	var table strings.Builder
	sent, failed := 0, 0
	for _, kind := range slices.Sorted(maps.Keys(v.sentCountByKind)) {
		fmt.Fprintf(&table, "| %s | %d | %d |\n", kind, v.sentCountByKind[kind], v.failedCountByKind[kind])
		sent = sent + v.sentCountByKind[kind]
		failed = failed + v.failedCountByKind[kind]
	}
	v.Logf("%d customers, %d messages, %d without an aligned signature, %d customers had to change their DNS, %s\n\n"+
		"| Move | Time | Customers who have to change their DNS |\n|---|---|---|\n%s\n| Vendor | Messages | Without an aligned signature |\n|---|---|---|\n%s",
		len(v.domains), sent, failed, v.countRequiredDNSEdits(), took.Round(time.Second), v.switchResultsTable.String(), table.String())
}

// lookupCNAME returns the CNAME targets of name, from the lab's resolver.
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
