package signing_test

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"blitiri.com.ar/go/spf"
	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/internal/testenv"
	"authd/state"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
)

// A hostResolver resolves names as a mail receiver does. It knows only the customers' records, and
// what authd answers on the wire.
type hostResolver struct {
	spf.DNSResolver // nil, because the SPF records need only LookupTXT

	env       *testEnv
	authd     *zone.Responder
	published map[state.CustomerRecord]bool
	isDown    map[string]bool      // by the apex of each platform zone
	cache     map[string]cachedTXT // nil for a receiver without a cache
}

type cachedTXT struct {
	values []string
	expiry int64
}

func isAtOrBelow(name, apex string) bool { return strings.HasSuffix("."+name, "."+apex) }

// reachesAuthd reports whether a chain of delegations leads from name to authd.
func (r *hostResolver) reachesAuthd(name string) bool {
	for apex, isDown := range r.isDown {
		if isAtOrBelow(name, apex) {
			return !isDown
		}
	}
	for rec, ok := range r.published {
		if ok && rec.Type == "NS" && isAtOrBelow(name, rec.Owner.Host()) && r.reachesAuthd(rec.Target.Host()) {
			return true
		}
	}
	return false
}

func (r *hostResolver) resolve(name string, rrType uint16) []dns.RR {
	name = strings.TrimSuffix(name, ".")
	for rec, ok := range r.published {
		if ok && rec.Type == "CNAME" && rec.Owner.Host() == name {
			return r.resolve(rec.Target.Host(), rrType)
		}
	}
	if !r.reachesAuthd(name) {
		return nil
	}
	query, err := new(dns.Msg).SetQuestion(name+".", rrType).Pack()
	var reply dns.Msg
	if err := cmp.Or(err, reply.Unpack(r.authd.Reply(nil, query, true))); err != nil {
		r.env.Fatal(err)
	}
	for _, rr := range reply.Answer {
		if alias, ok := rr.(*dns.CNAME); ok {
			return r.resolve(alias.Target, rrType)
		}
	}
	return reply.Answer
}

// LookupTXT implements [spf.DNSResolver].
func (r *hostResolver) LookupTXT(_ context.Context, name string) (values []string, err error) {
	if entry := r.cache[name]; r.env.ClusterTime < entry.expiry {
		return entry.values, nil
	}
	for _, rr := range r.resolve(name, dns.TypeTXT) {
		values = append(values, strings.Join(rr.(*dns.TXT).Txt, ""))
		if r.cache != nil {
			r.cache[name] = cachedTXT{values, r.env.ClusterTime + int64(rr.Header().Ttl)}
		}
	}
	return values, nil
}

// checkReturnPath requires that SPF passes for address with and without the cache, and that a bounce
// finds a server.
func (r *hostResolver) checkReturnPath(host, address string) error {
	cold := *r
	cold.cache = nil
	for _, r := range []*hostResolver{r, &cold} {
		result, _ := spf.CheckHostWithSender(net.ParseIP(address), "mta.example", "b@"+host, spf.WithResolver(r))
		if result != spf.Pass {
			return fmt.Errorf("SPF for %s at %s = %s (with cache: %t)", address, host, result, r.cache != nil)
		}
	}
	hasAddress := func(rr dns.RR) bool { return len(r.resolve(rr.(*dns.MX).Mx, dns.TypeA)) > 0 }
	if !slices.ContainsFunc(r.resolve(host, dns.TypeMX), hasAddress) {
		return fmt.Errorf("%s has no MX host that resolves", host)
	}
	return nil
}

func (r *hostResolver) checkLinkHost(host string) error {
	if len(r.resolve(host, dns.TypeA)) == 0 {
		return fmt.Errorf("%s has no address", host)
	}
	resp := r.env.DoAs("tls_proxy", "GET", "/v1/tls/certificate-allowed?domain="+host, "")
	if resp.Code != http.StatusOK {
		return fmt.Errorf("%s gets no certificate: %s", host, resp.Body)
	}
	return nil
}

// newHostResolver gives env two platform zones, each of which has the hosts mx1 and web.
func newHostResolver(env *testEnv) *hostResolver {
	r := &hostResolver{
		env:       env,
		published: map[state.CustomerRecord]bool{},
		isDown:    map[string]bool{"p-dns.test": false, "q-dns.test": false},
		cache:     map[string]cachedTXT{},
	}
	second := servertest.MustName("q-dns.test")
	env.MustApply(platform.PutZone{Apex: second, Contact: servertest.MustName("hostmaster.q-dns.test")})
	for apex := range r.isDown {
		env.putZoneRecord(apex, "mx1/A", "192.0.2.25")
		env.putZoneRecord(apex, "web/A", "192.0.2.80")
	}
	return r
}

func (env *testEnv) putZoneRecord(apex, rrset, value string) {
	env.Helper()
	patch := servertest.RecordPatch(rrset, fmt.Sprintf(`{"values":[%q]}`, value))
	env.MustDo(http.StatusOK, "PATCH", "/v1/records/"+apex, patch)
}

// publish sets the records of a customer, and lets a check find them. A record that only some
// servers have counts as missing, because the resolver may ask another.
func (r *hostResolver) publish(d api.Domain, resultOf func(state.CustomerRecord) health.Result) {
	var results []health.Result
	for _, rec := range r.env.State().CheckedRecords(r.env.StoredDomain(d.ID)) {
		result := resultOf(rec)
		r.published[rec] = result == health.Good
		results = append(results, result)
	}
	r.env.ObserveRecords(d, results...)
}

func allGood(state.CustomerRecord) health.Result { return health.Good }

// settle lets authd finish its work, and loads its answers.
func (r *hostResolver) settle() {
	r.env.RunKeyJobs()
	r.authd = zone.NewResponder(r.env.State().BuildDNSIndex(), "")
}

// Domains move between pools, customers lose records, and platform zones fail, in any order.
func TestEveryHostThatIsHandedOutWorks(t *testing.T) {
	var manyAddresses string
	for i := range 40 {
		manyAddresses += fmt.Sprintf(`"ip4:203.0.113.%d",`, 2*i)
	}
	const mx = `,"mx":["10 mx1.q-dns.test."]`
	pools := []struct{ id, address, settings string }{
		{"default", "192.0.2.1", `"spf":["ip4:192.0.2.1"]`},
		{"other", "192.0.2.2", `"spf":["ip4:192.0.2.2"],"tracking":["web.p-dns.test"]` + mx},
		{"split", "192.0.2.3", `"spf":[` + manyAddresses + `"ip4:192.0.2.3"],"tracking":["192.0.2.80"]` + mx},
		{"including", "192.0.2.4", `"spf":["ip4:192.0.2.4"]` + mx},
		{"aliased", "192.0.2.8", `"spf":["ip4:192.0.2.8"],"tracking":["alias.p-dns.test"]` + mx},
		{"dangling", "192.0.2.7", `"spf":["ip4:192.0.2.7"],"tracking":["gone.p-dns.test"]` + mx},
		{"no-mx", "192.0.2.5", `"spf":["ip4:192.0.2.5"]`},
		{"no-spf", "192.0.2.6", `"spf":[]` + mx},
	}
	for history := range testenv.Size(10, 200) {
		t.Run(fmt.Sprint(history), func(t *testing.T) {
			random := rand.New(rand.NewPCG(testenv.Get(t, 1), uint64(history)))
			env := newTestEnv(t)
			r := newHostResolver(env)
			env.putZoneRecord("p-dns.test", "relays/TXT", `"v=spf1 ip4:192.0.2.4 -all"`)
			env.putZoneRecord("p-dns.test", "alias/CNAME", "web.q-dns.test.")
			addressOf := map[string]string{}
			for _, p := range pools {
				env.MustDo(http.StatusOK, "PATCH", "/v1/pools/"+p.id, "{"+p.settings+"}")
				addressOf[p.id] = p.address
			}
			// The API would look for the included record in the fake DNS.
			including, _ := env.State().PlatformConfig().Pool("including")
			spec := including.PoolSpec
			spec.SPF = []string{"include:relays.p-dns.test"}
			env.MustApply(platform.PutPool{ID: "including", Spec: spec})
			domains := []api.Domain{
				env.AddDomain("acme", "shop.example", api.ModeCNAME),
				env.AddDelegatedDomain("globex", "globex.example"),
				env.AddFallbackAddress("default", "notify.platform.example"),
			}
			env.SetDNSVerification(true)

			check := func(wantsHosts bool) {
				t.Helper()
				r.settle()
				checkHosts := func(source, pool, returnPath, linkHost string) {
					var err error
					if returnPath != "" || wantsHosts {
						err = r.checkReturnPath(returnPath, addressOf[pool])
					}
					if linkHost != "" || wantsHosts {
						err = cmp.Or(err, r.checkLinkHost(linkHost))
					}
					if err != nil {
						t.Fatalf("%s in pool %s, with hosts %q and %q: %v", source, pool, returnPath, linkHost, err)
					}
				}
				value := func(s *string) string { return *cmp.Or(s, new("")) }
				for _, d := range domains {
					s := env.GetSender("admin", d.Tenant, d.Name)
					checkHosts("sender "+d.Name, value(s.Pool), value(s.ReturnPathDomain), value(s.TrackingDomain))
					doc := env.GetSigningKeys("signer", "/v1/dkim/"+d.Name)
					checkHosts("keys of "+d.Name, env.StoredDomain(d.ID).Pool, doc.ReturnPathDomain, doc.TrackingDomain)
					if want := isAtOrBelow(doc.ReturnPathDomain, d.Name); doc.SPFAligns != want {
						t.Fatalf("spf_aligns for %q = %t, want %t", doc.ReturnPathDomain, doc.SPFAligns, want)
					}
				}
			}
			setDown := func(apex string, isDown bool) {
				t.Logf("%s is down: %t", apex, isDown)
				r.isDown[apex] = isDown
				env.MustApply(platform.RecordZoneStatus{Apex: servertest.MustName(apex), Unresolvable: isDown})
			}
			move := func(d api.Domain, pool string) {
				t.Logf("%s moves to %s", d.Name, pool)
				env.MustApply(state.PatchDomain{ID: env.StoredDomain(d.ID).ID, Pool: &pool})
			}
			repairAll := func() {
				setDown("p-dns.test", false)
				setDown("q-dns.test", false)
				for _, d := range domains {
					move(d, "default")
					r.publish(d, allGood)
				}
				r.settle()
				env.AdvanceTime(2 * time.Hour)
				check(true)
			}

			repairAll()
			for range 60 {
				switch d := domains[random.IntN(len(domains))]; random.IntN(5) {
				case 0:
					move(d, pools[random.IntN(len(pools))].id)
				case 1:
					setDown([]string{"p-dns.test", "q-dns.test"}[random.IntN(2)], random.IntN(3) == 0)
				case 2:
					r.publish(d, func(rec state.CustomerRecord) health.Result {
						results := []health.Result{health.Good, health.Good, health.Good, health.Bad}
						if !rec.Subject.IsKeyOrNSRecord() {
							results = append(results, health.Partial)
						}
						result := results[random.IntN(len(results))]
						t.Logf("%s %s: %v", rec.Owner, rec.Target, result)
						return result
					})
				default:
					wait := time.Duration(random.IntN(80)) * time.Minute
					t.Logf("%v pass", wait)
					env.AdvanceTime(wait)
				}
				check(false)
			}
			repairAll()
		})
	}
}

// Whatever name the pool's alias has, a link host is handed out exactly if it resolves.
func TestLinkHostFollowsPlatformRecords(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "shop.example", api.ModeCNAME) // its targets are in the first zone
	r := newHostResolver(env)
	env.SetDNSVerification(true)
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"acme_directory":"https://ca.example/directory"}`)
	r.publish(d, allGood)
	for rrset, value := range map[string]string{
		"*/A":           "192.0.2.80",
		"text/TXT":      "words",
		"a.empty/TXT":   "words",
		"*.texts/TXT":   "words",
		"*.wild/CNAME":  "alias.p-dns.test.",
		"*.stale/CNAME": "gone.q-dns.test.",
		"alias/CNAME":   "web.q-dns.test.",
		"node/CNAME":    "api.q-dns.test.",
		"broken/CNAME":  "text.p-dns.test.",
		"loop/CNAME":    "loop.q-dns.test.",
	} {
		env.putZoneRecord("p-dns.test", rrset, value)
	}
	env.putZoneRecord("q-dns.test", "loop/CNAME", "loop.p-dns.test.")
	check := func(target string) (resolves, warns bool) {
		t.Helper()
		resp := env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"tracking":["`+target+`"]}`)
		r.settle()
		isLoop := strings.HasPrefix(target, "loop.") // r would never return
		resolves = !isLoop && r.checkLinkHost(env.StoredDomain(d.ID).TrackingDomain().Host()) == nil
		if got := env.GetSender("app", "acme", d.Name).TrackingDomain != nil; got != resolves {
			t.Errorf("%s: has a link host = %t, want %t", target, got, resolves)
		}
		return resolves, strings.Contains(resp.Body.String(), "link hosts do not work")
	}
	for label := range strings.FieldsSeq("web any text empty texts wild stale alias node broken loop api click spf") {
		for _, format := range []string{"%s.p-dns.test", "a.%s.p-dns.test", "b.c.%s.p-dns.test", "%s.q-dns.test"} {
			target := fmt.Sprintf(format, label)
			if resolves, warns := check(target); warns == resolves {
				t.Errorf("%s: resolves = %t, but warns = %t", target, resolves, warns)
			}
		}
	}
}

// forEachWayToDelegate runs test with each way in which acme can get a delegated domain. The function
// delegate reports whether that was allowed.
func forEachWayToDelegate(t *testing.T, test func(env *testEnv, delegate func(name string) bool)) {
	for _, way := range []string{"application", "setup page"} {
		t.Run(way, func(t *testing.T) {
			env := newTestEnv(t)
			test(env, func(name string) bool {
				var resp servertest.Response
				if way == "application" {
					add := api.NewDomain{Tenant: "acme", FromAddress: name, Mode: api.ModeDelegated}
					resp = env.DoAs("app", "POST", "/v1/domains", servertest.MustJSON(t, add))
				} else {
					env.AddDomainWithSetupLink("acme", name, api.ModeCNAME)
					isOffered := slices.Contains(env.GetSetup().AvailableModes, api.ModeDelegated)
					resp = env.DoAs("link", "PUT", "/v1/setup/mode", `{"mode":"delegated"}`)
					if isOffered != (resp.Code == http.StatusOK) {
						t.Errorf("%s: delegation is offered: %t, but its status is %d", name, isOffered, resp.Code)
					}
				}
				if resp.Code >= 300 && resp.Code != http.StatusConflict {
					t.Fatalf("delegating %s = %d %s, want success or a conflict", name, resp.Code, resp.Body)
				}
				return resp.Code < 300
			})
		})
	}
}

// A domain inside the tenant's zone is verified without a check. An agency that has lost its
// delegation could otherwise have the customer's mail signed with a key that no receiver finds.
func TestNestedDomainNeedsDelegation(t *testing.T) {
	forEachWayToDelegate(t, func(env *testEnv, delegate func(string) bool) {
		r := newHostResolver(env)
		d := env.AddDelegatedDomain("acme", "shop.example")
		env.SetDNSVerification(true)
		for i, result := range []health.Result{health.Good, health.Bad, health.Good} {
			r.publish(d, func(state.CustomerRecord) health.Result { return result })
			name := fmt.Sprintf("news%d.%s", i, d.Name)
			if got, want := delegate(name), r.reachesAuthd(name); got != want {
				env.Errorf("%s is allowed: %t, but resolvers reach it: %t", name, got, want)
			}
		}
	})
}

// authd answers from the closest zone, so a delegated domain hides the names of the one above it.
func TestNestedDomainBreaksNoHost(t *testing.T) {
	forEachWayToDelegate(t, func(env *testEnv, delegate func(string) bool) {
		r := newHostResolver(env)
		env.MustDo(http.StatusOK, "PATCH", "/v1/pools/default", `{"spf":["ip4:192.0.2.1"]}`)
		d := env.AddDelegatedDomain("acme", "shop.example")
		env.putZoneRecord(d.Name, "links.vendor/A", "192.0.2.81")
		env.putZoneRecord(d.Name, "child/NS", "ns.vendor.example.")
		for label, want := range map[string]bool{
			"bounce":         false,
			"click":          false,
			"vendor":         false,
			"a.child":        false,
			"news":           true,
			"a.click":        true,
			"a.links.vendor": true,
		} {
			if got := delegate(label + "." + d.Name); got != want {
				env.Errorf("%s is allowed: %t, want %t", label, got, want)
			}
		}
		r.publish(d, allGood)
		r.settle()
		err := cmp.Or(r.checkReturnPath("bounce."+d.Name, "192.0.2.1"), r.checkLinkHost("click."+d.Name))
		if err != nil {
			env.Error(err)
		}
	})

	// In the other order, no mail has named the hosts yet.
	env := newTestEnv(t)
	for _, name := range []string{"bounce.send.cafe.example", "click.send.cafe.example", "cafe.example"} {
		env.AddDelegatedDomain("acme", name)
	}
	s := env.GetSender("app", "acme", "cafe.example")
	if s.Action != "send" || s.ReturnPathDomain != nil || s.TrackingDomain != nil {
		t.Errorf("sender = %s, want send without hosts", servertest.MustJSON(t, s))
	}
}

// Omitting a host stops no mail, so it need not wait until a second check confirms the failure.
func TestHostIsOmittedAfterOneFailedCheck(t *testing.T) {
	env := newTestEnv(t)
	d := env.AddDomain("acme", "shop.example", api.ModeCNAME)
	env.SetDNSVerification(true)
	for _, result := range []health.Result{health.Good, health.Bad, health.Good} {
		advice := health.Advice{Code: health.CodeRecordMissing}
		env.MustApply(state.NewDNSCheck(env.StoredDomain(d.ID), health.Check{Findings: []health.Finding{
			{Subject: health.Bounce, Result: result, Advice: advice},
			{Subject: health.Tracking, Result: result, Advice: advice},
		}}))
		s := env.GetSender("app", "acme", d.Name)
		if want := result == health.Good; (s.ReturnPathDomain != nil) != want || (s.TrackingDomain != nil) != want {
			t.Errorf("sender = %s, want hosts: %t", servertest.MustJSON(t, s), want)
		}
	}
}

// While the return path is null, a login has the choices that docs/how-to/mail-servers.md lists, and
// gains no others.
func TestLoginsMailFromDuringMove(t *testing.T) {
	const from, ownHost, oldAddress, newAddress = "shop.example", "bounces.p-dns.test", "192.0.2.1", "203.0.113.1"
	for _, mode := range []api.DomainMode{api.ModeCNAME, api.ModeDelegated} {
		t.Run(string(mode), func(t *testing.T) {
			env := newTestEnv(t)
			r := newHostResolver(env)
			env.MustDo(http.StatusOK, "PATCH", "/v1/pools/bulk",
				`{"spf":["ip4:`+newAddress+`"],"mx":["10 mx1.p-dns.test."]}`)
			env.putZoneRecord("p-dns.test", "bounces/MX", "10 mx1.p-dns.test.")
			env.putZoneRecord("p-dns.test", "bounces/TXT",
				`"v=spf1 include:default.spf.p-dns.test include:bulk.spf.p-dns.test ~all"`)
			env.AddFallbackAddress("default", "notify.platform.example")
			env.AddDelegatedDomain("globex", "globex.example")
			d := env.AddDomain("acme", from, mode)
			r.publish(d, allGood)
			r.settle()
			usual := *env.GetSender("app", "acme", from).ReturnPathDomain
			if err := cmp.Or(r.checkReturnPath(usual, oldAddress), r.checkReturnPath(ownHost, oldAddress)); err != nil {
				t.Fatal(err)
			}

			env.MustDo(http.StatusOK, "PATCH", "/v1/domains/"+d.ID, `{"pool":"bulk"}`)
			r.settle()
			env.AdvanceTime(59 * time.Minute)
			if s := env.GetSender("app", "acme", from); s.ReturnPathDomain != nil || *s.Pool != "bulk" {
				t.Fatalf("sender = %s, want the pool bulk and no return path", servertest.MustJSON(t, s))
			}
			if r.checkReturnPath(usual, newAddress) == nil {
				t.Errorf("%s passes SPF, want the receiver to have the former record", usual)
			}
			if err := r.checkReturnPath(ownHost, newAddress); err != nil {
				t.Error(err)
			}
			for _, host := range []string{ownHost, from, usual} {
				checkAlignment(t, env, "acme", from, "b@"+host, api.AlignmentOwnDomain)
				checkAlignment(t, env, "globex", from, "b@"+host, api.AlignmentForeignFrom)
			}
			foreign := []string{"bounce.send.globex.example", "bounce.notify.platform.example", "platform.example"}
			for _, host := range foreign {
				checkAlignment(t, env, "acme", from, "b@"+host, api.AlignmentForeignMailFrom)
			}
			checkAlignment(t, env, "globex", "globex.example", "b@"+usual, api.AlignmentForeignMailFrom)
			checkAlignment(t, env, "acme", "p-dns.test", "b@"+ownHost, api.AlignmentForeignFrom)

			env.AdvanceTime(2 * time.Minute)
			if s := env.GetSender("app", "acme", from); s.ReturnPathDomain == nil {
				t.Error("no return path 61 minutes after the move")
			} else if err := r.checkReturnPath(*s.ReturnPathDomain, newAddress); err != nil {
				t.Error(err)
			}
		})
	}
}
