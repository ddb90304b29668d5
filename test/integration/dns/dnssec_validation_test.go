package dns

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/testenv"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// A dnssecEnv is a cluster whose platform zone is signed by a secondary and delegated from a signed
// top-level domain.
type dnssecEnv struct {
	*secondaryLab
	parentZoneServer     *testnet.Knot
	resolver             *testnet.Unbound
	signingSecondaryAddr string // IP address of the signing secondary
}

// TestResolversValidateSignedZones follows docs/how-to/dnssec.md. Knot signs the zone, BIND
// transfers it from Knot, and a resolver with a trust anchor validates all answers while a
// customer's keys rotate. Finally the test turns DNSSEC off.
//
// A long run also rolls the zone's key, stops the signing secondary for a simulated day, and moves
// it to another address.
func TestResolversValidateSignedZones(t *testing.T) {
	testResolversValidate(t, "knot", "bind")
}

func TestResolversValidateZonesSignedByBIND(t *testing.T) {
	if !testenv.IsLong() {
		t.Skip("very slow test; run it with AUTHD_LONG=1 and -tags integration")
	}
	testResolversValidate(t, "bind", "knot")
}

func testResolversValidate(t *testing.T, signerSoftware, replicaSoftware string) {
	env := startDNSSECEnv(t, signerSoftware, replicaSoftware)
	if env == nil {
		return
	}
	ds := env.publishDS()
	env.waitForZoneShowOutput("the delegation in parent zone test is correct")
	if findings := env.runDNSSECCheckers(); findings != "" {
		env.Errorf("DNSSEC checkers found errors:\n%s", findings)
	}
	if testenv.IsLong() {
		ds = env.rollOverKSK(ds)
		env.checkDayWithoutSigningSecondary()
		env.moveSigningSecondary(ds)
	}
	for _, command := range [][]string{{"domain", "rotate"}, {"rotation", "start-emergency", "--yes"}} {
		before := env.activeSelector()
		env.advanceClock(3 * time.Hour) // let the standby key become ready
		env.Eventually(testbed.Timeout, "authd "+strings.Join(command, " "), func() error {
			out, err := env.TryCLI(1, append(command, testbed.CNAMEDomain, "--reason", "lab")...)
			if err != nil {
				return errors.New(out)
			}
			return nil
		})
		// p-dns.example is not delegated here. Once the leader has noticed that, its slot cannot
		// sign, and the second rotation may have to return to the first key.
		env.eventuallyAdvancingClock(6*time.Hour, "a different key to become active", func() error {
			if after := env.activeSelector(); after == before || after == "" {
				return fmt.Errorf("active selector is %s, want a new one", after)
			}
			return nil
		})
		env.checkResolverValidates("after authd " + strings.Join(command, " "))
		env.waitSecondariesIdentical()
	}

	env.updateDelegation("p-dns DS "+ds, "p-dns DS "+mismatchedDS)
	env.waitForZoneShowOutput("delete it")
	env.updateDelegation("p-dns DS " + mismatchedDS)
	env.waitForZoneShowOutput("replace it with DS " + ds)
	if findings := env.runDNSSECCheckers(); !strings.Contains(findings, "E:") || !strings.Contains(findings, "ERROR") {
		env.Errorf("want both dnsviz and zonemaster to report the mismatched DS record, got:\n%s", findings)
	}
	env.checkRejectedWhileDSExists("nameserver", "set", "signer1", env.signingSecondaryAddr, "--no-signs-zones")
	env.checkRejectedWhileDSExists("settings", "set", "--no-hidden-primaries")
	env.eventuallyAdvancingClock(2*time.Minute, "an issue about the mismatched DS record", func() error {
		for i := 1; i <= 3; i++ {
			for line := range strings.Lines(string(env.Request(i, "GET", "/metrics", nil, nil).Body)) {
				if strings.HasPrefix(line, "authd_issue{") && strings.Contains(line, `subject="p-dns.test"`) {
					return nil
				}
			}
		}
		return errors.New("no node reports an issue for p-dns.test")
	})
	env.disableDNSSEC()
	env.CLI("settings", "set", "--no-hidden-primaries")
}

// mismatchedDS is the RDATA of a DS record that matches no key.
var mismatchedDS = "12345 13 2 " + strings.Repeat("AB", 32)

// startDNSSECEnv starts a cluster with hidden nodes, a signing secondary, and a second secondary
// that transfers the signed zone from the first. Like testnet.EnterLab, it returns nil in the
// original test process.
func startDNSSECEnv(t *testing.T, signerSoftware, replicaSoftware string) *dnssecEnv {
	t.Helper()
	testnet.RequirePrograms(t, append([]string{"dnsviz", "zonemaster-cli"}, testnet.SecondaryPrograms...)...)
	l := testnet.EnterLab(t)
	if l == nil {
		return nil
	}
	env := &dnssecEnv{secondaryLab: startSecondaryLab(l), signingSecondaryAddr: "192.0.2.61"}
	customer := env.Cluster.AddDomain(testbed.CNAMEDomain, "cname")
	env.StartKnot("customer", []string{"192.0.2.21"},
		map[string]string{testbed.CNAMEDomain + ".": "@ NS ns1\nns1 A 192.0.2.21\n" +
			testbed.CustomerRecords(customer)})
	// The signing secondary's configuration must already list this server.
	env.CLI("nameserver", "add", "face1", "192.0.2.62", "--serves-delegated-zones")
	env.secondaries = append(env.secondaries,
		env.addSecondary("signer1", signerSoftware, env.signingSecondaryAddr,
			"--serves-delegated-zones", "--signs-zones"),
		env.startSecondary("face1", replicaSoftware, "192.0.2.62", "--serves-delegated-zones"))
	env.waitSecondariesServing()
	env.CLI("settings", "set", "--hidden-primaries")
	env.updateDelegation()
	env.RestartWithResolver()
	env.Request(1, "PATCH", "/v1/settings", map[string]any{"verification_disabled": false}, nil)
	env.WaitForReplication(1, 2, 3)
	return env
}

// publishDS advances the clock until authd asks for a DS record, adds that record to the parent
// zone, and returns its RDATA.
func (env *dnssecEnv) publishDS() (ds string) {
	env.Helper()
	env.waitForZoneShowOutput("resolvers may cache unsigned answers")
	env.advanceClock(49 * time.Hour)
	ds = env.waitForZoneShowOutput("add DS ")
	env.updateDelegation("p-dns DS " + ds)
	env.checkResolverValidates("after publishing the DS record")
	return ds
}

// disableDNSSEC removes the DS record and turns signing off as soon as authd permits, which is two
// days after the leader observes the removal.
func (env *dnssecEnv) disableDNSSEC() {
	env.Helper()
	env.updateDelegation()
	env.eventuallyAdvancingClock(24*time.Hour, "authd to allow disabling DNSSEC", func() error {
		out, err := env.TryCLI(1, "nameserver", "set", "signer1", env.signingSecondaryAddr, "--no-signs-zones")
		if err != nil {
			return errors.New(out)
		}
		return nil
	})
}

// advanceClock moves the nodes' clocks forward by step.
func (env *dnssecEnv) advanceClock(step time.Duration) {
	env.Helper()
	env.clockOffset += int(step.Seconds())
	env.WriteFile("clock", fmt.Sprint(env.clockOffset))
}

// eventuallyAdvancingClock calls condition until it returns nil, and advances the nodes' clocks by
// step every six seconds. This triggers the leader's periodic work, such as its check of the parent
// zones once a minute.
func (env *dnssecEnv) eventuallyAdvancingClock(step time.Duration, description string, condition func() error) {
	env.Helper()
	var lastAdvance time.Time
	env.Eventually(testbed.Timeout, description, func() error {
		if time.Since(lastAdvance) > 6*time.Second {
			env.advanceClock(step)
			lastAdvance = time.Now()
		}
		return condition()
	})
}

// updateDelegation makes the parent zone delegate p-dns.test to the secondaries with the given DS
// records, and flushes the resolver's cache. The first call starts the root server, the parent's
// server and the resolver.
func (env *dnssecEnv) updateDelegation(dsRecords ...string) {
	env.Helper()
	const test = "test."
	text := "@ NS a.nic\na.nic A 192.0.2.11\n" + testbed.NSRecords("p-dns", []string{"signer1.p-dns", "face1.p-dns"}) +
		"signer1.p-dns A " + env.signingSecondaryAddr + "\nface1.p-dns A 192.0.2.62\n" +
		"customer2 NS ns1.customer2\nns1.customer2 A 192.0.2.21\n" + strings.Join(dsRecords, "\n") + "\n"
	if env.parentZoneServer != nil {
		if err := env.parentZoneServer.UpdateZone(test, text); err != nil {
			env.Fatal(err)
		}
		env.Eventually(testbed.Timeout, "the parent zone to be updated", func() error {
			r, err := testbed.Query("tcp", "192.0.2.11:53", "p-dns.test.", dns.TypeDS)
			if err == nil && len(r.Answer) != len(dsRecords) {
				err = fmt.Errorf("got %d DS records, want %d", len(r.Answer), len(dsRecords))
			}
			return err
		})
		if err := env.resolver.FlushZone(test); err != nil {
			env.Fatal(err)
		}
		return
	}
	env.StartKnot("root", []string{"192.0.2.10"},
		map[string]string{".": "@ NS a.root.\na.root. A 192.0.2.10\ntest. NS a.nic.test.\na.nic.test. A 192.0.2.11\n"})
	env.parentZoneServer = env.StartKnot("test",
		[]string{"192.0.2.11"}, map[string]string{test: text}, test)
	r, err := testbed.Query("tcp", "192.0.2.11:53", test, dns.TypeDNSKEY)
	if err != nil || len(r.Answer) == 0 {
		env.Fatalf("DNSKEY query for test. = %v, %v; want an answer", r, err)
	}
	env.resolver = env.StartUnbound("192.0.2.100",
		". NS a.root.\na.root. A 192.0.2.10\n", r.Answer[0].String())
}

// dnssecFindingPattern matches the output lines in which dnsviz or zonemaster reports a problem.
var dnssecFindingPattern = regexp.MustCompile(`^ *[EW]:|^ *[0-9.]+ (ERROR|CRITICAL) `)

// runDNSSECCheckers checks the platform zone with dnsviz and zonemaster. It returns the errors of
// both and the warnings of dnsviz, or "" if there are none.
func (env *dnssecEnv) runDNSSECCheckers() (findings string) {
	env.Helper()
	r, err := testbed.Query("tcp", "192.0.2.11:53", "test.", dns.TypeDNSKEY)
	if err != nil || len(r.Answer) == 0 {
		env.Fatalf("DNSKEY query for test. = %v, %v; want an answer", r, err)
	}
	probeFile := filepath.Join(env.Dir, "dnsviz.json")
	anchor := env.WriteFile("anchor", r.Answer[0].String()+"\n")
	env.Run("dnsviz", "probe", "-A", "-4", "-a", "test", "-x",
		"test+:a.nic.test=192.0.2.11", "-o", probeFile, "p-dns.test")
	// "dnsviz grok" would produce machine-readable output, but it fails to start on Debian 12.
	output := env.Run("dnsviz", "print", "-P", "-t", anchor, "-r", probeFile)
	if !strings.Contains(output, "RRSIG: p-dns.test/") {
		env.Fatalf("dnsviz found no RRSIG for p-dns.test:\n%s", output)
	}
	output += env.Run("zonemaster-cli", "p-dns.test", "--no-ipv6",
		"--no-progress", "--show-testcase", "--level", "ERROR", "--hints",
		env.WriteFile("hints", ". 3600 IN NS a.root.\na.root. 3600 IN A 192.0.2.10\n"))
	for line := range strings.Lines(output) {
		if dnssecFindingPattern.MatchString(line) && !strings.Contains(line, "ADDRESS01") {
			// ADDRESS01 objects to the lab's use of documentation addresses.
			findings += line
		}
	}
	return findings
}

// rollOverKSK replaces the zone's key-signing key, following "Replace a stolen zone key" in
// docs/how-to/dnssec.md. It takes the RDATA of the old DS record and returns that of the new one.
func (env *dnssecEnv) rollOverKSK(old string) (ds string) {
	env.Helper()
	signer := env.secondaries[0]
	keyTag := strings.Fields(old)[0]
	control := func(command ...string) {
		env.Helper()
		if err := signer.Control(command...); err != nil {
			env.Fatal(err)
		}
	}
	if signer.software == "bind" {
		control("dnssec", "-checkds", "published", "p-dns.test")
		control("dnssec", "-rollover", "-key", keyTag, "p-dns.test")
	} else {
		control("zone-key-rollover", "p-dns.test", "ksk")
	}
	ds = env.waitForZoneShowOutput("a DNSSEC key rollover is in progress. Keep the old key for two more days, and replace the old DS record with DS ")
	env.checkResolverValidates("with both keys published")
	env.updateDelegation("p-dns DS " + ds)
	env.checkResolverValidates("with the DS record of the new key")
	if signer.software == "bind" {
		control("dnssec", "-checkds", "-key", strings.Fields(ds)[0], "published", "p-dns.test")
		control("dnssec", "-checkds", "-key", keyTag, "withdrawn", "p-dns.test")
	} else {
		control("zone-ksk-submitted", "p-dns.test")
		env.Eventually(testbed.Timeout, "the old key to be removed", func() error {
			r, err := testbed.Query("tcp", env.secondaries[1].Address+":53", "p-dns.test.", dns.TypeDNSKEY)
			if err == nil && len(r.Answer) != 1 {
				err = fmt.Errorf("got %d DNSKEY records, want 1", len(r.Answer))
			}
			return err
		})
	}
	env.checkResolverValidates("after retiring the old key")
	return ds
}

// checkDayWithoutSigningSecondary stops the signing secondary and checks that the existing
// signatures still validate with the resolver's clock one day ahead.
func (env *dnssecEnv) checkDayWithoutSigningSecondary() {
	env.Helper()
	env.secondaries[0].Stop()
	if err := env.resolver.SetValidationTime(time.Now().AddDate(0, 0, 1)); err != nil {
		env.Fatal(err)
	}
	env.checkResolverValidates("after a day without the signing secondary")
	if err := env.resolver.SetValidationTime(time.Time{}); err != nil {
		env.Fatal(err)
	}
	env.secondaries[0].Start()
}

// moveSigningSecondary moves the signing secondary and its keys to a new address, following "Move
// the signing secondary" in docs/how-to/dnssec.md.
func (env *dnssecEnv) moveSigningSecondary(ds string) {
	env.Helper()
	signer := env.secondaries[0]
	replica := env.secondaries[1]
	old := signer.Secondary
	env.signingSecondaryAddr = "192.0.2.63"
	serverPath := func(address, name string) string {
		return filepath.Join(env.Dir, signer.software+"-"+address, name)
	}
	keys := map[string]string{"knot": "keys", "bind": "zones/K*"}[signer.software]
	env.Run("mkdir", "-p", serverPath(env.signingSecondaryAddr, "zones"))
	env.Run("sh", "-c",
		"cp -r "+serverPath(old.Address, keys)+" "+filepath.Dir(serverPath(env.signingSecondaryAddr, keys)))
	signer.Secondary = env.StartSecondary(signer.software,
		env.signingSecondaryAddr, env.secondaryConfig(signer))
	env.Eventually(testbed.Timeout, "the new server to sign the whole zone", func() error {
		r, err := testbed.Query("tcp", env.signingSecondaryAddr+":53", "p-dns.test.", dns.TypeNSEC3PARAM)
		if err == nil && len(r.Answer) == 0 {
			err = errors.New("zone has no NSEC3PARAM record yet")
		}
		return err
	})
	env.CLI("nameserver", "set", "signer1", env.signingSecondaryAddr)
	env.checkResolverValidates("with two servers signing with the same key")
	replica.Reconfigure(env.secondaryConfig(replica))
	env.updateDelegation("p-dns DS " + ds)
	env.checkResolverValidates("after updating the glue for the new signing secondary")
	old.Stop()
	env.waitSecondariesServing()
}

// waitSecondariesIdentical waits until the second secondary has exactly the records and signatures
// of the signing secondary. This shows that it has not mixed incremental changes from two different
// signers.
func (env *dnssecEnv) waitSecondariesIdentical() {
	env.Helper()
	signer := env.secondaries[0]
	replica := env.secondaries[1]
	env.Eventually(testbed.Timeout, "an identical copy of the signed zone", func() error {
		serial, signed, err := testnet.TransferZone(signer.Address+":53",
			"p-dns.test", signer.tsigKeyName, signer.tsigSecret)
		if err != nil {
			return err
		}
		copySerial, copied, err := testnet.TransferZone(replica.Address+":53",
			"p-dns.test", replica.tsigKeyName, replica.tsigSecret)
		if err != nil {
			return err
		}
		if serial != copySerial {
			return fmt.Errorf("copy has serial %d, want %d", copySerial, serial)
		}
		return errors.Join(diffRecords("lacks", signed, copied), diffRecords("has extra records", copied, signed))
	})
}

// diffRecords returns an error that lists the records that are in a but not in b, or nil if there
// are none. The verb describes the difference in the message.
func diffRecords(verb string, a, b map[string]bool) error {
	var diff []string
	for r := range a {
		if !b[r] {
			diff = append(diff, r)
		}
	}
	if len(diff) == 0 {
		return nil
	}
	slices.Sort(diff)
	return fmt.Errorf("the copy %s:\n%s", verb, strings.Join(diff, "\n"))
}

// waitForZoneShowOutput waits until the output of "authd zone check" contains text, and returns the
// rest of that line, which may be a DS record. The command must succeed only for a correct zone.
func (env *dnssecEnv) waitForZoneShowOutput(text string) (ds string) {
	env.Helper()
	env.eventuallyAdvancingClock(2*time.Minute, "authd zone check to print "+text, func() error {
		out, err := env.TryCLI(2, "zone", "check", "p-dns.test")
		_, after, ok := strings.Cut(out, text)
		if !ok || (err == nil) != strings.Contains(out, " is correct") {
			return errors.New(out)
		}
		ds, _, _ = strings.Cut(after, "\n")
		return nil
	})
	return ds
}

func (env *dnssecEnv) checkRejectedWhileDSExists(command ...string) {
	env.Helper()
	if out, err := env.TryCLI(1, command...); err == nil || !strings.Contains(out, "delete it at the registrar") {
		env.Errorf("authd %s: error = %v, want a rejection because the DS record exists:\n%s",
			strings.Join(command, " "), err, out)
	}
}

// activeSelector returns the selector of the customer's active DKIM key, or "" if there is none.
func (env *dnssecEnv) activeSelector() string {
	env.Helper()
	for _, k := range env.GetDomain(1, testbed.CNAMEDomain).Keys {
		if k.Stage == api.KeyActive {
			return k.Selector
		}
	}
	return ""
}

// checkResolverValidates checks that the resolver answers with the AD bit set.
func (env *dnssecEnv) checkResolverValidates(phase string) {
	env.Helper()
	env.checkResolves(phase, true)
}

// checkResolves queries the resolver for each of the customer's keys and for a nonexistent name. It
// checks the RCODE of each response, and that the AD bit equals wantAD.
func (env *dnssecEnv) checkResolves(phase string, wantAD bool) {
	env.Helper()
	if err := env.resolver.FlushZone("p-dns.test."); err != nil {
		env.Fatal(err)
	}
	names := map[string]int{"made-up.p-dns.test.": dns.RcodeNameError, "_serial.dkim.p-dns.test.": dns.RcodeSuccess}
	for _, r := range env.GetDomain(1, testbed.CNAMEDomain).Records {
		if strings.Contains(r.Value, ".dkim.p-dns.test") {
			names[dns.Fqdn(r.Value)] = dns.RcodeSuccess
		}
	}
	if len(names) < 3 {
		env.Fatalf("domain has no key record in the platform zone; names to query: %v", names)
	}
	for name, rcode := range names {
		env.Eventually(testbed.Timeout, phase+", "+name, func() error {
			m := new(dns.Msg).SetQuestion(name, dns.TypeTXT)
			m.SetEdns0(1232, true)
			m.AuthenticatedData = true
			r, _, err := (&dns.Client{Net: "tcp", Timeout: testbed.QueryTimeout}).Exchange(m, testbed.ResolverAddress)
			if err == nil && (r.Rcode != rcode || r.AuthenticatedData != wantAD) {
				err = fmt.Errorf("want RCODE %s and AD=%v, got: %v", dns.RcodeToString[rcode], wantAD, r)
			}
			return err
		})
	}
}
