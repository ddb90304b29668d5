package mailsim

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
)

// An emergencySim has a second name server, which can be cut off.
type emergencySim struct {
	*viewSim
	emergencies []*simEmergency
	pasted      map[*simCustomer]api.Record // the CNAME that a copy of its key has replaced
}

type simEmergency struct {
	id        string
	forgeries map[string][]byte // by From domain, signed with the stolen keys
	phase     int               // the last index in emergencyPhases
}

// emergencyPhases holds what the command and the console call each phase.
var emergencyPhases = [][2]string{{"running", "Emergency"}, {"revoking", "Revoking"}, {"finished", "Done Ended"}}

func TestEmergenciesEndOnceInRandomHistories(t *testing.T) {
	numSteps := 60
	if !testenv.Integration {
		numSteps = 25
	}
	forEachSeed(t, func(t *testing.T, seed uint64) {
		host := newRealHost(t)
		synctest.Test(t, func(t *testing.T) {
			s := &emergencySim{pasted: map[*simCustomer]api.Record{}}
			s.viewSim = newViewSim(newSendingSim(t, (*simEnv).startFakeNode, seed), host, withCNAMEs)
			s.addCustomer(withCNAMEs)
			s.addCustomer(delegated)
			for _, cache := range []map[simQuestion]simCacheEntry{nil, {}} {
				r := &simReceiver{name: "second server's", authd: s.node.replyAsSecondServer, zones: s.zones, cache: cache}
				s.receivers = append(s.receivers, r)
			}
			synctest.Sleep(2 * time.Hour)
			steps := []func(*simCustomer){s.steal, s.steal, s.togglePaste, s.toggleCutOff, s.interruptLeader}
			for range numSteps {
				pickRandom(s.rand, steps)(pickRandom(s.rand, s.customers[1:]))
				s.watch(pickRandom(s.rand, []time.Duration{time.Minute, 20 * time.Minute, 2 * time.Hour}))
			}
			s.node.frozen.Store(nil)
			for c := range s.pasted {
				s.togglePaste(c)
			}
			s.watch(4 * time.Hour)
			for _, e := range s.emergencies {
				if e.phase != len(emergencyPhases)-1 {
					t.Errorf("four hours after the last fault, the emergency is %+v, want it finished", s.GetRotation(e.id))
				}
			}
		})
	})
}

// steal forges mail of c, or sometimes of all customers, and starts an emergency.
func (s *emergencySim) steal(c *simCustomer) {
	request := api.StartEmergencyRequest{Domains: []string{c.domain}, Reason: "stolen"}
	victims := []*simCustomer{c}
	if s.rand.IntN(3) == 0 {
		request.Selection, victims = api.Selection{All: true}, s.customers
	}
	e := &simEmergency{forgeries: map[string][]byte{}}
	for _, c := range victims {
		d := s.DomainByName(c.domain)
		for _, slot := range d.SigningKeys() {
			pair, err := s.Config.Keyring.OpenKey(d, slot.Key)
			s.must(err)
			e.forgeries[c.from] = s.sign(messageFrom("help@"+c.from), c.domain, slot.Selector, pair.Signer())
		}
	}
	reply := s.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", servertest.MustJSON(s.T, request))
	e.id = servertest.Decode[api.Rotation](s, reply).ID
	s.emergencies = append(s.emergencies, e)
}

// togglePaste replaces the CNAME of the active key with a copy of that key, or reverses that.
func (s *emergencySim) togglePaste(c *simCustomer) {
	d := s.DomainByName(c.domain)
	if r, ok := s.pasted[c]; ok {
		s.zones.replace(r.Name, r.Type, r.Value)
		delete(s.pasted, c)
	} else if signing := d.SigningKeys(); len(signing) > 0 {
		name := signing[0].Selector + "._domainkey." + c.domain
		if i := slices.IndexFunc(c.records, func(r api.Record) bool { return r.Name == name }); i >= 0 {
			s.pasted[c] = c.records[i]
			s.zones.replace(name, "TXT", signing[0].Key.Payload)
		}
	}
	for range 2 { // authd cannot report a copy of which it does not know
		s.leader.CheckDNSSoon(s.Context(), d.ID)
		s.watch(5 * time.Minute)
	}
}

func (s *emergencySim) toggleCutOff(*simCustomer) {
	if s.node.frozen.Swap(nil) == nil {
		s.node.frozen.Store(s.State().BuildDNSIndex())
	}
}

func (s *emergencySim) interruptLeader(*simCustomer) {
	s.stopLeader()
	s.watch(90 * time.Minute)
	s.stopLeader = s.start(s.leader.Lead)
}

// watch lets d pass. Meanwhile it checks the API's answers, and at the end those of the other views.
func (s *emergencySim) watch(d time.Duration) {
	phaseOf := func(r api.Rotation) int {
		return slices.Index([]bool{r.FinishedAt == nil, r.Revoking, true}, true)
	}
	for end := time.Now().Add(d); time.Now().Before(end); {
		synctest.Sleep(min(d, 5*time.Minute))
		list := servertest.Decode[api.RotationList](s, s.MustDo(http.StatusOK, "GET", "/v1/rotations", "")).Items
		slices.Reverse(list)
		for i, e := range s.emergencies {
			r := s.GetRotation(e.id)
			phase := phaseOf(r)
			isOver := r.FinishedAt != nil && r.Exposure.EndsAt != nil && !r.Exposure.EndsAt.After(time.Now())
			isFinished := phase == len(emergencyPhases)-1
			if phaseOf(list[i]) != phase || list[i].DoneDomains != r.DoneDomains || isOver != isFinished || phase < e.phase {
				s.Fatalf("the emergency was %s. Now the list has %+v, and its report %+v and %+v",
					emergencyPhases[e.phase][0], list[i], r, r.Exposure)
			}
			e.phase = phase
			for from, forgery := range e.forgeries {
				for _, receiver := range s.receivers {
					if receiver.checkDKIM(forgery, from) == nil && isFinished {
						s.Fatalf("the emergency has finished, but the %s receiver accepts a forgery from %s", receiver.name, from)
					}
				}
			}
		}
	}
	if len(s.emergencies) == 0 {
		return
	}
	e := pickRandom(s.rand, s.emergencies)
	want := emergencyPhases[e.phase]
	_, list := s.runCommand("rotation list")
	_, row, _ := strings.Cut(list, e.id)
	_, shown := s.runCommand("rotation show " + e.id)
	_, state, _ := strings.Cut(shown, "State")
	page := s.consoleText("/rotations/"+e.id, "id", "progress")
	isOnPage := func(word string) bool { return strings.Contains(page, "switched\n"+word) }
	if strings.Fields(row)[0] != want[0] || strings.Fields(state)[0] != want[0] ||
		!slices.ContainsFunc(strings.Fields(want[1]), isOnPage) {
		s.Fatalf("the emergency is %s, but the commands print:\n%s\n%s\nand the page has: %s", want[0], list, shown, page)
	}
}
