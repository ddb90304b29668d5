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
func TestCustomersDNS(t *testing.T) {
	l := zonetest.EnterLab(t)
	if l == nil {
		return
	}
	paths, err := filepath.Glob(filepath.Join(customersDir, "*.txt"))
	if err != nil || len(paths) == 0 {
		t.Fatalf("no situations in %s: %v", customersDir, err)
	}
	var all []*situation
	for _, path := range paths {
		name := strings.TrimSuffix(filepath.Base(path), ".txt")
		if !chosen(t, name) {
			continue
		}
		s, err := readSituation(name, path)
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
		go func() { done[i] <- s.play(servers) }()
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
			for _, wrong := range s.wrong {
				t.Error(wrong)
			}
			t.Logf("%s: %d checks in %s", s.name, s.checks, s.took.Round(time.Millisecond))
		})
	}
}

// chosen says whether -run asks for a situation: the others need no servers.
func chosen(t *testing.T, name string) bool {
	_, below, _ := strings.Cut(flag.Lookup("test.run").Value.String(), "/")
	ok, err := regexp.MatchString(below, name)
	if err != nil {
		t.Fatal(err)
	}
	return ok
}

// situation is one file: what a customer's DNS holds, and what is expected of authd.
type situation struct {
	name, path string
	file       *txtar.Archive
	*life
	zones    map[string]string // by apex: the text, with its placeholders filled
	outdated map[string]string // what outdated servers have
	parent   string            // records in the zone "test."
	kinds    map[string][]string
	steps    []*txtar.File // those that say what is expected, and zones that change between them

	checks int
	took   time.Duration
	wrong  []string
}

// Names of the sections of a file. All others are zones.
const (
	sectionDomains = "domains"
	sectionServers = "servers"
	sectionParent  = "test"
	sectionReports = "reports" // the host to which receivers send DMARC reports
	afterwards     = "after "
	now            = "now"
	before         = "before" // what Preflight says
	onPage         = "page"   // what it says to the customer of a domain that was added
)

func readSituation(name, path string) (*situation, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	s := &situation{
		name: name, path: path, file: txtar.Parse(text), life: newLife(name),
		zones: map[string]string{}, outdated: map[string]string{}, kinds: map[string][]string{},
	}
	for i := range s.file.Files {
		f := &s.file.Files[i]
		switch {
		case f.Name == sectionDomains:
			for line := range strings.Lines(string(f.Data)) {
				if err := s.add(strings.Fields(line)); err != nil {
					return nil, err
				}
			}
		case f.Name == sectionReports:
			s.must(state.SetSettings{Settings: state.Settings{ClusterID: "lab", Brand: "letters", Settings: platform.Settings{DMARCReportHost: mustName(strings.TrimSpace(string(f.Data)))}}})
		case f.Name == sectionServers:
			for line := range strings.Lines(string(f.Data)) {
				words := strings.Fields(line)
				s.kinds[words[0]+"."] = words[1:]
			}
		case f.Name == now || f.Name == before || f.Name == onPage || strings.HasPrefix(f.Name, afterwards) || len(s.steps) > 0:
			s.steps = append(s.steps, f)
		default:
			s.setZone(f)
		}
	}
	return s, nil
}

// serversOf says what each of a zone's servers is like.
func (s *situation) serversOf(apex string) []string {
	kinds := slices.DeleteFunc(slices.Clone(s.kinds[apex]), func(k string) bool { return k == "signed" })
	if len(kinds) == 0 {
		return []string{"current", "current"}
	}
	return kinds
}

func (s *situation) signed(apex string) bool { return slices.Contains(s.kinds[apex], "signed") }

// setZone takes the text of a zone: "acme.test", or "acme.test outdated". Of "test" it is what stands there
// for this situation.
func (s *situation) setZone(f *txtar.File) {
	if f.Name == sectionParent {
		s.parent = s.fill(string(f.Data))
		return
	}
	apex, outdated := strings.CutSuffix(f.Name, " outdated")
	if outdated {
		s.outdated[apex+"."] = s.fill(string(f.Data))
		return
	}
	s.zones[apex+"."] = s.fill(string(f.Data))
}

// play goes through the steps of a file.
func (s *situation) play(servers *servers) error {
	begun := time.Now()
	s.servers = servers
	servers.publish(foundation(), s.m, s.changed)
	for _, f := range s.steps {
		wait, isLater := strings.CutPrefix(f.Name, afterwards)
		if !isLater && f.Name != now && f.Name != before && f.Name != onPage {
			s.setZone(f)
			if err := servers.change(s, strings.TrimSuffix(f.Name, " outdated")+"."); err != nil {
				return err
			}
			continue
		}
		if isLater {
			d, err := time.ParseDuration(wait)
			if err != nil {
				return err
			}
			s.pass(d)
			for apex := range s.zones { // in this time, caches have forgotten everything
				if err := servers.resolver.FlushZone(apex); err != nil {
					return err
				}
			}
		}
		say := s.report
		switch f.Name {
		case before:
			say = func() (string, error) { return s.preflight(foundation()) }
		case onPage:
			say = func() (string, error) { return s.preflight(s.m) }
		}
		got, err := say()
		if err != nil {
			return err
		}
		if want := string(f.Data); got != want && !*update {
			s.wrong = append(s.wrong, f.Name+":\n got:\n"+got+"\nwant:\n"+want)
		}
		f.Data = []byte(got)
		if f.Name != now {
			continue
		}
		for n := range s.domains {
			if d := s.domain(n); d != nil && d.Tenant != "stranger" {
				if err := s.follow(n); err != nil {
					return err
				}
			}
		}
	}
	s.took = time.Since(begun)
	return nil
}

// fill puts a domain's own names and keys in place of {dkim1}, {bounce} and such.
func (s *situation) fill(text string) string {
	return placeholder.ReplaceAllStringFunc(text, func(word string) string {
		if value, ok := s.placeholders()[word]; ok {
			return value
		}
		return word
	})
}

var placeholder = regexp.MustCompile(`\{[^}]+\}`)

func mustName(text string) zone.Name {
	n, err := zone.ParseName(text)
	if err != nil {
		panic(err)
	}
	return n
}
