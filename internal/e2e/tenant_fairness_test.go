package e2e

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"authd/api"
)

// A fairnessFixture is a node together with the resources that its tenants share: a DNS provider, a
// mail server, and the mailbox for DMARC reports.
type fairnessFixture struct {
	*singleNode
	dnsProvider      *fakeDNSProvider
	admin            *api.Client
	browser          *http.Client
	appToken         string
	dmarcMailboxAddr string
	workDir          string // files of the agent
}

// TestAbusiveTenantsDoNotDelayCustomer has 200 free accounts exhaust every scarce resource. A
// customer with a verified domain runs the same workload before and during the attack, and may be
// slowed at most twofold. The test takes minutes, because a DNS provider gets only ten queries per
// second.
//
//	AUTHD_STRANGERS=1h go test ./internal/e2e -run AbusiveTenants -v -timeout 2h
func TestAbusiveTenantsDoNotDelayCustomer(t *testing.T) {
	attackDuration, err := time.ParseDuration(os.Getenv("AUTHD_STRANGERS"))
	if err != nil {
		t.Skip("takes minutes; set AUTHD_STRANGERS to the duration of the attack, such as 1h")
	}
	const accounts = 200
	baselineDuration := attackDuration / 12
	f := startFairnessFixture(t)
	c := f.addVerifiedCustomer()
	f.setDNSVerification(true)
	before := c.runWorkload(baselineDuration)
	f.setDNSVerification(false)
	attackers := f.addAttackers(accounts)
	f.setDNSVerification(true)
	stopAttack := startAttack(attackers)
	during := c.runWorkload(attackDuration)
	t.Logf("requests of %d attackers, by operation and status: %v", accounts, stopAttack())
	var totals [2]time.Duration
	for _, op := range c.opOrder {
		baseline := median(before[op])
		attacked := median(during[op])
		totals[0], totals[1] = totals[0]+baseline, totals[1]+attacked
		t.Logf("%-45s %8s, then %8s: %.1f times as long (%d and %d times; the longest %s, then %s)",
			op, baseline.Round(time.Millisecond), attacked.Round(time.Millisecond),
			float64(attacked)/float64(baseline), len(before[op]), len(during[op]),
			slices.Max(before[op]).Round(time.Millisecond), slices.Max(during[op]).Round(time.Millisecond))
	}
	t.Logf("all together: %s, then %s: %.2f times as long",
		totals[0].Round(time.Millisecond), totals[1].Round(time.Millisecond), float64(totals[1])/float64(totals[0]))
	const noise = 2 * time.Second // other tests share the processors
	if totals[1] > 2*totals[0]+noise {
		t.Errorf("the customer's workload took %s during the attack, want at most twice %s plus %s",
			totals[1], totals[0], noise)
	}
}

func median(list []time.Duration) time.Duration {
	list = slices.Sorted(slices.Values(list))
	return list[len(list)/2]
}

func startFairnessFixture(t *testing.T) *fairnessFixture {
	t.Helper()
	binary := filepath.Join(t.TempDir(), "authd")
	t.Setenv("GOFLAGS", os.Getenv("GOFLAGS")+" -buildvcs=false -tags=lab") // an hour needs thousands of keys
	t.Setenv("AUTHD_LAB_SIGNING", "1")
	if out, err := exec.Command("go", "build", "-ldflags=-w", "-o",
		binary, "../../cmd/authd").CombinedOutput(); err != nil {
		t.Fatalf("building authd: %v\n%s", err, out)
	}
	providerPort, mailPort, err := testPorts.allocate()
	if err != nil {
		t.Fatal(err)
	}
	f := &fairnessFixture{
		dnsProvider:      startFakeDNSProvider(t, providerPort),
		dmarcMailboxAddr: loopbackAddr(mailPort),
		workDir:          t.TempDir(),
	}
	f.singleNode = startSingleNode(t, binary, "", func(*singleNode) string {
		return fmt.Sprintf("\n[dns_checks]\nresolvers = [%q]\nnameserver_port = %d\nallowed_private_networks = [\"127.0.0.0/8\"]\ndnssec_test_name = \"signed.example\"\n[dmarc_reports]\nlisten = [%q]\n", loopbackAddr(providerPort), providerPort, f.dmarcMailboxAddr)
	})
	ca, err := os.ReadFile(filepath.Join(f.dir, "ca.pem"))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	f.browser = &http.Client{
		Timeout:       scriptTimeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport:     &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, MaxIdleConnsPerHost: 200},
	}
	t.Cleanup(f.browser.CloseIdleConnections)
	f.admin = f.clientWithToken(f.token)
	created, err := f.admin.AddToken(t.Context(), api.AddTokenRequest{Role: "app"})
	if err != nil {
		t.Fatal(err)
	}
	f.appToken = string(created.Secret)

	f.mustRunCLI("nameserver", "add", "ns1", "192.0.2.53", "--force")
	f.mustRunCLI("zone", "add", "p-dns.test")
	f.mustRunCLI("pool", "add", "default", "--spf", "ip4:192.0.2.0/24")
	f.mustRunCLI("settings", "set", "--dmarc-report-host", "reports.p-dns.test")
	f.startAgent()
	return f
}

// setDNSVerification turns checks of customers' DNS on or off. While they are off, every domain
// counts as verified.
func (f *fairnessFixture) setDNSVerification(on bool) {
	f.Helper()
	_, err := f.admin.UpdateSettings(f.Context(),
		api.SettingsChange{VerificationDisabled: new(!on), BrandLabel: new("mailer")})
	if err != nil {
		f.Fatal(err)
	}
}

// clientWithToken returns an API client that uses token and waits for changes to propagate.
func (f *fairnessFixture) clientWithToken(token string) *api.Client {
	f.Helper()
	ca, err := os.ReadFile(filepath.Join(f.dir, "ca.pem"))
	if err != nil {
		f.Fatal(err)
	}
	c, err := api.NewClient(api.ClientConfig{
		NodeAddresses:      []string{"https://" + loopbackAddr(f.apiPort)},
		Token:              token,
		RootCAsPEM:         ca,
		WaitForPropagation: true,
	})
	if err != nil {
		f.Fatal(err)
	}
	f.Cleanup(c.Close)
	return c
}

// startAgent starts an agent for a simulated mail server that loads its key table on each reload.
func (f *fairnessFixture) startAgent() {
	f.Helper()
	write := func(name, text string, mode os.FileMode) {
		f.Helper()
		if err := os.WriteFile(filepath.Join(f.workDir, name), []byte(text), mode); err != nil {
			f.Fatal(err)
		}
	}
	write("reload", "#!/bin/sh\necho >>"+f.workDir+"/reloads\ncp "+f.workDir+"/files/KeyTable "+
		f.workDir+"/loaded.new && mv "+f.workDir+"/loaded.new "+f.workDir+"/loaded\n", 0o700)
	head := fmt.Sprintf("nodes = [\"https://%s\"]\nca_file = %q\n",
		loopbackAddr(f.apiPort), filepath.Join(f.dir, "ca.pem"))
	write("agent.toml", head+fmt.Sprintf(`token_file = "token"
[[output]]
format = "opendkim"
dir = "files"
reload_command = [%q]
`, filepath.Join(f.workDir, "reload")), 0o600)
	f.mustRunCLI("token", "add", "--role", "signer", "--tracked", "--enforces-from",
		"--pools", "default", "--save", filepath.Join(f.workDir, "token"))
	f.startProcess("agent", exec.Command(f.binary, "agent", "run", "--config", filepath.Join(f.workDir, "agent.toml")))
}

// startProcess starts a program that is stopped when the test ends. If the test fails, the end of
// its output is logged.
func (f *fairnessFixture) startProcess(name string, c *exec.Cmd) {
	f.Helper()
	log, err := os.Create(filepath.Join(f.workDir, name+".log"))
	if err != nil {
		f.Fatal(err)
	}
	defer log.Close()
	c.Stdout = log
	c.Stderr = log
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := c.Start(); err != nil {
		f.Fatal(err)
	}
	f.Cleanup(func() {
		_ = c.Process.Signal(syscall.SIGTERM) // fails if the process has already exited
		_ = c.Wait()
		if text, err := os.ReadFile(log.Name()); f.Failed() && err == nil {
			f.Logf("%s: …%s", name, text[max(0, len(text)-5000):])
		}
	})
}

func (f *fairnessFixture) retryUntilOK(op string, fn func() error) {
	f.Helper()
	var err error
	start, logged := time.Now(), false
	for time.Since(start) < 10*scriptTimeout {
		if err = fn(); err == nil {
			return
		}
		if !logged && time.Since(start) > 10*time.Second {
			f.Logf("%s is slow: %v", op, err)
			logged = true
		}
		time.Sleep(scriptPollInterval)
	}
	f.Fatalf("timed out waiting for %s: %v", op, err)
}

// addTenantWithDomain adds a tenant with one domain, and publishes the domain's records.
// Verification must be off.
func (f *fairnessFixture) addTenantWithDomain(tenant, domain string) {
	f.Helper()
	ctx := f.Context()
	if _, err := f.admin.AddTenant(ctx, api.AddTenantRequest{ID: tenant}); err != nil {
		f.Fatal(err)
	}
	var d api.AddDomainResult
	f.retryUntilOK(domain, func() (err error) {
		// On a busy machine, the node may have no spare key yet.
		d, err = f.admin.AddDomain(ctx, api.NewDomain{Tenant: tenant, FromAddress: domain, Mode: api.ModeCNAME})
		return err
	})
	f.dnsProvider.addRequiredRecords(f.T, &d.Domain)
	if d.State != api.DomainVerified {
		f.Fatalf("%s is %s, want verified while verification is off", domain, d.State)
	}
}

// waitVerified requests DNS checks of domain until it is verified.
func (f *fairnessFixture) waitVerified(client *api.Client, domain string) {
	f.Helper()
	f.retryUntilOK(domain+" verified", func() error {
		v, err := client.VerifyDomain(f.Context(), domain)
		if err == nil && v.State != api.DomainVerified {
			err = fmt.Errorf("%s: %+v", v.State, v.Problems)
		}
		return err
	})
}

// A verifiedCustomer is a legitimate tenant with a verified domain, whose operations are timed.
type verifiedCustomer struct {
	*fairnessFixture
	client          *api.Client
	setupLinkSecret string
	round           int
	latenciesByOp   map[string][]time.Duration
	opOrder         []string
}

func (f *fairnessFixture) addVerifiedCustomer() *verifiedCustomer {
	f.Helper()
	f.addTenantWithDomain("globex", "globex.example")
	c := &verifiedCustomer{fairnessFixture: f, client: f.clientWithToken(f.appToken)}
	d, err := f.admin.AddDomain(f.Context(),
		api.NewDomain{Tenant: "globex", FromAddress: "send.globex.example", Mode: api.ModeDelegated})
	if err != nil {
		f.Fatal(err)
	}
	f.dnsProvider.addRequiredRecords(f.T, &d.Domain)
	link, err := f.admin.AddSetupLink(f.Context(), "globex.example", api.AddSetupLinkRequest{})
	if err != nil {
		f.Fatal(err)
	}
	c.setupLinkSecret = string(link.Secret)
	return c
}

// runWorkload repeats all operations for the given duration, at least once, and returns the
// latencies of each operation. Each round uses a new registered domain.
func (c *verifiedCustomer) runWorkload(duration time.Duration) map[string][]time.Duration {
	c.Helper()
	c.latenciesByOp = map[string][]time.Duration{}
	for deadline := time.Now().Add(duration); time.Now().Before(deadline) || len(c.latenciesByOp) == 0; {
		c.round++
		c.changeRecord()
		c.addDomainForMailServer()
		c.timePagesAndDMARCMailbox()
	}
	return c.latenciesByOp
}

// measure calls fn and records its latency under op.
func (c *verifiedCustomer) measure(op string, fn func()) {
	start := time.Now()
	fn()
	c.latenciesByOp[op] = append(c.latenciesByOp[op], time.Since(start))
	if !slices.Contains(c.opOrder, op) {
		c.opOrder = append(c.opOrder, op)
	}
}

func (c *verifiedCustomer) changeRecord() {
	c.Helper()
	c.measure("a changed record is in DNS", func() {
		c.retryUntilOK("a record", func() error {
			_, err := c.admin.UpdateRecord(c.Context(), "send.globex.example", api.RecordChange{
				Name:   "www",
				Type:   "TXT",
				TTL:    300,
				Values: []string{fmt.Sprintf("%q", fmt.Sprint(c.round))},
			})
			return err
		})
	})
}

// waitKeyDeployed waits until domain has an active key for whose selector isDeployed returns true.
func (c *verifiedCustomer) waitKeyDeployed(domain string, isDeployed func(selector string) bool) {
	c.Helper()
	c.retryUntilOK("a key of "+domain, func() error {
		d, err := c.client.GetDomain(c.Context(), domain)
		if err == nil && !slices.ContainsFunc(d.Keys, func(k api.Key) bool {
			return k.Stage == api.KeyActive &&
				isDeployed(k.Selector)
		}) {
			err = fmt.Errorf("keys = %+v, want a deployed active key", d.Keys)
		}
		return err
	})
}

func (c *verifiedCustomer) addDomainForMailServer() {
	c.Helper()
	name := fmt.Sprintf("news.globex%d.example", c.round)
	var d api.AddDomainResult
	c.measure("a new domain is added", func() {
		c.retryUntilOK(name, func() (err error) {
			d, err = c.client.AddDomain(c.Context(),
				api.NewDomain{Tenant: "globex", FromAddress: name, Mode: api.ModeCNAME})
			return err
		})
	})
	c.dnsProvider.addRequiredRecords(c.T, &d.Domain)
	c.measure("its records are found", func() { c.waitVerified(c.client, name) })
	loaded := func(selector string) bool {
		text, _ := os.ReadFile(filepath.Join(c.workDir, "loaded"))
		return strings.Contains(string(text), name+":"+selector+":")
	}
	c.measure("its key is at the mail server", func() { c.waitKeyDeployed(name, loaded) })
}

// timePagesAndDMARCMailbox times a console login, a visit to the setup page, and an SMTP session
// with the report mailbox.
func (c *verifiedCustomer) timePagesAndDMARCMailbox() {
	c.Helper()
	page := func(op string, want int, get func() (*http.Response, error)) {
		c.measure(op, func() {
			c.retryUntilOK(op, func() error {
				reply, err := get()
				if err != nil {
					return err
				}
				defer reply.Body.Close()
				if _, err := io.Copy(io.Discard, reply.Body); err != nil || reply.StatusCode != want {
					return fmt.Errorf("status %s, want %d (read error: %w)", reply.Status, want, err)
				}
				return nil
			})
		})
	}
	page("staff log in", http.StatusSeeOther, func() (*http.Response, error) {
		return c.browser.PostForm(c.consoleURL()+"/login", url.Values{"token": {c.token}})
	})
	page("the setup page opens", http.StatusOK, func() (*http.Response, error) {
		return c.browser.Get(c.consoleURL() + "/s/" + c.setupLinkSecret)
	})
	c.measure("the mailbox accepts mail", func() {
		c.retryUntilOK("the mailbox", func() error {
			return probeDMARCMailbox(c.Context(), c.dmarcMailboxAddr, "127.200.0.1")
		})
	})
}

// probeDMARCMailbox starts an SMTP transaction from the IP address from, and disconnects after RCPT
// TO.
func probeDMARCMailbox(ctx context.Context, mailbox, from string) error {
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).DialContext(ctx, "tcp", mailbox)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(10 * time.Second))
	in := bufio.NewReader(conn)
	for _, command := range []string{"", "HELO receiver.example",
		"MAIL FROM:<>", "RCPT TO:<dmarc@reports.p-dns.test>"} {
		if command != "" {
			fmt.Fprint(conn, command+"\r\n")
		}
		if line, err := in.ReadString('\n'); err != nil || line[0] != '2' {
			return fmt.Errorf("reply to %q = %q, %w, want 2xx", command, line, err)
		}
	}
	return nil
}

// addAttackers creates free accounts, each with a subdomain of the same registered domain.
func (f *fairnessFixture) addAttackers(accounts int) (list []*attacker) {
	f.Helper()
	for i := range accounts {
		a := &attacker{
			fairnessFixture: f,
			index:           i,
			tenant:          fmt.Sprintf("evil-%d", i),
			domain:          fmt.Sprintf("n%d.evil.example", i),
		}
		f.addTenantWithDomain(a.tenant, a.domain)
		link, err := f.admin.AddSetupLink(f.Context(), a.domain, api.AddSetupLinkRequest{})
		if err != nil {
			f.Fatal(err)
		}
		a.setupLinkSecret = string(link.Secret)
		list = append(list, a)
	}
	return list
}

// startAttack runs all attackers in the background. The returned function stops them and returns
// the number of requests by operation and HTTP status.
func startAttack(list []*attacker) (stopAttack func() map[string]int) {
	const interval = 300 * time.Millisecond
	var stop atomic.Bool
	var wg sync.WaitGroup
	var mu sync.Mutex
	counts := map[string]int{}
	for _, a := range list {
		wg.Go(func() {
			defer a.closeIdleConns()
			for n := a.index; !stop.Load(); n++ {
				op, status := a.attackOnce(n)
				mu.Lock()
				counts[fmt.Sprintf("%s %d", op, status)]++
				mu.Unlock()
				time.Sleep(interval)
			}
		})
	}
	return func() map[string]int {
		stop.Store(true)
		wg.Wait()
		return counts
	}
}

// An attacker is a free account that tries to exhaust shared resources, through the application and
// its setup link.
type attacker struct {
	*fairnessFixture
	index                           int
	tenant, domain, setupLinkSecret string
	idleConns                       []net.Conn
}

// attackOnce performs operation n of a cycle through all scarce resources. It returns the
// operation's name and the HTTP status, or 0 if there was no response.
func (a *attacker) attackOnce(n int) (op string, status int) {
	domainPath := "/v1/domains/" + a.domain
	switch n % 10 {
	case 0:
		return "rotation", a.requestStatus("POST", domainPath+"/rotate", "")
	case 1: // changes the mail server's tables
		return "change", a.requestStatus("PATCH", domainPath,
			fmt.Sprintf(`{"signing_scope": %q}`, []string{a.domain, "evil.example"}[n/10%2]))
	case 2:
		return "claim", a.requestStatus("POST", "/v1/domains",
			fmt.Sprintf(`{"tenant": %q, "from": "c%d-%d.free.example", "mode": "cname"}`, a.tenant, a.index, n))
	case 3:
		return "list", a.requestStatus("GET", "/v1/domains?limit=1000&tenant="+a.tenant, "")
	case 4:
		return "log-in", drainAndGetStatus(a.browser.PostForm(a.consoleURL()+"/login",
			url.Values{"token": {"authd_wrong"}}))
	case 5:
		return "set-up page", drainAndGetStatus(a.browser.Get(a.consoleURL() + "/s/" + a.setupLinkSecret))
	case 7:
		return "DNS check", a.requestStatus("POST", domainPath+"/verify", "")
	case 8:
		return "DNS check of a claim", a.requestStatus("POST",
			fmt.Sprintf("/v1/domains/c%d-%d.free.example/verify", a.index, n-6), "")
	case 9:
		return "check on a set-up page", drainAndGetStatus(a.browser.PostForm(a.consoleURL()+
			"/s/"+a.setupLinkSecret+"/check", nil))
	}
	a.openIdleConns()
	return "idle connections", 0
}

// openIdleConns opens connections to the mailbox, the API and the pages, and leaves them idle.
func (a *attacker) openIdleConns() {
	const maxIdle = 12
	dialer := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, byte(1+a.index%100), byte(a.index/100), 1)}}
	for _, addr := range []string{a.dmarcMailboxAddr, a.dmarcMailboxAddr,
		loopbackAddr(a.apiPort), loopbackAddr(a.apiPort + webPagesPortOffset)} {
		if conn, err := dialer.DialContext(a.Context(), "tcp", addr); err == nil {
			a.idleConns = append(a.idleConns, conn)
		}
	}
	if len(a.idleConns) > maxIdle {
		for _, conn := range a.idleConns[:4] {
			conn.Close()
		}
		a.idleConns = a.idleConns[4:]
	}
}

func (a *attacker) closeIdleConns() {
	for _, conn := range a.idleConns {
		conn.Close()
	}
}

func (a *attacker) requestStatus(method, path, body string) int {
	r, err := http.NewRequestWithContext(a.Context(), method,
		"https://"+loopbackAddr(a.apiPort)+path, strings.NewReader(body))
	if err != nil {
		return 0
	}
	r.Header.Set("Authorization", "Bearer "+a.appToken)
	r.Header.Set("Content-Type", "application/json")
	return drainAndGetStatus(a.browser.Do(r))
}

// drainAndGetStatus reads and closes the body of a response and returns its status code. It returns
// 0 if err is not nil.
func drainAndGetStatus(reply *http.Response, err error) int {
	if err != nil {
		return 0
	}
	defer reply.Body.Close()
	io.Copy(io.Discard, reply.Body)
	return reply.StatusCode
}
