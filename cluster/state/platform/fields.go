package platform

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"authd/cluster/state/apply"
	"authd/keys"
	"authd/zone"
)

// fields includes the records, because deleting a zone deletes them.
func (p *Zone) fields() apply.Fields {
	if p == nil {
		return nil
	}
	f := apply.RecordFields(p.Records, nil)
	f["contact"] = p.SOAContact.FirstLabel() + "@" + p.SOAContact.Parent().Host()
	f["used_for_new_domains"] = strconv.FormatBool(!p.Internal)
	f["unresolvable"] = strconv.FormatBool(p.UnresolvableSince != 0)
	return f
}

func (s *NameServer) fields() apply.Fields {
	if s == nil {
		return nil
	}
	return apply.Fields{"addresses": formatAddresses(s.Addresses)}
}

func (s *Secondary) fields() apply.Fields {
	if s == nil {
		return nil
	}
	return apply.Fields{
		"addresses":              formatAddresses(s.DesiredAddresses()),
		"notify_addresses":       formatAddresses(s.NotifyOverrides),
		"in_ns_records":          strconv.FormatBool(s.IsListedInNS()),
		"marked_down":            strconv.FormatBool(s.MarkedDown),
		"serves_delegated_zones": strconv.FormatBool(s.ServesDelegatedZones),
		"signs_zones":            strconv.FormatBool(s.SignsZones),
	}
}

func (p *Pool) fields() apply.Fields {
	if p == nil {
		return nil
	}
	return apply.Fields{
		"open":                          strconv.FormatBool(p.Open),
		"spf":                           strings.Join(p.SPF, " "),
		"spf_all":                       p.SPFAll,
		"mx":                            apply.FormatList(p.MX, formatMX),
		"reply_host":                    apply.FormatHost(p.ReplyHost),
		"tracking.a":                    formatAddresses(slices.DeleteFunc(slices.Clone(p.TrackingAddresses), netip.Addr.Is6)),
		"tracking.aaaa":                 formatAddresses(slices.DeleteFunc(slices.Clone(p.TrackingAddresses), netip.Addr.Is4)),
		"tracking.cname":                apply.FormatHost(p.TrackingCNAME),
		"caa":                           strings.Join(p.CAA, ", "),
		"dmarc_policy":                  p.DMARC,
		"prefers_delegation":            strconv.FormatBool(p.PrefersDelegation),
		"cosigning_domain":              apply.FormatHost(p.CosigningDomain),
		"fallback_address":              p.Fallback.String(),
		"labels":                        apply.FormatList(slices.Sorted(maps.Keys(p.Labels)), func(k string) string { return k + "=" + p.Labels[k] }),
		"cname_label_patterns.dkim":     p.RecordNamePattern.DKIM,
		"cname_label_patterns.bounce":   p.RecordNamePattern.Bounce,
		"cname_label_patterns.tracking": p.RecordNamePattern.Tracking,
		"algorithms":                    apply.FormatList(p.RotationPolicy.Algorithms, keys.Algorithm.String),
		"rotation_days":                 strconv.Itoa(p.RotationPolicy.Days()),
	}
}

func formatAddresses(list []netip.Addr) string { return apply.FormatList(list, netip.Addr.String) }

func formatMX(mx zone.MX) string { return fmt.Sprintf("%d %s", mx.Preference, mx.Host) }
