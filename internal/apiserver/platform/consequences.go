package platform

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"authd/api/english"
	"authd/internal/apiserver/request"
	"authd/internal/mailauth"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/health"
	"authd/state/platform"
	"authd/zone"
	"authd/zone/dnsdata"
)

// A change either harms no mail and bothers no customer, or has a consequence that says so.
// TestOrdinaryChanges in test/mailsim compares these predictions with what receivers see.

// A harm is a code for one way in which a change can break mail. Each warning about such a change
// begins with its code. The text that follows must say what breaks, and how to avoid that, because
// no page of the documentation does.
type harm string

const (
	harmSPFAdded   harm = "spf_added"
	harmSPFRemoved harm = "spf_removed"
	harmSPFParts   harm = "spf_parts"
	harmBounces    harm = "bounces"
	harmReplies    harm = "replies"
	harmLinks      harm = "links"
	harmReports    harm = "reports"
	harmDKIM       harm = "dkim"
	harmStopped    harm = "stopped"
	harmCopied     harm = "copied"
	harmDNS        harm = "dns"
	harmRecord     harm = "record"

	harmCertificates harm = "certificates"
)

const (
	// maxDomainsSurveyed limits the domains that are read to learn how pools are used. In a larger
	// cluster, every domain is assumed to send, and to use all that its mode allows.
	maxDomainsSurveyed = 5000
	// These keep the consequences short enough for response headers.
	maxConsequencesPerHarm = 3
	maxItemsPerList        = 5
)

// PredictEffects describes what commands, which turn the state before into after, do to customers.
// Harm to mail is listed as a consequence, which the client may be asked to confirm. Rotations,
// suspensions and revocations never have any, so that nothing delays an emergency.
//
// An application may delete a domain, or change its From names or a tenant, and may show the
// consequences to a customer. So those depend on no other tenant, and name no host or token of the
// platform.
func PredictEffects(before, after state.State, commands []state.Command) request.Effects {
	p := prediction{before: before, after: after, counts: map[harm]int{}}
	onlySetsRecords := true
	var warnings []string
	for _, command := range commands {
		_, setsRecords := command.(state.SetRecords)
		onlySetsRecords = onlySetsRecords && setsRecords
		switch c := command.(type) {
		case state.PatchDomain:
			p.compareDomain(c.ID)
		case state.SetFromNames:
			p.compareDomain(c.ID)
		case state.DeleteDomain:
			p.compareDomain(c.ID)
		case accounts.PatchTenant:
			p.compareTenant(c.ID)
		case state.SetRecords:
			warnings = append(warnings, checkPublicAddresses(addressTerms(c.RRsets))...)
			if c.PlatformApex == "" {
				p.compareDelegatedZone(c.Domain)
			} else {
				p.comparePlatformZone(c.PlatformApex)
				p.compareLinkHosts()
			}
		case platform.RemoveZone:
			p.comparePlatformZone(c.Apex)
		case platform.PutPool, platform.RemovePool, platform.PutNameServer,
			platform.RemoveNameServer, platform.PutSecondary, platform.RemoveSecondary, state.SetSettings:
			p.comparePlatform()
		}
	}
	if !onlySetsRecords {
		warnings = append(warnings, introducedPoolWarnings(before, after, commands)...)
		warnings = append(warnings, templateWarnings(before, after, commands)...)
	}
	return request.Effects{Consequences: p.lines, Warnings: warnings}
}

// A prediction collects the consequences of a change.
type prediction struct {
	before, after state.State
	lines         []string
	counts        map[harm]int
}

func (p *prediction) add(h harm, format string, args ...any) {
	line := string(h) + ": " + fmt.Sprintf(format, args...)
	if slices.Contains(p.lines, line) {
		return
	}
	switch p.counts[h]++; {
	case p.counts[h] <= maxConsequencesPerHarm:
		p.lines = append(p.lines, line)
	case p.counts[h] == maxConsequencesPerHarm+1:
		p.lines = append(p.lines, string(h)+": further consequences of this kind are not shown")
	}
}

// mayHaveMail reports whether mail may depend on what authd serves for d.
func mayHaveMail(d *state.Domain) bool {
	isVerifiedAndNotLost := d.VerifiedAt != 0 && d.State != state.DomainLost
	isPendingImport := d.WasNeverVerified() && d.Imported
	return isVerifiedAndNotLost || isPendingImport
}

// A poolUse records which settings of a pool its domains rely on, so that a change to another
// setting needs no warning.
type poolUse struct {
	hasMail     bool
	isDelegated bool
	usesReplyMX bool // a delegated domain has no MX record of its own
	usesPolicy  bool // a delegated domain has no DMARC policy of its own
	// needsRelaxedPolicy is set if the pool's DMARC policy applies to a From name below a domain.
	needsRelaxedPolicy bool
	// These count the domains whose customers copied a host's records instead of adding its CNAME.
	copiedBounceHosts, copiedLinkHosts int
}

func (u *poolUse) include(d *state.Domain) {
	u.hasMail = true
	if d.Mode == zone.ModeDelegated {
		isBelow := func(from dnsdata.Name) bool { return !d.Name.In(from) }
		u.isDelegated = true
		u.usesReplyMX = u.usesReplyMX || !d.HasOwnMX(d.Name)
		u.usesPolicy = u.usesPolicy || d.DMARC == ""
		u.needsRelaxedPolicy = u.needsRelaxedPolicy || (d.DMARC == "" && slices.ContainsFunc(d.FromNames, isBelow))
	}
	if d.HasCopiedHost(health.Bounce) {
		u.copiedBounceHosts++
	}
	if d.HasCopiedHost(health.Tracking) {
		u.copiedLinkHosts++
	}
}

// surveyPools returns, by pool ID, which of each pool's settings its domains rely on. It ignores
// domains on which no mail can depend. If there are too many domains to examine, it estimates from
// the pools' counters instead.
func surveyPools(st state.State) map[string]poolUse {
	uses := map[string]poolUse{}
	if st.DomainCount() > maxDomainsSurveyed {
		for pool := range st.PlatformConfig().Pools() {
			uses[pool.ID] = poolUse{
				hasMail:            pool.DomainCount() > 0,
				isDelegated:        pool.DelegatedDomainCount() > 0,
				usesReplyMX:        pool.DelegatedDomainCount() > 0,
				usesPolicy:         pool.DelegatedDomainCount() > 0,
				needsRelaxedPolicy: pool.DelegatedDomainCount() > 0,
				copiedBounceHosts:  st.CopiedHostCount(pool.ID, health.Bounce),
				copiedLinkHosts:    st.CopiedHostCount(pool.ID, health.Tracking),
			}
		}
		return uses
	}
	for d := range st.Domains(state.ID{}) {
		if use := uses[d.Pool]; mayHaveMail(d) {
			use.include(d)
			uses[d.Pool] = use
		}
	}
	return uses
}

// comparePlatform adds the harmful consequences of a change to what all domains share: pools, name
// servers, and the hosts for web pages and DMARC reports.
func (p *prediction) comparePlatform() {
	p.compareWebHosts() // setup links matter before any domain has mail
	uses := surveyPools(p.before)
	if len(uses) == 0 {
		return
	}
	p.compareLinkHosts()
	for old := range p.before.PlatformConfig().Pools() {
		next, exists := p.after.PlatformConfig().Pool(old.ID)
		if exists {
			p.comparePools("pool "+old.ID, old, next, uses[old.ID])
			if !uses[old.ID].hasMail && isIncluded(p.before, old.ID) {
				p.compareSPF("pool "+old.ID, old, next)
			}
			if uses[old.ID].usesPolicy {
				p.comparePolicies("pool "+old.ID, old.DMARC, next.DMARC)
				p.compareEnforcement("pool "+old.ID, old.DMARC, next.DMARC)
			}
		} else if len(old.SPF) > 0 {
			include, _ := p.before.PlatformConfig().SPFIncludeName(old.ID)
			p.add(harmSPFRemoved, "if a customer's own SPF record includes %s, it becomes invalid. "+
				"Have such includes removed first, or keep the pool", include.Host())
		}
	}
	if lost := uncovered(nameServerAddresses(p.before), nameServerAddresses(p.after)); len(lost) > 0 {
		p.add(harmDNS, "resolvers still query %s. Update the registrar, "+
			"and keep answering there for two days after that", joinFew(lost))
	}
	if host := p.before.Settings().DMARCReportHost; host != "" {
		p.compareHosts(harmReports, host.Host(),
			reportAddresses(p.before, host), reportAddresses(p.after, host), zone.TTLMail)
	}
}

// compareWebHosts adds a warning if the change leaves the host name of the setup pages or the API
// without its addresses.
func (p *prediction) compareWebHosts() {
	var lost []string
	for z := range p.before.PlatformConfig().AllZones() {
		for _, host := range platform.SetupAndAPIHosts(z.Apex) {
			before, _ := p.before.PlatformConfig().LookupHost(host)
			after, _ := p.after.PlatformConfig().LookupHost(host)
			if after == platform.HostNoAddress && after != before {
				lost = append(lost, host.Host())
			}
		}
	}
	if len(lost) > 0 {
		p.add(harmDNS, "%s would leave DNS, so setup links and API clients that use them would fail. "+
			"To keep a name, first give it an address record of its own, and a certificate that its clients trust",
			joinFew(lost))
	}
}

// isIncluded reports whether a pool includes the SPF record of the pool with the given ID.
func isIncluded(st state.State, id string) bool {
	name, _ := st.PlatformConfig().SPFIncludeName(id)
	for pool := range st.PlatformConfig().Pools() {
		if slices.Contains(pool.SPF, "include:"+name.Host()) {
			return true
		}
	}
	return false
}

// comparePools adds warnings about what domains lose if their settings change from those of the
// pool old to those of next. Either their pool is edited, or they move to another. subject names
// those domains in the warnings, and use says which settings they rely on.
func (p *prediction) comparePools(subject string, old, next *platform.Pool, use poolUse) {
	// A pool needs its fallback address even if none of its domains is verified.
	switch {
	case !old.Fallback.IsSet(), old.Fallback == next.Fallback:
	case next.Fallback.IsSet():
		p.add(harmStopped, "%s: tenants can no longer submit mail from %s. Send the mail that has this address "+
			"first, and keep accepting replies to it", subject, old.Fallback)
	default:
		p.add(harmStopped, "%s: mail that would use the fallback address is deferred", subject)
	}
	if !use.hasMail {
		return
	}
	addsSenders := p.compareSPF(subject, old, next)
	p.compareHosts(harmBounces, subject, mailHosts(old.MX), mailHosts(next.MX), zone.TTLMail)
	p.compareHosts(harmLinks, subject, old.Tracking(), next.Tracking(), zone.TTLTracking)
	keepsLinks := len(old.Tracking()) > 0 && len(next.Tracking()) > 0
	switch {
	case !keepsLinks, slices.Equal(old.CAA, next.CAA):
	case len(next.CAA) == 0:
		p.add(harmLinks, "%s: authd no longer allows %s for link hosts, so other CAA records, such as a customer's, "+
			"can stop the renewal of certificates", subject, joinFew(old.CAA))
	case len(old.CAA) == 0, len(uncovered(old.CAA, next.CAA)) > 0:
		p.add(harmLinks, "%s: only %s can renew the certificates of link hosts. To change the CA, list both, wait %s, "+
			"switch your web servers, and then remove the old one",
			subject, joinFew(next.CAA), formatTTL(zone.TTLTracking))
	}

	const copied = "%s: %s copied the records of the %s host, and may be asked for a repair. " +
		"Have the copies replaced with the CNAME record first"
	if n := use.copiedBounceHosts; n > 0 && (addsSenders || len(uncovered(mxNames(old.MX), mxNames(next.MX))) > 0) {
		p.add(harmCopied, copied, subject, english.Count(n, "customer"), "bounce")
	}
	if n := use.copiedLinkHosts; n > 0 && keepsLinks && len(uncovered(old.Tracking(), next.Tracking())) > 0 {
		p.add(harmCopied, copied, subject, english.Count(n, "customer"), "link")
	}

	if !use.isDelegated {
		return
	}
	if use.usesReplyMX {
		p.compareHosts(harmReplies, subject, mxNames(old.ReplyMX()), mxNames(next.ReplyMX()), zone.TTLMail)
	}
	hasRSA := func(pool *platform.Pool) bool { return slices.Contains(pool.RotationPolicy.Algorithms, keys.RSA) }
	if hasRSA(old) && !hasRSA(next) {
		p.add(harmDKIM, "%s: delegated domains stop signing with RSA, and most receivers cannot verify Ed25519. "+
			"To avoid that, list both algorithms", subject)
	}
	tags := uncovered(state.AlignmentTags(next.DMARC), state.AlignmentTags(old.DMARC))
	if len(tags) > 0 && use.needsRelaxedPolicy {
		p.add(harmStopped, "%s: with %s, mail from names below a delegated domain can fail DMARC. It then stops, "+
			"and the customer is asked for a repair. Give such domains their own policy first", subject, joinFew(tags))
	}
}

// compareSPF warns of harmful differences between the senders that the SPF records of old and next
// authorize. It reports whether next authorizes new senders.
func (p *prediction) compareSPF(subject string, old, next *platform.Pool) (addsSenders bool) {
	if lost := uncovered(old.SPF, next.SPF); len(lost) > 0 {
		p.add(harmSPFRemoved, "%s: mail from %s fails SPF from now on, even if it is already queued. "+
			"If you trust those servers with every domain of pool %s, list them there until their queues are empty",
			subject, joinFew(lost), next.ID)
	}
	added := uncovered(next.SPF, old.SPF)
	if old.ID != next.ID {
		return len(added) > 0 // while receivers may have the old record, a moved domain has no return path
	}
	if len(added) > 0 {
		p.add(harmSPFAdded, "%s: mail from %s can fail SPF while receivers cache the old record. "+
			"Make this change, wait %s, and only then send from there",
			subject, joinFew(added), formatTTL(zone.TTLMail))
	}
	if moved := movedBetweenSPFParts(old, next); len(moved) > 0 {
		p.add(harmSPFParts, "%s: the long SPF record is divided differently, so mail from %s can fail SPF for %s. "+
			"To avoid that, add addresses only at the end, or move the domains to a new pool with the new list",
			subject, joinFew(moved), formatTTL(zone.TTLMail))
	}
	return len(added) > 0
}

// comparePolicies adds a warning if the change from old to next ends a DMARC policy, or its reports
// to an address.
func (p *prediction) comparePolicies(subject, old, next string) {
	switch {
	case old != "" && next == "":
		p.add(harmReports, "%s: the DMARC policy ends, and so do its reports. "+
			"First make sure that a parent domain's policy can take its place", subject)
	case len(uncovered(reportURIs(old), reportURIs(next))) > 0:
		p.add(harmReports, "%s: an address in the old DMARC policy no longer gets reports. "+
			"To keep them, list it in the rua tag of the new policy", subject)
	}
}

// compareEnforcement adds a warning if a pool's DMARC policy, next, protects customers less than
// old did.
func (p *prediction) compareEnforcement(subject, old, next string) {
	if isMoreLenient(next, old) {
		p.add(harmRecord, "%s: the pool's DMARC policy overrides a customer's stricter one for their delegated name, "+
			"so receivers may accept forged mail. Reject all mail that fails, or set a policy for single domains", subject)
	}
}

// isMoreLenient reports whether the DMARC policy a treats some failing mail more leniently than b.
func isMoreLenient(a, b string) bool {
	x, y := enforcement(a), enforcement(b)
	return x[0] < y[0] || x[1] < y[1] || x[2] < y[2]
}

// enforcement rates how a valid DMARC policy treats failing mail from its domain, from subdomains,
// and from subdomains that do not exist. An empty policy gets the highest rating, because it leaves
// the customer's own in force. Ratings range from 0 for p=none, through 100 for quarantine, to 200
// for reject.
func enforcement(policy string) (ratings [3]int) {
	tags := map[string]string{"p": "reject", "pct": "100"}
	for _, tag := range mailauth.DMARCTags(strings.ToLower(policy)) {
		tags[tag.Name] = tag.Value
	}
	// Mail that pct or t exempts gets the next milder treatment (RFC 7489, section 6.6.4).
	percent, _ := strconv.Atoi(tags["pct"])
	if tags["t"] == "y" {
		percent = 0
	}
	treatment := ""
	for i, name := range []string{"p", "sp", "np"} {
		treatment = cmp.Or(tags[name], treatment)
		switch treatment {
		case "quarantine":
			ratings[i] = percent
		case "reject":
			ratings[i] = 100 + percent
		}
	}
	return ratings
}

// reportURIs returns the entries of a DMARC policy's rua tag, in lower case.
func reportURIs(policy string) (uris []string) {
	for _, tag := range mailauth.DMARCTags(strings.ToLower(policy)) {
		if tag.Name == "rua" {
			uris = strings.Fields(strings.ReplaceAll(tag.Value, ",", " "))
		}
	}
	return uris
}

// delegatedPolicy returns the DMARC policy in the zone of d, a delegated domain.
func delegatedPolicy(st state.State, d *state.Domain) string {
	pool, _ := st.PlatformConfig().Pool(d.Pool)
	return cmp.Or(d.DMARC, pool.DMARC)
}

// compareHosts adds a warning if the change from old to next affects the hosts that receive
// bounces, replies, reports or clicks on links. It compares only names, and so does not know
// whether two of them lead to the same machine.
func (p *prediction) compareHosts(h harm, subject string, old, next []string, ttl uint32) {
	switch lost := uncovered(old, next); {
	case len(lost) == 0:
	case len(next) == 0:
		p.add(h, "%s: %s no longer reach %s or any other host, even for mail that was already sent",
			subject, h, joinFew(lost))
	default:
		p.add(h, "%s: %s go to %s, even for mail that was already sent. Prepare for that first, "+
			"and keep %s running for %s afterwards",
			subject, h, joinFew(next), joinFew(lost), formatTTL(ttl))
	}
}

// compareTenant adds a warning if a tenant moves from a pool with a fallback address to one
// without. Its mail from addresses for which it has no domain would then be deferred.
func (p *prediction) compareTenant(id string) {
	hasFallback := func(st state.State) bool {
		pool, ok := st.PlatformConfig().Pool(st.TenantPool(id))
		return ok && pool.Fallback.IsSet()
	}
	if hasFallback(p.before) && !hasFallback(p.after) {
		p.add(harmStopped, "tenant %s: mail from addresses without a domain is deferred. "+
			"Give the new pool a fallback address first", id)
	}
}

func (p *prediction) compareDomain(id state.ID) {
	old, ok := p.before.Domain(id)
	if !ok || !mayHaveMail(old) {
		return
	}
	name := old.Name.Host()
	d, exists := p.after.Domain(id)
	p.compareSending(old)
	if exists && d.Mode == zone.ModeDelegated && d.DMARC == "" {
		p.compareEnforcement(name, delegatedPolicy(p.before, old), delegatedPolicy(p.after, d))
	}
	switch isUsed := old.Health().CountsAsWorking(health.DMARC); {
	case isUsed && (!exists || p.endsPolicy(old, d)):
		p.add(harmReports, "%s: the customer's _dmarc record points to a DMARC policy that ends, and so do its "+
			"reports. Have the customer replace that record with a policy of their own first", name)
	case isUsed:
		p.comparePolicies(name, old.DMARC, d.DMARC)
	case exists && old.Mode == zone.ModeDelegated:
		p.comparePolicies(name, delegatedPolicy(p.before, old), delegatedPolicy(p.after, d))
	}
	switch {
	case !exists:
		const advice = "To let it arrive, delete the domain instead of purging it"
		p.add(harmDKIM, "%s: mail that is still in transit fails DKIM. %s", name, advice)
		p.add(harmSPFRemoved, "%s: mail that is still in transit fails SPF. %s", name, advice)
		p.addEndOfHosts(old, "now")
		return
	case d.State == state.DomainDeleting && old.State != state.DomainDeleting:
		p.addEndOfHosts(old, "on "+time.Unix(d.DeleteAt, 0).UTC().Format(time.DateOnly))
	case d.Pool != old.Pool:
		p.compareMove(old, d)
	}
	for _, from := range old.ProvenNames() {
		if from.In(d.SigningScope()) || !from.In(old.SigningScope()) {
			continue
		}
		if c := p.after.Sending().ChooseDomain(from, state.AllDomainsFilter()); c.Signer == nil && c.Awaited == nil {
			p.add(harmDKIM, "%s: mail from %s that still reaches a mail server is refused. "+
				"Stop sending from there first", name, from.Host())
		}
	}
}

// endsPolicy reports whether a change ends the DMARC policy that authd serves for a domain in CNAME
// mode. old is the domain before the change, and d after it. Deleting the domain counts too,
// although the policy is served until the domain is purged.
func (p *prediction) endsPolicy(old, d *state.Domain) bool {
	isPolicy := func(s dnsdata.RRset) bool { return s.Owner == d.Targets.DMARC.Name }
	isDeleted := d.State == state.DomainDeleting && old.State != state.DomainDeleting
	return isDeleted || !slices.ContainsFunc(p.after.ServedRRsets(d), isPolicy)
}

// compareSending adds a warning that lists the names of d from which its tenant can no longer send
// after the change.
func (p *prediction) compareSending(d *state.Domain) {
	var stopped []string
	for _, from := range d.ListedNames() {
		sends := func(st state.State) bool {
			return st.Sending().Decide(state.SendQuery{Tenant: d.Tenant, From: from}, st.Time()).Action == state.ActionSend
		}
		// Mail that now waits for a repair would have resumed.
		isListed := func(st state.State) bool {
			return st.Sending().ChooseDomain(from, state.TenantDomainFilter(d.Tenant)).Signer != nil
		}
		stopsSending := sends(p.before) && !sends(p.after)
		if stopsSending || (isListed(p.before) && !isListed(p.after)) {
			stopped = append(stopped, from.Host())
		}
	}
	if len(stopped) > 0 {
		p.add(harmStopped, "tenant %s can no longer send from %s", d.Tenant, joinFew(stopped))
	}
	for pool := range p.before.PlatformConfig().Pools() {
		if pool.Fallback.Owner == d.Tenant && slices.Contains(stopped, pool.Fallback.Domain.Host()) {
			p.add(harmStopped, "pool %s: mail that would use the fallback address is deferred", pool.ID)
		}
	}
}

// addEndOfHosts adds a warning that the hosts of d, and the domains inside its zone, will no longer
// resolve.
func (p *prediction) addEndOfHosts(d *state.Domain, when string) {
	pool, _ := p.before.PlatformConfig().Pool(d.Pool)
	if host, isCustomers := d.WorkingHostFor(state.PurposeTracking); isCustomers && len(pool.Tracking()) > 0 {
		p.add(harmLinks, "links to %s stop working %s, even in mail that was already delivered. "+
			"Keep the domain for as long as they must work", host, when)
	}
	if len(pool.MX) > 0 {
		p.add(harmBounces, "bounces of mail from %s stop arriving %s", d.Name.Host(), when)
	}
	if d.Mode == zone.ModeDelegated && len(replyHosts(p.before, d)) > 0 {
		p.add(harmReplies, "replies to addresses at %s stop arriving %s", d.Name.Host(), when)
	}
	for _, n := range p.before.ZonesReachedThrough(d, maxConsequencesPerHarm+1) {
		p.add(harmStopped, "%s needs the delegation of %s, so its mail, bounces and links stop working %s. "+
			"Keep both domains for as long as it must work", n.Host(), d.Name.Host(), when)
	}
}

func (p *prediction) compareMove(old, d *state.Domain) {
	from, _ := p.before.PlatformConfig().Pool(old.Pool)
	to, _ := p.after.PlatformConfig().Pool(d.Pool)
	var use poolUse
	use.include(old)
	p.comparePools(d.Name.Host(), from, to, use)
}

func joinFew(list []string) string {
	if len(list) > maxItemsPerList {
		return fmt.Sprintf("%s and %d more", strings.Join(list[:maxItemsPerList], ", "), len(list)-maxItemsPerList)
	}
	return strings.Join(list, ", ")
}

// formatTTL returns a time to wait in whole hours or minutes.
func formatTTL(seconds uint32) string {
	if seconds%3600 == 0 {
		return english.Count(int(seconds/3600), "hour")
	}
	return english.Count(int(seconds+59)/60, "minute")
}
