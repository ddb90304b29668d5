package dnscheck_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/internal/dnscheck"
	"authd/state"
	"authd/state/health"
	"authd/test/testnet"
)

// A customer enters a wrong value at each generated name: any prefix of the right one or of another
// account's, which the control panel stores with or without the zone appended. Following the advice
// must end at a ready domain, also in a zone whose wildcard lets the wrong values resolve.
func TestAdviceAtGeneratedNamesEndsAtReady(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	var all []*scenario
	for i, wildcard := range []string{"", "* A 192.0.2.70\n* MX 10 mail\n* TXT \"v=spf1 -all\"\n", "* CNAME mail\n"} {
		apex := fmt.Sprint("typist", i, ".test")
		all = append(all, mustParseScenario(l, apex, fmt.Sprintf(`-- domains --
%[1]s cname shop names generated
agency-%[1]s cname second names generated
-- %[1]s --
%[2]s`, apex, wildcard)))
	}
	servers := startServers(l, all)
	for i, s := range all {
		s.servers = servers
		servers.updateAuthdAnswers(baseState(), s.st, s.deltaFromBase)
		s.verifyWithoutDNS(s.domains[1])
		l.T.Run(s.name, func(t *testing.T) {
			t.Parallel()
			own, others := s.domain(0).CustomerRecords(), s.domain(1).CustomerRecords()
			random := rand.New(rand.NewPCG(1, uint64(i)))
			values := make([][]string, len(own))
			numZones := 0
			for j, r := range own {
				values[j] = slices.Concat(cutOffValues(r.Value), cutOffValues(others[j].Value))
				for _, other := range others {
					values[j] = append(values[j], other.Value)
				}
				random.Shuffle(len(values[j]), func(a, b int) { values[j][a], values[j][b] = values[j][b], values[j][a] })
				numZones = max(numZones, len(values[j]))
			}
			prober := newProber() // a new one would begin at its low rate
			for n := range numZones {
				var records strings.Builder
				for j, r := range own {
					fmt.Fprintf(&records, "%s CNAME %s\n", r.Owner.RelativeHost(s.domain(0).Name), values[j][n%len(values[j])])
				}
				if err := s.repairUntilReady(prober, records.String()); err != nil {
					t.Fatalf("with these records:\n%s%v", &records, err)
				}
			}
		})
	}
}

func mustParseScenario(l *testnet.Lab, name, text string) *scenario {
	s, err := parseScenario(name, "", []byte(text))
	if err != nil {
		l.Fatal(err)
	}
	return s
}

// cutOffValues returns each prefix of value in zone file syntax, as a relative and an absolute name.
func cutOffValues(value string) (list []string) {
	for n := 1; n < len(value); n++ {
		if value[n-1] != '.' {
			list = append(list, value[:n], value[:n]+".")
		}
	}
	return list
}

// repairUntilReady adds records to the zone of the first domain, and replaces each of them as the
// advice says. It returns an error unless the domain is then ready, and undoes its changes.
func (s *scenario) repairUntilReady(prober dnscheck.Prober, records string) error {
	apex := s.domain(0).Name
	before, text := *s.simulation, s.zoneTextByApex[apex.String()]
	s.simulation.deltaFromBase = state.AnswersDelta{}
	defer func() {
		s.servers.updateAuthdAnswers(s.st, before.st, s.simulation.deltaFromBase)
		*s.simulation = before
		s.zoneTextByApex[apex.String()] = text
	}()
	s.zoneTextByApex[apex.String()] += records
	for range 2 {
		if err := s.publishZone(apex); err != nil {
			return err
		}
		check, err := dnscheck.Check(s.servers.lab.Context(), prober, s.st, s.domain(0), state.ID{})
		if err != nil {
			return err
		}
		if r := s.apply(state.NewDNSCheck(s.domain(0), check)); r != nil {
			return r
		}
		for _, f := range s.recordFindings(s.domain(0), check) {
			switch {
			case f.Result == health.Good:
			case !strings.HasPrefix(f.Advice.Code, "value-"):
				return fmt.Errorf("%s has %s, and the advice is: %s", f.Owner, f.Advice.Observed, english(f.Advice))
			default:
				s.applyAdvice(apex, f)
			}
		}
	}
	s.advanceTime(4 * time.Hour)
	if d := s.domain(0); d.Status() != health.Ready {
		return fmt.Errorf("after following the advice, the status is %s: %v", d.Status(), d.Problems())
	}
	return nil
}
