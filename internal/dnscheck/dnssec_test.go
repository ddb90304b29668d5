package dnscheck_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/internal/dnscheck"
	"authd/state"
	"authd/test/testnet"
)

// resolvedDir is where "make programs" unpacks Debian's systemd-resolved.
const resolvedDir = "../../.tools/resolved"

// A check must find the same faults, and no others, whether it asks a validating resolver directly or
// through the stub of systemd-resolved.
func TestDNSSECFaultsAreFoundThroughStub(t *testing.T) {
	testnet.RequirePrograms(t, resolvedDir, "unshare")
	if os.Getuid() != 0 {
		testnet.SkipOrFail(t, "systemd-resolved needs its own user: run as root")
	}
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	const (
		cnames     = "letters1._domainkey CNAME {dkim1}\nletters2._domainkey CNAME {dkim2}\n"
		delegation = "send NS {ns1}\nsend NS {ns2}\n"
		staleDS    = " DS 12345 13 2 0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef\n"
	)
	tests := []struct {
		domain, sections string
		signedAs         string // if set, the zone has the delegation, but is signed as if it had these records
		want             string // the advice for the first record
	}{
		{"plain.test cname", "-- plain.test --\n" + cnames, "", ""},
		{"send.unsigned.test delegated", "-- unsigned.test --\n" + delegation, "", ""},
		{"signed.test cname", "-- signed.test --\n" + cnames + "-- servers --\nsigned.test signed\n", "", ""},
		{"stale.test cname", "-- stale.test --\n" + cnames + "-- test --\nstale" + staleDS, "", "dnssec-broken"},
		{"send.old.test delegated", "-- old.test --\n" + delegation + "-- test --\nold" + staleDS, "", "dnssec-broken"},
		{"send.proper.test delegated", "", delegation, ""},
		{"send.denied.test delegated", "", "send TXT placeholder\n", "dnssec-broken"},
	}
	const signerAddress = "192.0.2.61"
	var all []*scenario
	signedZones := map[string]string{}
	for _, tt := range tests {
		s := mustParseScenario(l, tt.domain, "-- domains --\n"+tt.domain+" shop\n"+tt.sections)
		if tt.signedAs != "" {
			apex := s.domain(0).RegisteredDomain.String()
			key, _ := zoneKey(apex)
			signed := s.expandPlaceholders("@ NS signer.test.\n" + tt.signedAs)
			signedZones[apex] = signZone(l.T, apex, signed, "", false) + s.expandPlaceholders(delegation)
			s.tldRecords = fmt.Sprintf("%s NS signer.test.\nsigner A %s\n%s\n", apex, signerAddress, key.ToDS(dns.SHA256))
		}
		all = append(all, s)
	}
	l.StartKnot("signer", []string{signerAddress}, signedZones)
	servers := startServers(l, all)
	stubAddress := startResolved(l)

	var checks sync.WaitGroup // they mostly wait for the rate limiter
	for i, s := range all {
		s.servers = servers
		servers.updateAuthdAnswers(baseState(), s.st, s.deltaFromBase)
		s.verifyWithoutDNS(s.domains[0])
		s.advanceTime(time.Hour)
		checks.Go(func() {
			// The second check through the stub gets what the first has left in its cache.
			for _, resolver := range []string{stubAddress, stubAddress, resolverAddress} {
				d := s.domain(0)
				check, err := dnscheck.Check(l.Context(), newProberWith(resolver), s.st, d, state.ID{})
				findings := s.recordFindings(d, check)
				if err != nil || len(findings) == 0 || findings[0].Advice.Code != tests[i].want {
					l.Errorf("Check(%s) with the resolver %s = %v, %v, want the advice %q",
						d.Name, resolver, check.Findings, err, tests[i].want)
				}
			}
		})
	}
	checks.Wait()
}

// resolvedScript runs systemd-resolved, which is unpacked in $1, with the upstream resolver $2 and the
// default settings, except for LLMNR. That would hold each query for the single label "test", which
// stands for the root here, for almost as long as a check waits. The script must run in a mount
// namespace, where it replaces /etc and /run.
const resolvedScript = `set -e
mount -t tmpfs tmpfs /run; mount -t proc proc /proc; mount -t tmpfs tmpfs /etc
echo systemd-resolve:x:999:999::/:/bin/false >/etc/passwd
echo 0123456789abcdef0123456789abcdef >/etc/machine-id
mkdir /etc/systemd /run/systemd
printf '[Resolve]\nDNS=%s\nLLMNR=no\n' "$2" >/etc/systemd/resolved.conf
export LD_LIBRARY_PATH="$(echo "$1"/usr/lib/*/systemd):$(echo "$1"/usr/lib/*-linux-*)"
exec "$(find "$1"/ -type f -name systemd-resolved -perm -u+x)"
`

// startResolved starts systemd-resolved in front of the lab's resolver, and returns its stub's address.
func startResolved(l *testnet.Lab) string {
	const address = "127.0.0.53"
	dir, err := filepath.Abs(resolvedDir)
	if err != nil {
		l.Fatal(err)
	}
	// Without a link other than the loopback, systemd-resolved takes the network to be down.
	l.Run("ip", "link", "add", "uplink", "up", "type", "veth", "peer", "name", "peer")
	l.Run("ip", "link", "set", "peer", "up")
	l.Run("ip", "addr", "add", "192.0.2.250/32", "dev", "uplink")
	l.Start("systemd-resolved", exec.Command(l.ProgramPath("unshare"), "--mount", "--propagation=private",
		"sh", "-c", resolvedScript, "sh", dir, resolverAddress))
	l.Eventually(time.Minute, "systemd-resolved answering", func() error {
		r, err := testnet.Query(address+":53", "ns.test.", dns.TypeA)
		if err == nil && !strings.Contains(r.String(), tldAddress) {
			err = fmt.Errorf("got %s", r)
		}
		return err
	})
	return address
}
