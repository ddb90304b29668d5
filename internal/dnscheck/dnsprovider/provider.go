// Package dnsprovider recognizes common DNS providers by their name servers, and describes their
// control panels. It sends no queries.
package dnsprovider

import "strings"

// A Provider describes a DNS provider and the quirks of its control panel.
type Provider struct {
	Name string
	// AppendsZoneName is set if the control panel appends the zone to every name, even a fully
	// qualified one.
	AppendsZoneName bool
	// NeedsTrailingDot is set if a value without a trailing dot is taken as relative to the zone.
	NeedsTrailingDot bool
	// ProxiesCNAMEs is set if the provider can hide aliases behind a proxy, which must be turned
	// off.
	ProxiesCNAMEs bool
	// DelegationUnsupported is set if subdomains cannot be delegated.
	DelegationUnsupported bool
	// HelpURL is the provider's page on adding records.
	HelpURL string
	// FieldLabels holds the control panel's English labels where they differ from "Name" and
	// "Value". The key is "name" for the name field, and the record type for the value field.
	FieldLabels map[string]string
}

// Detect returns the provider that runs one of the name servers, or nil if none is
// recognized.
func Detect(servers []string) *Provider {
	for _, s := range servers {
		for _, p := range knownProviders {
			if strings.Contains("."+s+".", p.serverPattern) {
				return &p.Provider
			}
		}
	}
	return nil
}

// ByName returns the provider with the given name, or nil if there is none.
func ByName(name string) *Provider {
	for _, p := range knownProviders {
		if p.Name == name {
			return &p.Provider
		}
	}
	return nil
}

// knownProviders lists the most common DNS providers, each identified by a substring of its name
// servers' names.
//
// Each entry cites its source and the date on which that was read. Details without a source are
// omitted, because a wrong field label confuses a customer more than the generic "Value".
var knownProviders = [...]struct {
	serverPattern string
	Provider
}{
	// https://developers.cloudflare.com/dns/proxy-status/ and, for the fields,
	// https://learn.microsoft.com/microsoft-365/admin/dns/create-dns-records-at-cloudflare,
	// 2026-12-21
	{".ns.cloudflare.com.", Provider{
		Name:          "Cloudflare",
		ProxiesCNAMEs: true,
		HelpURL:       "https://developers.cloudflare.com/dns/manage-dns-records/how-to/create-dns-records/",
		FieldLabels:   map[string]string{"CNAME": "Target", "TXT": "Content", "MX": "Mail server"},
	}},
	// https://www.godaddy.com/help/add-a-txt-record-19232, 2026-12-21
	{
		".domaincontrol.com.", Provider{
			Name:            "GoDaddy",
			AppendsZoneName: true,
			HelpURL:         "https://www.godaddy.com/help/manage-dns-records-680",
		},
	},
	// https://www.namecheap.com/support/knowledgebase/article.aspx/9646/2237/how-to-create-a-cname-record-for-your-domain/,
	// 2026-12-21
	{".registrar-servers.com.", Provider{
		Name:            "Namecheap",
		AppendsZoneName: true,
		HelpURL:         "https://www.namecheap.com/support/knowledgebase/article.aspx/9646/2237/how-to-create-a-cname-record-for-your-domain/",
		FieldLabels:     map[string]string{"name": "Host"},
	}},
	// https://www.ionos.com/help/domains/configuring-cname-records-for-subdomains/configuring-a-cname-record-for-a-subdomain/
	// and, for MX records,
	// https://learn.microsoft.com/microsoft-365/admin/dns/create-dns-records-at-ionos-com,
	// 2026-12-21
	{".ui-dns.", Provider{
		Name:        "IONOS",
		HelpURL:     "https://www.ionos.com/help/domains/configuring-cname-records-for-subdomains/configuring-a-cname-record-for-a-subdomain/",
		FieldLabels: map[string]string{"name": "Host name", "CNAME": "Points to", "MX": "Points to"},
	}},
	// https://docs.ovhcloud.com/en/guides/web-cloud/domains/dns-zone-edit and, for the fields,
	// https://learn.microsoft.com/microsoft-365/admin/dns/create-dns-records-at-ovh, 2026-12-21
	{".ovh.net.", Provider{
		Name:             "OVHcloud",
		NeedsTrailingDot: true,
		HelpURL:          "https://docs.ovhcloud.com/en/guides/web-cloud/domains/dns-zone-edit",
		FieldLabels:      map[string]string{"name": "Sub-domain", "CNAME": "Target", "MX": "Target"},
	}},
	// https://docs.aws.amazon.com/Route53/latest/DeveloperGuide/resource-record-sets-values-basic.html,
	// 2026-12-21
	{".awsdns-", Provider{
		Name:        "Amazon Route 53",
		HelpURL:     "https://docs.aws.amazon.com/Route53/latest/DeveloperGuide/resource-record-sets-creating.html",
		FieldLabels: map[string]string{"name": "Record name"},
	}},
	// https://www.hostinger.com/support/10085192-cname-vs-alias-records-at-hostinger/, 2026-12-21.
	// The lack of NS records for subdomains is undocumented; customers reported it.
	{".dns-parking.com.", Provider{
		Name:                  "Hostinger",
		AppendsZoneName:       true,
		DelegationUnsupported: true,
		HelpURL:               "https://www.hostinger.com/support/4738777-how-to-manage-cname-records-on-hpanel",
		FieldLabels:           map[string]string{"CNAME": "Target"},
	}},
	// https://docs.gandi.net/en/domain_names/common_operations/dns_records.html, 2026-12-21
	{
		".gandi.net.", Provider{
			Name:             "Gandi",
			NeedsTrailingDot: true,
			HelpURL:          "https://docs.gandi.net/en/domain_names/common_operations/dns_records.html",
		},
	},
	// https://docs.hetzner.com/networking/dns/faq/records, 2026-12-21
	{".ns.hetzner.com.", hetznerProvider},
	{".ns.hetzner.de.", hetznerProvider},
	// https://www.strato.de/faq/domains/was-ist-der-txt-record-und-wie-kann-ich-ihn-verwenden/ and
	// https://www.strato.de/faq/domains/so-aendern-sie-den-cname-eintrag-fuer-ihre-subdomain/,
	// 2026-12-21
	{".rzone.de.", Provider{
		Name:             "STRATO",
		AppendsZoneName:  true,
		NeedsTrailingDot: true,
		HelpURL:          "https://www.strato.de/faq/domains/so-aendern-sie-den-cname-eintrag-fuer-ihre-subdomain/",
	}},

	// For the following providers, where the help page could not be read, its URL comes from the
	// setup guides of several other companies. The field labels are then from
	// https://learn.microsoft.com/microsoft-365/admin/dns/, in create-dns-records-at-dreamhost,
	// -wix, -network-solutions, -name-com, -bluehost, -hover, -dnsmadeeasy, -123-reg-co-uk and
	// -for-azure-dns-zones, 2026-12-21.
	{
		".dreamhost.com.", Provider{
			Name:             "DreamHost",
			NeedsTrailingDot: true,
			HelpURL:          "https://help.dreamhost.com/hc/en-us/articles/214694348-Basic-DNS-records",
		},
	},
	{".wixdns.net.", Provider{
		Name: "Wix", HelpURL: "https://support.wix.com/en/article/managing-dns-records-in-your-wix-account",
		FieldLabels: map[string]string{
			"name": "Host Name", "CNAME": "Points to", "MX": "Points to", "TXT": "TXT Value",
		},
	}},
	{".worldnic.com.", Provider{
		Name:             "Network Solutions",
		NeedsTrailingDot: true,
		HelpURL:          "https://www.networksolutions.com/help/article/manage-dns-adns-records",
		FieldLabels:      map[string]string{"CNAME": "Other Host", "MX": "Mail Server", "TXT": "Text"},
	}},
	{".name.com.", Provider{
		Name: "Name.com", HelpURL: "https://www.name.com/support/articles/115004895548-adding-a-cname-record",
		FieldLabels: map[string]string{"name": "Host", "CNAME": "Answer", "MX": "Answer", "TXT": "Answer"},
	}},
	{".bluehost.com.", Provider{
		Name:    "Bluehost",
		HelpURL: "https://www.bluehost.com/help/article/dns-management-add-edit-or-delete-dns-entries",
		FieldLabels: map[string]string{
			"name": "Host Record", "CNAME": "Points To", "MX": "Points To", "TXT": "TXT Value",
		},
	}},
	{".azure-dns.", Provider{
		Name: "Azure DNS", HelpURL: "https://learn.microsoft.com/azure/dns/dns-operations-recordsets-portal",
		FieldLabels: map[string]string{"CNAME": "Alias", "MX": "Mail exchange"},
	}},
	{".hover.com.", Provider{
		Name: "Hover", FieldLabels: map[string]string{"name": "Hostname", "CNAME": "Target Host", "MX": "Hostname"},
	}},
	{".dnsmadeeasy.com.", Provider{
		Name:             "DNS Made Easy",
		NeedsTrailingDot: true,
		FieldLabels:      map[string]string{"CNAME": "Alias to", "MX": "Server"},
	}},
	{".123-reg.co.uk.", Provider{
		Name: "123 Reg", NeedsTrailingDot: true,
		FieldLabels: map[string]string{
			"name": "Hostname", "CNAME": "Destination CNAME", "MX": "Destination MX", "TXT": "Destination TXT/SPF",
		},
	}},
	// https://learn.microsoft.com/microsoft-365/admin/dns/create-dns-records-at-register-com,
	// 2026-12-21. That page has no label for the name field of a CNAME record.
	{".register.com.", Provider{
		Name:        "Register.com",
		FieldLabels: map[string]string{"CNAME": "Points to", "MX": "Mail Server", "TXT": "TXT Record"},
	}},
	{
		".squarespacedns.com.", Provider{
			Name:    "Squarespace",
			HelpURL: "https://support.squarespace.com/hc/en-us/articles/360002101888",
		},
	},
	{
		".ns.porkbun.com.", Provider{
			Name:    "Porkbun",
			HelpURL: "https://kb.porkbun.com/article/231-how-to-add-dns-records-on-porkbun",
		},
	},
	{
		".digitalocean.com.", Provider{
			Name:    "DigitalOcean",
			HelpURL: "https://docs.digitalocean.com/products/networking/dns/how-to/manage-records/",
		},
	},
	// https://vercel.com/docs/cli/dns points to this page, 2026-12-21
	{".vercel-dns.com.", Provider{Name: "Vercel", HelpURL: "https://vercel.com/docs/domains/managing-dns-records"}},

	// Two control panels share these servers.
	{".googledomains.com.", Provider{Name: "Google Cloud DNS / Squarespace"}},
	{".example-dns.test.", Provider{Name: "Example DNS", AppendsZoneName: true}}, // simulated by "authd dev"
}

var hetznerProvider = Provider{
	Name:             "Hetzner",
	NeedsTrailingDot: true,
	HelpURL:          "https://docs.hetzner.com/networking/dns/faq/records",
}
