package mailsim

import (
	"cmp"
	"fmt"
	"maps"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"blitiri.com.ar/go/spf"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/test/guidetest"
)

const (
	queueLifetime = 5 * 24 * time.Hour  // Postfix's default
	linkLifetime  = 60 * 24 * time.Hour // how long the guide's platform wants links to work
	ownBounceHost = "bounces.p-dns.test"
)

// A sequence says where a section of docs/how-to/everyday-changes.md starts, and where it must end.
type sequence struct {
	start  string   // flags of "authd pool set", if the pool differs from that of the guide's table
	server string   // the address that sends at first, if it is not simMailAddress
	want   []string // the result of [guideSim.describeCustomers]
}

// vendorAddresses has the address in each vendor's SPF record.
var vendorAddresses = map[string]string{
	"spf.old-vendor.example": "198.51.100.1",
	"spf.new-vendor.example": "198.51.100.2",
}

const (
	unchangedShop = "shop.example (home default): shop.example in default, sent by 192.0.2.25 of [192.0.2.25]"
	unchangedCafe = "cafe.example (home default): send.cafe.example in default, sent by 192.0.2.25 of [192.0.2.25]"
)

var sequences = map[string]sequence{
	"Send from a new address": {want: []string{
		"shop.example (home default): shop.example in default, sent by 192.0.2.26 of [192.0.2.26]",
		"cafe.example (home default): send.cafe.example in default, sent by 192.0.2.26 of [192.0.2.26]",
	}},
	"Move to another vendor": {start: "--spf=include:spf.old-vendor.example", server: "198.51.100.1", want: []string{
		"shop.example (home default): shop.example in default, sent by 198.51.100.2 of [198.51.100.2]",
		"cafe.example (home default): send.cafe.example in default, sent by 198.51.100.2 of [198.51.100.2]",
	}},
	"Give a customer a dedicated address": {want: []string{
		"shop.example (home dedicated): shop.example in dedicated, sent by 203.0.113.25 of [203.0.113.25]",
		unchangedCafe,
	}},
	"Separate marketing from transactional mail": {want: []string{
		unchangedShop, unchangedCafe,
		"news.send.cafe.example (home default): news.send.cafe.example in bulk, " +
			"sent by 198.51.100.25 of [198.51.100.25]",
		"news.shop.example (home default): news.shop.example in bulk, sent by 198.51.100.25 of [198.51.100.25]",
	}},
	"Turn on link tracking": {start: "--tracking=", want: []string{unchangedShop, unchangedCafe}},
	"Go from CNAMEs to delegation": {want: []string{
		"shop.example (home default): send.shop.example in default, sent by 192.0.2.25 of [192.0.2.25]",
		unchangedCafe,
	}},
}

// TestEverydayChanges follows each sequence of the guide with the real command line. It must reach
// its goal without harm and with at most one DNS edit, and print the warnings that the guide names.
func TestEverydayChanges(t *testing.T) {
	testenv.MarkSlow(t)
	guide := guidetest.Read(t, "../..")
	for heading := range guide {
		if _, ok := sequences[heading]; !ok && guide.Steps(heading) != nil {
			t.Errorf("the section %q has no entry in sequences", heading)
		}
	}
	for _, heading := range slices.Sorted(maps.Keys(sequences)) {
		t.Run(heading, func(t *testing.T) {
			faults, surprises := followGuide(t, guide, heading, guide.Steps(heading))
			if len(faults)+len(surprises) > 0 {
				t.Errorf("faults = %v, surprises = %q, want none", faults, surprises)
			}
		})
	}
}

// TestEverydayChangesNeedEachStep leaves out one step at a time, which must do harm or miss the goal.
// The quick size leaves out only the waits of the first sequence.
func TestEverydayChangesNeedEachStep(t *testing.T) {
	testenv.MarkSlow(t)
	guide := guidetest.Read(t, "../..")
	for _, heading := range testenv.Size([]string{"Send from a new address"}, slices.Sorted(maps.Keys(sequences))) {
		for i, step := range guide.Steps(heading) {
			if !strings.HasPrefix(step.Action, testenv.Size("Wait", "")) {
				continue
			}
			t.Run(fmt.Sprint(heading, "/", i+1), func(t *testing.T) {
				faults, _ := followGuide(t, guide, heading, slices.Delete(guide.Steps(heading), i, i+1))
				if len(faults) == 0 {
					t.Errorf("nothing goes wrong without the step %q", step.Text)
				}
				t.Logf("without %q: %v", step.Action, slices.Sorted(maps.Keys(faults)))
			})
		}
	}
}

// A guideSim is the platform of the guide's examples.
type guideSim struct {
	*viewSim
	o         *harmObserver
	surprises []string // differences between the warnings and the guide

	oldServer      string
	serverOfPool   map[string]string // where the application sends; oldServer by default
	webServer      string
	returnPaths    map[*simCustomer]string // the first of each customer
	hostsRetiredAt map[string]time.Time    // by From name: when new mail stopped using its hosts
	numEdits       int                     // of customers' DNS
}

// followGuide takes steps until one goes wrong, and returns the faults by their code.
func followGuide(t *testing.T, guide guidetest.Guide, heading string,
	steps []guidetest.Step) (faults map[string]string, surprises []string) {
	host := newRealHost(t)
	synctest.Test(t, func(t *testing.T) {
		s := newGuideSim(t, host, guide, sequences[heading])
		shop := s.DomainByName("shop.example").ID.String()
		faults = s.o.harm
		for _, step := range steps {
			s.take(step)
			s.o.watch(time.Second)
			s.checkOwnServers()
			surprises = s.surprises
			if len(faults) > 0 {
				return
			}
		}
		s.wait(recoveryBound)
		if at := s.GetDomainAs("admin", shop).DeleteAt; at != nil {
			s.wait(time.Until(*at) + time.Hour)
		}
		s.checkOwnServers()
		if got, want := s.describeCustomers(), sequences[heading].want; !slices.Equal(got, want) {
			faults["goal"] = fmt.Sprintf("customers = %q, want %q", got, want)
		}
		if s.numEdits > 1 {
			faults["edits"] = fmt.Sprint(s.numEdits)
		}
		if host.wasToldOfRepair.Load() {
			faults["needs_repair"] = "sent to the webhook"
		}
	})
	return faults, surprises
}

func newGuideSim(t *testing.T, host *realHost, guide guidetest.Guide, seq sequence) *guideSim {
	s := &guideSim{
		viewSim:        &viewSim{sendingSim: newSendingSim(t, (*simEnv).startFakeNode, 0), host: host},
		oldServer:      cmp.Or(seq.server, simMailAddress),
		serverOfPool:   map[string]string{},
		returnPaths:    map[*simCustomer]string{},
		hostsRetiredAt: map[string]time.Time{},
	}
	s.stopFeed() // the observer fetches keys itself, and weeks of polling take much CPU time
	s.zones.platform.Store(s.authd)
	s.o = newHarmObserver(s.sendingSim)
	s.o.sendsFrom = func(pool string) []string { return []string{s.serverOf(pool)} }
	s.o.isExcused = func(code string, c *simCustomer) bool {
		if code != "links" && code != "bounces" {
			return false
		}
		at, ok := s.hostsRetiredAt[c.from]
		return ok && time.Since(at) >= linkLifetime
	}
	for name, address := range vendorAddresses {
		s.zones.replace(name, "TXT", "v=spf1 ip4:"+address+" -all")
	}
	s.MustDo(http.StatusCreated, "POST", "/v1/webhooks",
		`{"url":"`+host.url+`/webhook","event_types":["domain.problems_changed"]}`)
	for _, command := range []string{
		"record set mx1.p-dns.test A " + simMailAddress,
		"pool set default --spf ip4:" + simMailAddress + " --tracking " + simLinkAddress,
		"pool set default --mx mx1.p-dns.test " + seq.start,
		"tenant add shop", "domain add shop.example --tenant shop",
		"tenant add cafe", "domain add cafe.example --tenant cafe --mode delegated",
	} {
		s.confirm(strings.Fields(command))
	}
	for _, args := range guide.Preparations() {
		s.confirm(args)
	}
	s.addRecords("shop.example")
	s.addRecords("send.cafe.example")
	s.sendFrom("shop.example", "cafe.example")
	synctest.Sleep(2 * time.Hour)
	for _, c := range s.customers[1:] {
		a := s.GetSender("app", c.tenant, c.from)
		s.returnPaths[c] = *a.ReturnPathDomain
		if a.TrackingDomain != nil {
			s.webServer = simLinkAddress
		}
	}
	s.o.observe()
	s.checkOwnServers()
	if len(s.o.harm) > 0 || !host.lastWebhook(s.DomainByName("shop.example").ID.String()).CanSend {
		t.Fatalf("before the first step, harm = %v, or the webhook was not called", s.o.harm)
	}
	return s
}

func (s *guideSim) serverOf(pool string) string { return cmp.Or(s.serverOfPool[pool], s.oldServer) }

// take does what a step tells the operator to do.
func (s *guideSim) take(step guidetest.Step) {
	address := func(i int) string { return cmp.Or(vendorAddresses[step.Names[i]], step.Names[i]) }
	switch step.Action {
	case "Wait":
		s.wait(step.Wait)
	case "Wait until _ has delivered its queue":
		if address(0) == s.oldServer {
			s.o.emptyQueues()
		}
	case "Wait until the domain is ready", "Wait until the domains are ready":
		for _, args := range step.Commands {
			for range 15 {
				if code, _ := s.runArgs(args); code == 0 {
					break
				}
				s.o.watch(time.Minute)
			}
			s.confirm(args)
		}
	case "Send the mail of _ through _":
		s.serverOfPool[step.Names[0]] = address(1)
		for c, returnPath := range s.returnPaths {
			if m := s.o.sent[c]; m.pool == step.Names[0] {
				m.envelopes[envelope{returnPath, address(1)}] = false // from a client with a fixed MAIL FROM
			}
		}
	case "Start your web server at _":
		s.webServer = address(0)
	case "Have the customer add the records of _":
		s.numEdits++
		s.addRecords(step.Names[0])
	case "Send newsletters from _ and _":
		s.sendFrom(step.Names...)
	case "Delete the old domain":
		s.hostsRetiredAt["shop.example"] = time.Now()
		fallthrough
	default:
		if len(step.Commands) == 0 {
			s.Fatalf("unknown step %q", step.Text)
		}
		s.o.expireCachesPartly()
		s.checkOwnServers() // fills the new caches
		output := ""
		for _, args := range step.Commands {
			output += s.confirm(args)
		}
		_, expected, _ := strings.Cut(step.Text, "Expect ")
		expected, _, _ = strings.Cut(expected, ".")
		if got, want := findWords(`warning: (\w+)`, output), findWords("`(\\w+)`", expected); !slices.Equal(got, want) {
			s.surprises = append(s.surprises, fmt.Sprintf("%s: want warnings %v, got %s", step.Action, want, output))
		}
	}
}

// findWords returns the distinct values of the first group of pattern in text.
func findWords(pattern, text string) (words []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		words = append(words, match[1])
	}
	slices.Sort(words)
	return slices.Compact(words)
}

// confirm runs a command, agrees to its warnings, and returns its output.
func (s *guideSim) confirm(args []string) string {
	code, output := s.runArgs(append(slices.Clip(args), "--yes"))
	if code != 0 {
		s.o.harm["command"] = fmt.Sprint(args, output)
	}
	return output
}

// wait lets d pass. Mail stays queued for as long as a mail server keeps it.
func (s *guideSim) wait(d time.Duration) {
	s.watch(min(d, queueLifetime))
	if d > queueLifetime {
		s.o.emptyQueues()
		s.watch(d - queueLifetime)
	}
}

// watch observes for d. To save CPU time, the quick size runs the leader's jobs only in the first and
// the last hours.
func (s *guideSim) watch(d time.Duration) {
	if pause := d - 2*recoveryBound; pause > 0 && testenv.Size(true, false) {
		s.o.watch(recoveryBound)
		s.stopLeader()
		synctest.Sleep(pause)
		s.stopLeader = s.start(s.leader.Lead)
		d = recoveryBound
	}
	s.o.watch(d)
}

// addRecords adds those records of a domain that the customer's zone lacks.
func (s *guideSim) addRecords(domain string) {
	if s.Do("GET", "/v1/domains/"+domain, "").Code != http.StatusOK {
		return // the step that adds it was left out
	}
	synctest.Wait()
	exists := func(r api.Record) bool { return s.zones.get(r.Name, r.Type) != nil }
	s.zones.add(slices.DeleteFunc(s.GetDomainAs("admin", domain).Records, exists)...)
}

// sendFrom makes the application send mail from the given names.
func (s *guideSim) sendFrom(names ...string) {
	for _, name := range names {
		tenant := strings.TrimSuffix(organizationalDomain(name), ".example")
		s.customers = append(s.customers, &simCustomer{tenant: tenant, domain: name, from: name})
	}
}

// checkOwnServers checks what authd leaves to the platform: that its own bounce host works for each
// mail server in use, and that links lead to a web server that runs.
func (s *guideSim) checkOwnServers() {
	for _, r := range s.o.allReceivers() {
		for _, address := range append(slices.Collect(maps.Values(s.serverOfPool)), s.serverOf("default")) {
			result, _ := spf.CheckHostWithSender(net.ParseIP(address),
				"mta.example", "bounce@"+ownBounceHost, spf.WithResolver(r))
			if mx := r.resolve(ownBounceHost, "MX"); result != spf.Pass || !slices.Contains(mx, simBounceMX) {
				s.o.harm["own_bounce_host"] = fmt.Sprintln(r.name, address, result, mx)
			}
		}
		for _, c := range s.customers[1:] {
			host := s.GetSender("app", c.tenant, c.from).TrackingDomain
			if host != nil && !slices.Equal(r.resolve(*host, "A"), []string{s.webServer}) {
				s.o.harm["no_web_server"] = *host
			}
		}
	}
}

// describeCustomers returns a line for each From name, with its tenant's pool, the domain that signs
// and its pool, the server in use, and all addresses that may send.
func (s *guideSim) describeCustomers() (lines []string) {
	for _, c := range s.customers[1:] {
		a := s.GetSender("app", c.tenant, c.from)
		if a.ReturnPathDomain == nil || a.TrackingDomain == nil {
			lines = append(lines, c.from+" lacks a host")
			continue
		}
		key := servertest.Decode[api.VaultSigningReply](s, s.DoAs("signer", "GET", "/v1/dkim/"+c.from, ""))
		lines = append(lines, fmt.Sprintf("%s (home %s): %s in %s, sent by %s of %v",
			c.from, cmp.Or(s.State().TenantPool(c.tenant), "default"), key.Data.Domain,
			*a.Pool, s.serverOf(*a.Pool), s.o.listedAddresses(*a.Pool)))
	}
	return lines
}
