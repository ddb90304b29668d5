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
type signedLab struct {
	*followed
	parent   *zonetest.Knot
	resolver *zonetest.Unbound
	signer   string // the address of the one that signs
}

// TestResolversValidateSignedZones follows docs/dnssec.md: Knot signs, BIND copies from it, and a resolver with a trust anchor
// validates all answers while customers' keys change. Then DNSSEC ends again. The long form also gives the zone another key,
// and has the one that signs away for a day, and then replaced. There, Knot signs or BIND:
//
//	AUTHD_SIGNER=bind go test ./internal/e2e -run ResolversValidate -v
func TestResolversValidateSignedZones(t *testing.T) {
	signer, face := "knot", "bind"
	long := os.Getenv("AUTHD_SIGNER")
	if long == "bind" {
		signer, face = face, signer
	}
	s := startSigned(t, signer, face)
	if s == nil {
		return
	}
	ds := s.enterDS()
	s.says("its parent test has the same")
	if found := s.judged(); found != "" {
		s.Errorf("judges of DNSSEC find errors:\n%s", found)
	}
	if long != "" {
		ds = s.otherKey(ds)
		s.dayWithoutSigner()
		s.otherSigner(ds)
	}
	for _, how := range [][]string{{"--reason", "planned"}, {"--emergency", "--reason", "lab", "--old", "revoke"}} {
		before := s.active()
		s.later(3 * time.Hour) // so that the next key is ready
		s.eventually(labSettle, "rotating "+strings.Join(how, " "), func() error {
			out, err := s.cli(1, append([]string{"rotate", cnameDomain}, how...)...)
			if err != nil {
				return errors.New(out)
			}
			return nil
		})
		s.passing(time.Hour, "another key signs", func() error {
			if now := s.active(); now == before || now == "" {
				return fmt.Errorf("%s signs", now)
			}
			return nil
		})
		s.validated("after authd rotate " + strings.Join(how, " "))
		s.copiedWhole()
	}

	s.delegate("p-dns DS "+ds, "p-dns DS "+wrongDS)
	s.says("remove it")
	s.delegate("p-dns DS " + wrongDS)
	s.says("enter DS " + ds + " in its place")
	if found := s.judged(); !strings.Contains(found, "E:") || !strings.Contains(found, "ERROR") {
		s.Errorf("the judges do not both find a wrong DS record:\n%s", found)
	}
	s.refused("server", "set", "signer1", s.signer, "--no-signs")
	s.refused("settings", "--no-hidden-nodes")
	s.passing(2*time.Minute, "the leader sees the DS record", func() error {
		for i := 1; i <= 3; i++ {
			for line := range strings.Lines(string(s.call(i, "GET", "/metrics", nil, nil).body)) {
				if strings.HasPrefix(line, "authd_wrong{") && strings.Contains(line, `of="p-dns.test"`) {
					return nil
				}
			}
		}
		return errors.New("no leader tells of it")
	})
	s.endSigning()
	s.must("settings", "--no-hidden-nodes")
}

// wrongDS is a DS record that fits no key.
var wrongDS = "12345 13 2 " + strings.Repeat("AB", 32)

// startSigned starts a cluster with hidden nodes, a secondary that signs and one that copies from it.
func startSigned(t *testing.T, signer, face string) *signedLab {
	t.Helper()
	zonetest.RequirePrograms(t, append([]string{"dnsviz", "zonemaster-cli"}, zonetest.SecondaryPrograms...)...)
	l := enterLab(t)
	if l == nil {
		return nil
	}
	s := &signedLab{followed: lead(l), signer: "192.0.2.61"}
	customer := s.cluster.add(cnameDomain, "cname")
	s.in().StartKnot("customer", []string{"192.0.2.21"}, map[string]string{cnameDomain + ".": "@ NS ns1\nns1 A 192.0.2.21\n" + customer.customerRecords()})
	s.must("server", "set", "face1", "192.0.2.62", "--delegated") // the one that signs has to know it
	s.secondaries = append(s.secondaries,
		s.add("signer1", signer, s.signer, "--delegated", "--signs"),
		s.add("face1", face, "192.0.2.62", "--delegated"))
	s.serving()
	s.must("settings", "--hidden-nodes")
	s.delegate()
	s.serveWithResolver()
	s.call(1, "PATCH", "/v1/cluster/settings", map[string]any{"verification_off": false}, nil)
	s.caughtUp(1, 2, 3)
	return s
}

// enterDS waits until a DS record is due, and enters it at the parent zone.
func (s *signedLab) enterDS() (ds string) {
	s.Helper()
	s.says("resolvers may know answers without signatures")
	s.later(49 * time.Hour)
	ds = s.says("enter DS ")
	s.delegate("p-dns DS " + ds)
	s.validated("the DS record is there")
	return ds
}

// endSigning removes the DS record, and ends the signatures as soon as authd lets it: two days after the leader saw that.
func (s *signedLab) endSigning() {
	s.Helper()
	s.delegate()
	s.passing(24*time.Hour, "DNSSEC ends", func() error {
		if out, err := s.cli(1, "server", "set", "signer1", s.signer, "--no-signs"); err != nil {
			return errors.New(out)
		}
		return nil
	})
}

// later lets time pass for the nodes.
func (s *signedLab) later(by time.Duration) {
	s.Helper()
	s.ahead += int(by.Seconds())
	s.write("clock", fmt.Sprint(s.ahead))
}

// passing tries until there is no error, and lets time pass for the nodes meanwhile. The leader asks parent zones once a
// minute, for example.
func (s *signedLab) passing(by time.Duration, what string, try func() error) {
	s.Helper()
	var last time.Time
	s.eventually(2*time.Minute, what, func() error {
		if time.Since(last) > 6*time.Second {
			s.later(by)
			last = time.Now()
		}
		return try()
	})
}

// delegate has the parent zone delegate p-dns.test to the secondaries, with more records.
func (s *signedLab) delegate(more ...string) {
	s.Helper()
	const test = "test."
	text := "@ NS a.nic\na.nic A 192.0.2.11\n" + nsRecords("p-dns", []string{"signer1.p-dns", "face1.p-dns"}) +
		"signer1.p-dns A " + s.signer + "\nface1.p-dns A 192.0.2.62\n" +
		"customer2 NS ns1.customer2\nns1.customer2 A 192.0.2.21\n" + strings.Join(more, "\n") + "\n"
	if s.parent != nil {
		if err := s.parent.UpdateZone(test, text); err != nil {
			s.Fatal(err)
		}
		s.eventually(labSettle, "the parent's change", func() error {
			r, err := ask("tcp", "192.0.2.11:53", "p-dns.test.", dns.TypeDS)
			if err == nil && len(r.Answer) != len(more) {
				err = fmt.Errorf("%d DS records, want %d", len(r.Answer), len(more))
			}
			return err
		})
		if err := s.resolver.FlushZone(test); err != nil {
			s.Fatal(err)
		}
		return
	}
	s.in().StartKnot("root", []string{"192.0.2.10"}, map[string]string{".": "@ NS a.root.\na.root. A 192.0.2.10\ntest. NS a.nic.test.\na.nic.test. A 192.0.2.11\n"})
	s.parent = s.in().StartKnot("test", []string{"192.0.2.11"}, map[string]string{test: text}, test)
	r, err := ask("tcp", "192.0.2.11:53", test, dns.TypeDNSKEY)
	if err != nil || len(r.Answer) == 0 {
		s.Fatalf("the keys of test: %v, error %v", r, err)
	}
	s.resolver = s.in().StartUnbound("192.0.2.100", ". NS a.root.\na.root. A 192.0.2.10\n", r.Answer[0].String())
}

// judgesSay are lines of dnsviz and zonemaster that tell of something wrong.
var judgesSay = regexp.MustCompile(`^ *[EW]:|^ *[0-9.]+ (ERROR|CRITICAL) `)

// judged has dnsviz and zonemaster check the zone. It gives the errors that they find, and what dnsviz warns of.
func (s *signedLab) judged() (found string) {
	s.Helper()
	r, err := ask("tcp", "192.0.2.11:53", "test.", dns.TypeDNSKEY)
	if err != nil || len(r.Answer) == 0 {
		s.Fatalf("the keys of test: %v, error %v", r, err)
	}
	saved, anchor := filepath.Join(s.lab.dir, "dnsviz.json"), s.write("anchor", r.Answer[0].String()+"\n")
	s.run("dnsviz", "probe", "-A", "-4", "-a", "test", "-x", "test+:a.nic.test=192.0.2.11", "-o", saved, "p-dns.test")
	// dnsviz grok is the same for programs, but Debian 12's does not start.
	seen := s.run("dnsviz", "print", "-P", "-t", anchor, "-r", saved)
	if !strings.Contains(seen, "RRSIG: p-dns.test/") {
		s.Fatalf("dnsviz saw no signature:\n%s", seen)
	}
	seen += s.run("zonemaster-cli", "p-dns.test", "--no-ipv6", "--no-progress", "--show-testcase", "--level", "ERROR", "--hints",
		s.write("hints", ". 3600 IN NS a.root.\na.root. 3600 IN A 192.0.2.10\n"))
	for line := range strings.Lines(seen) {
		if judgesSay.MatchString(line) && !strings.Contains(line, "ADDRESS01") { // the addresses are those for documentation
			found += line
		}
	}
	return found
}

// otherKey gives the zone another key, by the steps of "Give a zone another key".
func (s *signedLab) otherKey(old string) (ds string) {
	s.Helper()
	signer, id := s.secondaries[0], strings.Fields(old)[0]
	tell := func(command ...string) {
		s.Helper()
		if err := signer.Control(command...); err != nil {
			s.Fatal(err)
		}
	}
	if signer.software == "bind" {
		tell("dnssec", "-checkds", "published", "p-dns.test")
		tell("dnssec", "-rollover", "-key", id, "p-dns.test")
	} else {
		tell("zone-key-rollover", "p-dns.test", "ksk")
	}
	ds = strings.TrimSuffix(s.says("the zone's key is changing. Keep the old one for two more days, and enter DS "), " in place of the old DS record")
	s.validated("two keys are there")
	s.delegate("p-dns DS " + ds)
	s.validated("the DS record fits the new key")
	if signer.software == "bind" {
		tell("dnssec", "-checkds", "-key", strings.Fields(ds)[0], "published", "p-dns.test")
		tell("dnssec", "-checkds", "-key", id, "withdrawn", "p-dns.test")
	} else {
		tell("zone-ksk-submitted", "p-dns.test")
		s.eventually(labSettle, "the old key ends", func() error {
			r, err := ask("tcp", s.secondaries[1].Address+":53", "p-dns.test.", dns.TypeDNSKEY)
			if err == nil && len(r.Answer) != 1 {
				err = fmt.Errorf("%d keys", len(r.Answer))
			}
			return err
		})
	}
	s.validated("the old key has ended")
	return ds
}

// dayWithoutSigner stops the server that signs. The resolver checks the signatures that are left as it would a day later.
func (s *signedLab) dayWithoutSigner() {
	s.Helper()
	s.secondaries[0].Stop()
	if err := s.resolver.SetValidationTime(time.Now().AddDate(0, 0, 1)); err != nil {
		s.Fatal(err)
	}
	s.validated("the server that signs was away for a day")
	if err := s.resolver.SetValidationTime(time.Time{}); err != nil {
		s.Fatal(err)
	}
	s.secondaries[0].Start()
}

// otherSigner has another machine sign, by the steps of "Move it to another server".
func (s *signedLab) otherSigner(ds string) {
	s.Helper()
	signer, face := s.secondaries[0], s.secondaries[1]
	old := signer.Secondary
	s.signer = "192.0.2.63"
	home := func(address, below string) string {
		return filepath.Join(s.lab.dir, signer.software+"-"+address, below)
	}
	keys := map[string]string{"knot": "keys", "bind": "zones/K*"}[signer.software]
	s.run("mkdir", "-p", home(s.signer, "zones"))
	s.run("sh", "-c", "cp -r "+home(old.Address, keys)+" "+filepath.Dir(home(s.signer, keys)))
	signer.Secondary = s.in().StartSecondary(signer.software, s.signer, s.config(signer))
	s.eventually(labSettle, "another server has signed the whole zone", func() error {
		r, err := ask("tcp", s.signer+":53", "p-dns.test.", dns.TypeNSEC3PARAM)
		if err == nil && len(r.Answer) == 0 {
			err = errors.New("it has no NSEC3PARAM record yet")
		}
		return err
	})
	s.must("server", "set", "signer1", s.signer)
	s.validated("two servers sign with the same key")
	face.Reconfigure(s.config(face))
	s.delegate("p-dns DS " + ds)
	s.validated("the parent has the address of another server that signs")
	old.Stop()
	s.serving()
}

// copiedWhole waits until the other secondary has the zone as it is signed, with all signatures. Changes that it got from two servers
// that sign must not mix.
func (s *signedLab) copiedWhole() {
	s.Helper()
	signer, face := s.secondaries[0], s.secondaries[1]
	s.eventually(labSettle, "the copy of the signed zone", func() error {
		serial, signed, err := zonetest.TransferZone(signer.Address+":53", "p-dns.test", signer.key, signer.secret)
		if err != nil {
			return err
		}
		has, copied, err := zonetest.TransferZone(face.Address+":53", "p-dns.test", face.key, face.secret)
		if err != nil {
			return err
		}
		if serial != has {
			return fmt.Errorf("the copy has serial %d, and the zone %d", has, serial)
		}
		return errors.Join(only("lacks", signed, copied), only("has besides", copied, signed))
	})
}

// only is an error with the records of one copy that another has not.
func only(what string, one, another map[string]bool) error {
	var list []string
	for r := range one {
		if !another[r] {
			list = append(list, r)
		}
	}
	if len(list) == 0 {
		return nil
	}
	slices.Sort(list)
	return fmt.Errorf("the copy %s:\n%s", what, strings.Join(list, "\n"))
}

// says waits until authd zone show says something, and gives the DS record in it.
func (s *signedLab) says(text string) (ds string) {
	s.Helper()
	s.passing(2*time.Minute, "authd zone show says "+text, func() error {
		out, err := s.cli(2, "zone", "show", "p-dns.test")
		_, after, ok := strings.Cut(out, text)
		if err != nil || !ok {
			return errors.New(out)
		}
		ds, _, _ = strings.Cut(after, "\n")
		return nil
	})
	return ds
}

func (s *signedLab) refused(command ...string) {
	s.Helper()
	if out, err := s.cli(1, command...); err == nil || !strings.Contains(out, "remove it at the registrar") {
		s.Errorf("authd %s: %v\n%s", strings.Join(command, " "), err, out)
	}
}

// active is the name at which DNS answers the key that signs.
func (s *signedLab) active() string {
	s.Helper()
	for _, k := range s.domain(1, cnameDomain).Keys {
		if k.Stage == "active" {
			return k.Selector
		}
	}
	return ""
}

// validated asks the resolver, which must have checked the signatures, by AD.
func (s *signedLab) validated(when string) { s.Helper(); s.resolves(when, true) }

// resolves asks for each key of the customer, and for a name that does not exist.
func (s *signedLab) resolves(when string, validated bool) {
	s.Helper()
	if err := s.resolver.FlushZone("p-dns.test."); err != nil {
		s.Fatal(err)
	}
	names := map[string]int{"made-up.p-dns.test.": dns.RcodeNameError, "_serial.dkim.p-dns.test.": dns.RcodeSuccess}
	for _, r := range s.domain(1, cnameDomain).Records {
		if strings.Contains(r.Value, ".dkim.p-dns.test") {
			names[dns.Fqdn(r.Value)] = dns.RcodeSuccess
		}
	}
	if len(names) < 3 {
		s.Fatalf("no key in the zone: %v", names)
	}
	for name, rcode := range names {
		s.eventually(labSettle, when+", "+name, func() error {
			m := new(dns.Msg).SetQuestion(name, dns.TypeTXT)
			m.SetEdns0(1232, true)
			m.AuthenticatedData = true
			r, _, err := (&dns.Client{Net: "tcp", Timeout: dnsPatience}).Exchange(m, resolverAddress)
			if err == nil && (r.Rcode != rcode || r.AuthenticatedData != validated) {
				err = fmt.Errorf("AD is %v: %v", r.AuthenticatedData, r)
			}
			return err
		})
	}
}
