package zone

import (
	"strings"
	"testing"
)

func TestCheckMailDomainRejectsUnderscores(t *testing.T) {
	for text, wantErr := range map[string]string{
		"_domainkey.customer.example":        "DKIM keys of every service that sends as customer.example, and those keys would stop working: add customer.example instead",
		"_DomainKey.customer.example":        "DKIM keys",
		"google._domainkey.customer.example": "DKIM keys",
		"mail._domainkey.a.customer.example": "add a.customer.example instead",
		"_dmarc.customer.example":            "DMARC policy of customer.example",
		"_spf.customer.example":              "records about customer.example",
		"_mta-sts.customer.example":          "records about customer.example",
		"_acme-challenge.customer.example":   "records about customer.example",
		"_domainkey.example":                 "use the domain that sends the mail",
		"my_shop.customer.example":           "such as my-shop.customer.example",
		"send.my_shop.customer.example":      "such as send.my-shop.customer.example",
		"customer.example":                   "",
		"domainkey.customer.example":         "",
		"xn--bcher-kva.example":              "",
	} {
		n, err := ParseHost(text)
		if err != nil {
			t.Fatal(err)
		}
		if err := CheckMailDomain(n); (err == nil) != (wantErr == "") || err != nil && !strings.Contains(err.Error(), wantErr) {
			t.Errorf("CheckMailDomain(%s) = %v, want error text %q", text, err, wantErr)
		}
	}
}
