package platform_test

import (
	"crypto/sha256"
	"encoding/base64"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader/nameservers"
	platformstate "authd/state/platform"
	"authd/zone"
)

// newEnvWithSecondary returns an environment with the secondary backup1 in the NS records.
func newEnvWithSecondary(t *testing.T) *testEnv {
	t.Helper()
	env := newTestEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/backup1", `{"addresses":["203.0.113.53"]}`)
	results, _, err := env.Propose(t.Context(), cluster.Actor{ID: "secondary-monitor"},
		platformstate.RecordSecondaryStatus{Name: "backup1", ListedInNS: new(true)})
	if err != nil || results[0].Rejection != nil {
		t.Fatalf("Propose(RecordSecondaryStatus) = %+v, %v, want success", results, err)
	}
	return env
}

func TestSecondaryKeepsItsTSIGKey(t *testing.T) {
	env := newTestEnv(t)
	secondary := servertest.Decode[api.NameServer](env,
		env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/backup1", `{"addresses":["203.0.113.53"]}`))
	if !secondary.IsSecondary || secondary.State != api.SecondaryPending {
		t.Errorf("added secondary = %+v, want a pending secondary", secondary)
	}
	if !slices.Equal(secondary.Hostnames, []string{"backup1.p-dns.test."}) {
		t.Errorf("added secondary = %+v, want the name backup1.p-dns.test.", secondary)
	}
	config := func() api.SecondaryConfig {
		return servertest.Decode[api.SecondaryConfig](env,
			env.MustDo(http.StatusOK, "GET", "/v1/nameservers/backup1/config", ""))
	}
	c := config()
	if secret, err := base64.StdEncoding.DecodeString(string(c.TSIGSecret)); err != nil || len(secret) != sha256.Size {
		t.Errorf("decoded secret = %d bytes, %v, want %d bytes", len(secret), err, sha256.Size)
	}
	if c.TSIGKeyName != "authd-backup1" {
		t.Errorf("TSIGKeyName = %q, want authd-backup1", c.TSIGKeyName)
	}
	if !slices.Equal(c.Primaries, []string{"192.0.2.53", "2001:db8::53", "198.51.100.53"}) {
		t.Errorf("Primaries = %q, want the nodes' three addresses", c.Primaries)
	}
	if !slices.Equal(c.Zones, []string{"p-dns.test"}) {
		t.Errorf("Zones = %q, want p-dns.test", c.Zones)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/backup1", `{"addresses":["203.0.113.54"]}`)
	if again := config(); again.TSIGSecret != c.TSIGSecret {
		t.Error("changing the address changed the TSIG key, which would break zone transfers")
	}
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/nameservers/backup1", "")
	env.MustDo(http.StatusNotFound, "GET", "/v1/nameservers/backup1/config", "")
	env.MustDo(http.StatusNotFound, "PATCH", "/v1/nameservers/backup1", `{"down":true}`)
}

func TestSecondaryStillServesDelegatedZonesAfterAddressChange(t *testing.T) {
	env := newTestEnv(t)
	for _, body := range []string{`{"addresses":["203.0.113.53"],"serves_delegated_zones":true}`,
		`{"addresses":["203.0.113.54"]}`} {
		secondary := servertest.Decode[api.NameServer](env,
			env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/backup1", body))
		c := servertest.Decode[api.SecondaryConfig](env,
			env.MustDo(http.StatusOK, "GET", "/v1/nameservers/backup1/config", ""))
		if !secondary.ServesDelegatedZones || c.CatalogZone != "catalog.authd.invalid" {
			t.Errorf("after PATCH %s: ServesDelegatedZones = %t, CatalogZone = %q, want true, catalog.authd.invalid",
				body, secondary.ServesDelegatedZones, c.CatalogZone)
		}
	}
}

// DNS providers often receive NOTIFY at one address and answer resolvers at others.
func TestSecondaryNotifyAddresses(t *testing.T) {
	env := newTestEnv(t)
	for _, c := range []struct {
		body string
		want []string
	}{
		{`{"addresses":["203.0.113.53"],"notify_addresses":["203.0.113.99"]}`, []string{"203.0.113.99"}},
		{`{"addresses":["203.0.113.54"]}`, []string{"203.0.113.99"}},
		{`{"addresses":["203.0.113.54"],"notify_addresses":[]}`, nil},
	} {
		secondary := servertest.Decode[api.NameServer](env,
			env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/backup1", c.body))
		if !slices.Equal(secondary.NotifyAddresses, c.want) {
			t.Errorf("after PATCH %s: Notify = %q, want %q", c.body, secondary.NotifyAddresses, c.want)
		}
	}
	env.MustDo(http.StatusUnprocessableEntity, "PATCH", "/v1/nameservers/backup1",
		`{"addresses":["203.0.113.54"],"notify_addresses":["203.0.113.99","notify.example"]}`)
}

// An unhealthy secondary may lack the current DKIM keys, or the DNSSEC signatures that resolvers
// require.
func TestOnlyHealthySecondaryCanBeMarkedUp(t *testing.T) {
	env := newEnvWithSecondary(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/backup1", `{"down":true}`)
	secondary := nameservers.SecondaryState{
		Name:    "backup1",
		Zone:    servertest.MustName("p-dns.test"),
		Problem: "it gives no valid signature",
	}
	env.SecondaryStates = []nameservers.SecondaryState{secondary}
	resp := env.Do("PATCH", "/v1/nameservers/backup1", `{"down":false}`)
	if resp.Code != http.StatusConflict || !strings.Contains(resp.Body.String(), secondary.Problem) {
		t.Errorf("marking an unhealthy secondary up = %d %s, want 409 with its problem", resp.Code, resp.Body)
	}
	env.SecondaryStates[0].Problem = ""
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/backup1", `{"down":false}`)
}

func TestServingSecondaryIsDelistedBeforeDeletion(t *testing.T) {
	env := newEnvWithSecondary(t)
	state := func() api.SecondaryState {
		return servertest.Decode[api.NameServer](env,
			env.MustDo(http.StatusOK, "GET", "/v1/nameservers/backup1", "")).State
	}
	if state() != api.SecondaryServing {
		t.Errorf("state = %s, want serving", state())
	}
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/nameservers/backup1", "")
	if state() != api.SecondaryDeleting {
		t.Errorf("state after DELETE = %s, want leaving", state())
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/backup1", `{"down":true}`)
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/nameservers/backup1", "")
	env.MustDo(http.StatusNotFound, "GET", "/v1/nameservers/backup1", "")
}

func TestEmergencyNamesLaggingSecondary(t *testing.T) {
	env := newEnvWithSecondary(t)
	env.AddDomain("acme", "send.customer.example", api.ModeCNAME)
	apex := servertest.MustName("p-dns.test")
	env.SecondaryStates = []nameservers.SecondaryState{{Name: "backup1", Zone: apex, BehindSince: env.ClusterTime - 600}}
	resp := env.MustDo(http.StatusAccepted, "POST", "/v1/rotations/emergency", `{"all":true,"reason":"leaked"}`)
	r := servertest.Decode[api.Rotation](env, resp)
	if !strings.Contains(r.Exposure.Message, "secondary backup1") || r.Exposure.EndsAt != nil {
		t.Errorf("exposure = %+v, want it to name the secondary and have no end", r.Exposure)
	}
	env.SecondaryStates[0].BehindSince = 0
	if e := env.GetRotation(r.ID).Exposure; e.EndsAt == nil {
		t.Errorf("after the secondary caught up, exposure = %+v, want an end", e)
	}
}

func TestSecondaryRejectsInvalidNameOrAddress(t *testing.T) {
	env := newTestEnv(t)
	for _, c := range [][3]string{
		{"spf", `{"addresses":["203.0.113.53"]}`, "choose another name"},
		{"backup1", `{"addresses":["192.0.2.53"]}`, "give the secondary its own address"},
		{"backup1", `{"addresses":["far.example"]}`, "is not an IP address"},
		{"backup1", `{"addresses":[]}`, "addresses"},
		{"-", `{"addresses":["203.0.113.53"]}`, "name"},
	} {
		resp := env.Do("PATCH", "/v1/nameservers/"+c[0], c[1])
		if resp.Code < 400 || resp.Code >= 500 || !strings.Contains(resp.Body.String(), c[2]) {
			t.Errorf("PATCH %s %s = %d %s, want a client error containing %q", c[0], c[1], resp.Code, resp.Body, c[2])
		}
	}
}

// While a parent zone has a DS record, validating resolvers reject unsigned answers.
func TestCannotDisableDNSSECWhileDSExists(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/signer1", `{"addresses":["203.0.113.53"],"signs_zones":true}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/face1", `{"addresses":["203.0.113.54"]}`)
	config := func(name string) api.SecondaryConfig {
		return servertest.Decode[api.SecondaryConfig](env,
			env.MustDo(http.StatusOK, "GET", "/v1/nameservers/"+name+"/config", ""))
	}
	signer := config("signer1")
	follower := config("face1")
	if !signer.SignsZones || signer.SigningSecondary != nil {
		t.Errorf("signing secondary's config = %+v, want it to sign the zones itself", signer)
	}
	if !slices.Equal(signer.DownstreamSecondaries, []string{"203.0.113.54"}) {
		t.Errorf("signing secondary's config = %+v, want the follower 203.0.113.54", signer)
	}
	if follower.SignsZones || follower.SigningSecondary == nil {
		t.Fatalf("follower's config = %+v, want another secondary to sign", follower)
	}
	if follower.SigningSecondary.TSIGSecret != signer.TSIGSecret {
		t.Errorf("follower's config = %+v, want the signing secondary's secret", follower)
	}
	if !slices.Equal(follower.SigningSecondary.Addresses, []string{"203.0.113.53"}) {
		t.Errorf("follower's config = %+v, want the signing secondary's address", follower)
	}
	const stopSigning = `{"addresses":["203.0.113.53"],"signs_zones":false}`
	for _, c := range []struct {
		parent  nameservers.ParentCheck
		message string
	}{
		{nameservers.ParentCheck{Status: "match", Servers: []zone.ParentServer{{DS: []string{"1 13 2 AB"}}}},
			"delete it at the registrar"},
		{nameservers.ParentCheck{Status: "unknown", Detail: "no reply"}, "no reply"},
		{nameservers.ParentCheck{Status: "match", DSCachedUntil: time.Date(2026, 8, 3, 0, 0, 0, 0, time.UTC)},
			"retry after 2026-08-03T00:00:00Z"},
	} {
		env.ParentZoneCheck = c.parent
		for _, resp := range []servertest.Response{env.Do("PATCH", "/v1/nameservers/signer1", stopSigning),
			env.Do("DELETE", "/v1/nameservers/signer1", "")} {
			if resp.Code != http.StatusConflict || !strings.Contains(resp.Body.String(), c.message) {
				t.Errorf("stopping signing with parent %+v = %d %s, want 409 containing %q",
					c.parent, resp.Code, resp.Body, c.message)
			}
		}
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/signer1", `{"addresses":["203.0.113.55"]}`) // allowed, because it keeps signing
	env.ParentZoneCheck = nameservers.ParentCheck{Status: "match"}
	secondary := servertest.Decode[api.NameServer](env,
		env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/signer1", stopSigning))
	if secondary.SignsZones {
		t.Error("SignsZones = true after the DS record was removed, want false")
	}
}

// An operator's mistake while the nodes are hidden, or about to be, must not leave resolvers with
// only unreachable servers.
func TestHiddenNodesRequireReachableSecondaries(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	for _, s := range []string{"face1 203.0.113.61", "face2 203.0.113.62"} {
		name, address, _ := strings.Cut(s, " ")
		env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/"+name,
			`{"addresses":["`+address+`"],"serves_delegated_zones":true}`)
		env.MustApply(platformstate.RecordSecondaryStatus{Name: name, ListedInNS: new(true)})
	}
	checkConflict := func(method, path, body, message string) {
		t.Helper()
		resp := env.Do(method, path, body)
		if resp.Code != http.StatusConflict || !strings.Contains(resp.Problem.Detail, message) {
			t.Errorf("%s %s = %d %s, want 409 containing %q", method, path, resp.Code, resp.Body, message)
		}
	}
	face1 := []netip.Addr{netip.MustParseAddr("203.0.113.61")}
	env.LocalNode.UnreachableAddrs = face1
	checkConflict("PATCH", "/v1/settings", `{"hidden_primaries":true}`,
		"face1, but no name server answers at 203.0.113.61")
	env.LocalNode.UnreachableAddrs = nil
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"hidden_primaries":true}`)
	env.LocalNode.UnreachableAddrs = face1
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"hidden_primaries":true,"brand_label":"acme"}`) // already hidden
	checkConflict("PATCH", "/v1/nameservers/face2", `{"down":true}`, "face2 is the only reachable name server")
	checkConflict("DELETE", "/v1/nameservers/face2", "", "face2 is the only reachable name server")
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/face1", `{"down":true}`)
	checkConflict("DELETE", "/v1/nameservers/face2", "", "make the nodes public again")
}

func TestListedSecondaryStagesNewAddresses(t *testing.T) {
	env := newTestEnv(t)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/signer1", `{"addresses":["203.0.113.53"],"signs_zones":true}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/face1", `{"addresses":["203.0.113.54"]}`)
	env.MustApply(platformstate.RecordSecondaryStatus{Name: "signer1", ListedInNS: new(true)})
	env.MustApply(platformstate.RecordSecondaryStatus{Name: "face1", ListedInNS: new(true)})
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/face1", `{"addresses":["203.0.113.64"]}`)
	secondary := servertest.Decode[api.NameServer](env,
		env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/signer1", `{"addresses":["203.0.113.63"]}`))
	if secondary.State != api.SecondaryServing || !slices.Equal(secondary.Addresses, []string{"203.0.113.53"}) {
		t.Errorf("secondary = %+v, want it serving at 203.0.113.53", secondary)
	}
	if !slices.Equal(secondary.PendingAddresses, []string{"203.0.113.63"}) {
		t.Errorf("secondary = %+v, want the pending address 203.0.113.63", secondary)
	}
	config := func(name string) api.SecondaryConfig {
		return servertest.Decode[api.SecondaryConfig](env,
			env.MustDo(http.StatusOK, "GET", "/v1/nameservers/"+name+"/config", ""))
	}
	if c := config("face1"); !slices.Equal(c.SigningSecondary.Addresses, []string{"203.0.113.63"}) {
		t.Errorf("follower copies from %s, want the new address 203.0.113.63", c.SigningSecondary.Addresses)
	}
	if c := config("signer1"); !slices.Equal(c.DownstreamSecondaries, []string{"203.0.113.54", "203.0.113.64"}) {
		t.Errorf("signing secondary notifies %s, want the follower's old and new addresses", c.DownstreamSecondaries)
	}
}

// Nodes may move to private addresses while they are hidden. Resolvers must not be sent there.
func TestNodesWithPrivateAddressesStayHidden(t *testing.T) {
	env := newTestEnv(t)
	env.SetDNSVerification(true)
	env.LocalNode.UnreachableAddrs = []netip.Addr{netip.MustParseAddr("10.0.0.11")}
	for _, s := range []string{"face1 203.0.113.61", "face2 203.0.113.62"} {
		name, address, _ := strings.Cut(s, " ")
		env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/"+name,
			`{"addresses":["`+address+`"],"serves_delegated_zones":true}`)
		env.MustApply(platformstate.RecordSecondaryStatus{Name: name, ListedInNS: new(true)})
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"hidden_primaries":true}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns1", `{"addresses":["10.0.0.11"]}`)
	resp := env.Do("PATCH", "/v1/settings", `{"hidden_primaries":false}`)
	if resp.Code != http.StatusConflict ||
		!strings.Contains(resp.Problem.Detail, "ns1 has the private address 10.0.0.11") {
		t.Errorf("unhiding nodes with a private address = %d %s, want 409 naming the address", resp.Code, resp.Body)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns1", `{"addresses":["192.0.2.53"]}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/settings", `{"hidden_primaries":false}`)
}

// An operator who wants to remove a dead name server may mistakenly name the working one.
func TestCannotDeleteLastReachableNameServer(t *testing.T) {
	env := newTestEnv(t)
	broken := netip.MustParseAddr("2001:db8::54") // only one of ns2's two addresses
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns2", `{"addresses":["192.0.2.54","2001:db8::54"]}`)
	env.UnreachableAddrs = []netip.Addr{netip.MustParseAddr("192.0.2.53"), netip.MustParseAddr("2001:db8::53"), broken}
	resp := env.Do("DELETE", "/v1/nameservers/ns2", "")
	if resp.Code != http.StatusConflict ||
		!strings.Contains(resp.Problem.Detail, "ns2 is the only reachable name server") {
		t.Errorf("DELETE ns2 = %d %s, want 409 because it is the only reachable server", resp.Code, resp.Body)
	}
	env.MustDo(http.StatusNoContent, "DELETE", "/v1/nameservers/ns1", "")
}

// A typo in a name server's address is rejected. Existing addresses are not probed again, and force
// skips the check.
func TestNameServerMustAnswerAtNewAddress(t *testing.T) {
	env := newTestEnv(t)
	env.UnreachableAddrs = []netip.Addr{netip.MustParseAddr("192.0.2.35"), netip.MustParseAddr("192.0.2.53")}
	const typo = `{"addresses":["192.0.2.35","2001:db8::53"]}`
	resp := env.Do("PATCH", "/v1/nameservers/ns1", typo)
	if resp.Code != http.StatusUnprocessableEntity || resp.Problem.Field != "addresses" ||
		!strings.Contains(resp.Problem.Detail, "no name server answers at 192.0.2.35") {
		t.Fatalf("PATCH with an unreachable address = %d %s, want 422 naming the address", resp.Code, resp.Body)
	}
	s := servertest.Decode[api.NameServer](env, env.MustDo(http.StatusOK, "GET", "/v1/nameservers/ns1", ""))
	if s.Addresses[0] != "192.0.2.53" {
		t.Errorf("addresses after the rejected PATCH = %v, want 192.0.2.53 first", s.Addresses)
	}
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns1", `{"addresses":["192.0.2.53"]}`)
	env.MustDo(http.StatusOK, "PATCH", "/v1/nameservers/ns1?force=true", typo)
}

func TestFirstTwoZonesDefaultToCustomerUse(t *testing.T) {
	env := newTestEnv(t)
	for _, c := range []struct {
		zone, body       string
		wantForCustomers bool
	}{
		{"2.0.192.in-addr.arpa", `{}`, false},
		{"p-dns.test", `{}`, true}, // the existing first zone
		{"q-dns.test", `{}`, true},
		{"old.test", `{}`, false},
		{"more.test", `{"used_for_new_domains":true}`, true},
		{"more.test", `{"contact":"dns@more.test"}`, true}, // keeps its setting
		{"q-dns.test", `{"used_for_new_domains":false}`, false},
	} {
		z := servertest.Decode[api.Zone](env, env.MustDo(http.StatusOK, "PATCH", "/v1/zones/"+c.zone, c.body))
		if z.UsedForNewDomains != c.wantForCustomers {
			t.Errorf("PUT %s %s: UsedForNewDomains = %t, want %t",
				c.zone, c.body, z.UsedForNewDomains, c.wantForCustomers)
		}
	}
}
