package e2e

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/api"
	"authd/zone/zonetest"
)

// atSES is a platform that sends through Amazon SES: a node, the DNS of customers, a connector, and testdata/ses in place of Amazon.
// The node's clock can be set forward.
type atSES struct {
	*site
	program    string                 // the path of authd-connector
	work       string                 // the connectors' directory
	ses        string                 // where the stand-in is
	calls      string                 // the file in which it writes what it was asked
	clock      later                  // of the node
	connectors map[string]*exec.Cmd   // by the name of the account
	links      map[string]*api.Client // what a customer's page may ask, by domain
	secrets    map[string]string      // the same as in the address of the page
}

// sesPython is Debian's own Python, which python3-cryptography is installed for.
const sesPython = "/usr/bin/python3"

func needsSES(t *testing.T) {
	t.Helper()
	if out, err := exec.Command(sesPython, "-c", "import cryptography").CombinedOutput(); err != nil {
		zonetest.FailUnlessShort(t, "%v %s: apt-get install python3-cryptography", err, out)
	}
}

// startAtSES starts all but the connector.
func startAtSES(t *testing.T) *atSES {
	t.Helper()
	needsSES(t)
	work := t.TempDir()
	a := &atSES{work: work, calls: filepath.Join(work, "calls"), clock: later{file: filepath.Join(work, "clock")}, connectors: map[string]*exec.Cmd{}, links: map[string]*api.Client{}, secrets: map[string]string{}}
	a.clock.pass(t, nil, 0)
	t.Setenv("AUTHD_LAB_CLOCK", a.clock.file)
	makeKeysFast(t, work, 12)
	a.site = &site{liveCluster: startLiveIn(t, filepath.Join(work, "live"), "--nodes", "1")}
	a.program = buildProgram(t, "authd-connector")
	a.admin = a.client(a.token())
	a.startSES()

	a.must("pool", "set", "ses", "--vendor", "ses", "--region", "eu-central-1")
	a.must("token", "create", "--scope", "signer", "--checks-from", "--pools", "ses", "--save", filepath.Join(work, "token"))
	a.write(t, "ses.key", "AKIAIOSFODNN7EXAMPLE\nwJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY\n")
	return a
}

// makeKeysFast has programs that the test builds make real keys in no time, of some primes. Any two of these make another key.
func makeKeysFast(t *testing.T, dir string, count int) {
	t.Helper()
	t.Setenv("GOFLAGS", os.Getenv("GOFLAGS")+" -buildvcs=false -tags=lab")
	t.Setenv("AUTHD_LAB_PRIMES", filepath.Join(dir, "primes"))
	var primes []string
	for range count / 2 {
		key, err := rsa.GenerateKey(rand.Reader, 2048)
		if err != nil {
			t.Fatal(err)
		}
		primes = append(primes, key.Primes[0].Text(16), key.Primes[1].Text(16))
	}
	if err := os.WriteFile(filepath.Join(dir, "primes"), []byte(strings.Join(primes, "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (a *atSES) write(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(a.work, name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// startSES starts the stand-in for Amazon.
func (a *atSES) startSES() {
	a.Helper()
	_, port, err := testPorts.take()
	if err != nil {
		a.Fatal(err)
	}
	a.ses = "http://" + loopback(port)
	a.run("ses", exec.Command(sesPython, "../../testdata/ses/ses.py", strconv.Itoa(port), a.calls, strconv.Itoa(a.dnsPort+panelAbove), strconv.Itoa(a.dnsPort)))
	a.until("the stand-in for SES", func() error {
		reply, err := http.Get(a.ses + "/_ctl")
		if err == nil {
			reply.Body.Close()
		}
		return err
	})
	// SES gives up after 72 hours, and here after three seconds. Two connectors may call at the same time.
	a.sesIs(`{"find": 1, "recheck": 1, "fail_after": 3, "rate": 0}`)
}

// run starts a program that ends with the test, and shows what it said if the test fails.
func (a *atSES) run(name string, c *exec.Cmd) {
	a.Helper()
	var said bytes.Buffer
	c.Stdout, c.Stderr, c.SysProcAttr = &said, &said, &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := c.Start(); err != nil {
		a.Fatal(err)
	}
	a.Cleanup(func() {
		stop(c)
		if a.Failed() {
			a.Logf("%s:\n%s", name, said.String())
		}
	})
}

// stop ends a program, if it runs.
func stop(c *exec.Cmd) {
	if c != nil && c.ProcessState == nil {
		_ = c.Process.Signal(syscall.SIGTERM) // an error: it ended meanwhile
		_ = c.Wait()
	}
}

// connector starts the connector of an account, or starts it again.
func (a *atSES) connector(account string) {
	a.Helper()
	stop(a.connectors[account])
	a.write(a.T, account+".toml", fmt.Sprintf(`
nodes = ["http://%s"]
state_key_file = "run/%s.key"
[[account]]
vendor = "ses"
token_file = "token"
name = %q
dir = %q
region = "eu-central-1"
account_key_file = "ses.key"
endpoint = %q
`, loopback(a.apiPort), account, account, account, a.ses))
	a.connectors[account] = exec.Command(a.program, "--config", filepath.Join(a.work, account+".toml"))
	a.run("connector "+account, a.connectors[account])
}

// forgets takes a connector's disk away.
func (a *atSES) forgets(account string) {
	a.Helper()
	stop(a.connectors[account])
	for _, dir := range []string{account, "run"} {
		if err := os.RemoveAll(filepath.Join(a.work, dir)); err != nil {
			a.Fatal(err)
		}
	}
}

// sesIs changes how SES behaves. testdata/ses/ses.py has all that can be changed, as C.
func (a *atSES) sesIs(what string) {
	a.Helper()
	a.tellSES("/_ctl", what)
}

// sesHas changes what SES has of a domain.
func (a *atSES) sesHas(domain, what string) {
	a.Helper()
	a.tellSES("/_ids", fmt.Sprintf("{%q: %s}", domain, what))
}

func (a *atSES) tellSES(path, what string) {
	a.Helper()
	reply, err := http.Post(a.ses+path, "application/json", strings.NewReader(what))
	if err != nil {
		a.Fatal(err)
	}
	reply.Body.Close()
	if reply.StatusCode != http.StatusOK {
		a.Fatalf("%s %s: %s", path, what, reply.Status)
	}
}

// sesGaveUp waits until SES does not look for a domain's record any more.
func (a *atSES) sesGaveUp(domain string) {
	a.Helper()
	a.until("SES giving up on "+domain, func() error {
		reply, err := http.Get(a.ses + "/_ids")
		if err != nil {
			return err
		}
		defer reply.Body.Close()
		var all map[string]struct{ Status string }
		if err := json.NewDecoder(reply.Body).Decode(&all); err != nil {
			return err
		}
		if is := all[domain].Status; is != "FAILED" {
			return fmt.Errorf("SES says %s", is)
		}
		return nil
	})
}

// sesHadKeys counts the keys that SES got although it had them. It does not sign while it looks for the record of a key that it got.
func (a *atSES) sesHadKeys() (n int) {
	a.Helper()
	text, err := os.ReadFile(a.calls)
	if err != nil {
		a.Fatal(err)
	}
	for line := range bytes.Lines(text) {
		var one struct{ Same bool }
		if err := json.Unmarshal(line, &one); err != nil {
			a.Fatalf("%s: %v", line, err)
		}
		if one.Same {
			n++
		}
	}
	return n
}

// must runs a command of an operator.
func (a *atSES) must(args ...string) string {
	a.Helper()
	out, err := a.command(args...)
	if err != nil {
		a.Fatalf("authd %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

// command is must for one that may fail. It gives what was printed for programs.
func (a *atSES) command(args ...string) (string, error) {
	c := exec.Command(a.binary, args...)
	c.Env = append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR=http://"+loopback(a.apiPort), "AUTHD_TOKEN="+a.token())
	out, err := c.Output()
	if ended, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%w: %s", err, ended.Stderr)
	}
	return string(out), err
}

// customer adds a domain whose customer has added all records.
func (a *atSES) customer(domain string) {
	a.Helper()
	a.must("add", domain, "--tenant", "initech", "--mode", "cname", "--pool", "ses")
	link, err := a.admin.AddSetupLink(a.Context(), domain, api.NewSetupLink{})
	if err != nil {
		a.Fatal(err)
	}
	a.links[domain], a.secrets[domain] = a.client(string(link.Secret)), string(link.Secret)
	a.provider("all", url.Values{"domain": {domain}})
	a.check(domain)
}

// loses takes a customer's records out of their DNS.
func (a *atSES) loses(domain string) {
	a.Helper()
	d, err := a.admin.Domain(a.Context(), domain)
	if err != nil {
		a.Fatal(err)
	}
	for _, r := range d.Records {
		a.provider("delete", url.Values{"domain": {domain}, "type": {r.Type}, "name": {strings.TrimSuffix(r.Name, "."+domain)}, "value": {r.Value}})
	}
	a.check(domain)
}

// provider changes the DNS of a customer.
func (a *atSES) provider(change string, form url.Values) {
	a.Helper()
	reply, err := http.PostForm("http://"+loopback(a.apiPort+panelAbove)+"/"+change, form)
	if err != nil {
		a.Fatal(err)
	}
	reply.Body.Close()
	if reply.StatusCode != http.StatusOK {
		a.Fatalf("%s %s: %s", change, form, reply.Status)
	}
}

// check has authd check a customer's DNS now.
func (a *atSES) check(domain string) {
	a.Helper()
	if _, err := a.admin.VerifyDomain(a.Context(), domain); err != nil {
		a.Fatal(err)
	}
}

// passes lets time pass for the node.
func (a *atSES) passes(d time.Duration) {
	a.Helper()
	a.clock.pass(a.T, nil, d)
}
