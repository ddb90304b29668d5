package dns

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"authd/internal/testenv"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// catalogZone is the catalog zone that lists the delegated zones.
const catalogZone = "catalog.authd.invalid"

// TestSecondariesServeDelegatedZones has Knot, BIND and PowerDNS transfer customers' delegated
// zones while those are added, changed and deleted. Each must answer as the nodes do, and keep
// answering when all nodes are down.
func TestSecondariesServeDelegatedZones(t *testing.T) {
	testnet.RequirePrograms(t, testnet.SecondaryPrograms...)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	steps := testenv.Size(60, 200)
	f := startSecondaryLab(l)
	f.addDelegatedAndCNAMECustomers("early", steps) // these zones exist before the secondaries do
	for i, software := range []string{"knot", "bind", "powerdns"} {
		f.secondaries = append(f.secondaries, f.addSecondary(fmt.Sprintf("far%d", i+1),
			software, fmt.Sprintf("192.0.2.%d", 61+i), "--serves-delegated-zones"))
	}
	f.waitDelegatedZonesInSync("the initial transfer")
	f.waitSecondariesServing()
	f.addDelegatedAndCNAMECustomers("late", steps/2)
	for range steps {
		f.makeRandomChange()
	}
	deleted := "late-delegated1.customer.test"
	f.Request(1, "POST", "/v1/domains/"+deleted+"/purge?reason=lab", nil, nil)
	f.waitDelegatedZonesInSync("random changes")
	for _, s := range f.secondaries {
		f.Eventually(testbed.Timeout, s.software+" to drop a deleted zone", func() error {
			r, err := testbed.Query("udp", s.Address+":53", deleted, dns.TypeSOA)
			if err == nil && r.Rcode != dns.RcodeRefused {
				err = fmt.Errorf("%s answers %s, want REFUSED", s.software, dns.RcodeToString[r.Rcode])
			}
			return err
		})
	}

	f.changeDefaultPool()
	f.waitDelegatedZonesInSync("a pool change")
	leader := f.killLeaderAndWrite()
	f.waitDelegatedZonesInSync("killing the leader")
	f.StartNode(leader)
	offline := f.secondaries[f.random.IntN(len(f.secondaries))]
	offline.Stop()
	f.clockOffset += 24 * 3600
	f.WriteFile("clock", fmt.Sprint(f.clockOffset))
	for range 10 {
		f.makeRandomChange()
	}
	offline.Start()
	f.waitDelegatedZonesInSync(offline.software + "'s return")

	f.makeRandomChange()
	f.rebuildFromBackup()
	f.waitDelegatedZonesInSync("a restore")
	f.makeRandomChange()
	f.waitDelegatedZonesInSync("a change after the restore")
	f.checkSecondariesWithoutNodes()
}

// addDelegatedAndCNAMECustomers adds count delegated domains and count domains in CNAME mode.
func (f *secondaryLab) addDelegatedAndCNAMECustomers(prefix string, count int) {
	f.Helper()
	for i := range count {
		for _, mode := range []string{"delegated", "cname"} {
			domain := fmt.Sprintf("%s-%s%d.customer.test", prefix, mode, i)
			f.Request(1, "POST", "/v1/domains",
				map[string]any{"tenant": "acme", "from": domain, "mode": mode, "pool": "default"}, nil)
		}
	}
}

// waitSecondariesServing waits until authd lists every secondary as serving every platform zone.
// From then on, customers' name server names also resolve to the secondaries.
func (f *secondaryLab) waitSecondariesServing() {
	f.Helper()
	f.Eventually(testbed.Timeout, "all secondaries serve", func() error {
		list, err := f.TryCLI(1, "nameserver", "list")
		// The nodes' own name servers may be serving too, but their rows have no zone.
		serving := regexp.MustCompile(` serving +\w`).FindAllString(list, -1)
		if err == nil && len(serving) < len(f.secondaries)*len(transferredZones) {
			err = errors.New(list)
		}
		return err
	})
}

// waitDelegatedZonesInSync waits until all secondaries answer as the nodes do, in both platform
// zones and delegated zones. The after argument names the preceding step in messages.
func (f *secondaryLab) waitDelegatedZonesInSync(after string) {
	f.Helper()
	f.waitPlatformZonesInSync(after)
	for _, s := range f.secondaries {
		f.Eventually(testbed.Timeout, fmt.Sprintf("after %s, the delegated zones of %s",
			after, s.software), func() error {
			questions, err := f.delegatedZoneQuestions(s)
			if err != nil {
				return err
			}
			err = compareReplies(f.DNSAddr(f.runningNodes()[0]), s.Address+":53", questions)
			if err != nil {
				// Drop the wrapped error and keep waiting, because the secondary may not have the
				// last change yet.
				err = errors.New(err.Error())
			}
			return err
		})
	}
}

// delegatedZoneQuestions returns a question for every RRset in every delegated zone, and for a
// nonexistent name below each owner.
func (f *secondaryLab) delegatedZoneQuestions(s *labSecondary) (map[dnsQuestion]bool, error) {
	node := f.DNSAddr(f.runningNodes()[0])
	_, members, err := testnet.TransferZone(node, catalogZone, s.tsigKeyName, s.tsigSecret)
	if err != nil {
		return nil, err
	}
	questions := make(map[dnsQuestion]bool)
	zones := 0
	for member := range members {
		fields := strings.Fields(member)
		if fields[3] != "PTR" {
			continue
		}
		apex := fields[4]
		questions[dnsQuestion{apex, dns.TypeSOA}] = true
		_, records, err := testnet.TransferZone(node, apex, s.tsigKeyName, s.tsigSecret)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", apex, err)
		}
		for r := range records {
			fields := strings.Fields(r)
			questions[dnsQuestion{fields[0], dns.StringToType[fields[3]]}] = true
			questions[dnsQuestion{"made-up." + fields[0], dns.TypeTXT}] = true
		}
		zones++
	}
	if zones < 20 {
		return nil, fmt.Errorf("the catalog has %d zones, want at least 20", zones)
	}
	return questions, nil
}

// checkSecondariesWithoutNodes kills all nodes. Each secondary must answer as before, and must
// resolve a customer's name servers to the addresses of all secondaries.
func (f *secondaryLab) checkSecondariesWithoutNodes() {
	f.Helper()
	f.waitSecondariesServing()
	questions, before := f.killNodesWhenInSync()
	for _, s := range f.secondaries {
		answers, err := collectReplies(s.Address+":53", questions)
		if err != nil {
			f.Fatal(err)
		}
		for q, want := range before {
			if answers[q] != want {
				f.Errorf("without nodes, %s answers %s %s with\n%s\nwant\n%s",
					s.software, q.name, dns.TypeToString[q.qtype], answers[q], want)
			}
		}
		r, err := testbed.Query("tcp", s.Address+":53", "early-delegated0.customer.test", dns.TypeNS)
		if err != nil || len(r.Answer) < 2 {
			f.Fatalf("%s: NS query = %v, %v, want at least 2 records", s.software, r, err)
		}
		for _, ns := range r.Answer {
			r, err := testbed.Query("tcp", s.Address+":53", ns.(*dns.NS).Ns, dns.TypeA)
			if err != nil {
				f.Fatal(err)
			}
			for _, other := range f.secondaries {
				if !slices.ContainsFunc(r.Answer, func(rr dns.RR) bool {
					a, ok := rr.(*dns.A)
					return ok &&
						a.A.String() == other.Address
				}) {
					f.Errorf("%s resolves a customer's name server to %v, want the address of %s included",
						s.software, r.Answer, other.software)
				}
			}
		}
	}
}

// killNodesWhenInSync kills all nodes once the secondaries have the last change, and returns the
// nodes' final answers for the delegated zones. Nodes also make changes on their own, such as
// adding a standby key. The secondaries would miss one that came just before the kill, so it starts
// over in that case.
func (f *secondaryLab) killNodesWhenInSync() (questions map[dnsQuestion]bool, answers map[dnsQuestion]string) {
	f.Helper()
	read := func(node int) map[dnsQuestion]string {
		var err error
		if questions, err = f.delegatedZoneQuestions(f.secondaries[0]); err == nil {
			answers, err = collectReplies(f.DNSAddr(node), questions)
		}
		if err != nil {
			f.Fatal(err)
		}
		return answers
	}
	for range 5 {
		last := f.WaitForLeader(1, 2, 3)
		others := slices.DeleteFunc(f.runningNodes(), func(i int) bool { return i == last })
		before := read(last)
		f.waitDelegatedZonesInSync("the last change")
		for _, i := range others { // without a quorum, the last node cannot change anything
			f.KillNode(i)
		}
		if maps.Equal(read(last), before) {
			f.KillAll(last)
			return questions, answers
		}
		for _, i := range others {
			f.StartNode(i)
		}
	}
	f.Fatal("the delegated zones changed during each of 5 attempts, want them stable")
	return nil, nil
}
