package mailsim

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/state/platform"
)

// An ordinaryChange lists no expected result. The tests compare what authd announces with what
// receivers and customers then see.
type ordinaryChange struct {
	name    string
	start   string           // settings of the pool "main" before the customers sign up
	other   string           // how the pool "other" differs from it
	prepare func(*changeSim) // called after the customers have signed up
	request string           // method and path; DOMAIN repeats it for each customer
	body    string
	lasts   time.Duration // how long harm may take to appear, if longer than recoveryBound
}

const (
	editPool     = "PATCH /v1/pools/main"
	editDomains  = "PATCH /v1/domains/DOMAIN"
	editSettings = "PATCH /v1/settings"
	editRecords  = "PATCH /v1/records/" + simPlatformZone
)

// These settings make a pool depend on extra records.
const aliased, including = `{"tracking":["a.edge.p-dns.test"]}`, `{"spf":["include:_spf.p-dns.test"]}`

// usesOfRecords says what can depend on each extra record. authd only names the record that changes,
// and the operator must know this.
var usesOfRecords = map[string][]string{
	"mx1.p-dns.test":                    {"bounces", "replies"},
	"mx2.p-dns.test":                    {"bounces", "replies"},
	"*.edge.p-dns.test":                 {"links"},
	"a.edge.p-dns.test":                 {"links"},
	"_acme-challenge.a.edge.p-dns.test": {"links"},
	"_spf.p-dns.test":                   {"spf_added", "spf_removed"},
	"reports.p-dns.test":                {"reports"},
	"_dmarc.news.mail.c3.example":       {"stopped"},
}

func spfList(first, last int) string {
	var list []string
	for i := first; i <= last; i++ {
		list = append(list, fmt.Sprintf(`"ip4:198.51.100.%d"`, i))
	}
	return `{"spf":[` + strings.Join(list, ",") + `]}`
}

func recordWith(rrset string, values ...string) string {
	return servertest.RecordPatch(rrset, `{"ttl":300,"values":["`+strings.Join(values, `","`)+`"]}`)
}

// poolChanges returns differences between pools. Each is tried as an edit and as a move.
func poolChanges() []ordinaryChange {
	copier := (*changeSim).addCopyingCustomer
	return []ordinaryChange{
		{name: "add address", body: `{"spf":["ip4:192.0.2.25","ip4:192.0.2.26"]}`},
		{name: "replace address", body: `{"spf":["ip4:192.0.2.26"]}`},
		{name: "widen range", body: `{"spf":["ip4:192.0.2.0/24"]}`},
		{name: "include an address", start: `{"spf":["ip4:192.0.2.26"]}`, body: `{"spf":["include:_spf.p-dns.test"]}`},
		{name: "append to long SPF", start: spfList(101, 124), body: spfList(101, 125)},
		{name: "prepend to long SPF", start: spfList(101, 124), body: spfList(100, 124)},
		{name: "shorten long SPF", start: spfList(101, 124), body: spfList(101, 122)},
		{name: "add MX", body: `{"mx":["mx1.p-dns.test","mx2.p-dns.test"]}`},
		{name: "replace MX", body: `{"mx":["mx2.p-dns.test"]}`},
		{name: "vendor's MX", body: `{"mx":["mx.vendor.example"]}`},
		{name: "clear MX", body: `{"mx":[]}`},
		{name: "reply host", body: `{"reply_host":"mx2.p-dns.test"}`},
		{name: "first link host", start: `{"tracking":[]}`, body: `{"tracking":["192.0.2.80"]}`},
		{name: "replace link host", body: `{"tracking":["192.0.2.81"]}`},
		{name: "alias of a link host", start: `{"tracking":["192.0.2.81"]}`,
			body: `{"tracking":["a.edge.p-dns.test"],"caa":[]}`},
		{name: "clear link host", body: `{"tracking":[]}`},
		{name: "first CA", body: `{"caa":["a.example"]}`},
		{name: "add CA", start: `{"caa":["a.example"]}`, body: `{"caa":["a.example","b.example"]}`},
		{name: "replace CA", start: `{"caa":["a.example"]}`, body: `{"caa":["b.example"]}`},
		{name: "clear CA", start: `{"caa":["a.example"]}`, body: `{"caa":[]}`},
		{name: "add Ed25519", body: `{"algorithms":["rsa","ed25519"]}`},
		{name: "drop Ed25519", start: `{"algorithms":["rsa","ed25519"]}`, body: `{"algorithms":["rsa"]}`},
		{name: "drop RSA", body: `{"algorithms":["ed25519"]}`},
		{name: "strict DMARC", body: `{"dmarc_policy":"v=DMARC1; p=reject; adkim=s"}`},
		{name: "clear fallback", body: `{"fallback_address":""}`},
		{name: "replace fallback", prepare: (*changeSim).addPlatformDomain,
			body: `{"fallback_address":"via-{tenant}@notify.example"}`},
		{name: "others", body: `{"spf_all":"-all","open":true,"rotation_days":30,` +
			`"dmarc_policy":"v=DMARC1; p=reject","cosigning_domain":"mail.c0.example"}`},
		{name: "copied, add address", prepare: copier, body: `{"spf":["ip4:192.0.2.25","ip4:192.0.2.26"]}`},
		{name: "copied, replace MX", prepare: copier, body: `{"mx":["mx2.p-dns.test"]}`},
		{name: "copied, replace link host", prepare: copier, body: `{"tracking":["192.0.2.81"]}`},
		{name: "copied, add hosts", prepare: copier,
			body: `{"mx":["mx1.p-dns.test","mx2.p-dns.test"],"tracking":["192.0.2.80","192.0.2.81"]}`},
	}
}

// sharedChanges returns changes to the platform's records and settings.
func sharedChanges() []ordinaryChange {
	return []ordinaryChange{
		{name: "delete MX address", request: editRecords, body: servertest.RecordDeletion("mx1/A")},
		{name: "replace MX address", request: editRecords, body: recordWith("mx1/A", "192.0.2.27")},
		{name: "add MX address", request: editRecords, body: recordWith("mx1/A", simMailAddress, "192.0.2.27")},
		{name: "unused address", request: editRecords, body: recordWith("mx2/A", "192.0.2.28")},
		{name: "ACME challenge", request: editRecords, body: recordWith("_acme-challenge/TXT", "proof")},
		{name: "link address", start: aliased, request: editRecords, body: recordWith("*.edge/A", "192.0.2.82")},
		{name: "hide link wildcard", start: aliased, request: editRecords,
			body: recordWith("_acme-challenge.a.edge/TXT", "proof")},
		{name: "included SPF", start: including, request: editRecords,
			body: recordWith("_spf/TXT", "v=spf1 ip4:192.0.2.26 -all")},
		{name: "report MX", request: editRecords, body: recordWith("reports/MX", "10 mx.vendor.example.")},
		{name: "report host", request: editSettings, body: `{"dmarc_report_host":"rua.p-dns.test"}`},
		{name: "no report host", request: editSettings, body: `{"dmarc_report_host":""}`},
		{name: "other settings", request: editSettings, body: `{"brand_label":"new","storage_version_pinned":true,` +
			`"acme_directory":"https://ca.example/","domain_connect_provider":"acme.example",` +
			`"verification_disabled":false,"name":"New","color":"#000000","logo":"",` +
			`"home_url":"https://acme.example",` +
			`"return_url":"https://acme.example","help_contact":"help@acme.example","tagline":"Hello",` +
			`"tagline_language":"en","setup_base_url":"https://setup.acme.example"}`},
		{name: "add name server", request: "PATCH /v1/nameservers/ns3", body: `{"addresses":["192.0.2.55"]}`},
		{name: "move name server", request: "PATCH /v1/nameservers/ns2", body: `{"addresses":["192.0.2.54"]}`},
		{name: "zone", request: "PATCH /v1/zones/p-dns.test", body: `{"contact":"dns@acme.example"}`},
		{name: "tenant", request: "PATCH /v1/tenants/c1", body: `{"pool":"other","name":"New"}`},
	}
}

func domainChanges() []ordinaryChange {
	return []ordinaryChange{
		{name: "domain DMARC", request: editDomains, body: `{"dmarc_policy":"v=DMARC1; p=reject"}`},
		{name: "domain strict DMARC", request: editDomains, body: `{"dmarc_policy":"v=DMARC1; p=reject; adkim=s"}`},
		{name: "scope", request: "PATCH /v1/domains/mail.c2.example", body: `{"signing_scope":"mail.c2.example"}`},
		{name: "remove From name", request: "PUT /v1/domains/mail.c2.example/from-domains",
			body: `{"from_domains":["mail.c2.example"]}`},
		{name: "strict DMARC record", request: "PATCH /v1/records/mail.c3.example",
			body: recordWith("_dmarc.news/TXT", "v=DMARC1; p=reject; adkim=s")},
	}
}

func ordinaryChanges() (list []ordinaryChange) {
	const (
		move      = `{"pool":"other"}`
		reports   = `{"dmarc_policy":"v=DMARC1; p=reject; rua=mailto:dmarc@c3.example"}`
		noReports = `{"dmarc_policy":"v=DMARC1; p=reject"}`
		noPolicy  = `{"dmarc_policy":""}`
	)
	relyOnPolicy := func(s *changeSim) { s.relyOn(&s.platform, "reports", "_dmarc.mail.c3.example", "TXT") }
	for _, c := range poolChanges() {
		edit := c
		edit.name, edit.request = "edit/"+c.name, editPool
		list = append(list, edit, ordinaryChange{
			name: "move/" + c.name, start: c.start, other: c.body, prepare: c.prepare, request: editDomains, body: move,
		})
	}
	return slices.Concat(list, sharedChanges(), domainChanges(), []ordinaryChange{
		{name: "included pool", request: "PATCH /v1/pools/other", body: `{"spf":["ip4:192.0.2.26"]}`,
			prepare: func(s *changeSim) {
				s.MustDo(http.StatusOK, "PATCH", "/v1/pools/main", `{"spf":["include:other.spf.p-dns.test"]}`)
			}},
		{name: "address hides link wildcard", start: aliased, request: editRecords,
			body: recordWith("a.edge/A", "192.0.2.82")},
		{name: "text hides link wildcard", start: aliased, request: editRecords, body: recordWith("a.edge/TXT", "x")},
		{name: "alias hides report MX", request: editRecords, body: recordWith("reports/CNAME", "vendor.example.")},
		{name: "own MX", request: "PATCH /v1/records/mail.c3.example", body: recordWith("@/MX", "10 mx.c3.example.")},
		{name: "new name", start: aliased, request: editRecords, body: recordWith("www/A", "192.0.2.82")},
		{name: "tenant loses fallback", other: `{"fallback_address":""}`, request: "PATCH /v1/tenants/c1", body: move,
			prepare: func(s *changeSim) { s.MustDo(http.StatusOK, "PATCH", "/v1/tenants/c1", `{"pool":"main"}`) }},
		{name: "choose hosts", start: `{"spf":[],"mx":[],"tracking":[]}`,
			request: "PATCH /v1/domains/c1.example/hosts",
			prepare: func(s *changeSim) {
				s.MustDo(http.StatusOK, "PATCH", "/v1/pools/main",
					`{"spf":["ip4:192.0.2.25"],"mx":["mx1.p-dns.test"],"tracking":["192.0.2.80"]}`)
				synctest.Sleep(2 * time.Hour)
			},
			body: `{"return_path_domain":"rp.c1.example","tracking_domain":"go.c1.example"}`},
		{name: "delete", request: "DELETE /v1/domains/DOMAIN", lasts: 61 * 24 * time.Hour},
		{name: "purge", request: "POST /v1/domains/DOMAIN/purge?reason=test"},
		{name: "delete pool", prepare: (*changeSim).includeOtherPool, request: "DELETE /v1/pools/other"},
		{name: "hide nodes", prepare: (*changeSim).addSecondaries, request: editSettings,
			body: `{"hidden_primaries":true}`},
		{name: "delete secondary", prepare: (*changeSim).addSecondaries, request: "DELETE /v1/nameservers/backup1"},
		{name: "hosted policy/clear", prepare: (*changeSim).hostPolicy, request: editDomains,
			body: `{"dmarc_policy":""}`},
		{name: "hosted policy/no rua", prepare: (*changeSim).hostPolicy, request: editDomains, body: noReports},
		{name: "pool's policy/no rua", start: reports, prepare: relyOnPolicy, request: editPool, body: noReports},
		{name: "pool's policy/clear", start: reports, prepare: relyOnPolicy, request: editPool, body: noPolicy},
		{name: "pool's policy/override", start: reports, prepare: relyOnPolicy, request: editDomains, body: noReports},
		{name: "pool's policy/repeat", start: reports, prepare: relyOnPolicy, request: editDomains, body: reports},
		{name: "pool's policy/move", start: reports, other: noPolicy, prepare: relyOnPolicy,
			request: editDomains, body: move},
		{name: "delegated policy/clear", start: noPolicy, request: editDomains, body: noPolicy,
			prepare: func(s *changeSim) {
				s.MustDo(http.StatusOK, "PATCH", "/v1/domains/mail.c3.example", reports)
				relyOnPolicy(s)
			}},
		{name: "hosted policy/move", prepare: (*changeSim).hostPolicy, request: editDomains, body: move},
		{name: "hosted policy/purge", prepare: (*changeSim).hostPolicy,
			request: "POST /v1/domains/DOMAIN/purge?reason=test"},
	})
}

func TestEveryFieldHasAnOrdinaryChange(t *testing.T) {
	for typ, request := range map[reflect.Type]string{
		reflect.TypeFor[api.PoolSettings]():   editPool,
		reflect.TypeFor[api.DomainPatch]():    "PATCH /v1/domains/",
		reflect.TypeFor[api.ChosenHosts]():    "PATCH /v1/domains/",
		reflect.TypeFor[api.FromDomains]():    "PUT /v1/domains/",
		reflect.TypeFor[api.SettingsChange](): editSettings,
	} {
		for _, field := range reflect.VisibleFields(typ) {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			sets := func(c ordinaryChange) bool {
				return strings.HasPrefix(c.request, request) && strings.Contains(c.body, `"`+name+`":`)
			}
			if !field.Anonymous && !slices.ContainsFunc(ordinaryChanges(), sets) {
				t.Errorf("no row of ordinaryChanges sets %s of %s", name, typ)
			}
		}
	}
}

// TestOrdinaryChanges requires that a change does exactly the harm that authd announced before it.
// Editing a record may do less, because authd does not know whether anything depends on it.
// The quick size is a sample of the changes.
func TestOrdinaryChanges(t *testing.T) {
	for i, change := range ordinaryChanges() {
		if !testenv.Integration && i%11 != 1 {
			continue
		}
		t.Run(change.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newChangeSim(t, change, 0)
				if s.expireCachesPartly(); len(s.harm) > 0 {
					t.Fatalf("harm before the change = %v, want none", s.harm)
				}
				var announced []string
				for _, request := range s.expand(change.request) {
					codes, resp := s.apply(request, change.body)
					if resp.Code >= 300 {
						t.Fatalf("%s = %d %s, want success", request, resp.Code, resp.Body)
					}
					announced = append(announced, codes...)
				}
				s.watch(recoveryBound)
				if change.lasts > 0 {
					s.emptyQueues()
					s.watch(change.lasts)
				}
				slices.Sort(announced)
				announced = slices.Compact(announced)
				if strings.HasPrefix(change.request, "PATCH /v1/records/") {
					announced = slices.DeleteFunc(announced, func(code string) bool { return s.harm[code] == "" })
				}
				if got := slices.Sorted(maps.Keys(s.harm)); !slices.Equal(got, announced) {
					t.Errorf("harm = %v, but announced %v\n%v", got, announced, s.harm)
				}
				t.Log("announced", announced)
			})
		})
	}
}

// TestChangesInRandomHistories mixes changes with the disturbances of TestSendingInRandomHistories.
// Harm may begin only soon after it was announced, or while its customer is disturbed.
func TestChangesInRandomHistories(t *testing.T) {
	numSteps := testenv.Size(60, 120)
	if !testenv.Integration {
		numSteps = 10
	}
	forEachSeed(t, func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) {
			s := newChangeSim(t, ordinaryChange{}, seed)
			s.addPlatformDomain()
			synctest.Sleep(recoveryBound)
			announcedAt := map[string]time.Time{}
			s.isExcused = func(code string, c *simCustomer) bool {
				return time.Since(announcedAt[code]) <= recoveryBound || c != nil && !s.isSettled(c)
			}
			for range numSteps {
				s.expireCachesPartly()
				switch n := s.rand.IntN(30); {
				case n == 0:
					s.loseQuorum(nil, time.Minute<<s.rand.IntN(7))
				case n < 8:
					c := pickRandom(s.rand, s.customers[1:])
					pickRandom(s.rand, customerSteps())(s.sendingSim, c, time.Minute<<s.rand.IntN(9))
					t.Log(c.domain, c.history[max(len(c.history)-1, 0):])
				case !s.lacksQuorum.Load():
					request, body := s.randomChange()
					codes, resp := s.apply(request, body)
					t.Logf("%s %s %.90s = %d %v", time.Since(s.Now), request, body, resp.Code, codes)
					for _, code := range codes {
						announcedAt[code] = time.Now()
					}
					s.counts[fmt.Sprint("changes with status ", resp.Code)]++
				}
				pause := time.Minute << s.rand.IntN(10)
				s.watch(min(pause, time.Hour))
				for s.endDueFaults(); pause > time.Hour; pause -= time.Hour {
					synctest.Sleep(time.Hour)
					s.observe()
					s.endDueFaults()
				}
				if len(s.harm) > 0 {
					t.Fatalf("unannounced harm after %s = %v, want none", time.Since(s.Now), s.harm)
				}
			}
			if s.counts["changes with status 200"] == 0 {
				t.Error("no change was applied")
			}
		})
	})
}

// randomChange returns a request and its body. Some undo earlier ones, so that mail keeps flowing.
func (s *changeSim) randomChange() (request, body string) {
	pool := pickRandom(s.rand, []string{"main", "other"})
	switch c := pickRandom(s.rand, s.customers[1:]); s.rand.IntN(10) {
	case 0:
		return "PATCH /v1/pools/" + pool, s.firstSettings
	case 1:
		return "PATCH /v1/domains/" + c.domain, `{"dmarc_policy":"","signing_scope":""}`
	case 2, 3:
		return "PATCH /v1/domains/" + c.domain, `{"pool":"` + pool + `"}`
	case 4, 5:
		change := pickRandom(s.rand, slices.Concat(sharedChanges(), domainChanges()))
		return pickRandom(s.rand, s.expand(change.request)), change.body
	}
	return "PATCH /v1/pools/" + pool, pickRandom(s.rand, poolChanges()).body
}

type changeSim struct {
	*sendingSim
	*harmObserver
	firstSettings string // of both pools
}

func newChangeSim(t *testing.T, change ordinaryChange, seed uint64) *changeSim {
	s := &changeSim{sendingSim: newSendingSim(t, (*simEnv).startFakeNode, seed)}
	s.harmObserver = newHarmObserver(s.sendingSim)
	s.zones.platform.Store(s.authd)
	for rrset, value := range map[string]string{
		"mx1/A":    simMailAddress,
		"mx2/A":    "192.0.2.26",
		"*.edge/A": simLinkAddress,
		"_spf/TXT": "v=spf1 ip4:" + simMailAddress + " -all",
	} {
		s.MustDo(http.StatusOK, "PATCH", "/v1/records/"+simPlatformZone, recordWith(rrset, value))
	}
	s.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"dmarc_report_host":"reports.p-dns.test"}`)
	main := s.MustDo(http.StatusOK, "PATCH", "/v1/pools/main", cmp.Or(change.start, "{}"))
	s.firstSettings = servertest.MustJSON(t, servertest.Decode[api.Pool](s, main).PoolSettings)
	s.MustDo(http.StatusOK, "PATCH", "/v1/pools/other", s.firstSettings)
	s.addCustomer(withCNAMEs)
	s.addCustomer(delegatedForParent)
	c := s.addCustomer(delegated)
	c.from = "news." + c.domain
	s.MustDo(http.StatusOK, "PUT", "/v1/domains/"+c.domain+"/from-domains", `{"from_domains":["`+c.from+`"]}`)
	synctest.Sleep(2 * time.Hour)
	if change.prepare != nil {
		change.prepare(s)
	}
	s.MustDo(http.StatusOK, "PATCH", "/v1/pools/other", cmp.Or(change.other, "{}"))
	return s
}

// addPlatformDomain adds a second domain that can have the fallback address.
func (s *changeSim) addPlatformDomain() {
	s.zones.add(s.AddDomain(s.customers[0].tenant, "notify.example", api.ModeCNAME).Records...)
	synctest.Sleep(time.Hour)
}

// hostPolicy makes the customer with CNAMEs point _dmarc to a policy that authd serves.
func (s *changeSim) hostPolicy() {
	const name = "_dmarc.c1.example"
	resp := s.MustDo(http.StatusOK, "PATCH", "/v1/domains/c1.example",
		`{"dmarc_policy":"v=DMARC1; p=reject; rua=mailto:dmarc@c1.example"}`)
	for _, value := range s.zones.get(name, "TXT") {
		s.zones.remove(api.Record{Name: name, Type: "TXT", Value: value})
	}
	for _, r := range servertest.Decode[api.Domain](s, resp).Records {
		if r.Name == name {
			s.zones.add(r)
		}
	}
	synctest.Sleep(2 * time.Hour)
	s.relyOn(&s.platform, "reports", name, "TXT")
}

// addCopyingCustomer adds a customer who publishes the values of the bounce and link hosts.
func (s *changeSim) addCopyingCustomer() {
	c := s.addCustomer(withCNAMEs)
	c.copiesHosts = true
	for _, r := range c.records {
		if r.Purpose != api.PurposeBounce && r.Purpose != api.PurposeTracking {
			continue
		}
		s.zones.remove(r)
		if r.Purpose == api.PurposeTracking {
			s.zones.add(api.Record{Name: r.Name, Type: "A", Value: simLinkAddress})
			continue
		}
		s.zones.add(api.Record{Name: r.Name, Type: "MX", Value: simBounceMX},
			api.Record{Name: r.Name, Type: "TXT", Value: "v=spf1 ip4:" + simMailAddress + " ~all"})
	}
	synctest.Sleep(2 * time.Hour)
}

// includeOtherPool queues mail with a customer's own return path, which includes the unused pool.
func (s *changeSim) includeOtherPool() {
	c := s.customers[1]
	c.ownReturnPath = "own." + c.domain
	s.zones.add(api.Record{Name: c.ownReturnPath, Type: "TXT", Value: "v=spf1 include:other.spf.p-dns.test -all"})
	s.observe()
	s.sent[c].envelopes[envelope{c.ownReturnPath, simMailAddress}] = false
}

func (s *changeSim) addSecondaries() {
	for name, address := range map[string]string{"backup1": "203.0.113.1", "backup2": "203.0.113.2"} {
		s.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/"+name,
			`{"addresses":["`+address+`"],"serves_delegated_zones":true}`)
		s.MustApply(platform.RecordSecondaryStatus{Name: name, ListedInNS: new(true)})
	}
}

// expand returns the request for each customer if it has the word DOMAIN, and otherwise once.
func (s *changeSim) expand(request string) (requests []string) {
	for _, c := range s.customers[1:] {
		requests = append(requests, strings.Replace(request, "DOMAIN", c.domain, 1))
	}
	return slices.Compact(requests)
}

var consequenceCodePattern = regexp.MustCompile(`warning: (\w+): (\S+)`)

// apply makes a change as the command line does, and returns the codes that it had to confirm. It
// replaces the code "record" with the uses of that record.
func (s *changeSim) apply(request, body string) (codes []string, _ servertest.Response) {
	method, path, _ := strings.Cut(request, " ")
	send := func(mode api.ConfirmMode) servertest.Response {
		r := servertest.NewRequest(method, path, body)
		r.Header.Set("Authorization", "Bearer "+s.Tokens["admin"])
		r.Header.Set("Content-Type", "application/json")
		r.Header.Set(api.ConfirmHeader, string(mode))
		return s.Send(r)
	}
	resp := send(api.ConfirmAsk)
	if !resp.Problem.NeedsConfirmation() {
		return nil, resp
	}
	for _, match := range consequenceCodePattern.FindAllStringSubmatch(resp.Problem.Detail, -1) {
		if code, subject := match[1], match[2]; code == "record" {
			codes = append(codes, usesOfRecords[subject]...)
		} else {
			codes = append(codes, code)
		}
	}
	return codes, send(api.ConfirmWarn)
}
