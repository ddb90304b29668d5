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

	"authd/state"
	"authd/state/platform"
	"authd/test/testnet"
	"authd/zone/dnsdata"
)

var update = flag.Bool("update", false, "rewrite the expected results in testdata/customers")

const scenariosDir = "../../testdata/customers"

// TestCustomerDNSScenarios runs each scenario in testdata/customers against real name servers. The
// README there describes the format.
func TestCustomerDNSScenarios(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	paths, err := filepath.Glob(filepath.Join(scenariosDir, "*.txt"))
	if err != nil || len(paths) == 0 {
		t.Fatalf("no scenarios in %s: %v", scenariosDir, err)
	}
	var all []*scenario
	for _, path := range paths {
		name := strings.TrimSuffix(filepath.Base(path), ".txt")
		if !matchesRunFlag(t, name) {
			continue
		}
		s, err := readScenario(name, path)
		if err != nil {
			t.Fatalf("readScenario(%s): %v", path, err)
		}
		all = append(all, s)
	}
	servers := startServers(l, all)
	// The scenarios mostly wait for their servers, so they run concurrently. Too many at once would
	// keep this process from answering the resolver.
	running := make(chan struct{}, 16)
	done := make([]chan error, len(all))
	for i, s := range all {
		done[i] = make(chan error, 1)
		go func() {
			running <- struct{}{}
			done[i] <- s.run(servers)
			<-running
		}()
	}
	for i, s := range all {
		t.Run(s.name, func(t *testing.T) {
			if err := <-done[i]; err != nil {
				t.Fatal(err)
			}
			if *update {
				if err := os.WriteFile(s.path, txtar.Format(s.archive), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			for _, failure := range s.failures {
				t.Error(failure)
			}
			t.Logf("%s: %d checks in %s", s.name, s.numChecksRun, s.elapsed.Round(time.Millisecond))
		})
	}
}

// matchesRunFlag reports whether the -run flag selects the named scenario. Servers are started only
// for selected scenarios.
func matchesRunFlag(t *testing.T, name string) bool {
	_, pattern, _ := strings.Cut(flag.Lookup("test.run").Value.String(), "/")
	ok, err := regexp.MatchString(pattern, name)
	if err != nil {
		t.Fatal(err)
	}
	return ok
}

// A scenario is one file in testdata/customers: the contents of a customer's DNS and the results
// expected from authd.
type scenario struct {
	name, path string
	archive    *txtar.Archive
	*simulation
	zoneTextByApex         map[string]string // zone text by apex, with placeholders expanded
	outdatedZoneTextByApex map[string]string // zone text served by outdated servers
	tldRecords             string            // records in the zone "test."
	serverKindsByApex      map[string][]string
	steps                  []*txtar.File // expected results, and the zone changes between them

	numChecksRun int
	elapsed      time.Duration
	failures     []string
}

// These are the section names in a scenario file. Any other section is a zone.
const (
	sectionDomains         = "domains"
	sectionServers         = "servers"
	sectionTLDRecords      = "test"
	sectionDMARCReportHost = "reports" // the host to which receivers send DMARC reports
	sectionAfterPrefix     = "after "
	sectionInitialResults  = "now"
	sectionPreflight       = "preflight" // what the records of the first domain would break
)

func readScenario(name, path string) (*scenario, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return parseScenario(name, path, text)
}

func parseScenario(name, path string, text []byte) (*scenario, error) {
	s := &scenario{
		name:                   name,
		path:                   path,
		archive:                txtar.Parse(text),
		simulation:             newSimulation(name),
		zoneTextByApex:         map[string]string{},
		outdatedZoneTextByApex: map[string]string{},
		serverKindsByApex:      map[string][]string{},
	}
	for i := range s.archive.Files {
		f := &s.archive.Files[i]
		switch {
		case f.Name == sectionDomains:
			for line := range strings.Lines(string(f.Data)) {
				if err := s.addDomain(strings.Fields(line)); err != nil {
					return nil, err
				}
			}
		case f.Name == sectionDMARCReportHost:
			s.mustApply(state.SetSettings{
				Settings: state.Settings{
					ClusterID: "lab",
					Brand:     "letters",
					Settings:  platform.Settings{DMARCReportHost: mustName(strings.TrimSpace(string(f.Data)))},
				},
			})
		case f.Name == sectionServers:
			for line := range strings.Lines(string(f.Data)) {
				words := strings.Fields(line)
				s.serverKindsByApex[words[0]+"."] = words[1:]
			}
		case f.Name == sectionInitialResults || f.Name == sectionPreflight ||
			strings.HasPrefix(f.Name, sectionAfterPrefix) || len(s.steps) > 0:
			s.steps = append(s.steps, f)
		default:
			s.setZone(f)
		}
	}
	return s, nil
}

// serverBehaviorsOf returns the behavior of each of the zone's servers, such as "current" or
// "lame".
func (s *scenario) serverBehaviorsOf(apex string) []string {
	kinds := slices.DeleteFunc(slices.Clone(s.serverKindsByApex[apex]), func(k string) bool { return k == "signed" })
	if len(kinds) == 0 {
		return []string{"current", "current"}
	}
	return kinds
}

func (s *scenario) isSigned(apex string) bool {
	return slices.Contains(s.serverKindsByApex[apex], "signed")
}

// setZone stores the zone text of a section such as "acme.test" or "acme.test outdated". The
// section "test" holds this scenario's records in the shared parent zone.
func (s *scenario) setZone(f *txtar.File) {
	if f.Name == sectionTLDRecords {
		s.tldRecords = s.expandPlaceholders(string(f.Data))
		return
	}
	apex, outdated := strings.CutSuffix(f.Name, " outdated")
	if outdated {
		s.outdatedZoneTextByApex[apex+"."] = s.expandPlaceholders(string(f.Data))
		return
	}
	s.zoneTextByApex[apex+"."] = s.expandPlaceholders(string(f.Data))
}

// run executes the scenario's steps and collects mismatches in s.failures.
func (s *scenario) run(servers *labServers) error {
	start := time.Now()
	s.servers = servers
	servers.updateAuthdAnswers(baseState(), s.st, s.deltaFromBase)
	for _, f := range s.steps {
		wait, isLater := strings.CutPrefix(f.Name, sectionAfterPrefix)
		if !isLater && f.Name != sectionInitialResults && f.Name != sectionPreflight {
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
			for apex := range s.zoneTextByApex { // caches would have expired by now
				if err := servers.resolver.FlushZone(apex); err != nil {
					return err
				}
			}
		}
		render := s.renderReport
		if f.Name == sectionPreflight {
			render = s.renderPreflight
		}
		got, err := render()
		if err != nil {
			return err
		}
		if want := string(f.Data); got != want && !*update {
			s.failures = append(s.failures, f.Name+":\n got:\n"+got+"\nwant:\n"+want)
		}
		f.Data = []byte(got)
		if f.Name != sectionInitialResults {
			continue
		}
		for n := range s.domains {
			if d := s.domain(n); d != nil && d.State != state.DomainDeleting && d.Tenant != "stranger" {
				if err := s.followAdvice(n); err != nil {
					return err
				}
			}
		}
	}
	s.elapsed = time.Since(start)
	return nil
}

// expandPlaceholders replaces placeholders such as {dkim1} and {bounce} with the domain's targets
// and keys.
func (s *scenario) expandPlaceholders(text string) string {
	return placeholderPattern.ReplaceAllStringFunc(text, func(word string) string {
		if value, ok := s.placeholders()[word]; ok {
			return value
		}
		return word
	})
}

var placeholderPattern = regexp.MustCompile(`\{[^}]+\}`)

func mustName(text string) dnsdata.Name {
	n, err := dnsdata.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}
