package state

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"authd/keys"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// TestRotationScenarios runs the files in testdata/rotations, whose README describes them.
func TestRotationScenarios(t *testing.T) {
	files, _ := filepath.Glob("../testdata/rotations/*.txt")
	if len(files) == 0 {
		t.Fatal("no scenarios")
	}
	modes := map[string]zone.Mode{"cname": zone.ModeCNAME, "delegated": zone.ModeDelegated}
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range strings.Split(string(data), "== ")[1:] {
			for mode, other := range map[string]string{"cname": "delegated", "delegated": "cname"} {
				if slices.Contains(strings.Fields(text), other) {
					continue
				}
				lines := strings.Split(text, "\n")
				t.Run(lines[0]+"/"+mode, func(t *testing.T) {
					s := &scenario{fixture: newFixtureRequiringVerification(t), mode: modes[mode]}
					for i, line := range lines[1:] {
						if words := strings.Fields(line); len(words) > 0 && words[0] != "#" {
							if got := s.do(words[0], words[1:]); got != "" {
								t.Fatalf("%s, line %d of the scenario: got %s, want %s",
									filepath.Base(file), i+1, got, line)
							}
						}
					}
					s.checkInvariants()
				})
			}
		}
	}
}

// A scenario is a fixture with one domain, its customer and a leader.
type scenario struct {
	*fixture
	mode    zone.Mode
	numKeys int
	stalled []string
	records map[string]string // what the customer has for each slot
	backup  State
}

// do runs one line. If that is an assertion that fails, it returns what it found instead.
func (s *scenario) do(verb string, args []string) (got string) {
	id := testID(1)
	switch verb {
	case "add":
		s.add(args)
	case "domain":
		s.add(args)
		s.checkDNS(nil)
		s.wait(day)
	case "dns":
		s.checkDNS(args)
	case "wait":
		s.wait(s.seconds(args[0]))
		return ""
	case "jump":
		s.jump(s.seconds(args[0]))
	case "stall":
		s.stalled = args
	case "rotate":
		s.mustApply(RequestRotation{id})
	case "delete":
		s.mustApply(DeleteDomain{ID: id})
	case "undelete":
		s.mustApply(RestoreDomain{id})
	case "leak":
		spec := emergencyFor(id, cmp.Or(map[string]StolenKeys{"signed": StolenSigned, "all": StolenAll}[args[0]], StolenOne))
		spec.StopSigning = slices.Contains(args, "stop")
		for slot := range s.domain(id).allSlots() {
			if s.label(slot.Selector) == args[0] {
				spec.Selector = slot.Selector
			}
		}
		s.startRotation(spec)
	case "algorithms":
		spec := testPoolSpec()
		spec.RotationPolicy.Algorithms = nil
		for _, name := range args {
			a, _ := keys.ParseAlgorithm(name)
			spec.RotationPolicy.Algorithms = append(spec.RotationPolicy.Algorithms, a)
		}
		s.mustApply(platform.PutPool{ID: "default", Spec: spec})
	case "secondaries":
		for i, name := range []string{"first", "second"} {
			c := platform.PutSecondary{Name: name, Secret: fakeTSIGSecret(name, 1), ServesDelegatedZones: true}
			c.Addresses = []netip.Addr{netip.MustParseAddr([]string{"203.0.113.1", "198.51.100.1"}[i])}
			s.mustApply(c)
			s.mustApply(platform.RecordSecondaryStatus{Name: name, ListedInNS: new(true)})
		}
		settings := s.st.Settings()
		settings.HideNodesBehindSecondaries = len(args) > 0
		s.mustApply(SetSettings{Settings: settings})
	case "backup":
		s.backup = s.st
	case "rebuild":
		if len(args) > 0 {
			s.backup = s.backup.WithoutPrivateKeys()
		}
		s.st = mustRestore(s.t, s.backup, s.now)
	default:
		return s.check(verb, args)
	}
	s.wait(5)
	return ""
}

func (s *scenario) check(verb string, want []string) string {
	d, exists := s.st.Domain(testID(1))
	// remaining returns the time until at, as want spells it if that agrees to the minute.
	remaining := func(at int64, never string) string {
		if at == 0 {
			return never
		}
		if want[0] != never && (at-s.now+30)/60 == s.seconds(want[0])/60 {
			return want[0]
		}
		return fmt.Sprint(time.Duration(at-s.now) * time.Second)
	}
	var got []string
	switch {
	case exists == (verb == "purged"):
		return fmt.Sprint("exists = ", exists)
	case verb == "purged":
	case verb == "keys":
		for _, r := range d.Rings {
			for _, slot := range r.Slots {
				got = append(got, s.describeSlot(d, slot, r.Used))
			}
		}
	case verb == "switch":
		at, wait := s.st.KeyStatus().NextSwitch(d, &d.Rings[0], s.now)
		got = []string{remaining(at, "never"),
			strings.Fields("none schedule customer slot servers caches stopped")[wait]}
	case verb == "exposed":
		e := s.st.Exposure(d, s.now)
		got = append([]string{remaining(e.Until, "no")}, e.Pasted...)
		all, hasCopy := s.st.KeyStatus().SummarizeExposures(s.now, 1), countStolenCopies(s.st) > 0
		if hasCopy != (len(e.Pasted) > 0) || (all.Exposed() || hasCopy) != e.Exposed() || all.Until != e.Until {
			return fmt.Sprintf("the summary %+v for %+v", all, e)
		}
	default:
		return "an unknown command"
	}
	if slices.Equal(got, want) {
		return ""
	}
	return fmt.Sprint(got)
}

// describeSlot returns the key that DNS serves for a slot, and its stage.
func (s *scenario) describeSlot(d *Domain, slot keys.Slot, isUsed bool) string {
	record := slot.Key.Payload
	if name, ok := d.KeyRecordName(slot.Selector); ok && !zoneAnswersRefused(d) {
		set, _ := s.servedRRset(d.ID, name.Host(), dnsdata.TypeTXT)
		want := uint32(1800)
		if slot.Stage == keys.Empty && !isUsed {
			want = 0
		}
		if set.TTL != want {
			s.t.Fatalf("%s has the TTL %d, want %d", name, set.TTL, want)
		}
		record = strings.Trim(set.Values()[0], `"`)
	}
	_, number, ok := strings.Cut(record, "p=key")
	switch {
	case !ok:
		return "-"
	case slot.Stolen:
		return fmt.Sprint(number, ":", slot.Stage, "!")
	}
	return fmt.Sprint(number, ":", slot.Stage)
}

func (s *scenario) seconds(text string) int64 {
	days, rest, ok := strings.Cut(text, "d")
	if !ok {
		days, rest = "0", text
	}
	n, err1 := strconv.ParseInt(days, 10, 64)
	d, err2 := time.ParseDuration("0s" + rest)
	if err := cmp.Or(err1, err2); err != nil {
		s.t.Fatal(err)
	}
	return n*day + int64(d.Seconds())
}

// label returns the name that scenarios have for a selector.
func (s *scenario) label(selector string) string {
	d := s.domain(testID(1))
	if i := slices.Index(d.CustomerNames.DKIMSelectors, selector); i >= 0 {
		return d.slotLabelAt(i)
	}
	return strings.TrimSuffix(selector, "-"+d.ID.String()[:6])
}

func (s *scenario) newKeys(algorithms []keys.Algorithm) (list []keys.Key) {
	for _, a := range algorithms {
		s.numKeys++
		list = append(list, fakeKey(a, fmt.Sprint("key", s.numKeys)))
	}
	return list
}

func (s *scenario) add(options []string) {
	c := newAddDomain(testID(1), "send.customer.test", s.mode, "acme")
	c.Keys = nil
	for _, option := range options {
		switch option {
		case "two-selectors":
			c.CustomerNames.DKIMSelectors = []string{"s1", "s2"}
		case "imported":
			c.Keys = s.newKeys([]keys.Algorithm{keys.RSA})
			c = asImport(c, "old")
		case "imported-without-key":
			c.Imported = true
		case "recovered":
			c.Recovered = true
		}
	}
	s.mustApply(c)
	s.records = map[string]string{}
}

func (s *scenario) checkDNS(changes []string) {
	for _, change := range changes {
		slot, value, _ := strings.Cut(change, "=")
		s.records[slot] = value
	}
	d := s.domain(testID(1))
	c := newTestCheck(s.st, d)
	for i, r := range s.st.CheckedRecords(d) {
		slot, _ := d.SlotOf(r)
		found := &c.Check.Findings[i]
		found.TTL = uint32(s.seconds(cmp.Or(s.records["ttl"], "1h")))
		switch cmp.Or(s.records[s.label(slot.Selector)], s.records["all"]) {
		case "missing":
			found.Result, found.CopyOf = health.Bad, 0
			found.Advice.Code = health.CodeRecordMissing
		case "partial":
			found.Result, found.CopyOf = health.Partial, 0
			found.Advice.Code = health.CodeRecordMissing
		case "copy":
			found.CopyOf = cmp.Or(d.health.CopyAt(r.Subject), health.HashKey(slot.Key.Payload))
		}
	}
	s.mustApply(c)
}

// wait lets time pass. The leader wakes up only when the state says that it has work.
func (s *scenario) wait(seconds int64) {
	upTo := func(group string) keys.Time {
		if slices.Contains(s.stalled, group) {
			return 0
		}
		return keys.Never
	}
	for end := s.now + seconds; s.now < end; {
		work := []Command{RecordWatermarks{upTo("servers"), upTo("fastest-server")}, Reschedule{}}
		next := cmp.Or(s.st.NextTaskAt(), end)
		if s.st.IsRescheduling() || s.now == end-seconds {
			next = s.now
		}
		for q := range NumQueues {
			for task := range s.st.Tasks(q, Task{}, s.now) {
				work = append(work, AdvanceDomain{task.Domain.ID, s.newKeys(task.Algorithms), task.Rotate})
			}
		}
		s.mustApplyAll(work...)
		s.now = min(max(next, s.now+1), end)
	}
}
