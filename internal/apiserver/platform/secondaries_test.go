package platform_test

import (
	"encoding/base64"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/cluster"
	platformstate "authd/cluster/state/platform"
	"authd/internal/apiserver/platform"
	"authd/internal/apiserver/servertest"
	"authd/internal/leader"
	"authd/zone"
)

// withSecondary adds a secondary that is in the NS records.
func withSecondary(t *testing.T) *house {
	t.Helper()
	h := newHouse(t)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/backup1", `{"addresses":["203.0.113.53"]}`)
	results, _, err := h.Propose(t.Context(), cluster.Actor{ID: "secondaries"}, platformstate.RecordSecondaryStatus{Name: "backup1", Listed: new(true)})
	if err != nil || results[0].Rejection != nil {
		t.Fatal(err, results)
	}
	return h
}

func TestSecondaryIsAddedWithAKeyThatStays(t *testing.T) {
	h := newHouse(t)
	one := servertest.Decode[api.Secondary](h, h.MustDo(http.StatusOK, "PUT", "/v1/servers/backup1", `{"addresses":["203.0.113.53"]}`))
	if one.State != "new" || !slices.Equal(one.Names, []string{"backup1.p-dns.test."}) || one.ListedAt != nil {
		t.Errorf("%+v", one)
	}
	config := func() api.SecondaryConfig {
		return servertest.Decode[api.SecondaryConfig](h, h.MustDo(http.StatusOK, "GET", "/v1/servers/backup1/config", ""))
	}
	c := config()
	if secret, err := base64.StdEncoding.DecodeString(string(c.Secret)); err != nil || len(secret) != platform.SecondaryKeySize {
		t.Errorf("a key of %d bytes: %v", len(secret), err)
	}
	if c.Key != "authd-backup1" || !slices.Equal(c.Primaries, []string{"192.0.2.53", "2001:db8::53", "198.51.100.53"}) || !slices.Equal(c.Zones, []string{"p-dns.test"}) {
		t.Errorf("%q %q %q", c.Key, c.Primaries, c.Zones)
	}
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/backup1", `{"addresses":["203.0.113.54"]}`)
	if again := config(); again.Secret != c.Secret {
		t.Error("another address changed the key: the secondary would copy nothing any more")
	}
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/servers/backup1", "")
	h.MustDo(http.StatusNotFound, "GET", "/v1/servers/backup1/config", "")
	h.MustDo(http.StatusNotFound, "PATCH", "/v1/servers/backup1", `{"off":true}`)
}

func TestSecondaryKeepsTheDelegatedZonesWhenItsAddressesChange(t *testing.T) {
	h := newHouse(t)
	for _, body := range []string{`{"addresses":["203.0.113.53"],"delegated":true}`, `{"addresses":["203.0.113.54"]}`} {
		one := servertest.Decode[api.Secondary](h, h.MustDo(http.StatusOK, "PUT", "/v1/servers/backup1", body))
		c := servertest.Decode[api.SecondaryConfig](h, h.MustDo(http.StatusOK, "GET", "/v1/servers/backup1/config", ""))
		if !one.ServesDelegated || c.Catalog != "catalog.authd.invalid" {
			t.Errorf("after %s: delegated %t, catalog %q", body, one.ServesDelegated, c.Catalog)
		}
	}
}

// DNS companies often take NOTIFY at one address and answer resolvers at others.
func TestSecondaryHearsOfChangesAtAnotherAddress(t *testing.T) {
	h := newHouse(t)
	for _, c := range []struct {
		body string
		want []string
	}{
		{`{"addresses":["203.0.113.53"],"notify":["203.0.113.99"]}`, []string{"203.0.113.99"}},
		{`{"addresses":["203.0.113.54"]}`, []string{"203.0.113.99"}},
		{`{"addresses":["203.0.113.54"],"notify":[]}`, nil},
	} {
		if one := servertest.Decode[api.Secondary](h, h.MustDo(http.StatusOK, "PUT", "/v1/servers/backup1", c.body)); !slices.Equal(one.Notify, c.want) {
			t.Errorf("after %s: %q", c.body, one.Notify)
		}
	}
	h.MustDo(http.StatusUnprocessableEntity, "PUT", "/v1/servers/backup1", `{"addresses":["203.0.113.54"],"notify":["203.0.113.99","notify.example"]}`)
}

// It may lack the keys that sign now, or the signatures that resolvers want.
func TestSecondaryIsPutBackWhenNothingIsWrongWithIt(t *testing.T) {
	h := withSecondary(t)
	h.MustDo(http.StatusOK, "PATCH", "/v1/servers/backup1", `{"off":true}`)
	one := leader.SecondaryState{Name: "backup1", Zone: servertest.MustName("p-dns.test"), Problem: "it gives no valid signature"}
	h.SecondaryStates = []leader.SecondaryState{one}
	if a := h.Do("PATCH", "/v1/servers/backup1", `{"off":false}`); a.Code != http.StatusConflict || !strings.Contains(a.Body.String(), one.Problem) {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	h.SecondaryStates[0].Problem = ""
	h.MustDo(http.StatusOK, "PATCH", "/v1/servers/backup1", `{"off":false}`)
}

func TestSecondaryThatServesLeavesFirst(t *testing.T) {
	h := withSecondary(t)
	state := func() string {
		return servertest.Decode[api.Secondary](h, h.MustDo(http.StatusOK, "GET", "/v1/servers/backup1", "")).State
	}
	if state() != "serving" {
		t.Errorf("it is %s", state())
	}
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/servers/backup1", "")
	if state() != "leaving" {
		t.Errorf("it is %s", state())
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/servers/backup1", `{"off":true}`)
	h.MustDo(http.StatusNoContent, "DELETE", "/v1/servers/backup1", "")
	h.MustDo(http.StatusNotFound, "GET", "/v1/servers/backup1", "")
}

func TestRevokedKeyIsSaidToCountUntilEachSecondaryHasTheChange(t *testing.T) {
	h := withSecondary(t)
	d := h.AddDomain("acme", "send.customer.example", "cname")
	old := servertest.SelectorsByStage(d)["active"][0]
	h.ConfirmStandbys(d.ID)
	h.EmergencyRotate(d.ID, `{"emergency":true,"old":"revoke","reason":"leaked"}`)
	apex := servertest.MustName("p-dns.test")
	waits := func() (nodes []string) {
		for _, k := range servertest.Decode[api.Domain](h, h.MustDo(http.StatusOK, "GET", "/v1/domains/"+d.ID, "")).Keys {
			for _, w := range k.WaitingFor {
				if k.Selector == old {
					nodes = append(nodes, w.Node)
				}
			}
		}
		return nodes
	}
	p, _ := h.State().PlatformConfig().ZoneByApex(apex)
	h.SecondaryStates = []leader.SecondaryState{{Name: "backup1", Zone: apex, Serial: p.Serial - 1, PrimarySerial: p.Serial, BehindSince: h.State().Time() - 600, SyncedUntil: h.State().Time() - 600}}
	if !slices.Equal(waits(), []string{"secondary backup1"}) {
		t.Errorf("the secondary lacks the revocation, and the key waits for %q", waits())
	}
	r := h.EmergencyRotate(d.ID, `{"emergency":true,"old":"revoke","reason":"leaked again"}`)
	if !strings.Contains(r.Emergency.MailAtRisk, "do not reach the secondaries backup1") || r.Emergency.ExposureEndsAt != nil {
		t.Errorf("the outcome does not name the secondary: %+v", r.Emergency)
	}
	p, _ = h.State().PlatformConfig().ZoneByApex(apex)
	h.SecondaryStates[0].Serial, h.SecondaryStates[0].BehindSince = p.Serial, 0
	if len(waits()) != 0 {
		t.Errorf("the secondary has the revocation, and the key waits for %q", waits())
	}
}

func TestSecondaryNeedsANameAndAddressesOfItsOwn(t *testing.T) {
	h := newHouse(t)
	for _, c := range [][3]string{
		{"spf", `{"addresses":["203.0.113.53"]}`, "choose another name"},
		{"backup1", `{"addresses":["192.0.2.53"]}`, "give the secondary an address of its own"},
		{"backup1", `{"addresses":["far.example"]}`, "is not an IP address"},
		{"backup1", `{"addresses":[]}`, "addresses"},
		{"-", `{"addresses":["203.0.113.53"]}`, "name"},
	} {
		a := h.Do("PUT", "/v1/servers/"+c[0], c[1])
		if a.Code < 400 || a.Code >= 500 || !strings.Contains(a.Body.String(), c[2]) {
			t.Errorf("%s %s: %d %s", c[0], c[1], a.Code, a.Body)
		}
	}
}

// While a parent zone has a DS record, resolvers refuse answers without signatures.
func TestSignaturesDoNotEndBeforeTheDSRecord(t *testing.T) {
	h := newHouse(t)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/signer1", `{"addresses":["203.0.113.53"],"signs":true}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/face1", `{"addresses":["203.0.113.54"]}`)
	config := func(name string) api.SecondaryConfig {
		return servertest.Decode[api.SecondaryConfig](h, h.MustDo(http.StatusOK, "GET", "/v1/servers/"+name+"/config", ""))
	}
	signer, face := config("signer1"), config("face1")
	if !signer.SignsZones || signer.Signer != nil || !slices.Equal(signer.Followers, []string{"203.0.113.54"}) {
		t.Errorf("the one that signs: %+v", signer)
	}
	if face.SignsZones || face.Signer == nil || face.Signer.Secret != signer.Secret || !slices.Equal(face.Signer.Addresses, []string{"203.0.113.53"}) {
		t.Errorf("the one that copies: %+v", face)
	}
	const end = `{"addresses":["203.0.113.53"],"signs":false}`
	for _, c := range []struct {
		above   leader.ParentCheck
		message string
	}{
		{leader.ParentCheck{Status: "same", Servers: []zone.ParentServer{{DS: []string{"1 13 2 AB"}}}}, "remove it at the registrar"},
		{leader.ParentCheck{Status: "unknown", Detail: "no reply"}, "no reply"},
		{leader.ParentCheck{Status: "same", DSCachedUntil: time.Date(2026, 8, 3, 0, 0, 0, 0, time.UTC)}, "try again after 2026-08-03T00:00:00Z"},
	} {
		h.ParentCheck = c.above
		for _, a := range []servertest.Response{h.Do("PUT", "/v1/servers/signer1", end), h.Do("DELETE", "/v1/servers/signer1", "")} {
			if a.Code != http.StatusConflict || !strings.Contains(a.Body.String(), c.message) {
				t.Errorf("%+v: %d %s", c.above, a.Code, a.Body)
			}
		}
	}
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/signer1", `{"addresses":["203.0.113.55"]}`) // it still signs
	h.ParentCheck = leader.ParentCheck{Status: "same"}
	if one := servertest.Decode[api.Secondary](h, h.MustDo(http.StatusOK, "PUT", "/v1/servers/signer1", end)); one.SignsZones {
		t.Error("it signs still")
	}
}

// A mistake while the nodes are hidden, or about to be, must not leave resolvers with servers that are silent.
func TestHiddenNodesNeedSecondariesThatAnswer(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(true)
	for _, s := range []string{"face1 203.0.113.61", "face2 203.0.113.62"} {
		name, address, _ := strings.Cut(s, " ")
		h.MustDo(http.StatusOK, "PUT", "/v1/servers/"+name, `{"addresses":["`+address+`"],"delegated":true}`)
		h.MustApply(platformstate.RecordSecondaryStatus{Name: name, Listed: new(true)})
	}
	refused := func(method, path, body, message string) {
		t.Helper()
		if a := h.Do(method, path, body); a.Code != http.StatusConflict || !strings.Contains(a.Problem.Detail, message) {
			t.Errorf("%s %s: %d %s", method, path, a.Code, a.Body)
		}
	}
	face1 := []netip.Addr{netip.MustParseAddr("203.0.113.61")}
	h.Replica.UnreachableAddrs = face1
	refused("PATCH", "/v1/cluster/settings", `{"hidden_nodes":true}`, "face1, and no name server answers at 203.0.113.61")
	h.Replica.UnreachableAddrs = nil
	h.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"hidden_nodes":true}`)
	h.Replica.UnreachableAddrs = face1
	h.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"hidden_nodes":true,"brand":"acme"}`) // they are hidden already
	refused("PATCH", "/v1/servers/face2", `{"off":true}`, "face2 is the only name server that answers resolvers")
	refused("DELETE", "/v1/servers/face2", "", "face2 is the only name server that answers resolvers")
	h.MustDo(http.StatusOK, "PATCH", "/v1/servers/face1", `{"off":true}`)
	refused("DELETE", "/v1/servers/face2", "", "show the nodes again")
}

func TestSecondaryThatResolversAskSaysWhereItMoves(t *testing.T) {
	h := newHouse(t)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/signer1", `{"addresses":["203.0.113.53"],"signs":true}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/face1", `{"addresses":["203.0.113.54"]}`)
	h.MustApply(platformstate.RecordSecondaryStatus{Name: "signer1", Listed: new(true)})
	h.MustApply(platformstate.RecordSecondaryStatus{Name: "face1", Listed: new(true)})
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/face1", `{"addresses":["203.0.113.64"]}`)
	one := servertest.Decode[api.Secondary](h, h.MustDo(http.StatusOK, "PUT", "/v1/servers/signer1", `{"addresses":["203.0.113.63"]}`))
	if one.State != "serving" || !slices.Equal(one.Addresses, []string{"203.0.113.53"}) || !slices.Equal(one.NextAddresses, []string{"203.0.113.63"}) {
		t.Errorf("%+v", one)
	}
	config := func(name string) api.SecondaryConfig {
		return servertest.Decode[api.SecondaryConfig](h, h.MustDo(http.StatusOK, "GET", "/v1/servers/"+name+"/config", ""))
	}
	if c := config("face1"); !slices.Equal(c.Signer.Addresses, []string{"203.0.113.63"}) {
		t.Errorf("the others go on copying from %s", c.Signer.Addresses)
	}
	if c := config("signer1"); !slices.Equal(c.Followers, []string{"203.0.113.54", "203.0.113.64"}) {
		t.Errorf("the one that signs tells %s", c.Followers)
	}
}

// Nodes may move to private addresses while they are hidden. Then resolvers must not be sent there.
func TestNodesWithPrivateAddressesStayHidden(t *testing.T) {
	h := newHouse(t)
	h.SetVerification(true)
	h.Replica.UnreachableAddrs = []netip.Addr{netip.MustParseAddr("10.0.0.11")}
	for _, s := range []string{"face1 203.0.113.61", "face2 203.0.113.62"} {
		name, address, _ := strings.Cut(s, " ")
		h.MustDo(http.StatusOK, "PUT", "/v1/servers/"+name, `{"addresses":["`+address+`"],"delegated":true}`)
		h.MustApply(platformstate.RecordSecondaryStatus{Name: name, Listed: new(true)})
	}
	h.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"hidden_nodes":true}`)
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/ns1", `{"addresses":["10.0.0.11"]}`)
	if a := h.Do("PATCH", "/v1/cluster/settings", `{"hidden_nodes":false}`); a.Code != http.StatusConflict || !strings.Contains(a.Problem.Detail, "ns1 has the address 10.0.0.11") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	h.MustDo(http.StatusOK, "PUT", "/v1/servers/ns1", `{"addresses":["192.0.2.53"]}`)
	h.MustDo(http.StatusOK, "PATCH", "/v1/cluster/settings", `{"hidden_nodes":false}`)
}
