package dnscheck_test

import (
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/txtar"

	"authd/cluster/state"
	"authd/cluster/state/platform"
	"authd/zone"
	"authd/zone/zonetest"
)

var update = flag.Bool("update", false, "write what the DNS checks found to testdata/customers anew")

const customersDir = "../../testdata/customers"

// TestCustomersDNS plays each situation of testdata/customers against real name servers. Its README says
// how to read them.
func TestCustomerDNSScenarios(t *testing.T) {
	l := zonetest.EnterLab(t)
	if l == nil {
		return
	}
	paths, err := filepath.Glob(filepath.Join(customersDir, "*.txt"))
	if err != nil || len(paths) == 0 {
		t.Fatalf("no situations in %s: %v", customersDir, err)
	}
	var all []*scenario
	for _, path := range paths {
		name := strings.TrimSuffix(filepath.Base(path), ".txt")
		if !matchesRunFlag(t, name) {
			continue
		}
		s, err := readScenario(name, path)
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		all = append(all, s)
	}
	servers := startServers(l, all)
	// All wait for their servers most of the time, so they run side by side.
	done := make([]chan error, len(all))
	for i, s := range all {
		done[i] = make(chan error, 1)
		go func() { done[i] <- s.run(servers) }()
	}
	for i, s := range all {
		t.Run(s.name, func(t *testing.T) {
			if err := <-done[i]; err != nil {
				t.Fatal(err)
			}
			if *update {
				if err := os.WriteFile(s.path, txtar.Format(s.file), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			for _, failure := range s.failures {
				t.Error(failure)
			}
			t.Logf("%s: %d checks in %s", s.name, s.checks, s.elapsed.Round(time.Millisecond))
		})
	}
}

// chosen says whether -run asks for a situation: the others need no servers.
func matchesRunFlag(t *testing.T, name string) bool {
	_, pattern, _ := strings.Cut(flag.Lookup("test.run").Value.String(), "/")
	ok, err := regexp.MatchString(pattern, name)
	if err != nil {
		t.Fatal(err)
	}
	return ok
}

// situation is one file: what a customer's DNS holds, and what is expected of authd.
type scenario struct {
	name, path string
	file       *txtar.Archive
	*simulation
	zones       map[string]string // by apex: the text, with its placeholders filled
	outdated    map[string]string // what outdated servers have
	parent      string            // records in the zone "test."
	serverKinds map[string][]string
	steps       []*txtar.File // those that say what is expected, and zones that change between them

	checks   int
	elapsed  time.Duration
	failures []string
}

// Names of the sections of a file. All others are zones.
const (
	sectionDomains     = "domains"
	sectionServers     = "servers"
	sectionParent      = "test"
	sectionReports     = "reports" // the host to which receivers send DMARC reports
	sectionAfterPrefix = "after "
	sectionNow         = "now"
	sectionBefore      = "before" // what Preflight says
	sectionPage        = "page"   // what it says to the customer of a domain that was added
)

func readScenario(name, path string) (*scenario, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	s := &scenario{
		name: name, path: path, file: txtar.Parse(text), simulation: newSimulation(name),
		zones: map[string]string{}, outdated: map[string]string{}, serverKinds: map[string][]string{},
	}
	for i := range s.file.Files {
		f := &s.file.Files[i]
		switch {
		case f.Name == sectionDomains:
			for line := range strings.Lines(string(f.Data)) {
				if err := s.addDomain(strings.Fields(line)); err != nil {
					return nil, err
				}
			}
		case f.Name == sectionReports:
			s.mustApply(state.SetSettings{Settings: state.Settings{ClusterID: "lab", Brand: "letters", Settings: platform.Settings{DMARCReportHost: mustName(strings.TrimSpace(string(f.Data)))}}})
		case f.Name == sectionServers:
			for line := range strings.Lines(string(f.Data)) {
				words := strings.Fields(line)
				s.serverKinds[words[0]+"."] = words[1:]
			}
		case f.Name == sectionNow || f.Name == sectionBefore || f.Name == sectionPage || strings.HasPrefix(f.Name, sectionAfterPrefix) || len(s.steps) > 0:
			s.steps = append(s.steps, f)
		default:
			s.setZone(f)
		}
	}
	return s, nil
}

// serversOf says what each of a zone's servers is like.
func (s *scenario) serverKindsOf(apex string) []string {
	kinds := slices.DeleteFunc(slices.Clone(s.serverKinds[apex]), func(k string) bool { return k == "signed" })
	if len(kinds) == 0 {
		return []string{"current", "current"}
	}
	return kinds
}

func (s *scenario) isSigned(apex string) bool { return slices.Contains(s.serverKinds[apex], "signed") }

// setZone takes the text of a zone: "acme.test", or "acme.test outdated". Of "test" it is what stands there
// for this situation.
func (s *scenario) setZone(f *txtar.File) {
	if f.Name == sectionParent {
		s.parent = s.expandPlaceholders(string(f.Data))
		return
	}
	apex, outdated := strings.CutSuffix(f.Name, " outdated")
	if outdated {
		s.outdated[apex+"."] = s.expandPlaceholders(string(f.Data))
		return
	}
	s.zones[apex+"."] = s.expandPlaceholders(string(f.Data))
}

// play goes through the steps of a file.
func (s *scenario) run(servers *labServers) error {
	start := time.Now()
	s.servers = servers
	servers.publish(baseState(), s.st, s.changed)
	for _, f := range s.steps {
		wait, isLater := strings.CutPrefix(f.Name, sectionAfterPrefix)
		if !isLater && f.Name != sectionNow && f.Name != sectionBefore && f.Name != sectionPage {
			s.setZone(f)
			if err := servers.updateZone(s, strings.TrimSuffix(f.Name, " outdated")+"."); err != nil {
				return err
			}
			continue
		}
		if isLater {
			d, err := time.ParseDuration(wait)
			if err != nil {
				return err
			}
			s.advanceTime(d)
			for apex := range s.zones { // in this time, caches have forgotten everything
				if err := servers.resolver.FlushZone(apex); err != nil {
					return err
				}
			}
		}
		render := s.renderReport
		switch f.Name {
		case sectionBefore:
			render = func() (string, error) { return s.renderPreflight(baseState()) }
		case sectionPage:
			render = func() (string, error) { return s.renderPreflight(s.st) }
		}
		got, err := render()
		if err != nil {
			return err
		}
		if want := string(f.Data); got != want && !*update {
			s.failures = append(s.failures, f.Name+":\n got:\n"+got+"\nwant:\n"+want)
		}
		f.Data = []byte(got)
		if f.Name != sectionNow {
			continue
		}
		for n := range s.domains {
			if d := s.domain(n); d != nil && d.Tenant != "stranger" {
				if err := s.followAdvice(n); err != nil {
					return err
				}
			}
		}
	}
	s.elapsed = time.Since(start)
	return nil
}

// fill puts a domain's own names and keys in place of {dkim1}, {bounce} and such.
func (s *scenario) expandPlaceholders(text string) string {
	return placeholderPattern.ReplaceAllStringFunc(text, func(word string) string {
		if value, ok := s.placeholders()[word]; ok {
			return value
		}
		return word
	})
}

var placeholderPattern = regexp.MustCompile(`\{[^}]+\}`)

func mustName(text string) zone.Name {
	n, err := zone.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}
