package console

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/mailvendor"
	"authd/internal/webui"
)

// poolPage answers what mail of a pool is sent with, as "authd pool show" does.
type poolPage struct {
	api.Pool
	Groups     []settings
	DomainsURL string // the list of its domains
}

// settings are those about one subject.
type settings struct {
	ID, Name, Description string
	Settings              []fact
}

// fact is one setting. Without values, it is as Else says.
type fact struct {
	Name     string
	Values   []string
	Fallback string
	Note     string
}

// poolPath is the page of a pool; empty: the token may not see it.
func (v *visit) poolPath(pool string) string {
	if !v.reads() || pool == "" {
		return ""
	}
	return "/pools/" + url.PathEscape(pool)
}

func (v *visit) pool() error {
	pool, err := v.Client.Pool(v.ctx, v.r.PathValue("pool"))
	if err != nil {
		return err
	}
	return v.show("/domains", "pool", poolPage{pool, []settings{
		{"dns", "DNS", "What authd answers for each domain", sendsWith(&pool)},
		{"signing", "Signing", "How mail is signed", keysOf(&pool)},
		{"customers", "Customers", "Who can use the pool", customersOf(&pool)},
	}, address("/domains", url.Values{"pool": {pool.ID}})})
}

// sendsWith are the settings that decide what DNS answers.
func sendsWith(p *api.Pool) []fact {
	var hosts []string
	for _, mx := range p.MX {
		hosts = append(hosts, fmt.Sprintf("%d %s", mx.Preference, typed(mx.Host)))
	}
	links := append(append([]string{}, p.TrackingHosts.A...), p.TrackingHosts.AAAA...)
	if p.TrackingHosts.CNAME != "" {
		links = []string{typed(p.TrackingHosts.CNAME)}
	}
	return []fact{
		{Name: "SPF", Values: append(append([]string{}, p.SPF...), p.SPFAll)},
		{Name: "Bounce MX", Values: hosts, Fallback: "None, so nothing takes bounces"},
		{Name: "Replies to delegated names", Values: given(p.ReplyHost), Fallback: either(p.Vendor == "", "To the same hosts", "Lost. authd pool set --replies names a host")},
		{Name: "Link host", Values: links, Fallback: "None"},
		{Name: "Certificates from", Values: p.CAA, Fallback: "Any CA that the customer’s DNS allows"},
		{Name: "DMARC policy", Values: given(p.DMARC), Fallback: "None. The policy of the domain above applies"},
	}
}

// keysOf says who signs, and with which keys.
func keysOf(p *api.Pool) []fact {
	return []fact{
		{Name: "Sent by", Values: given(p.Vendor), Fallback: "Your own mail servers"},
		{Name: "DKIM keys", Values: p.DKIM.Algorithms, Note: "Replaced after " + webui.FormatDuration(durationOf(p.DKIM.Period))},
		{Name: "Stolen keys", Fallback: "Revoked when all mail servers have the next key, after " + webui.FormatDuration(durationOf(p.DKIM.EmergencyTimeout)) + " at the latest"},
		{Name: "Also signed by", Values: given(p.CosigningDomain), Fallback: "Nobody else"},
	}
}

// customersOf says who may use the pool, and what they add.
func customersOf(p *api.Pool) (list []fact) {
	if p.PrefersDelegation {
		list = append(list, fact{Name: "Customers add", Fallback: "NS records, to delegate a name"})
	}
	if p.Wildcard || mailvendor.HasOwnKeys(p.Vendor) {
		list = append(list, fact{Name: "Wildcard", Fallback: "Customers with CNAMEs also add *._domainkey"})
	}
	if names := given(p.Names.DKIM, p.Names.Bounce, p.Names.Tracking); len(names) > 0 {
		list = append(list, fact{Name: "Names that customers add", Values: names})
	}
	list = append(list, fact{Name: "Tenants", Fallback: either(len(p.Tenants) == 0, "All", "Only "+some(p.Tenants))})
	if p.KeepPending != nil && *p.KeepPending {
		list = append(list, fact{Name: "Without records", Fallback: "Domains stay until the customer adds them"})
	}
	var labels []string
	for _, name := range slices.Sorted(maps.Keys(p.Labels)) {
		labels = append(labels, name+"="+p.Labels[name])
	}
	if len(labels) > 0 {
		list = append(list, fact{Name: "Labels", Values: labels})
	}
	return list
}

// given is a list of the texts that are not empty.
func given(texts ...string) (list []string) {
	for _, text := range texts {
		if strings.TrimSpace(text) != "" {
			list = append(list, text)
		}
	}
	return list
}
