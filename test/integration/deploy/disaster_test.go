package deploy

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// The machines and the customers of a [disasterLab]. The addresses are those in the runbook.
const (
	machine1, machine2, machine3 = "192.0.2.11", "192.0.2.12", "192.0.2.13"
	machine4, machine5           = "192.0.2.14", "192.0.2.15"
	mailMachine                  = "192.0.2.25"

	delegatedCustomer, cnameCustomer = "send.acme.example", "news.acme.example"
)

// A disasterLab is a platform under systemd, with three nodes, two name servers, and a separate mail
// server that runs Postfix and the agent. An application sends mail all the time, and the test fails
// if a message arrives without a valid signature.
type disasterLab struct {
	*freshHostEnv
	mailFrom   map[string]string // the bounce address of each customer
	isMailHeld bool              // whether the mail server must defer all mail after each step
	inbox      *testbed.Inbox
	dkimpy     *testbed.Verifier

	// mu guards the fields below. It is held while a message is in transit, so that no time is
	// skipped between its signature and its verification.
	mu                        sync.Mutex
	skipped                   time.Duration
	numDelivered, numDeferred int
	numVerifiedAtServer       int
}

// startDisasterLab installs the packages in the lab's directory dist, and sets Postfix up as the file
// installGuide says, which must be of the same release. The first node is machine1.
func startDisasterLab(l *testnet.Lab, installGuide string, nodes ...string) *disasterLab {
	d := &disasterLab{freshHostEnv: newSystemdEnv(l)}
	d.flushResolver()
	for _, address := range append([]string{mailMachine}, nodes...) {
		d.addMachine(address)
	}
	d.shell(machine1, "authd init p.acme.example --brand-label mailer --mail-server-ip "+mailMachine)
	for _, address := range nodes[1:] {
		d.join(address, d.shell(machine1, "authd node add "+address))
	}
	if len(nodes) > 1 {
		d.publishThirdMachine(nodes[1], nodes[2])
	}
	d.shell(machine1, "authd tenant add acme")
	d.shell(machine1, "authd domain add --tenant acme --mode delegated "+delegatedCustomer)
	d.shell(machine1, "authd domain add --tenant acme --mode cname "+cnameCustomer)
	d.mailFrom = map[string]string{
		delegatedCustomer: "bounces@bounce." + delegatedCustomer,
		cnameCustomer:     "bounces@" + regexp.MustCompile(`mailer-bounce\S*example`).FindString(d.providerRecords),
	}
	for domain := range d.mailFrom {
		const hasNextKey = "grep -E '[0-9] +next '"
		d.waitOnMachine(fmt.Sprintf("authd domain verify %s; authd domain show %[1]s | "+hasNextKey, domain))
	}

	d.shell(machine1, "authd token add --role signer --enforces-from --note mx-1 --save signer.token")
	d.copyFiles(machine1, mailMachine, "signer.token", "/etc/authd-dns/ca.pem")
	d.shell(mailMachine, `dpkg -i authd-dns-agent.deb
mv signer.token /etc/authd-dns-agent/token; mv ca.pem /etc/authd-dns-agent
echo 'trusted_networks = ["192.0.2.0/24"]' >>/etc/authd-dns-agent/agent.toml
`+protectAgentFilesCommands(l)+`systemctl enable --now authd-dns-agent
`+startRelayScript)
	for _, line := range readTranscript(l, installGuide, "## 4. Have Postfix sign") {
		d.shell(mailMachine, line.command)
	}
	d.inbox = testbed.StartInbox(l, "192.0.2.1") // sendMail verifies the mail
	d.dkimpy = testbed.NewVerifier(l, testbed.DKIMPy, nil)
	d.checkMail()
	return d
}

// startRelayScript makes Postfix pass all mail to the lab's receiver.
const startRelayScript = `postconf -e myhostname=mail.acme.example inet_protocols=ipv4 inet_interfaces=all \
    mynetworks=192.0.2.0/24 relayhost=[192.0.2.1] smtpd_peername_lookup=no default_transport=smtp relay_transport=relay
systemctl restart postfix postfix@-`

// addMachine boots a machine, and installs the package authd-dns there.
func (d *disasterLab) addMachine(address string) {
	d.Helper()
	d.startMachine(address)
	d.copyPackages(address)
	d.skipTime(0) // sets its clock
	d.shell(address, "dpkg -i authd-dns.deb")
}

// copyPackages copies the packages in the lab's directory dist to /root on a machine.
func (d *disasterLab) copyPackages(address string) {
	d.Helper()
	d.Run("sh", "-ec", `for name in authd-dns authd-dns-agent; do cp $0/${name}_*amd64.deb $1/$name.deb; done`,
		filepath.Join(d.Dir, "dist"), d.rootHomeDir(address))
}

// diskPath returns the path through which the test can access a machine's file, even without power.
// A relative path starts at /root.
func (d *disasterLab) diskPath(address, path string) string {
	if !filepath.IsAbs(path) {
		path = "/root/" + path
	}
	return "/proc/" + d.systemdMachines[address].holderPID + "/root" + path
}

// copyFiles copies files from one machine to /root on another.
func (d *disasterLab) copyFiles(from, to string, paths ...string) {
	d.Helper()
	for _, path := range paths {
		d.Run("cp", d.diskPath(from, path), d.diskPath(to, ""))
	}
}

// shell runs commands in /root on a machine, which becomes the current one, and returns their
// output. It confirms all questions, and enters the records that a command asks for at the DNS
// provider.
func (d *disasterLab) shell(address, commands string) string {
	d.Helper()
	d.address = address
	out, elapsed := d.runTranscriptCommand(transcriptCommand{"set -e; export AUTHD_YES=true\n" + commands, "…"})
	d.Logf("on %s, in %v:\n%s\n%s", address, elapsed.Round(time.Second/10), strings.TrimRight(commands, "\n"), out)
	return out
}

// step is like shell, but then checks the mail.
func (d *disasterLab) step(address, commands string) string {
	d.Helper()
	out := d.shell(address, commands)
	d.checkMail()
	return out
}

// join runs the command that "authd node add" has printed on a machine, and returns its output.
func (d *disasterLab) join(address, printed string, flags ...string) string {
	d.Helper()
	defer func(current string) { d.address = current }(d.address)
	return d.shell(address, regexp.MustCompile("authd join .*").FindString(printed)+" "+strings.Join(flags, " "))
}

// moveNameServer runs commands on machine1 that end with "authd zone check", which must fail. It
// enters the printed records at the DNS provider.
func (d *disasterLab) moveNameServer(commands string) {
	d.Helper()
	d.publishDelegation(d.step(machine1, expectFailure(commands)))
}

// A procedure holds the code blocks of a section of the docs that have not run yet.
type procedure struct {
	*testnet.Lab
	blocks []string
}

// openProcedure reads the section below heading, with its numbered steps. The test fails unless it
// takes all the code blocks. Each pair in oldNew replaces an example value.
func openProcedure(l *testnet.Lab, path, heading string, oldNew ...string) *procedure {
	l.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		l.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "\n"+heading+"\n")
	section = regexp.MustCompile(`\n#+ \D`).Split(section, 2)[0]
	oldNew = append(oldNew, "send.customer.example", delegatedCustomer, "customer.example", cnameCustomer, "\n    ", "\n")
	p := &procedure{Lab: l}
	for _, block := range regexp.MustCompile(`\n(\n    .*)+`).FindAllString(section, -1) {
		p.blocks = append(p.blocks, strings.TrimSpace(strings.NewReplacer(oldNew...).Replace(block))+"\n")
	}
	l.Cleanup(func() {
		if len(p.blocks) > 0 && !l.Failed() {
			l.Errorf("the test did not run these blocks of %q: %q", heading, p.blocks)
		}
	})
	return p
}

// next returns the next code block, which must contain substr.
func (p *procedure) next(substr string) string {
	p.Helper()
	if len(p.blocks) == 0 || !strings.Contains(p.blocks[0], substr) {
		p.Fatalf("the next code block does not contain %q; remaining blocks: %q", substr, p.blocks)
	}
	block := p.blocks[0]
	p.blocks = p.blocks[1:]
	return block
}

// cacheFlushInterval is the skipped time after which the resolver's cache expires. Keys have a TTL of
// one hour, of which some passes in real time.
const cacheFlushInterval = 45 * time.Minute

// skipTime advances the nodes' clocks, and lets the resolver's cache expire accordingly.
func (d *disasterLab) skipTime(by time.Duration) {
	d.Helper()
	d.mu.Lock()
	defer d.mu.Unlock()
	if (d.skipped+by)/cacheFlushInterval > d.skipped/cacheFlushInterval {
		d.flushResolver()
	}
	d.skipped += by
	for address := range d.systemdMachines {
		seconds := strconv.Itoa(int(d.skipped.Seconds()))
		if err := os.WriteFile(d.diskPath(address, "/etc/lab-clock"), []byte(seconds), 0o644); err != nil {
			d.Fatal(err)
		}
	}
}

// flushResolver replaces the resolver with one that has an empty cache, and that soon retries a
// name server that was down.
func (d *disasterLab) flushResolver() {
	d.Helper()
	d.resolver.SignalAndWait(syscall.SIGKILL)
	d.resolver = testbed.StartResolver(d.Lab, "do-ip6: no", "infra-host-ttl: 2")
}

// skipUntil skips time until shell commands succeed on a machine. Each skip is shorter than the ten
// minutes in which the agent must stop using a leaked key.
func (d *disasterLab) skipUntil(address, commands string) {
	d.Helper()
	d.address = address
	d.Eventually(testbed.Timeout, commands, func() error {
		out, err := d.machineCommand("bash", "-ec", commands).CombinedOutput()
		if err != nil {
			d.skipTime(9 * time.Minute)
			time.Sleep(time.Second) // only limits how far the clock runs ahead of the leader's work
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}

// runWithMail calls f while the application sends mail.
func (d *disasterLab) runWithMail(f func(*disasterLab)) {
	var wg sync.WaitGroup
	done := make(chan struct{})
	wg.Go(func() {
		for {
			for domain := range d.mailFrom {
				if _, err := d.sendMail(domain); err != nil && !testbed.IsDeferral(err) {
					d.Errorf("send mail from %s: %v", domain, err)
					return
				}
			}
			select {
			case <-done:
				return
			case <-time.After(time.Second):
			}
		}
	})
	defer func() {
		close(done)
		wg.Wait()
		d.Logf("%d messages were delivered, and %d deferred", d.numDelivered, d.numDeferred)
		if d.numVerifiedAtServer == 0 {
			d.Error("no message was verified with the key of a single name server")
		}
	}()
	f(d)
}

// sendMail submits a message, and returns it as it has arrived. The test fails unless dkimpy accepts
// it, with the resolver's cache, and go-msgauth does with the key of each name server that is up.
func (d *disasterLab) sendMail(domain string) (r testbed.Message, err error) {
	mailFrom := d.mailFrom[domain]
	d.mu.Lock()
	defer d.mu.Unlock()
	id := fmt.Sprintf("<%d@%s>", d.numDelivered, domain)
	text := "From: hello@" + domain + "\r\nTo: " + testbed.Recipient + "\r\nSubject: Test\r\nMessage-ID: " +
		id + "\r\n\r\nHello\r\n"
	if err := testbed.Submit("192.0.2.1", mailMachine+":"+testbed.OutgoingPort, "", mailFrom, []byte(text)); err != nil {
		d.numDeferred++
		return r, err
	}
	d.numDelivered++
	for deadline := time.Now().Add(testbed.Timeout); r.Text == nil; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			return r, fmt.Errorf("the mail server accepted %s, but did not deliver it", id)
		}
		r, _ = d.inbox.Lookup(id)
	}
	if _, err := d.dkimpy.Verify(r.Text); err != nil {
		d.Errorf("dkimpy rejects %s, signed with %s: %v", id, r.KeyNames, err)
	}
	for _, server := range delegatedAddresses() {
		isDown := false
		lookup := func(name string) ([]string, error) {
			texts, err := lookupKeyAt(server, name)
			dnsErr, ok := errors.AsType[*net.DNSError](err)
			// After no answer, SERVFAIL or REFUSED, a resolver asks another name server.
			isDown = err != nil && !(ok && dnsErr.IsNotFound)
			return texts, err
		}
		if _, err := testbed.NewVerifier(d.T, testbed.Msgauth, lookup).Verify(r.Text); err == nil {
			d.numVerifiedAtServer++
		} else if !isDown {
			d.Errorf("%s, signed with %s, fails with the key at %s: %v", id, r.KeyNames, server, err)
		}
	}
	return r, nil
}

const dnsProviderAddress = "192.0.2.21:53"

// delegatedAddresses returns the glue of the platform zone, or nil while the DNS provider restarts.
func delegatedAddresses() (addresses []string) {
	r, err := testbed.Query("udp", dnsProviderAddress, "p.acme.example.", dns.TypeNS)
	if err != nil {
		return nil
	}
	for _, rr := range r.Extra {
		if a, ok := rr.(*dns.A); ok {
			addresses = append(addresses, a.A.String())
		}
	}
	return addresses
}

// lookupKeyAt asks one node for the key at name, after following any CNAME of the customer's.
func lookupKeyAt(address, name string) ([]string, error) {
	r, err := testbed.Query("udp", dnsProviderAddress, name, dns.TypeCNAME)
	if err != nil {
		return nil, err
	}
	if r.Rcode != dns.RcodeSuccess && r.Rcode != dns.RcodeNameError {
		return nil, errors.New("the DNS provider has not loaded its zone")
	}
	if len(r.Answer) > 0 {
		name = r.Answer[0].(*dns.CNAME).Target
	}
	return testbed.LookupTXTAt(address+":53", name)
}

// checkMail waits until mail from each customer arrives, and returns it. While mail is held, it
// waits until the mail server defers it instead.
func (d *disasterLab) checkMail() map[string]testbed.Message {
	d.Helper()
	messages := map[string]testbed.Message{}
	for domain := range d.mailFrom {
		d.Eventually(testbed.Timeout, "mail from "+domain, func() (err error) {
			messages[domain], err = d.sendMail(domain)
			switch {
			case !d.isMailHeld:
				return err
			case testbed.IsDeferral(err):
				return nil
			}
			return fmt.Errorf("submission = %v, want a deferral", err)
		})
	}
	return messages
}

// checkPlatform checks the result of a procedure. The first of the nodes saves the backups.
func (d *disasterLab) checkPlatform(nodes ...string) {
	d.Helper()
	d.isMailHeld = false
	d.skipTime(time.Hour) // so that no cache hides a fault
	for _, r := range d.checkMail() {
		if got := testbed.CheckSPF(d.T, mailMachine, r.MailFrom); got != "pass" {
			d.Errorf("SPF of %s = %q, want pass", r.MailFrom, got)
		}
	}
	delegated := slices.Sorted(slices.Values(delegatedAddresses()))
	if !slices.Equal(delegated, slices.Sorted(slices.Values(nodes))) {
		d.Errorf("the zone is delegated to %s, want %s", delegated, nodes)
	}
	d.checkOutput(d.shell(nodes[0], "authd zone check; systemctl start authd-dns-backup"), " is correct")
	for domain := range d.mailFrom {
		d.Eventually(testbed.Timeout, "the same keys of "+domain+" on all nodes", func() error {
			return d.compareKeys(domain, nodes)
		})
	}
	d.Eventually(testbed.Timeout, "a clean status", func() error {
		var status api.Status
		out, _ := d.machineCommand("authd", "status", "-o", "json").Output() // it fails if there are issues
		if err := json.Unmarshal(out, &status); err != nil {
			return err
		}
		issues := slices.DeleteFunc(status.IssuesOf(api.IssueCritical, api.IssueWarning), func(i api.Issue) bool {
			// The lab has neither DNSSEC nor a public CA.
			return strings.Contains(i.Message, "validates DNSSEC") || strings.Contains(i.Message, "public certificate")
		})
		voters := slices.DeleteFunc(slices.Clone(status.Nodes), func(m api.Member) bool { return !m.IsVoter || !m.Healthy })
		if len(issues) > 0 || len(status.Nodes) != len(nodes) || len(voters) != len(nodes) {
			return fmt.Errorf("want %d healthy voters, and no issue: %s", len(nodes), out)
		}
		return nil
	})
}

// compareKeys returns an error unless all nodes publish the same keys for a domain.
func (d *disasterLab) compareKeys(domain string, nodes []string) error {
	var shown struct{ Keys []struct{ Selector string } }
	out, _ := d.machineCommand("authd", "domain", "show", domain, "-o", "json").Output() // checked below
	if err := json.Unmarshal(out, &shown); err != nil || len(shown.Keys) == 0 {
		return fmt.Errorf("authd domain show = %s, want keys", out)
	}
	for _, key := range shown.Keys {
		name := key.Selector + "._domainkey." + domain
		var want []string
		for i, address := range nodes {
			got, err := lookupKeyAt(address, name)
			if i == 0 {
				want = got
			}
			if err != nil || len(got) != 1 || !slices.Equal(got, want) {
				return fmt.Errorf("%s at %s = %q, %v; want %q", name, address, got, err, want)
			}
		}
	}
	return nil
}
