package agent

import (
	"regexp"
	"strings"
	"testing"

	"authd/api"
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
