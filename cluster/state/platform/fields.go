package platform

import (
	"net/netip"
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
	f["contact"] = p.Contact()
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
		"down":                   strconv.FormatBool(s.MarkedDown),
		"serves_delegated_zones": strconv.FormatBool(s.ServesDelegatedZones),
		"signs_zones":            strconv.FormatBool(s.SignsZones),
	}
}

func (p *Pool) fields() apply.Fields {
	if p == nil {
		return nil
	}
	return apply.Fields{
		"open":             strconv.FormatBool(p.Open),
		"spf":              strings.Join(p.SPF, " "),
		"spf_all":          p.SPFAll,
		"mx":               apply.FormatList(p.MX, zone.MX.String),
		"reply_host":       apply.FormatHost(p.ReplyHost),
		"tracking":         strings.Join(p.Tracking(), ", "),
		"caa":              strings.Join(p.CAA, ", "),
		"dmarc_policy":     p.DMARC,
		"cosigning_domain": apply.FormatHost(p.CosigningDomain),
		"fallback_address": p.Fallback.String(),
		"algorithms":       apply.FormatList(p.RotationPolicy.Algorithms, keys.Algorithm.String),
		"rotation_days":    strconv.Itoa(p.RotationPolicy.Days()),
	}
}

func formatAddresses(list []netip.Addr) string { return apply.FormatList(list, netip.Addr.String) }
