package cluster

import (
	"crypto"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/web/webui/webuitest"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

const (
	customer             = "shop.example"
	parentIP, customerIP = "192.0.2.11", "192.0.2.21"

	delegation = "p-dns NS ns1.p-dns\np-dns NS ns2.p-dns\nns1.p-dns A 192.0.2.31\nns2.p-dns A 192.0.2.32\n"
)

func nodeIP(i int) string { return fmt.Sprint("192.0.2.3", i) }

// A platform is the subject of [checkDays]: three nodes with production settings, of which the
// first two are the name servers, and one customer. The test itself acts as the mail server.
type platform struct {
	*testbed.Cluster
	servers    map[string]*testnet.Process // the other parties' name servers, by IP address
	records    string                      // those that the customer was asked to add
	bounceHost string
	browser    *http.Client

	mailServer         testbed.Cluster // a client with its token
	isMailServerSilent bool
	cursor             string // in the change feed
	keys, stolenKeys   []api.SigningKey
	emergency          api.Rotation // the latest
}

func startPlatform(l *testnet.Lab) *platform {
	l.Setenv("AUTHD_LAB_SIGNING", "1")
	l.Setenv("AUTHD_LAB_SKIP_INTERVALS", "1")
	l.Setenv("AUTHD_LAB_CLOCK", l.WriteFile("clock", "0"))
	p := &platform{Cluster: testbed.StartCluster(l, testbed.Build(l, "lab")), servers: map[string]*testnet.Process{}}
	p.startDNS()
	p.RestartWithResolver()
	for i := 1; i <= testbed.NumNodes; i++ {
		p.moveNode(i)
	}
	for i := 1; i <= 2; i++ {
		settings := api.NameServerSettings{Addresses: []string{nodeIP(i)}}
		p.Request(1, "PATCH", fmt.Sprintf("/v1/nameservers/ns%d?force=true", i), settings, nil)
	}
	p.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	p.AddPoolsAndTenant("default")

	var token struct{ Secret string }
	p.Request(1, "POST", "/v1/tokens", api.AddTokenRequest{Role: "signer", EnforcesFrom: true}, &token)
	p.mailServer = *p.Cluster
	p.mailServer.Token = token.Secret

	d := p.AddDomain(customer, "cname")
	p.records = testbed.CustomerRecords(d)
	p.bounceHost = find(`^\S*bounce\S*`, p.records)
	p.serveCustomer(p.records)
	p.VerifyDomain(d.ID, api.DomainVerified)
	p.settle()
	if len(p.fetchKeys("unlisted."+customer)) > 0 {
		p.Fatal("a name that is not listed has a key")
	}
	return p
}

// moveNode gives node i its own address, for DNS and for its peers, and ends its demo mode.
func (p *platform) moveNode(i int) {
	p.Nodes[i].SignalAndWait(syscall.SIGTERM)
	p.Run("sed", "-i", "-e", `s/^enabled = true/enabled = false/`,
		"-e", `/^\[dns\]/{n;s/\[/["`+nodeIP(i)+`:53", /}`,
		"-e", `/^\[peer\]/{n;s/127.0.0.1/`+nodeIP(i)+`/}`,
		filepath.Join(p.DataDir, fmt.Sprintf("node-%d.toml", i)))
	p.StartNode(i)
	p.skipUntil(0, statusView, nodeIP(i)+`:\d+ +\w+ +yes +yes`)
	p.WaitForReplication(1, 2, 3)
}

// startDNS starts the other parties' name servers, and a resolver without a cache. The root is
// signed, because authd warns of a resolver that validates nothing.
func (p *platform) startDNS() {
	key := &dns.DNSKEY{
		Hdr:       dns.RR_Header{Name: ".", Rrtype: dns.TypeDNSKEY, Class: dns.ClassINET, Ttl: 3600},
		Flags:     dns.ZONE | dns.SEP,
		Protocol:  3,
		Algorithm: dns.ECDSAP256SHA256,
	}
	private, err := key.Generate(256)
	if err != nil {
		p.Fatal(err)
	}
	root := testbed.RootZone + key.String() + "\n"
	for _, text := range []string{testbed.SOA, "@ NS a.root.example.", key.String()} {
		rr, err := dns.NewRR(text)
		if err != nil {
			p.Fatal(err)
		}
		signature := &dns.RRSIG{
			Hdr:        dns.RR_Header{Ttl: 3600},
			Algorithm:  key.Algorithm,
			KeyTag:     key.KeyTag(),
			SignerName: ".",
			Inception:  uint32(time.Now().Add(-time.Hour).Unix()),
			Expiration: uint32(time.Now().Add(24 * time.Hour).Unix()),
		}
		if err := signature.Sign(private.(crypto.Signer), []dns.RR{rr}); err != nil {
			p.Fatal(err)
		}
		root += signature.String() + "\n"
	}
	p.serve("192.0.2.10", ".", root)
	p.serve("192.0.2.12", "example.",
		"@ NS a.nic\na.nic A 192.0.2.12\na.root A 192.0.2.10\nshop NS ns.shop\nns.shop A "+customerIP+"\n")
	p.serveParent(delegation)
	p.serveCustomer("")
	testbed.StartResolver(p.Lab, "do-ip6: no", "cache-max-ttl: 0", "cache-max-negative-ttl: 0", "infra-host-ttl: 1",
		`module-config: "validator iterator"`, `trust-anchor: "`+key.String()+`"`,
		"domain-insecure: test", "domain-insecure: example")
}

func (p *platform) serveParent(records string) {
	p.serve(parentIP, "test.", "@ NS a.nic\na.nic A "+parentIP+"\n"+records)
}

func (p *platform) serveCustomer(records string) {
	const own = "@ NS ns\n@ MX 10 ns\n_dmarc TXT \"v=DMARC1; p=reject\"\nns A " + customerIP + "\n"
	p.serve(customerIP, customer+".", own+records)
}

// serve replaces the name server at ip with one that has the given zone.
func (p *platform) serve(ip, apex, records string) {
	p.stopServer(ip)
	p.servers[ip] = testbed.StartNameServer(p.Lab, ip, ip+":53", map[string]string{apex: testbed.SOA + records})
}

func (p *platform) stopServer(ip string) {
	if server := p.servers[ip]; server != nil {
		server.SignalAndWait(syscall.SIGTERM)
		delete(p.servers, ip)
	}
}

// settle skips time until the domain has no problem, and its next key can sign at once.
func (p *platform) settle() {
	p.skipUntil(30*time.Minute, domainShow, `(?s)Status: ready.*\d +next `)
	p.WaitForAllStandbys(1)
	p.SkipTime(2 * time.Hour)
	p.VerifyDomain(customer, api.DomainVerified)
	p.pollKeys()
	p.saveBackup()
}

// saveBackup makes up for the nightly backups of the skipped time.
func (p *platform) saveBackup() {
	p.expect(view("backup save "+filepath.Join(p.TempDir(), "backup")), 0, `.`)
}

// skipUntil skips time in steps until v matches pattern.
func (p *platform) skipUntil(step time.Duration, v view, pattern string) {
	p.Eventually(testbed.Timeout, fmt.Sprintf("%s to match %#q", v, pattern), func() error {
		text, _ := p.show(v)
		if find(pattern, text) != "" {
			return nil
		}
		p.SkipTime(step)
		time.Sleep(time.Second) // only limits how far the clock runs ahead of the leader's work
		return errors.New(text)
	})
}

// pollKeys does what a mail server does all the time, unless it has fallen silent.
func (p *platform) pollKeys() {
	if p.isMailServerSilent {
		return
	}
	for hasMore := true; hasMore; {
		var changes api.SigningChanges
		p.mailServer.Request(1, "GET", "/v1/dkim/changes?wait=1&after="+p.cursor, nil, &changes)
		hasMore = changes.NextCursor != p.cursor
		p.cursor = changes.NextCursor
	}
	p.keys = p.fetchKeys(customer)
}

// fetchKeys returns the keys that the mail server gets for a From name, or none if it is refused.
func (p *platform) fetchKeys(from string) []api.SigningKey {
	r, err := p.mailServer.TryRequest(1, "GET", "/v1/dkim/"+from, nil)
	if err != nil {
		p.Fatal(err)
	}
	if r.Status != http.StatusOK {
		return nil
	}
	return p.mailServer.SigningKeys(1, from)
}

// stealKey copies the mail server's key, and starts an emergency. Unless that stops all signing, it
// waits for the switch.
func (p *platform) stealKey(r api.StartEmergencyRequest) {
	p.stolenKeys = p.keys
	r.Domains = []string{customer}
	r.Reason = fmt.Sprint("theft-", time.Now().UnixMilli()) // identifies it in lists
	p.Request(1, "POST", "/v1/rotations/emergency", r, &p.emergency)
	if !r.StopSigning {
		p.expect(rotationShow+" --follow", 0, `Switched +1 of 1`)
	}
}

// observe asks name servers, the resolver and a verifier, but not authd's API.
func (p *platform) observe() (f facts) {
	_, err := testbed.Query("tcp", nodeIP(2)+":53", "p-dns.test", dns.TypeSOA)
	f.ns2Silent = err != nil

	referral, err := testbed.Query("tcp", parentIP+":53", "p-dns.test", dns.TypeNS)
	refersTo := func(ip string) bool {
		return slices.ContainsFunc(referral.Extra, func(rr dns.RR) bool { return strings.HasSuffix(rr.String(), ip) })
	}
	f.badDelegation = err != nil || !refersTo(nodeIP(1)) || !refersTo(nodeIP(2))

	answer, err := testbed.Query("udp", testbed.ResolverAddress, p.bounceHost, dns.TypeCNAME)
	f.noBounceHost = err == nil && answer.Rcode == dns.RcodeNameError

	f.mailFails = !slices.ContainsFunc(p.keys, p.verifies)
	f.forgeryPasses = slices.ContainsFunc(p.stolenKeys, p.verifies)
	return f
}

// verifies reports whether a receiver accepts a message that is signed with k.
func (p *platform) verifies(k api.SigningKey) bool {
	message, err := testbed.Sign(k, []byte("From: news@"+customer+"\r\n\r\nHello\r\n"))
	if err != nil {
		p.Fatal(err)
	}
	_, err = testbed.NewVerifier(p.T, testbed.Msgauth, testbed.LookupTXT).Verify(message)
	return err == nil
}

// expect repeats a command until it has the given exit status, and its output matches pattern.
func (p *platform) expect(v view, wantStatus int, pattern string) {
	p.Eventually(testbed.Timeout, string(v), func() error {
		text, exitStatus := p.show(v)
		if exitStatus != wantStatus || find(pattern, text) == "" {
			return fmt.Errorf("exit status = %d, want %d and %#q:\n%s", exitStatus, wantStatus, pattern, text)
		}
		p.Logf("%s:\n%s", v, text)
		return nil
	})
}

// show returns the text of v at node 1, and its exit status. That of a page is 1 if it is an error.
func (p *platform) show(v view) (text string, exitStatus int) {
	args := strings.Fields(strings.ReplaceAll(string(v), "EMERGENCY", p.emergency.ID))
	if args[0] == "GET" {
		page, ok := p.browse(args[0], args[1], nil)
		if !ok {
			exitStatus = 1
		}
		return webuitest.Text(webuitest.Parse(p.T, page)), exitStatus
	}
	text, err := p.TryCLI(1, args...)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return text, exit.ExitCode()
	}
	if err != nil {
		p.Fatal(err)
	}
	return text, 0
}

// logIn starts a new session at the console.
func (p *platform) logIn() {
	jar, err := cookiejar.New(nil)
	if err != nil {
		p.Fatal(err)
	}
	p.browser = &http.Client{Jar: jar, Timeout: testbed.Timeout, Transport: p.Client.Transport}
	page, _ := p.browse("POST", "/login", url.Values{"token": {p.Token}})
	if !strings.Contains(page, "Sign out") {
		p.Fatalf("the login failed:\n%s", page)
	}
}

// browse returns a page of the console, and reports whether it is neither an error nor a redirection.
func (p *platform) browse(method, path string, form url.Values) (page string, ok bool) {
	var r *http.Response
	var err error
	if method == "POST" {
		r, err = p.browser.PostForm(faultEnvConsoleURL+path, form)
	} else {
		r, err = p.browser.Get(faultEnvConsoleURL + path)
	}
	if err != nil {
		p.Fatal(err)
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		p.Fatal(err)
	}
	return string(body), r.StatusCode == http.StatusOK && r.Request.URL.RequestURI() == path
}
