package apiserver_test

import (
	"net/http"
	"net/netip"
	"strings"
	"testing"

	"authd/cluster/keyusage"
	"authd/internal/apiserver/servertest"
)

// kumo is a mail server.
var kumo = keyusage.SignerAt("kumo", netip.MustParseAddr("192.0.2.7"))

// A mail server with a name is shown with the key that it says it uses, though it has fetched the next one.
func TestConsoleNamesMailServersThatUseAnOldKey(t *testing.T) {
	h := newHouse(t)
	d := h.Live("acme", "send.customer.example")
	old := servertest.Stages(d)["active"][0]
	h.Confirm(d.ID)
	h.Must(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")
	late, done := keyusage.Signer{Token: "mta", Name: "mx-late"}, keyusage.Signer{Token: "mta", Name: "mx-done"}
	h.Uses = map[uint32]keyusage.KeyUse{
		1: {Signers: []keyusage.SignerSeen{{Signer: late, At: h.At - 60}, {Signer: done, At: h.At - 90, Later: h.At - 30}, {Signer: kumo, At: h.At - 60}}},
		2: {Signers: []keyusage.SignerSeen{{Signer: late, At: h.At - 50}, {Signer: done, At: h.At - 50}, {Signer: kumo, At: h.At - 20}}},
	}
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	rows := desk.open("GET", "/domains/"+d.ID, nil).all("tr")
	for name, want := range map[string]string{"mx-late": "Old key", "mx-done": "Current key", "192.0.2.7": "Current key"} {
		found := false
		for _, row := range rows {
			text := textOf(row)
			found = found || strings.Contains(text, name) && strings.Contains(text, want) && strings.Contains(text, old) == (want == "Old key")
		}
		if !found {
			t.Errorf("no row has %s with %q", name, want)
		}
	}
}

// A node that was killed forgot who fetched the last keys. So nobody knows that a mail server still has an old one, or that none has a key.
func TestConsoleSaysWhatNobodyKnowsAfterACrash(t *testing.T) {
	h := newHouse(t)
	d := h.Live("acme", "send.customer.example")
	h.Confirm(d.ID)
	h.Must(http.StatusOK, "POST", "/v1/domains/"+d.ID+"/rotate", "")
	desk := newDesk(h)
	desk.signIn(h.Tokens["admin"])
	old := []keyusage.SignerSeen{{Signer: kumo, At: h.At - 60}}
	for name, c := range map[string]struct {
		uses           map[uint32]keyusage.KeyUse
		message, never string
	}{
		"nobody fetched a key":             {map[uint32]keyusage.KeyUse{1: {}, 2: {}}, "No mail server has fetched a key", "Nobody knows"},
		"nobody is known to have":          {map[uint32]keyusage.KeyUse{1: {}, 2: {Unsure: true}}, "Nobody knows who fetched a key of this domain: a node lost count", "No mail server has fetched a key"},
		"one has the old key":              {map[uint32]keyusage.KeyUse{1: {Signers: old}, 2: {}}, "Old key", "Not known"},
		"one may have the new key":         {map[uint32]keyusage.KeyUse{1: {Signers: old}, 2: {Unsure: true}}, "It may have a later key", "Old key"},
		"a node does not say who has it":   {map[uint32]keyusage.KeyUse{1: {Signers: old}, 2: {Missing: []string{"node-2"}}}, "node-2 did not say who fetched keys", "Old key"},
		"the new key came after the crash": {map[uint32]keyusage.KeyUse{1: {Signers: old, Unsure: true}, 2: {}}, "Old key", "It may have a later key"},
	} {
		h.Uses = c.uses
		if text := desk.open("GET", "/domains/"+d.ID, nil).text; !strings.Contains(text, c.message) || strings.Contains(text, c.never) {
			t.Errorf("%s: want %q and no %q:\n%s", name, c.message, c.never, text)
		}
	}
}
