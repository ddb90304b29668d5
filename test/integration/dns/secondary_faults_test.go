package dns

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestSecondariesSurviveFaults runs Knot, BIND, NSD and PowerDNS, with only the configuration that
// authd prints, through problems that appear after months of operation: names next to those of new
// customers after a hundred changes, loss of IPv6 or IPv4, signed zones, and a power failure while
// all nodes are down.
func TestSecondariesSurviveFaults(t *testing.T) {
	testnet.RequirePrograms(t, testnet.SecondaryPrograms...)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	f := startSecondaryLab(l)
	f.enableIPv6()
	for i, software := range []string{"knot", "bind", "nsd", "powerdns"} {
		f.secondaries = append(f.secondaries, f.addSecondary(fmt.Sprintf("far%d", i+1),
			software, fmt.Sprintf("192.0.2.%d", 61+i), fmt.Sprintf("2001:db8::%d", 61+i)))
	}
	f.waitSecondariesServing()
	f.addCustomersAndCompare("first", 50) // two changes each: the domain and its first key
	f.checkWithIPFamilyBlocked("ip6", "2001:db8::/32", "2001:db8::6")
	f.checkWithIPFamilyBlocked("ip", "192.0.2.0/24", "192.0.2.6")

	signer := f.secondaries[0]
	out, err := f.TryCLI(1, "nameserver", "set", signer.name, signer.Address, signer.Address6, "--signs-zones")
	if err != nil {
		f.Fatalf("authd nameserver set --signs-zones: %v\n%s", err, out)
	}
	for _, s := range f.secondaries {
		s.Reconfigure(f.secondaryConfig(s))
	}
	for _, s := range f.secondaries {
		f.Eventually(testbed.Timeout, s.software+" has signatures", func() error {
			return checkHasRRSIG(s.Address+":53", "ns1.p-dns.test.")
		})
	}
	f.addCustomersAndCompare("signed", 5)
	f.checkPowerFailure()
}

// enableIPv6 restarts the nodes so that they also serve DNS over IPv6.
func (f *secondaryLab) enableIPv6() {
	f.Helper()
	if err := f.Stop(); err != nil {
		f.Fatal(err)
	}
	f.Run("nft", "add table ip6 lab; add chain ip6 lab out { type nat hook output priority -100; }")
	for i := 1; i <= testbed.NumNodes; i++ {
		address := fmt.Sprintf("2001:db8::%d", 30+i)
		f.Run("ip", "addr", "add", address+"/128", "dev", "lo", "nodad")
		_, port, _ := strings.Cut(f.DNSAddr(i), ":")
		for _, protocol := range []string{"udp", "tcp"} {
			f.Run("nft",
				fmt.Sprintf("add rule ip6 lab out ip6 daddr %s %s dport 53 dnat to [::1]:%s", address, protocol, port))
		}
		path := filepath.Join(f.DataDir, fmt.Sprintf("node-%d.toml", i))
		text, err := os.ReadFile(path)
		if err != nil {
			f.Fatal(err)
		}
		edited := strings.Replace(string(text), fmt.Sprintf("%q", f.DNSAddr(i)),
			fmt.Sprintf("%q, \"[::1]:%s\"", f.DNSAddr(i), port), 1)
		if edited == string(text) {
			f.Fatalf("%s does not contain the listen address %s:\n%s", path, f.DNSAddr(i), text)
		}
		f.WriteFile(filepath.Join(filepath.Base(f.DataDir), filepath.Base(path)), edited)
	}
	for i := 1; i <= testbed.NumNodes; i++ {
		f.StartNode(i)
	}
	f.WaitForLeader(1, 2, 3)
	for i := 1; i <= testbed.NumNodes; i++ {
		f.Request(1, "PATCH", fmt.Sprintf("/v1/nameservers/ns%d?force=true", i), map[string]any{
			"addresses": []string{fmt.Sprintf("192.0.2.%d", 30+i), fmt.Sprintf("2001:db8::%d", 30+i)},
		}, nil)
	}
}

// addCustomersAndCompare adds domains in CNAME mode and waits for their first keys to be active,
// which requires that the secondaries serve them. Each secondary must then return the same RCODE as
// a node for the names around those domains' records.
func (f *secondaryLab) addCustomersAndCompare(prefix string, count int) {
	f.Helper()
	var ids []string
	for i := range count {
		var created api.Domain
		f.Request(1, "POST", "/v1/domains", map[string]any{
			"tenant": "acme",
			"from":   fmt.Sprintf("%s%d.customer.test", prefix, i),
			"mode":   "cname",
			"pool":   "default",
		}, &created)
		ids = append(ids, created.ID)
	}
	for _, id := range ids {
		f.WaitForActiveKey(id)
	}
	questions := map[dnsQuestion]bool{}
	for _, id := range ids {
		for _, suffix := range []string{".dkim", ".bounce", ".click", ".dmarc", ".spf", ""} {
			n := strings.ToLower(id) + suffix + ".p-dns.test."
			for _, q := range []string{n, "made-up." + n, "ke1." + n, "made-up-" + n} {
				questions[dnsQuestion{q, dns.TypeTXT}] = true
			}
		}
	}
	nodeReplies, err := collectReplies(f.DNSAddr(1), questions)
	if err != nil {
		f.Fatal(err)
	}
	for _, s := range f.secondaries {
		f.Eventually(testbed.Timeout, "after "+prefix+", "+s.software+" answers as a node", func() error {
			secondaryReplies, err := collectReplies(f.reachableAddr(s), questions)
			if err != nil {
				return err
			}
			for q := range questions {
				// Compare only the RCODE, because a signing secondary has its own SOA record.
				want, _, _ := strings.Cut(nodeReplies[q], " ")
				if got, _, _ := strings.Cut(secondaryReplies[q], " "); want != got {
					return fmt.Errorf("%s: the node returns %s, but the secondary returns %s", q.name, want, got)
				}
			}
			return nil
		})
	}
}

// reachableAddr returns the IPv4 address and port of s if it answers there, and otherwise its IPv6
// address and port.
func (f *secondaryLab) reachableAddr(s *labSecondary) string {
	if _, err := testbed.Query("tcp", s.Address+":53", "p-dns.test.", dns.TypeSOA); err != nil {
		return "[" + s.Address6 + "]:53"
	}
	return s.Address + ":53"
}

// checkWithIPFamilyBlocked rejects all queries to and from network, in the given nftables address
// family. New domains must still get keys, and authd must list each secondary's address that starts
// with addrPrefix as unreachable.
func (f *secondaryLab) checkWithIPFamilyBlocked(family, network, addrPrefix string) {
	f.Helper()
	// The ICMP errors must get through. Otherwise each primary's address costs BIND a timeout of one
	// minute, and NSD one of two.
	f.Run("nft", fmt.Sprintf(`add table %[1]s off
		add chain %[1]s off in { type filter hook input priority 0; }
		add rule %[1]s off in meta l4proto { tcp, udp } %[1]s daddr %[2]s reject
		add rule %[1]s off in meta l4proto { tcp, udp } %[1]s saddr %[2]s reject`, family, network))
	f.addCustomersAndCompare("without-"+family+"-", 2)
	f.Eventually(testbed.Timeout, "authd nameserver list to name the unreachable addresses", func() error {
		list, err := f.TryCLI(1, "nameserver", "list")
		if err == nil && strings.Count(list, ": no response at "+addrPrefix) != len(f.secondaries) {
			err = errors.New(list)
		}
		return err
	})
	f.Run("nft", "delete table "+family+" off")
}

// checkHasRRSIG returns an error unless server answers an A query for name with an RRSIG record.
func checkHasRRSIG(server, name string) error {
	m := new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(4096, true)
	r, _, err := (&dns.Client{Net: "tcp", Timeout: testbed.QueryTimeout}).Exchange(m, server)
	if err != nil {
		return err
	}
	for _, rr := range r.Answer {
		if rr.Header().Rrtype == dns.TypeRRSIG {
			return nil
		}
	}
	return fmt.Errorf("reply has no RRSIG record:\n%s", r)
}

// checkPowerFailure kills the nodes and all secondaries at once, and restarts only the secondaries.
// They must serve the signed zone from their own disks.
func (f *secondaryLab) checkPowerFailure() {
	f.Helper()
	nsd := f.secondaries[2]
	f.Eventually(testbed.Timeout, "NSD writing the zone to its disk", func() error {
		// Standby keys may still arrive, and NSD writes only the latest version.
		serial, err := testnet.QuerySerial(nsd.Address+":53", "p-dns.test.")
		if err != nil {
			return err
		}
		text, err := os.ReadFile(filepath.Join(f.Dir, "nsd-"+nsd.Address, "zones", "p-dns.test.authd"))
		if err == nil && !strings.Contains(string(text), fmt.Sprint(serial)) {
			err = errors.New("the zone file has an old serial")
		}
		return err
	})
	f.KillAll(1, 2, 3)
	for _, s := range f.secondaries {
		s.Crash()
	}
	for _, s := range f.secondaries {
		s.Start()
	}
	for _, s := range f.secondaries {
		f.Eventually(testbed.Timeout, s.software+" answers after a power failure, without nodes", func() error {
			return checkHasRRSIG(s.Address+":53", "ns1.p-dns.test.")
		})
	}
}
