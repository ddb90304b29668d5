package console

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"authd/api"
)

// A poolPage is the data of the page that shows a pool's settings, like "authd pool show".
type poolPage struct {
	api.Pool
	Groups     []settingGroup
	DomainsURL string // the list of the pool's domains
}

// A settingGroup is a section of related pool settings.
type settingGroup struct {
	ID, Name, Description string
	Settings              []settingRow
}

// A settingRow is one pool setting. Fallback is shown if Values is empty.
type settingRow struct {
	Name     string
	Values   []string
	Fallback string
	Note     string
}

// poolPath returns the path of a pool's page, or "" if the token may not see it.
func (req *request) poolPath(pool string) string {
	if !req.canReadAll() || pool == "" {
		return ""
	}
	return "/pools/" + url.PathEscape(pool)
}

func (req *request) servePool() error {
	pool, err := req.Client.GetPool(req.ctx, req.r.PathValue("pool"))
	if err != nil {
		return err
	}
	return req.render("/domains", "pool", poolPage{pool, []settingGroup{
		{"dns", "DNS", "Records served for each domain", poolDNSSettingRows(&pool)},
		{"signing", "Signing", "How mail is signed", poolSigningSettingRows(&pool)},
		{"customers", "Customers", "Access and required records", poolCustomerSettingRows(&pool)},
	}, urlWithQuery("/domains", url.Values{"pool": {pool.ID}})})
}

// poolDNSSettingRows returns the settings that determine the DNS records of the pool's domains.
func poolDNSSettingRows(p *api.Pool) []settingRow {
	var hosts []string
	for _, mx := range p.MX {
		hosts = append(hosts, fmt.Sprintf("%d %s", mx.Preference, trimTrailingDot(mx.Host)))
	}
	trackingHosts := append(append([]string{}, p.Tracking.A...), p.Tracking.AAAA...)
	if p.Tracking.CNAME != "" {
		trackingHosts = []string{trimTrailingDot(p.Tracking.CNAME)}
	}
	return []settingRow{
		{Name: "SPF", Values: append(append([]string{}, p.SPF...), p.SPFAll)},
		{Name: "Bounce MX", Values: hosts, Fallback: "None, so bounces are not received"},
		{Name: "Reply host (delegated domains)", Values: nonEmpty(p.ReplyHost), Fallback: "Same as the bounce MX"},
		{Name: "Tracking host", Values: trackingHosts, Fallback: "None"},
		{Name: "Allowed CAs (CAA)", Values: p.CAA, Fallback: "Any CA that the customer’s DNS allows"},
		{Name: "DMARC policy", Values: nonEmpty(p.DMARCPolicy), Fallback: "None. The parent domain’s policy applies"},
	}
}

// poolSigningSettingRows returns the settings that determine who signs the pool's mail, and with
// which keys.
func poolSigningSettingRows(p *api.Pool) []settingRow {
	return []settingRow{
		{Name: "DKIM keys", Values: p.Algorithms, Note: fmt.Sprintf("Rotated every %d days", p.RotationDays)},
		{Name: "Fallback address", Values: nonEmpty(p.FallbackAddress), Fallback: "None"},
		{Name: "Cosigning domain", Values: nonEmpty(p.CosigningDomain), Fallback: "None"},
	}
}

// poolCustomerSettingRows returns the settings that determine who may use the pool, and which
// records customers add.
func poolCustomerSettingRows(p *api.Pool) (list []settingRow) {
	if p.PrefersDelegation {
		list = append(list, settingRow{Name: "Preferred mode", Fallback: "Delegated (NS records)"})
	}
	if names := nonEmpty(p.CNAMELabelPatterns.DKIM, p.CNAMELabelPatterns.Bounce, p.CNAMELabelPatterns.Tracking); len(names) > 0 {
		list = append(list, settingRow{Name: "CNAME labels", Values: names})
	}
	list = append(list, settingRow{Name: "Access", Fallback: ifElse(p.Open, "Open. Your application can choose this pool for any tenant", "Closed. Only an admin can place a tenant or a domain in this pool")})
	var labels []string
	for _, name := range slices.Sorted(maps.Keys(p.Labels)) {
		labels = append(labels, name+"="+p.Labels[name])
	}
	if len(labels) > 0 {
		list = append(list, settingRow{Name: "Labels", Values: labels})
	}
	return list
}

// nonEmpty returns the texts that are not blank.
func nonEmpty(texts ...string) (list []string) {
	for _, text := range texts {
		if strings.TrimSpace(text) != "" {
			list = append(list, text)
		}
	}
	return list
}
