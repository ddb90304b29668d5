package secondaryconf

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/testnet"
)

// knotPrimaryConfig configures a Knot that stands in for the nodes. Its arguments are the TSIG
// secret and the directory of the zone files.
const knotPrimaryConfig = `key:
  - id: authd-backup1
    algorithm: hmac-sha256
    secret: %s
acl:
  - id: all
    key: authd-backup1
    action: [query, transfer]
template:
  - id: default
    storage: %s
    acl: all
    zonefile-sync: -1
zone:
  - domain: p-dns.test
  - domain: send.shop.test
  - domain: catalog.authd.invalid
`

// In each of its roles, Knot must write little for a small change, and still have all zones after a
// crash.
func TestKnotKeepsZonesInJournal(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	const (
		timeout    = 2 * time.Minute
		apex       = "@ 60 SOA ns.invalid. a.invalid. 1 3600 1 604800 60\n@ 60 NS ns.invalid.\n"
		numChanges = 25 // Knot's default journal holds 20
	)
	var zone strings.Builder
	for i := range 200 {
		fmt.Fprintf(&zone, "key%d 60 TXT %s\n", i, strings.Repeat(strings.Repeat("k", 249)+" ", 100))
	}
	l.WriteFile("p-dns.test.zone", apex+zone.String())
	l.WriteFile("send.shop.test.zone", apex+"key 60 TXT k\n")
	l.WriteFile("catalog.authd.invalid.zone", apex+"version 0 TXT 2\na.zones 0 PTR send.shop.test.\n")

	plain := testSecondaryConfig()
	plain.Primaries = []string{"192.0.2.60"}
	plain.Zones = []string{"p-dns.test"}
	plain.CatalogZone = "catalog.authd.invalid"
	signing, follower := plain, plain
	signing.SignsZones = true
	follower.SigningSecondary = &api.SigningSecondary{
		TSIGKeyName: signing.TSIGKeyName,
		TSIGSecret:  signing.TSIGSecret,
		Addresses:   []string{"192.0.2.62"},
	}
	follower.TSIGKeyName = "authd-backup2"
	follower.CatalogZone = ""
	configs := []Config{plain, signing, follower}

	waitFor := func(s *testnet.Secondary, name string, qtype uint16) {
		l.Helper()
		l.Eventually(timeout, name+" at "+s.Address, func() error {
			r, err := testnet.Query(s.Address+":53", name, qtype)
			if err == nil && len(r.Answer) == 0 {
				err = fmt.Errorf("no answer: %s", dns.RcodeToString[r.Rcode])
			}
			return err
		})
	}
	control := func(s *testnet.Secondary, args ...string) {
		l.Helper()
		if err := s.Control(args...); err != nil {
			l.Fatal(err)
		}
	}
	primary := l.StartSecondary("knot", "192.0.2.60", fmt.Sprintf(knotPrimaryConfig, string(plain.TSIGSecret), l.Dir))
	for _, name := range []string{"p-dns.test.", "send.shop.test."} {
		waitFor(primary, name, dns.TypeSOA)
	}
	var servers []*testnet.Secondary
	waitForZones := func(i int) {
		l.Helper()
		waitFor(servers[i], "p-dns.test.", dns.TypeSOA)
		if configs[i].CatalogZone != "" {
			waitFor(servers[i], "key.send.shop.test.", dns.TypeTXT)
		}
		if i > 0 {
			waitFor(servers[i], "p-dns.test.", dns.TypeDNSKEY)
		}
	}
	for i, c := range configs {
		servers = append(servers, l.StartSecondary("knot", fmt.Sprintf("192.0.2.%d", 61+i), c.renderKnot()))
		waitForZones(i)
	}
	var newest string
	change := func(n int) {
		l.Helper()
		newest = fmt.Sprintf("new%d.p-dns.test.", n)
		control(primary, "zone-begin", "p-dns.test")
		control(primary, "zone-set", "p-dns.test", newest, "60", "TXT", "k")
		control(primary, "zone-commit", "p-dns.test")
		for _, s := range servers {
			control(s, "zone-refresh", "p-dns.test")
			waitFor(s, newest, dns.TypeTXT)
		}
	}
	crash := func() {
		l.Helper()
		primary.Stop()
		for _, s := range servers {
			s.Crash()
		}
		for i, server := range slices.Backward(servers) { // the follower first, so that it cannot ask the signer
			server.Start()
			waitForZones(i)
			waitFor(server, newest, dns.TypeTXT)
		}
		primary.Start()
		waitFor(primary, newest, dns.TypeTXT)
	}
	change(0)
	crash()

	var before []int
	for _, s := range servers {
		before = append(before, bytesWritten(l, s))
	}
	for n := range numChanges {
		change(1 + n)
	}
	for i, s := range servers {
		written := bytesWritten(l, s) - before[i]
		l.Logf("%s wrote %d bytes for %d changes to a zone of %d", s.Address, written, numChanges, zone.Len())
		if written >= zone.Len() {
			l.Errorf("%s wrote more than one copy of the zone", s.Address)
		}
	}
	crash()
}

// bytesWritten returns how much s has written. It searches for the process, because /proc has the
// process IDs from outside the lab.
func bytesWritten(l *testnet.Lab, s *testnet.Secondary) (written int) {
	l.Helper()
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		if args, _ := os.ReadFile(dir + "/cmdline"); string(args) != strings.Join(s.Cmd.Args, "\x00")+"\x00" {
			continue
		}
		text, err := os.ReadFile(dir + "/io")
		if err == nil {
			_, err = fmt.Sscanf(string(text), "rchar: %d\nwchar: %d", new(int), &written)
		}
		if err != nil {
			l.Fatal(err)
		}
		return written
	}
	l.Fatalf("no process has the arguments %q", s.Cmd.Args)
	return 0
}
