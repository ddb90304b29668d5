package e2e_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"authd/zone/zonetest"
)

// TestSecondariesInTrouble asks Knot, BIND, NSD and PowerDNS what goes wrong after months: names beside those of new customers after a
// hundred changes, no way over IPv6 or over IPv4, signed zones, and a power failure while no node is there. Each has the configuration that
// authd prints, and nothing else.
func TestSecondariesInTrouble(t *testing.T) {
	zonetest.RequirePrograms(t, zonetest.SecondaryPrograms...)
	l := enterLab(t)
	if l == nil {
		return
	}
	f := lead(l)
	f.alsoIPv6()
	for i, software := range []string{"knot", "bind", "nsd", "powerdns"} {
		f.secondaries = append(f.secondaries, f.add(fmt.Sprintf("far%d", i+1), software, fmt.Sprintf("192.0.2.%d", 61+i), fmt.Sprintf("2001:db8::%d", 61+i)))
	}
	f.serving()
	f.newCustomers("first", 50) // two changes each: the domain, and its first key
	f.without("ip6", "2001:db8::/32", "2001:db8::6")
	f.without("ip", "192.0.2.0/24", "192.0.2.6")

	signer := f.secondaries[0]
	if out, err := f.cli(1, "server", "set", signer.name, signer.Address, signer.Address6, "--signs"); err != nil {
		f.Fatalf("%v\n%s", err, out)
	}
	for _, s := range f.secondaries {
		s.Reconfigure(f.config(s))
	}
	for _, s := range f.secondaries {
		f.eventually(labSettle, s.software+" has signatures", func() error { return signedAt(s.Address+":53", "ns1.p-dns.test.") })
	}
	f.newCustomers("signed", 5)
	f.losePower()
}

// alsoIPv6 has the nodes answer DNS over IPv6 too.
func (f *followed) alsoIPv6() {
	f.Helper()
	f.dev.SignalAndWait(syscall.SIGTERM)
	f.run("nft", "add table ip6 lab; add chain ip6 lab out { type nat hook output priority -100; }")
	for i := 1; i <= labNodes; i++ {
		address := fmt.Sprintf("2001:db8::%d", 30+i)
		f.run("ip", "addr", "add", address+"/128", "dev", "lo", "nodad")
		_, port, _ := strings.Cut(f.dns(i), ":")
		for _, protocol := range []string{"udp", "tcp"} {
			f.run("nft", fmt.Sprintf("add rule ip6 lab out ip6 daddr %s %s dport 53 dnat to [::1]:%s", address, protocol, port))
		}
		path := filepath.Join(f.dir, fmt.Sprintf("node-%d.toml", i))
		text, err := os.ReadFile(path)
		if err != nil {
			f.Fatal(err)
		}
		now := strings.Replace(string(text), fmt.Sprintf("%q", f.dns(i)), fmt.Sprintf("%q, \"[::1]:%s\"", f.dns(i), port), 1)
		if now == string(text) {
			f.Fatalf("%s does not listen at %s:\n%s", path, f.dns(i), text)
		}
		f.write(filepath.Join(filepath.Base(f.dir), filepath.Base(path)), now)
	}
	for i := 1; i <= labNodes; i++ {
		f.serve(i)
	}
	f.leader(1, 2, 3)
	for i := 1; i <= labNodes; i++ {
		f.call(1, "PUT", fmt.Sprintf("/v1/servers/ns%d?force=true", i), map[string]any{"addresses": []string{fmt.Sprintf("192.0.2.%d", 30+i), fmt.Sprintf("2001:db8::%d", 30+i)}}, nil)
	}
}

// newCustomers adds customers with CNAMEs. Their first keys sign, so the secondaries have them. Then each secondary says of the same names
// beside theirs as a node that they exist, or don't.
func (f *followed) newCustomers(name string, count int) {
	f.Helper()
	var ids []string
	for i := range count {
		var made domainReply
		f.call(1, "POST", "/v1/domains", map[string]any{"tenant": "acme", "domain": fmt.Sprintf("%s%d.customer.test", name, i), "mode": "cname", "pool": "default"}, &made)
		ids = append(ids, made.ID)
	}
	for _, id := range ids {
		f.keyName(id)
	}
	questions := map[question]bool{}
	for _, id := range ids {
		for _, below := range []string{".dkim", ".bounce", ".click", ".dmarc", ".spf", ""} {
			n := strings.ToLower(id) + below + ".p-dns.test."
			for _, q := range []string{n, "made-up." + n, "ke1." + n, "made-up-" + n} {
				questions[question{q, dns.TypeTXT}] = true
			}
		}
	}
	ours, err := sections(f.dns(1), questions)
	if err != nil {
		f.Fatal(err)
	}
	for _, s := range f.secondaries {
		f.eventually(labSettle, "after "+name+", "+s.software+" answers as a node", func() error {
			theirs, err := sections(f.reaches(s), questions)
			if err != nil {
				return err
			}
			for q := range questions {
				our, _, _ := strings.Cut(ours[q], " ") // signers have SOA records of their own
				if their, _, _ := strings.Cut(theirs[q], " "); our != their {
					return fmt.Errorf("%s: a node says %s, and the secondary %s", q.name, our, their)
				}
			}
			return nil
		})
	}
}

// reaches is an address at which a secondary can be asked now.
func (f *followed) reaches(s *follower) string {
	if _, err := ask("tcp", s.Address+":53", "p-dns.test.", dns.TypeSOA); err != nil {
		return "[" + s.Address6 + "]:53"
	}
	return s.Address + ":53"
}

// without has every packet over one family of addresses refused, as if there was no way. New customers get their keys all the same, and authd names the addresses that it
// can't reach.
func (f *followed) without(family, network, silent string) {
	f.Helper()
	f.run("nft", fmt.Sprintf("add table %[1]s off; add chain %[1]s off in { type filter hook input priority 0; }; add rule %[1]s off in %[1]s daddr %[2]s reject; add rule %[1]s off in %[1]s saddr %[2]s reject", family, network))
	f.newCustomers("without-"+family+"-", 2)
	f.eventually(labSettle, "authd server list names the silent addresses", func() error {
		list, err := f.cli(1, "server", "list")
		if err == nil && strings.Count(list, ": no answer at "+silent) != len(f.secondaries) {
			err = errors.New(list)
		}
		return err
	})
	f.run("nft", "delete table "+family+" off")
}

// signedAt says whether a server has a signature for the address of a name.
func signedAt(server, name string) error {
	m := new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(4096, true)
	r, _, err := (&dns.Client{Net: "tcp", Timeout: dnsPatience}).Exchange(m, server)
	if err != nil {
		return err
	}
	for _, rr := range r.Answer {
		if rr.Header().Rrtype == dns.TypeRRSIG {
			return nil
		}
	}
	return fmt.Errorf("no signature in\n%s", r)
}

// losePower ends the nodes and all secondaries at once. The secondaries start again alone, and answer with signatures.
func (f *followed) losePower() {
	f.Helper()
	nsd := f.secondaries[2]
	serial, err := zonetest.QuerySerial(nsd.Address+":53", "p-dns.test.")
	if err != nil {
		f.Fatal(err)
	}
	f.eventually(labSettle, "NSD writing the zone to its disk", func() error {
		text, err := os.ReadFile(filepath.Join(f.lab.dir, "nsd-"+nsd.Address, "zones", "p-dns.test.authd"))
		if err == nil && !strings.Contains(string(text), fmt.Sprint(serial)) {
			err = errors.New("an old copy is there")
		}
		return err
	})
	f.killAll(1, 2, 3)
	for _, s := range f.secondaries {
		s.Crash()
	}
	for _, s := range f.secondaries {
		s.Start()
	}
	for _, s := range f.secondaries {
		f.eventually(labSettle, s.software+" answers after a power failure, without nodes", func() error { return signedAt(s.Address+":53", "ns1.p-dns.test.") })
	}
}
