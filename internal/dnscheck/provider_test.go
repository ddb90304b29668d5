package dnscheck

import (
	"net/url"
	"slices"
	"strings"
	"testing"

	"authd/zone"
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
		if p := detectProvider([]string{server}); p != nil {
			got = p.Name
		}
		if got != want {
			t.Errorf("detectProvider(%s) = %q, want %q", server, got, want)
		}
	}
}

func TestProviderTableIsValid(t *testing.T) {
	for _, p := range knownProviders {
		if u, err := url.Parse(p.HelpURL); p.HelpURL != "" && (err != nil || u.Scheme != "https" || u.Host == "") {
			t.Errorf("%s: HelpURL = %q, want an https URL", p.Name, p.HelpURL)
		}
		for field, label := range p.FieldLabels {
			if !slices.Contains([]string{"name", "NS", "CNAME", "TXT", "MX"}, field) || label == "" || label == "Name" || label == "Value" {
				t.Errorf("%s: FieldLabels[%s] = %q, want a known field with a non-default label", p.Name, field, label)
			}
		}
	}
}

func TestPreflightNotesControlPanelQuirks(t *testing.T) {
	for _, c := range []struct {
		server, want string
		mode         zone.Mode
	}{
		{"ns1.dns-parking.com", "Use CNAME records instead", zone.ModeDelegated},
		{"ns1.dns-parking.com", "Enter only the part before it", zone.ModeCNAME},
		{"kiki.ns.cloudflare.com", `"DNS only"`, zone.ModeCNAME},
		{"kiki.ns.cloudflare.com", "", zone.ModeDelegated}, // NS records are not proxied
		{"kiki.ns.cloudflare.com", "orange cloud", zone.ModeCNAME},
		{"dns104.ovh.net", "a dot at the end of each value", zone.ModeCNAME}, // documented by the provider
		{"ns-43-a.gandi.net", "a dot at the end of each value", zone.ModeDelegated},
	} {
		s := PreflightResult{Name: "send.acme.example", Provider: detectProvider([]string{c.server})}
		s.deriveNotes(c.mode)
		if got := joinNoteTexts(s.Notes); !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s, mode %d: notes = %q, want %q in them", c.server, c.mode, got, c.want)
		}
	}
}
