package e2e

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"authd/api"
)

// besideStrangers is a node and all that it shares between customers: their DNS host, mail servers, an account at Amazon SES,
// and the mailbox for reports.
type besideStrangers struct {
	*operated
	dns     *freeDNS
	admin   *api.Client
	browser *http.Client
	mailbox string // its address
	ses     string // where the stand-in for SES is
	work    string // the agent's directory
}

// TestStrangersDelayNoCustomer has people with free accounts take all that is scarce, for as long as they can. A customer who has proven a
// domain does the same things before and meanwhile. It takes minutes, because Amazon SES takes one call a second, and a DNS host ten queries.
//
//	AUTHD_STRANGERS=1h go test ./internal/e2e -run StrangersDelayNoCustomer -v -timeout 2h
func TestStrangersDelayNoCustomer(t *testing.T) {
	attack, err := time.ParseDuration(os.Getenv("AUTHD_STRANGERS"))
	if err != nil {
		t.Skip("takes minutes: set AUTHD_STRANGERS to how long the strangers go on, such as 1h")
	}
	const accounts = 200
	quiet := attack / 12
	b := startBesideStrangers(t)
	c := b.customer()
	b.verify(true)
	before := c.changes(quiet)
	b.verify(false)
	strangers := b.strangers(accounts)
	b.verify(true)
	end := attackAll(strangers)
	during := c.changes(attack)
	t.Logf("%d accounts did this, by the answer: %v", accounts, end())
	var all [2]time.Duration
	for _, what := range c.order {
		was, is := median(before[what]), median(during[what])
		all[0], all[1] = all[0]+was, all[1]+is
		t.Logf("%-45s %8s, then %8s: %.1f times as long (%d and %d times; the longest %s, then %s)", what, was.Round(time.Millisecond), is.Round(time.Millisecond),
			float64(is)/float64(was), len(before[what]), len(during[what]), slices.Max(before[what]).Round(time.Millisecond), slices.Max(during[what]).Round(time.Millisecond))
	}
	t.Logf("all together: %s, then %s: %.2f times as long", all[0].Round(time.Millisecond), all[1].Round(time.Millisecond), float64(all[1])/float64(all[0]))
	const noise = 2 * time.Second // other tests share the processors
	if all[1] > 2*all[0]+noise {
		t.Error("the customer's changes take more than twice as long")
	}
}

func median(list []time.Duration) time.Duration {
	list = slices.Sorted(slices.Values(list))
	return list[len(list)/2]
}

func startBesideStrangers(t *testing.T) *besideStrangers {
	t.Helper()
	binary := filepath.Join(t.TempDir(), "authd")
	makeKeysFast(t, filepath.Dir(binary), 1600) // an hour takes thousands of keys, and two tenants never have the same one
	if out, err := exec.Command("go", "build", "-ldflags=-w", "-o", binary, "../../cmd/authd").CombinedOutput(); err != nil {
		t.Fatalf("building authd: %v\n%s", err, out)
	}
	hosts, mail, err := testPorts.take()
	if err != nil {
		t.Fatal(err)
	}
	b := &besideStrangers{dns: startFreeDNS(t, hosts), mailbox: loopback(mail), work: t.TempDir()}
	b.operated = operate(t, binary, "", func(*operated) string {
		return fmt.Sprintf("\n[verify]\nresolvers = [%q]\nserver_port = %d\nallow = [\"127.0.0.0/8\"]\nsigned = \"signed.example\"\n[reports]\nlisten = [%q]\n", loopback(hosts), hosts, b.mailbox)
	})
	b.started()
	ca, err := os.ReadFile(filepath.Join(b.dir, "ca.pem"))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	b.browser = &http.Client{Timeout: scriptWait, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, MaxIdleConnsPerHost: 200}}
	t.Cleanup(b.browser.CloseIdleConnections)
	b.admin = b.as(b.token)

	b.must("server", "set", "ns1", "192.0.2.53", "--force")
	b.must("zone", "set", "p-dns.test")
	b.must("pool", "set", "default", "--spf", "ip4:192.0.2.0/24")
	b.must("settings", "--reports", "reports.p-dns.test")
	b.startAgents()
	return b
}

// verify has the node check customers' DNS from now on, or not: then all records count as found.
func (b *besideStrangers) verify(on bool) {
	b.Helper()
	if _, err := b.admin.ChangeSettings(b.Context(), api.SettingsChange{VerificationDisabled: new(!on), Brand: new("mailer")}); err != nil {
		b.Fatal(err)
	}
}

// as is the API as somebody with a token sees it.
func (b *besideStrangers) as(token string) *api.Client {
	b.Helper()
	ca, err := os.ReadFile(filepath.Join(b.dir, "ca.pem"))
	if err != nil {
		b.Fatal(err)
	}
	c, err := api.NewClient(api.Config{Nodes: []string{"https://" + loopback(b.api)}, Token: token, CA: ca, WaitForPropagation: true})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(c.Close)
	return c
}

// startAgents starts what the platform runs beside the node: a mail server that reads its tables when it is told to, and the connector for Amazon SES.
func (b *besideStrangers) startAgents() {
	b.Helper()
	write := func(name, text string, mode os.FileMode) {
		b.Helper()
		if err := os.WriteFile(filepath.Join(b.work, name), []byte(text), mode); err != nil {
			b.Fatal(err)
		}
	}
	write("amazon.key", "AKIAIOSFODNN7EXAMPLE\nwJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY\n", 0o600)
	write("reload", "#!/bin/sh\necho >>"+b.work+"/reloads\ncp "+b.work+"/files/KeyTable "+b.work+"/loaded.new && mv "+b.work+"/loaded.new "+b.work+"/loaded\n", 0o700)
	head := fmt.Sprintf("nodes = [\"https://%s\"]\nca = %q\n", loopback(b.api), filepath.Join(b.dir, "ca.pem"))
	write("agent.toml", head+fmt.Sprintf(`token_file = "token"
[[output]]
format = "opendkim"
dir = "files"
name = "mx"
reload = [%q]
`, filepath.Join(b.work, "reload")), 0o600)
	b.must("token", "create", "--scope", "signer", "--checks-from", "--pools", "default", "--save", filepath.Join(b.work, "token"))
	b.start("agent", exec.Command(b.binary, "agent", "--config", filepath.Join(b.work, "agent.toml")))
	needsSES(b.T)
	b.dns.add(b.T, "amazonses.com", "TXT", `"v=spf1 ip4:192.0.2.0/24 -all"`)
	_, port, err := testPorts.take()
	if err != nil {
		b.Fatal(err)
	}
	b.ses = "http://" + loopback(port)
	b.start("ses", exec.Command(sesPython, "../../testdata/ses/ses.py", strconv.Itoa(port), filepath.Join(b.work, "calls"), strconv.Itoa(b.dns.port), strconv.Itoa(b.operated.dns)))
	write("ses.toml", head+fmt.Sprintf("state_key_file = \"state.key\"\n[[account]]\ntoken_file = \"ses.token\"\nvendor = \"ses\"\nname = \"ses\"\ndir = \"ses\"\nregion = \"eu-central-1\"\naccount_key_file = \"amazon.key\"\nendpoint = %q\n", b.ses), 0o600)
	b.must("pool", "set", "ses", "--vendor", "ses", "--region", "eu-central-1")
	b.must("token", "create", "--scope", "signer", "--checks-from", "--pools", "ses", "--save", filepath.Join(b.work, "ses.token"))
	b.eventually("the stand-in for SES", func() error {
		reply, err := http.Post(b.ses+"/_ctl", "application/json", strings.NewReader(`{"find": 1}`))
		if err == nil {
			reply.Body.Close()
		}
		return err
	})
	b.start("connector", exec.Command(buildProgram(b.T, "authd-connector"), "--config", filepath.Join(b.work, "ses.toml")))
}

// start starts a program that ends with the test, and shows the end of what it said if the test fails.
func (b *besideStrangers) start(name string, c *exec.Cmd) {
	b.Helper()
	log, err := os.Create(filepath.Join(b.work, name+".log"))
	if err != nil {
		b.Fatal(err)
	}
	defer log.Close()
	c.Stdout, c.Stderr, c.SysProcAttr = log, log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := c.Start(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		stop(c)
		if text, err := os.ReadFile(log.Name()); b.Failed() && err == nil {
			b.Logf("%s: …%s", name, text[max(0, len(text)-5000):])
		}
	})
}

func (b *besideStrangers) eventually(what string, try func() error) {
	b.Helper()
	var err error
	began, told := time.Now(), false
	for time.Since(began) < 10*scriptWait {
		if err = try(); err == nil {
			return
		}
		if !told && time.Since(began) > 10*time.Second {
			b.Logf("%s takes long: %v", what, err)
			told = true
		}
		time.Sleep(scriptPoll)
	}
	b.Fatalf("%s: %v", what, err)
}

// account adds an account with a domain whose customer added all records.
func (b *besideStrangers) account(tenant, domain, pool string) (token string) {
	b.Helper()
	ctx := b.Context()
	if _, err := b.admin.AddTenant(ctx, api.NewTenant{ID: tenant}); err != nil {
		b.Fatal(err)
	}
	made, err := b.admin.AddToken(ctx, api.NewToken{Scope: "tenant:" + tenant})
	if err != nil {
		b.Fatal(err)
	}
	var d api.AddedDomain
	b.eventually(domain, func() (err error) { // the nodes of a busy machine may have no key
		d, err = b.admin.AddDomain(ctx, api.NewDomain{Tenant: tenant, Domain: domain, Mode: "cname", Pool: pool})
		return err
	})
	b.dns.addAll(b.T, &d.Domain)
	if d.State != "verified" {
		b.Fatalf("%s is %s, and all records count as found", domain, d.State)
	}
	return string(made.Token)
}

// verified has authd check a customer's DNS until the records are found.
func (b *besideStrangers) verified(as *api.Client, domain string) {
	b.Helper()
	b.eventually(domain+" verified", func() error {
		v, err := as.VerifyDomain(b.Context(), domain)
		if err == nil && v.Domain.State != "verified" {
			err = errors.New(v.Domain.State + ": " + v.Detail)
		}
		return err
	})
}

// provenCustomer is somebody who has proven a domain.
type provenCustomer struct {
	*besideStrangers
	client *api.Client
	link   string
	n      int // counts the rounds
	took   map[string][]time.Duration
	order  []string
}

func (b *besideStrangers) customer() *provenCustomer {
	b.Helper()
	c := &provenCustomer{besideStrangers: b, client: b.as(b.account("globex", "globex.example", ""))}
	d, err := b.admin.AddDomain(b.Context(), api.NewDomain{Tenant: "globex", Domain: "send.globex.example", Mode: "delegated"})
	if err != nil {
		b.Fatal(err)
	}
	b.dns.addAll(b.T, &d.Domain)
	link, err := b.admin.AddSetupLink(b.Context(), "globex.example", api.NewSetupLink{})
	if err != nil {
		b.Fatal(err)
	}
	c.link = string(link.Secret)
	return c
}

// changes does everything over and over, at least once, and gives how long each thing took. Each round has a registered domain of its own.
func (c *provenCustomer) changes(length time.Duration) map[string][]time.Duration {
	c.Helper()
	c.took = map[string][]time.Duration{}
	for over := time.Now().Add(length); time.Now().Before(over) || len(c.took) == 0; {
		c.n++
		c.record()
		c.newDomain()
		c.read()
		c.newAtSES()
	}
	return c.took
}

// time notes how long something took.
func (c *provenCustomer) time(what string, do func()) {
	began := time.Now()
	do()
	if c.took[what] = append(c.took[what], time.Since(began)); !slices.Contains(c.order, what) {
		c.order = append(c.order, what)
	}
}

func (c *provenCustomer) record() {
	c.Helper()
	c.time("a changed record is in DNS", func() {
		c.eventually("a record", func() error {
			_, err := c.client.SetRecord(c.Context(), api.DomainRecords("send.globex.example"), "www", "TXT", api.RecordSpec{TTL: 300, Values: []string{fmt.Sprintf("%q", fmt.Sprint(c.n))}})
			return err
		})
	})
}

// signs waits until an active key of a domain is at a place.
func (c *provenCustomer) signs(domain string, at func(selector string) bool) {
	c.Helper()
	c.eventually("a key of "+domain, func() error {
		d, err := c.client.Domain(c.Context(), domain)
		if err == nil && !slices.ContainsFunc(d.Keys, func(k api.Key) bool { return k.Stage == "active" && at(k.Selector) }) {
			err = fmt.Errorf("it has the keys %+v", d.Keys)
		}
		return err
	})
}

func (c *provenCustomer) newDomain() {
	c.Helper()
	name := fmt.Sprintf("news.globex%d.example", c.n)
	var d api.AddedDomain
	c.time("a new domain is added", func() {
		c.eventually(name, func() (err error) {
			d, err = c.client.AddDomain(c.Context(), api.NewDomain{Tenant: "globex", Domain: name, Mode: "cname"})
			return err
		})
	})
	c.dns.addAll(c.T, &d.Domain)
	c.time("its records are found", func() { c.verified(c.client, name) })
	loaded := func(selector string) bool {
		text, _ := os.ReadFile(filepath.Join(c.work, "loaded"))
		return strings.Contains(string(text), name+":"+selector+":")
	}
	c.time("its key is at the mail server", func() { c.signs(name, loaded) })
}

// read is what people do: they log in, open a page, and send a report.
func (c *provenCustomer) read() {
	c.Helper()
	page := func(what string, want int, get func() (*http.Response, error)) {
		c.time(what, func() {
			c.eventually(what, func() error {
				reply, err := get()
				if err != nil {
					return err
				}
				defer reply.Body.Close()
				if _, err := io.Copy(io.Discard, reply.Body); err != nil || reply.StatusCode != want {
					return fmt.Errorf("%s: %w", reply.Status, err)
				}
				return nil
			})
		})
	}
	page("staff log in", http.StatusSeeOther, func() (*http.Response, error) {
		return c.browser.PostForm(c.console()+"/login", url.Values{"token": {c.token}})
	})
	page("the set-up page opens", http.StatusOK, func() (*http.Response, error) { return c.browser.Get(c.console() + "/s/" + c.link) })
	c.time("the mailbox takes mail", func() {
		c.eventually("the mailbox", func() error { return visitMailbox(c.Context(), c.mailbox, "127.200.0.1") })
	})
}

// visitMailbox begins to send a report, and changes its mind.
func visitMailbox(ctx context.Context, mailbox, from string) error {
	conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).DialContext(ctx, "tcp", mailbox)
	if err != nil {
		return err
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(10 * time.Second))
	in := bufio.NewReader(conn)
	for _, say := range []string{"", "HELO receiver.example", "MAIL FROM:<>", "RCPT TO:<dmarc@reports.p-dns.test>"} {
		if say != "" {
			fmt.Fprint(conn, say+"\r\n")
		}
		if line, err := in.ReadString('\n'); err != nil || line[0] != '2' {
			return fmt.Errorf("after %q: %q, %w", say, line, err)
		}
	}
	return nil
}

func (c *provenCustomer) newAtSES() {
	c.Helper()
	name := fmt.Sprintf("shop.globex%d.example", c.n)
	var d api.AddedDomain
	c.eventually(name, func() (err error) {
		d, err = c.client.AddDomain(c.Context(), api.NewDomain{Tenant: "globex", Domain: name, Mode: "cname", Pool: "ses"})
		return err
	})
	c.dns.addAll(c.T, &d.Domain)
	c.verified(c.client, name)
	has := func(selector string) bool {
		reply, err := http.Get(c.ses + "/_ids")
		if err != nil {
			return false
		}
		defer reply.Body.Close()
		var all map[string]struct{ Sel, Status string }
		err = json.NewDecoder(reply.Body).Decode(&all)
		return err == nil && all[name].Sel == selector && all[name].Status == "SUCCESS"
	}
	c.time("a new domain's key is at SES", func() { c.signs(name, has) })
}

// strangers makes free accounts, each with a name below one domain.
func (b *besideStrangers) strangers(accounts int) (list []*stranger) {
	b.Helper()
	pools := []string{"", "ses"}
	for i := range accounts {
		s := &stranger{besideStrangers: b, i: i, tenant: fmt.Sprintf("evil-%d", i), domain: fmt.Sprintf("n%d.evil.example", i)}
		s.token = b.account(s.tenant, s.domain, pools[i%len(pools)])
		link, err := b.admin.AddSetupLink(b.Context(), s.domain, api.NewSetupLink{})
		if err != nil {
			b.Fatal(err)
		}
		s.link = string(link.Secret)
		list = append(list, s)
	}
	return list
}

// attackAll has strangers take what they can until end. It counts their requests by the status of the answers.
func attackAll(list []*stranger) (end func() map[string]int) {
	const pause = 300 * time.Millisecond
	var stop atomic.Bool
	var all sync.WaitGroup
	var mu sync.Mutex
	answers := map[string]int{}
	for _, s := range list {
		all.Go(func() {
			defer s.hangUp()
			for n := s.i; !stop.Load(); n++ {
				what, answer := s.attack(n)
				mu.Lock()
				answers[fmt.Sprintf("%s %d", what, answer)]++
				mu.Unlock()
				time.Sleep(pause)
			}
		})
	}
	return func() map[string]int {
		stop.Store(true)
		all.Wait()
		return answers
	}
}

type stranger struct {
	*besideStrangers
	i                           int
	tenant, token, domain, link string
	idle                        []net.Conn
}

// attack asks for the next of all scarce things. It says what it asked for, and the status of the answer; 0: there was none.
func (s *stranger) attack(n int) (what string, status int) {
	own := "/v1/domains/" + s.domain
	switch n % 10 {
	case 0:
		return "stolen key", s.ask("POST", own+"/rotate", `{"emergency": true, "reason": "stolen"}`)
	case 1: // the mail server's tables change
		return "change", s.ask("PATCH", own, fmt.Sprintf(`{"signs_up_to": %q}`, []string{s.domain, "evil.example"}[n/10%2]))
	case 2:
		return "claim", s.ask("POST", "/v1/domains", fmt.Sprintf(`{"domain": "c%d-%d.free.example", "mode": "cname"}`, s.i, n))
	case 3:
		return "list", s.ask("GET", "/v1/domains?limit=1000", "")
	case 4:
		return "log-in", status0(s.browser.PostForm(s.console()+"/login", url.Values{"token": {"authd_wrong"}}))
	case 5:
		return "set-up page", status0(s.browser.Get(s.console() + "/s/" + s.link))
	case 7:
		return "DNS check", s.ask("POST", own+"/verify", "")
	case 8:
		return "DNS check of a claim", s.ask("POST", fmt.Sprintf("/v1/domains/c%d-%d.free.example/verify", s.i, n-6), "")
	case 9:
		return "check on a set-up page", status0(s.browser.PostForm(s.console()+"/s/"+s.link+"/check", nil))
	}
	s.idles()
	return "idle connections", 0
}

// idles holds connections on which nothing happens.
func (s *stranger) idles() {
	const most = 12
	from := &net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, byte(1+s.i%100), byte(s.i/100), 1)}}
	for _, to := range []string{s.mailbox, s.mailbox, loopback(s.api), loopback(s.api + pagesAbove)} {
		if conn, err := from.DialContext(s.Context(), "tcp", to); err == nil {
			s.idle = append(s.idle, conn)
		}
	}
	if len(s.idle) > most {
		for _, conn := range s.idle[:4] {
			conn.Close()
		}
		s.idle = s.idle[4:]
	}
}

func (s *stranger) hangUp() {
	for _, conn := range s.idle {
		conn.Close()
	}
}

func (s *stranger) ask(method, path, body string) int {
	r, err := http.NewRequestWithContext(s.Context(), method, "https://"+loopback(s.api)+path, strings.NewReader(body))
	if err != nil {
		return 0
	}
	r.Header.Set("Authorization", "Bearer "+s.token)
	r.Header.Set("Content-Type", "application/json")
	return status0(s.browser.Do(r))
}

// status0 reads an answer to its end; 0: there was none.
func status0(reply *http.Response, err error) int {
	if err != nil {
		return 0
	}
	defer reply.Body.Close()
	io.Copy(io.Discard, reply.Body)
	return reply.StatusCode
}
