package cluster

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

func TestBadDaysOfNameServer(t *testing.T) { checkDays(t, nameServerDays) }
func TestBadDaysOfDelegation(t *testing.T) { checkDays(t, delegationDays) }
func TestBadDaysOfCustomer(t *testing.T)   { checkDays(t, customerDays) }

// checkDays compares what authd says with what is true. On each day, something happens to a real
// cluster, and a resolver and a DKIM verifier observe the effect. Then no command or console page
// may make a claim that they contradict, and those about the thing concerned must name the cause.
// On a good day, none may warn.
func checkDays(t *testing.T, days func(*platform) []day) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	p := startPlatform(l)
	for _, d := range days(p) {
		p.checkDay(d)
	}
}

// A view is a command line, or a request to the console.
type view string

const (
	statusView     view = "status"
	serverList     view = "nameserver list"
	serverShow     view = "nameserver show ns2"
	zoneCheck      view = "zone check"
	domainList     view = "domain list"
	domainShow     view = "domain show " + customer
	domainVerify   view = "domain verify " + customer
	mailCheck      view = "mail check news@" + customer
	auditList      view = "audit list --type rotation.finished"
	rotationList   view = "rotation list"
	rotationShow   view = "rotation show EMERGENCY"
	overviewPage   view = "GET /"
	clusterPage    view = "GET /cluster"
	delegationPage view = "GET /check-delegation"
	domainsPage    view = "GET /domains"
	domainPage     view = "GET /domains/" + customer
	mailPage       view = "GET /mail-check?from=" + customer
	rotationsPage  view = "GET /rotations"
	rotationPage   view = "GET /rotations/EMERGENCY"
)

// allViews ends with the views that query DNS, so that the others cannot profit from them.
var allViews = []view{
	statusView, serverList, serverShow, domainList, domainShow, rotationList, rotationShow, auditList,
	overviewPage, clusterPage, domainsPage, domainPage, mailPage, rotationsPage, rotationPage,
	zoneCheck, delegationPage, domainVerify, mailCheck,
}

// facts holds what the outside observers see. On a good day, it is zero.
type facts struct {
	ns2Silent     bool // it answers no queries
	badDelegation bool // the parent zone does not refer to both name servers
	noBounceHost  bool // the resolver does not find the customer's CNAME for it
	mailFails     bool // the mail server has no key whose signature verifies
	forgeryPasses bool // a signature with the key that was stolen last verifies
}

// falseClaims returns patterns for the statements that f contradicts.
func (f facts) falseClaims() (patterns []string) {
	for pattern, isFalse := range map[string]bool{
		`^ns2 .*serving|nodes serve it|^node-2 .*(yes +\d|Serving)|3 of 3 nodes`: f.ns2Silent,

		`is correct|has the expected NS`:    f.badDelegation,
		`^found .*bounce|bounce.*\| Found`:  f.noBounceHost,
		`^missing |\| Missing`:              !f.noBounceHost,
		`no longer verify|None in progress`: f.forgeryPasses,
		`^State +finished|^Done `:           f.forgeryPasses,
		` finished.*REASON|REASON.*\| Done`: f.forgeryPasses,
		`sign for From domains at or below`: true, // startPlatform has tried such a name
	} {
		if isFalse {
			patterns = append(patterns, pattern)
		}
	}
	return patterns
}

const (
	// warningPattern matches what no view may say on a good day.
	warningPattern = `(?i)warning|critical|blocking|act (now|soon)|stops mail|out of date\.|\bunreachable|unknown|` +
		`incorrect|revoking|may pass|still sign|view the cluster|\d.* needs? attention`
	// approvalPattern matches what a view may say while mail fails only if it also names the cause.
	approvalPattern = `can be sent|Status: ready`
)

// A day is a row of the table. It begins where the previous one has ended.
type day struct {
	name   string
	happen func()
	// step is the time that is skipped, again and again, until the first view in namedBy has
	// noticed.
	step  time.Duration
	facts facts

	cause   string // a pattern; "" on a good day
	namedBy []view
	failing []view // the commands whose exit status is not 0
	never   string // a pattern for further statements that are false
}

func nameServerDays(p *platform) []day {
	silent := facts{ns2Silent: true}
	aboutServers := []view{statusView, serverList, serverShow, overviewPage, clusterPage}
	return []day{{
		name:   "all is well",
		happen: func() {},
	}, {
		name: "a name server is killed",
		happen: func() {
			p.KillNode(2)
			p.expect("domain rotate "+customer, 0, `rotated|will rotate later`)
			p.expect("domain rotate "+customer, 0, `(?s)will rotate later.*node-2`)
		},
		facts:   silent,
		cause:   `node-2 (is unreachable|has not)`,
		namedBy: append(aboutServers, domainShow, domainPage),
		failing: []view{statusView},
	}, {
		name: "it is marked down",
		happen: func() {
			p.expect("node set node-2 --down --reason off", 0, `ns2 .* points to node-2`)
			p.expect("domain rotate "+customer, 0, `will rotate at`)
		},
		facts:   silent,
		cause:   `node-2 is marked down`,
		namedBy: aboutServers,
		failing: []view{statusView},
	}, {
		name: "it is deleted",
		happen: func() {
			p.expect("node delete node-2 --yes=false", 1, `ns2 .* points to node-2`)
			p.expect("node delete node-3 --yes=false", 1, `\Aauthd: `) // without a warning
			p.Request(1, "DELETE", "/v1/cluster/nodes/node-2", nil, nil)
		},
		step:    time.Minute,
		facts:   silent,
		cause:   `(?i)ns2.p-dns.test.* (does|did) not respond`,
		namedBy: append(aboutServers, zoneCheck, delegationPage),
		failing: []view{statusView},
	}}
}

func delegationDays(p *platform) []day {
	aboutZone := []view{statusView, zoneCheck, serverList, overviewPage, clusterPage, delegationPage}
	return []day{{
		name:    "the delegation has a wrong address",
		happen:  func() { p.serveParent(strings.Replace(delegation, nodeIP(2), "192.0.2.99", 1)) },
		step:    time.Minute,
		facts:   facts{badDelegation: true},
		cause:   `glue has 192.0.2.99`,
		namedBy: aboutZone,
		failing: []view{statusView, zoneCheck},
	}, {
		name:    "the parent zone cannot be reached",
		happen:  func() { p.stopServer(parentIP) },
		step:    2 * time.Hour,
		facts:   facts{badDelegation: true, mailFails: true},
		cause:   `(?i)no server of|could not be queried`,
		namedBy: aboutZone,
		failing: []view{statusView, zoneCheck},
		never:   `glue has`,
	}, {
		name:    "the delegation is gone",
		happen:  func() { p.serveParent("") },
		step:    time.Minute,
		facts:   facts{badDelegation: true, mailFails: true},
		cause:   `does not delegate|receivers cannot resolve`,
		namedBy: slices.Concat(aboutZone, aboutDomain),
		failing: []view{statusView, zoneCheck, domainVerify, mailCheck},
	}}
}

var aboutDomain = []view{domainShow, domainList, domainVerify, mailCheck, domainsPage, domainPage, mailPage}

func customerDays(p *platform) []day {
	aboutEmergency := []view{statusView, rotationShow, overviewPage, clusterPage, rotationPage}
	aboutMail := []view{domainShow, mailCheck, domainPage, mailPage}
	const silentServer = `(not reach|not reached) 1 mail server`
	const missingRecord = `bounce.*(not found|not been found|not find)`
	return []day{{
		name:    "a stolen key is replaced, but still published",
		happen:  func() { p.stealKey(api.StartEmergencyRequest{}) },
		facts:   facts{forgeryPasses: true},
		cause:   `(?i)forged? mail|revoking`,
		namedBy: slices.Concat(aboutEmergency, aboutDomain, []view{rotationList, rotationsPage}),
		failing: []view{statusView, domainVerify},
	}, {
		name:   "the theft is over",
		happen: p.settle,
	}, {
		name: "a mail server falls silent, and then a key is stolen",
		happen: func() {
			p.isMailServerSilent = true
			p.SkipTime(3 * time.Minute)
			p.stealKey(api.StartEmergencyRequest{})
		},
		facts:   facts{forgeryPasses: true},
		cause:   silentServer,
		namedBy: slices.Concat(aboutEmergency, aboutMail),
		failing: []view{statusView, domainVerify},
	}, {
		name:    "that server signs with the revoked key",
		happen:  p.settle,
		facts:   facts{mailFails: true},
		cause:   silentServer,
		namedBy: slices.Concat(aboutEmergency, aboutMail),
		failing: []view{statusView},
	}, {
		name: "a customer's record is missing",
		happen: func() {
			p.isMailServerSilent = false
			p.serveCustomer(regexp.MustCompile(`.*bounce.*\n`).ReplaceAllString(p.records, ""))
			p.skipUntil(10*time.Minute, domainShow, `Status: needs_customer`)
			p.saveBackup()
		},
		facts:   facts{noBounceHost: true},
		cause:   missingRecord,
		namedBy: append(aboutDomain, overviewPage),
		failing: []view{domainVerify},
	}, {
		name:    "it is missing while no key is ready",
		happen:  func() { p.stealKey(api.StartEmergencyRequest{AllKeys: true, StopSigning: true}) },
		facts:   facts{noBounceHost: true, mailFails: true, forgeryPasses: true},
		cause:   missingRecord,
		namedBy: append(aboutDomain, overviewPage),
		failing: []view{statusView, domainVerify, mailCheck},
		never:   approvalPattern,
	}, {
		name: "the quorum is lost before a stolen key is revoked",
		happen: func() {
			p.serveCustomer(p.records)
			p.settle()
			p.stealKey(api.StartEmergencyRequest{})
			p.KillNode(2)
			p.KillNode(3)
			p.SkipTime(3 * time.Hour)
		},
		facts:   facts{ns2Silent: true, forgeryPasses: true},
		cause:   `no leader`,
		namedBy: slices.DeleteFunc(slices.Clone(allViews), func(v view) bool { return v == zoneCheck }),
		failing: []view{statusView, domainVerify},
		never:   `Up to date|may pass DKIM until|Will be revoked`,
	}}
}

func (p *platform) checkDay(d day) {
	p.Logf("DAY: %s", d.name)
	d.happen()
	p.Eventually(testbed.Timeout, d.name, func() error {
		p.pollKeys()
		if got := p.observe(); got != d.facts {
			return fmt.Errorf("the observers see %+v, want %+v", got, d.facts)
		}
		return nil
	})
	if d.step != 0 {
		p.skipUntil(d.step, d.namedBy[0], d.cause)
		p.pollKeys()
		p.saveBackup()
	}
	p.logIn()
	for _, v := range allViews {
		if p.emergency.ID == "" && (v == rotationShow || v == rotationPage) {
			continue
		}
		// On a busy machine, a node may rightly be reported as unreachable for a moment.
		p.Eventually(testbed.Timeout, d.name+": "+string(v), func() error {
			text, exitStatus := p.show(v)
			if err := p.checkView(d, v, text, exitStatus); err != nil {
				p.pollKeys()
				return fmt.Errorf("%w:\n%s", err, text)
			}
			p.Logf("%s:\n%s", v, text)
			return nil
		})
	}
}

func (p *platform) checkView(d day, v view, text string, exitStatus int) error {
	want := 0
	if slices.Contains(d.failing, v) {
		want = 1
		if v == statusView {
			want = 3
		}
	}
	if exitStatus != want {
		return fmt.Errorf("exit status = %d, want %d", exitStatus, want)
	}
	forbidden := append(d.facts.falseClaims(), d.never)
	if d.cause == "" {
		forbidden = append(forbidden, warningPattern)
	}
	for _, pattern := range forbidden {
		if claim := find(strings.ReplaceAll(pattern, "REASON", p.emergency.Reason), text); claim != "" {
			return fmt.Errorf("it says %q, but the observers see %+v", claim, d.facts)
		}
	}
	mustName := slices.Contains(d.namedBy, v) || d.facts.mailFails && find(approvalPattern, text) != ""
	if mustName && find(d.cause, text) == "" {
		return fmt.Errorf("it does not name the cause, %#q", d.cause)
	}
	return nil
}

// find returns the first match of pattern in text, or "". The anchors ^ and $ apply to each line.
func find(pattern, text string) string { return regexp.MustCompile("(?m)" + pattern).FindString(text) }
