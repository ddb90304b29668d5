package e2e_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/zone/zonetest"
)

// signedLab is a cluster whose platform zone a Knot signs, below a signed top-level domain.
type dnssecEnv struct {
	*secondaryLab
	parent     *zonetest.Knot
	resolver   *zonetest.Unbound
	signerAddr string // the address of the one that signs
}

// TestResolversValidateSignedZones follows docs/dnssec.md: Knot signs, BIND copies from it, and a resolver with a trust anchor
// validates all answers while customers' keys change. Then DNSSEC ends again. The long form also gives the zone another key,
// and has the one that signs away for a day, and then replaced. There, Knot signs or BIND:
//
//	AUTHD_SIGNER=bind go test ./internal/e2e -run ResolversValidate -v
func TestResolversValidateSignedZones(t *testing.T) {
	signerSoftware, replicaSoftware := "knot", "bind"
	longMode := os.Getenv("AUTHD_SIGNER")
	if longMode == "bind" {
		signerSoftware, replicaSoftware = replicaSoftware, signerSoftware
	}
	env := startDNSSECEnv(t, signerSoftware, replicaSoftware)
	if env == nil {
		return
	}
	ds := env.publishDS()
	env.waitForZoneShow("its parent test has the same")
	if findings := env.runDNSSECCheckers(); findings != "" {
		env.Errorf("judges of DNSSEC find errors:\n%s", findings)
	}
	if longMode != "" {
		ds = env.rollOverKSK(ds)
		env.checkDayWithoutSigner()
		env.moveSigner(ds)
	}
	for _, flags := range [][]string{{"--reason", "planned"}, {"--emergency", "--reason", "lab", "--old", "revoke"}} {
		before := env.activeSelector()
		env.advanceClock(3 * time.Hour) // so that the next key is ready
		env.eventually(labSettleTimeout, "rotating "+strings.Join(flags, " "), func() error {
			out, err := env.runCLI(1, append([]string{"rotate", cnameDomain}, flags...)...)
			if err != nil {
				return errors.New(out)
			}
			return nil
		})
		env.eventuallyAdvancingClock(time.Hour, "another key signs", func() error {
			if after := env.activeSelector(); after == before || after == "" {
				return fmt.Errorf("%s signs", after)
			}
			return nil
		})
		env.checkValidated("after authd rotate " + strings.Join(flags, " "))
		env.waitForIdenticalCopy()
	}

	env.updateDelegation("p-dns DS "+ds, "p-dns DS "+mismatchedDS)
	env.waitForZoneShow("remove it")
	env.updateDelegation("p-dns DS " + mismatchedDS)
	env.waitForZoneShow("enter DS " + ds + " in its place")
	if findings := env.runDNSSECCheckers(); !strings.Contains(findings, "E:") || !strings.Contains(findings, "ERROR") {
		env.Errorf("the judges do not both find a wrong DS record:\n%s", findings)
	}
	env.checkRejectedWhileDSExists("server", "set", "signer1", env.signerAddr, "--no-signs")
	env.checkRejectedWhileDSExists("settings", "--no-hidden-nodes")
	env.eventuallyAdvancingClock(2*time.Minute, "the leader sees the DS record", func() error {
		for i := 1; i <= 3; i++ {
			for line := range strings.Lines(string(env.mustRequest(i, "GET", "/metrics", nil, nil).body)) {
				if strings.HasPrefix(line, "authd_wrong{") && strings.Contains(line, `of="p-dns.test"`) {
					return nil
				}
			}
		}
		return errors.New("no leader tells of it")
	})
	env.disableDNSSEC()
	env.mustRunCLI("settings", "--no-hidden-nodes")
}

// wrongDS is a DS record that fits no key.
var mismatchedDS = "12345 13 2 " + strings.Repeat("AB", 32)

// startSigned starts a cluster with hidden nodes, a secondary that signs and one that copies from it.
func startDNSSECEnv(t *testing.T, signerSoftware, replicaSoftware string) *dnssecEnv {
	t.Helper()
	zonetest.RequirePrograms(t, append([]string{"dnsviz", "zonemaster-cli"}, zonetest.SecondaryPrograms...)...)
	l := enterLab(t)
	if l == nil {
		return nil
	}
	env := &dnssecEnv{secondaryLab: startSecondaryLab(l), signerAddr: "192.0.2.61"}
	customer := env.cluster.addDomain(cnameDomain, "cname")
	env.zonetestLab().StartKnot("customer", []string{"192.0.2.21"}, map[string]string{cnameDomain + ".": "@ NS ns1\nns1 A 192.0.2.21\n" + customer.customerRecords()})
	env.mustRunCLI("server", "set", "face1", "192.0.2.62", "--delegated") // the one that signs has to know it
	env.secondaries = append(env.secondaries,
		env.addSecondary("signer1", signerSoftware, env.signerAddr, "--delegated", "--signs"),
		env.addSecondary("face1", replicaSoftware, "192.0.2.62", "--delegated"))
	env.waitSecondariesServing()
	env.mustRunCLI("settings", "--hidden-nodes")
	env.updateDelegation()
	env.restartWithLabResolver()
	env.mustRequest(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false}, nil)
	env.waitForReplication(1, 2, 3)
	return env
}

// enterDS waits until a DS record is due, and enters it at the parent zone.
func (env *dnssecEnv) publishDS() (ds string) {
	env.Helper()
	env.waitForZoneShow("resolvers may know answers without signatures")
	env.advanceClock(49 * time.Hour)
	ds = env.waitForZoneShow("enter DS ")
	env.updateDelegation("p-dns DS " + ds)
	env.checkValidated("the DS record is there")
	return ds
}

// endSigning removes the DS record, and ends the signatures as soon as authd lets it: two days after the leader saw that.
func (env *dnssecEnv) disableDNSSEC() {
	env.Helper()
	env.updateDelegation()
	env.eventuallyAdvancingClock(24*time.Hour, "DNSSEC ends", func() error {
		if out, err := env.runCLI(1, "server", "set", "signer1", env.signerAddr, "--no-signs"); err != nil {
			return errors.New(out)
		}
		return nil
	})
}

// later lets time pass for the nodes.
func (env *dnssecEnv) advanceClock(step time.Duration) {
	env.Helper()
	env.clockOffset += int(step.Seconds())
	env.writeFile("clock", fmt.Sprint(env.clockOffset))
}

// passing tries until there is no error, and lets time pass for the nodes meanwhile. The leader asks parent zones once a
// minute, for example.
func (env *dnssecEnv) eventuallyAdvancingClock(step time.Duration, description string, condition func() error) {
	env.Helper()
	var lastAdvance time.Time
	env.eventually(2*time.Minute, description, func() error {
		if time.Since(lastAdvance) > 6*time.Second {
			env.advanceClock(step)
			lastAdvance = time.Now()
		}
		return condition()
	})
}

// delegate has the parent zone delegate p-dns.test to the secondaries, with more records.
func (env *dnssecEnv) updateDelegation(dsRecords ...string) {
	env.Helper()
	const test = "test."
	text := "@ NS a.nic\na.nic A 192.0.2.11\n" + nsRecords("p-dns", []string{"signer1.p-dns", "face1.p-dns"}) +
		"signer1.p-dns A " + env.signerAddr + "\nface1.p-dns A 192.0.2.62\n" +
		"customer2 NS ns1.customer2\nns1.customer2 A 192.0.2.21\n" + strings.Join(dsRecords, "\n") + "\n"
	if env.parent != nil {
		if err := env.parent.UpdateZone(test, text); err != nil {
			env.Fatal(err)
		}
		env.eventually(labSettleTimeout, "the parent's change", func() error {
			r, err := queryDNS("tcp", "192.0.2.11:53", "p-dns.test.", dns.TypeDS)
			if err == nil && len(r.Answer) != len(dsRecords) {
				err = fmt.Errorf("%d DS records, want %d", len(r.Answer), len(dsRecords))
			}
			return err
		})
		if err := env.resolver.FlushZone(test); err != nil {
			env.Fatal(err)
		}
		return
	}
	env.zonetestLab().StartKnot("root", []string{"192.0.2.10"}, map[string]string{".": "@ NS a.root.\na.root. A 192.0.2.10\ntest. NS a.nic.test.\na.nic.test. A 192.0.2.11\n"})
	env.parent = env.zonetestLab().StartKnot("test", []string{"192.0.2.11"}, map[string]string{test: text}, test)
	r, err := queryDNS("tcp", "192.0.2.11:53", test, dns.TypeDNSKEY)
	if err != nil || len(r.Answer) == 0 {
		env.Fatalf("the keys of test: %v, error %v", r, err)
	}
	env.resolver = env.zonetestLab().StartUnbound("192.0.2.100", ". NS a.root.\na.root. A 192.0.2.10\n", r.Answer[0].String())
}

// judgesSay are lines of dnsviz and zonemaster that tell of something wrong.
var dnssecFindingPattern = regexp.MustCompile(`^ *[EW]:|^ *[0-9.]+ (ERROR|CRITICAL) `)

// judged has dnsviz and zonemaster check the zone. It gives the errors that they find, and what dnsviz warns of.
func (env *dnssecEnv) runDNSSECCheckers() (findings string) {
	env.Helper()
	r, err := queryDNS("tcp", "192.0.2.11:53", "test.", dns.TypeDNSKEY)
	if err != nil || len(r.Answer) == 0 {
		env.Fatalf("the keys of test: %v, error %v", r, err)
	}
	probeFile, anchor := filepath.Join(env.lab.dir, "dnsviz.json"), env.writeFile("anchor", r.Answer[0].String()+"\n")
	env.runProgram("dnsviz", "probe", "-A", "-4", "-a", "test", "-x", "test+:a.nic.test=192.0.2.11", "-o", probeFile, "p-dns.test")
	// dnsviz grok is the same for programs, but Debian 12's does not start.
	output := env.runProgram("dnsviz", "print", "-P", "-t", anchor, "-r", probeFile)
	if !strings.Contains(output, "RRSIG: p-dns.test/") {
		env.Fatalf("dnsviz saw no signature:\n%s", output)
	}
	output += env.runProgram("zonemaster-cli", "p-dns.test", "--no-ipv6", "--no-progress", "--show-testcase", "--level", "ERROR", "--hints",
		env.writeFile("hints", ". 3600 IN NS a.root.\na.root. 3600 IN A 192.0.2.10\n"))
	for line := range strings.Lines(output) {
		if dnssecFindingPattern.MatchString(line) && !strings.Contains(line, "ADDRESS01") { // the addresses are those for documentation
			findings += line
		}
	}
	return findings
}

// otherKey gives the zone another key, by the steps of "Give a zone another key".
func (env *dnssecEnv) rollOverKSK(old string) (ds string) {
	env.Helper()
	signer, keyTag := env.secondaries[0], strings.Fields(old)[0]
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
	ds = strings.TrimSuffix(env.waitForZoneShow("the zone's key is changing. Keep the old one for two more days, and enter DS "), " in place of the old DS record")
	env.checkValidated("two keys are there")
	env.updateDelegation("p-dns DS " + ds)
	env.checkValidated("the DS record fits the new key")
	if signer.software == "bind" {
		control("dnssec", "-checkds", "-key", strings.Fields(ds)[0], "published", "p-dns.test")
		control("dnssec", "-checkds", "-key", keyTag, "withdrawn", "p-dns.test")
	} else {
		control("zone-ksk-submitted", "p-dns.test")
		env.eventually(labSettleTimeout, "the old key ends", func() error {
			r, err := queryDNS("tcp", env.secondaries[1].Address+":53", "p-dns.test.", dns.TypeDNSKEY)
			if err == nil && len(r.Answer) != 1 {
				err = fmt.Errorf("%d keys", len(r.Answer))
			}
			return err
		})
	}
	env.checkValidated("the old key has ended")
	return ds
}

// dayWithoutSigner stops the server that signs. The resolver checks the signatures that are left as it would a day later.
func (env *dnssecEnv) checkDayWithoutSigner() {
	env.Helper()
	env.secondaries[0].Stop()
	if err := env.resolver.SetValidationTime(time.Now().AddDate(0, 0, 1)); err != nil {
		env.Fatal(err)
	}
	env.checkValidated("the server that signs was away for a day")
	if err := env.resolver.SetValidationTime(time.Time{}); err != nil {
		env.Fatal(err)
	}
	env.secondaries[0].Start()
}

// otherSigner has another machine sign, by the steps of "Move it to another server".
func (env *dnssecEnv) moveSigner(ds string) {
	env.Helper()
	signer, replica := env.secondaries[0], env.secondaries[1]
	old := signer.Secondary
	env.signerAddr = "192.0.2.63"
	serverPath := func(address, name string) string {
		return filepath.Join(env.lab.dir, signer.software+"-"+address, name)
	}
	keys := map[string]string{"knot": "keys", "bind": "zones/K*"}[signer.software]
	env.runProgram("mkdir", "-p", serverPath(env.signerAddr, "zones"))
	env.runProgram("sh", "-c", "cp -r "+serverPath(old.Address, keys)+" "+filepath.Dir(serverPath(env.signerAddr, keys)))
	signer.Secondary = env.zonetestLab().StartSecondary(signer.software, env.signerAddr, env.secondaryConfig(signer))
	env.eventually(labSettleTimeout, "another server has signed the whole zone", func() error {
		r, err := queryDNS("tcp", env.signerAddr+":53", "p-dns.test.", dns.TypeNSEC3PARAM)
		if err == nil && len(r.Answer) == 0 {
			err = errors.New("it has no NSEC3PARAM record yet")
		}
		return err
	})
	env.mustRunCLI("server", "set", "signer1", env.signerAddr)
	env.checkValidated("two servers sign with the same key")
	replica.Reconfigure(env.secondaryConfig(replica))
	env.updateDelegation("p-dns DS " + ds)
	env.checkValidated("the parent has the address of another server that signs")
	old.Stop()
	env.waitSecondariesServing()
}

// copiedWhole waits until the other secondary has the zone as it is signed, with all signatures. Changes that it got from two servers
// that sign must not mix.
func (env *dnssecEnv) waitForIdenticalCopy() {
	env.Helper()
	signer, replica := env.secondaries[0], env.secondaries[1]
	env.eventually(labSettleTimeout, "the copy of the signed zone", func() error {
		serial, signed, err := zonetest.TransferZone(signer.Address+":53", "p-dns.test", signer.key, signer.secret)
		if err != nil {
			return err
		}
		copySerial, copied, err := zonetest.TransferZone(replica.Address+":53", "p-dns.test", replica.key, replica.secret)
		if err != nil {
			return err
		}
		if serial != copySerial {
			return fmt.Errorf("the copy has serial %d, and the zone %d", copySerial, serial)
		}
		return errors.Join(diffRecords("lacks", signed, copied), diffRecords("has besides", copied, signed))
	})
}

// only is an error with the records of one copy that another has not.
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

// says waits until authd zone show says something, and gives the DS record in it.
func (env *dnssecEnv) waitForZoneShow(text string) (ds string) {
	env.Helper()
	env.eventuallyAdvancingClock(2*time.Minute, "authd zone show says "+text, func() error {
		out, err := env.runCLI(2, "zone", "show", "p-dns.test")
		_, after, ok := strings.Cut(out, text)
		if err != nil || !ok {
			return errors.New(out)
		}
		ds, _, _ = strings.Cut(after, "\n")
		return nil
	})
	return ds
}

func (env *dnssecEnv) checkRejectedWhileDSExists(command ...string) {
	env.Helper()
	if out, err := env.runCLI(1, command...); err == nil || !strings.Contains(out, "remove it at the registrar") {
		env.Errorf("authd %s: %v\n%s", strings.Join(command, " "), err, out)
	}
}

// active is the name at which DNS answers the key that signs.
func (env *dnssecEnv) activeSelector() string {
	env.Helper()
	for _, k := range env.getDomain(1, cnameDomain).Keys {
		if k.Stage == "active" {
			return k.Selector
		}
	}
	return ""
}

// validated asks the resolver, which must have checked the signatures, by AD.
func (env *dnssecEnv) checkValidated(phase string) { env.Helper(); env.checkResolves(phase, true) }

// resolves asks for each key of the customer, and for a name that does not exist.
func (env *dnssecEnv) checkResolves(phase string, wantAD bool) {
	env.Helper()
	if err := env.resolver.FlushZone("p-dns.test."); err != nil {
		env.Fatal(err)
	}
	names := map[string]int{"made-up.p-dns.test.": dns.RcodeNameError, "_serial.dkim.p-dns.test.": dns.RcodeSuccess}
	for _, r := range env.getDomain(1, cnameDomain).Records {
		if strings.Contains(r.Value, ".dkim.p-dns.test") {
			names[dns.Fqdn(r.Value)] = dns.RcodeSuccess
		}
	}
	if len(names) < 3 {
		env.Fatalf("no key in the zone: %v", names)
	}
	for name, rcode := range names {
		env.eventually(labSettleTimeout, phase+", "+name, func() error {
			m := new(dns.Msg).SetQuestion(name, dns.TypeTXT)
			m.SetEdns0(1232, true)
			m.AuthenticatedData = true
			r, _, err := (&dns.Client{Net: "tcp", Timeout: dnsTimeout}).Exchange(m, resolverAddress)
			if err == nil && (r.Rcode != rcode || r.AuthenticatedData != wantAD) {
				err = fmt.Errorf("AD is %v: %v", r.AuthenticatedData, r)
			}
			return err
		})
	}
}
