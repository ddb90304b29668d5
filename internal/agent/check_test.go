package agent

import (
	"bytes"
	"regexp"
	"strings"
	"testing"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/agent/keystore"
	"authd/internal/agent/signer"
)

func TestCheckExplainsDomainWithoutKey(t *testing.T) {
	for _, tt := range []struct {
		domain api.FromDomainKeys
		want   string
	}{
		{api.FromDomainKeys{NoKeyAction: api.NoKeyDeferMail}, "cannot sign now.*authd mail check shop.example"},
		{api.FromDomainKeys{NoKeyAction: api.NoKeyRejectMail}, "cannot sign now.*authd mail check shop.example"},
		{api.FromDomainKeys{UsesImportedKey: true, SigningDomain: "send.shop.example"}, "authd domain rotate send.shop.example"},
		{api.FromDomainKeys{Selectors: []api.SigningSelector{{Selector: "s0", Domain: "shop.example"}}}, ": s0._domainkey.shop.example\n"},
	} {
		tt.domain.From = "shop.example"
		var out strings.Builder
		err := printDomains(&out, &config{}, []api.FromDomainKeys{tt.domain})
		if err != nil || !regexp.MustCompile(tt.want).MatchString(out.String()) {
			t.Errorf("printDomains(%+v) printed %q, %v; want a match for %q", tt.domain, &out, err, tt.want)
		}
	}
}

// The command "authd agent check" has the running agent sign a test message.
func TestCheckSignsTestMessage(t *testing.T) {
	address := newTestAgent(t, agenttest.NewCluster(), keystore.Options{}).startMilter(t)
	var out bytes.Buffer
	c := config{Milter: signer.Settings{Listen: []string{address}}}
	problems, err := c.checkSigning(&out, []api.FromDomainKeys{
		{From: "new.example"},
		{From: sampleFromDomain, Selectors: []api.SigningSelector{{Selector: "s0", Domain: sampleFromDomain}}},
	})
	want := address + " signed a test message from " + sampleFromDomain + " with s0._domainkey." +
		sampleFromDomain + "\n"
	if len(problems) > 0 || err != nil {
		t.Errorf("checkSigning() = %v, %v, want no problems", problems, err)
	}
	if out.String() != want {
		t.Errorf("checkSigning() printed %q, want %q", &out, want)
	}
	problems, err = c.checkSigning(&out,
		[]api.FromDomainKeys{{From: "suspended.example", Selectors: []api.SigningSelector{{}}}})
	if len(problems) != 1 || err != nil || !strings.Contains(problems[0].Err.Error(), "may not send mail now") {
		t.Errorf("checkSigning(suspended domain) = %v, %v; want one problem about the suspension", problems, err)
	}
}
