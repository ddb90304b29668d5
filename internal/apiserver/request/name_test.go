package request

import (
	"testing"

	"authd/zone/dnsdata"
)

func TestDomainBoughtFromRegistry(t *testing.T) {
	for name, want := range map[string]string{
		"customer.example":         "customer.example",
		"mail.send.customer.co.uk": "customer.co.uk",
		"customer.duckdns.org":     "duckdns.org", // a private suffix with free subdomains
		"a.customer.github.io":     "github.io",
		"co.uk":                    "co.uk",
	} {
		n, err := dnsdata.ParseHost(name)
		if err != nil {
			t.Fatal(err)
		}
		if got := DomainBoughtFromRegistry(n).Host(); got != want {
			t.Errorf("DomainBoughtFromRegistry(%s) = %s, want %s", name, got, want)
		}
	}
}
