package platform

import (
	"fmt"
	"slices"

	"authd/state"
	"authd/state/accounts"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// This file predicts what a change demands of outside services: certificates from the CA, and
// Domain Connect templates at DNS providers.

// maxNewLinkHosts is how many orders Let's Encrypt allows an account at once. It then allows one
// every 36 seconds (https://letsencrypt.org/docs/rate-limits/).
const maxNewLinkHosts = 300

// compareLinkHosts adds a warning if the change gives a link host to more domains at once than
// Let's Encrypt would issue certificates for.
func (p *prediction) compareLinkHosts() {
	pools := map[string]bool{}
	count := 0
	for old := range p.before.PlatformConfig().Pools() {
		next, ok := p.after.PlatformConfig().Pool(old.ID)
		if ok && !p.before.Sending().HasLinkAddress(old) && p.after.Sending().HasLinkAddress(next) {
			pools[old.ID] = true
			count += old.DelegatedDomainCount() // the others must first add a record
		}
	}
	if len(pools) > 0 && p.after.DomainCount() <= maxDomainsSurveyed {
		count = 0
		for d := range p.after.Domains(state.ID{}) {
			if pools[d.Pool] && mayHaveMail(d) && p.after.Sending().Route(d, p.after.Time()).TrackingDomain != "" {
				count++
			}
		}
	}
	if count > maxNewLinkHosts {
		p.add(harmCertificates, "up to %d domains get a link host at once, but Let's Encrypt allows an account only "+
			"%d new orders in three hours. A link fails until its host has a certificate. Unless your web server has "+
			"them already, first move the domains to a pool with a link host, one a minute", count, maxNewLinkHosts)
	}
}

// templateWarnings returns a warning if, after commands, new domains need a different Domain
// Connect template. That harms no mail, but the setup page offers no button until the DNS provider
// has the template.
func templateWarnings(before, after state.State, commands []state.Command) (warnings []string) {
	provider := after.Settings().DomainConnect.Provider
	if provider == "" || before.Settings().DomainConnect.Provider == "" {
		return nil
	}
	var anyPool string // all pools share the zones, name servers and settings
	for pool := range before.PlatformConfig().Pools() {
		if anyPool == "" || pool.ID == "default" {
			anyPool = pool.ID
		}
	}
	for _, command := range commands {
		oldPool, pool, subject := anyPool, anyPool, "new domains"
		switch c := command.(type) {
		case platform.PutPool:
			pool, subject = c.ID, "new domains in pool "+c.ID
			if _, existed := before.PlatformConfig().Pool(c.ID); existed {
				oldPool = c.ID
			}
		case platform.PutZone, platform.RemoveZone, platform.PutNameServer, platform.RemoveNameServer, state.SetSettings:
		default:
			continue
		}
		for _, mode := range []zone.Mode{zone.ModeCNAME, zone.ModeDelegated} {
			next := templateInputs(after, pool, mode)
			if next == nil || slices.Equal(templateInputs(before, oldPool, mode), next) {
				continue
			}
			kind := "with CNAMEs"
			if mode == zone.ModeDelegated {
				kind = "that are delegated"
			}
			warnings = append(warnings, fmt.Sprintf("one-click setup: %s %s need another Domain Connect template, "+
				"and get no button until their DNS provider has it. Add such a domain, and submit the output of: "+
				"authd domain show DOMAIN --records domain-connect", subject, kind))
		}
	}
	return warnings
}

// templateInputs returns the values that determine which Domain Connect template a new domain in
// the given pool and mode needs, so that the caller can compare two states. It adds an example
// domain to a copy of st to find them, and returns nil if that fails.
func templateInputs(st state.State, pool string, mode zone.Mode) []string {
	const tenant = "domain-connect-template-example"
	name, _ := dnsdata.ParseName("send.template.invalid")
	add := state.AddDomain{ID: state.ID{0xff, 15: 0xff}, Name: name, Mode: mode, Tenant: tenant, Pool: pool}
	st, _, _ = st.Apply(st.Index()+1, []state.Entry{{Command: accounts.AddTenant{ID: tenant}}, {Command: add}})
	d, isAdded := st.Domain(add.ID)
	keyZone, hasZone := st.PlatformConfig().FirstZone()
	if !isAdded || !hasZone {
		return nil
	}
	inputs := []string{st.Settings().DomainConnect.Provider, keyZone.Apex.Host()}
	for _, r := range st.RequiredRecords(d) {
		inputs = append(inputs, r.Owner.Host(), r.Value)
	}
	return inputs
}
