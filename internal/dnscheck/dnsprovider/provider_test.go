package dnsprovider

import (
	"net/url"
	"slices"
	"testing"
)

func TestDetectProviderByNameServer(t *testing.T) {
	for server, want := range map[string]string{
		"kiki.ns.cloudflare.com":           "Cloudflare",
		"ns51.domaincontrol.com":           "GoDaddy",
		"dns1.registrar-servers.com":       "Namecheap",
		"ns1.dns-parking.com":              "Hostinger",
		"ns-43-a.gandi.net":                "Gandi",
		"hydrogen.ns.hetzner.com":          "Hetzner",
		"ns8.wixdns.net":                   "Wix",
		"ns-1536.awsdns-00.co.uk":          "Amazon Route 53",
		"ns1-01.azure-dns.com":             "Azure DNS",
		"ns1045.ui-dns.org":                "IONOS",
		"dns104.ovh.net":                   "OVHcloud",
		"shades01.rzone.de":                "STRATO",
		"curitiba.ns.porkbun.com":          "Porkbun",
		"ns53.worldnic.com":                "Network Solutions",
		"ns2.123-reg.co.uk":                "123 Reg",
		"ns1.example.test":                 "",
		"cloudflare.com.somebody.example":  "",
		"ns1.not-really-domaincontrol.com": "",
	} {
		got := ""
		if p := Detect([]string{server}); p != nil {
			got = p.Name
		}
		if got != want {
			t.Errorf("Detect(%s) = %q, want %q", server, got, want)
		}
	}
}

func TestProviderTableIsValid(t *testing.T) {
	for _, p := range knownProviders {
		u, err := url.Parse(p.HelpURL)
		isHTTPS := err == nil && u.Scheme == "https" && u.Host != ""
		if p.HelpURL != "" && !isHTTPS {
			t.Errorf("%s: HelpURL = %q, want an https URL", p.Name, p.HelpURL)
		}
		for field, label := range p.FieldLabels {
			if !slices.Contains([]string{"name", "NS", "CNAME", "TXT", "MX"}, field) {
				t.Errorf("%s: FieldLabels has the unknown field %s", p.Name, field)
			}
			if label == "" || label == "Name" || label == "Value" {
				t.Errorf("%s: FieldLabels[%s] = %q, want a label other than the default", p.Name, field, label)
			}
		}
	}
}
