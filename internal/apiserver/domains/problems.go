package domains

import (
	"maps"
	"slices"
	"strings"

	"authd/api"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
	"authd/state"
	"authd/state/health"
	"authd/zone"
	"authd/zone/dnsdata"
)

// operatorTemplates holds the texts of each problem for which the operator is responsible. They are
// for the platform, so they are not translated. Package i18n has all others.
//
// Applications read them, so a remedy names a request that an app token can make, or says that the
// operator must act. The command does the same from a shell.
var operatorTemplates = map[string]struct{ message, remedy, command string }{
	health.CodeTenantSuspended: {
		"Tenant {tenant} is suspended.",
		`To lift the suspension, send: PATCH /v1/tenants/{tenant} {"suspended":false}`,
		"authd tenant set {tenant} --no-suspended",
	},
	health.CodeTenantDeleted: {
		"Tenant {tenant} was deleted.",
		`Its ID cannot be used again. If the customer returns, send: POST /v1/tenants {"id":"NEW-ID"}`,
		"authd tenant add NEW-ID",
	},
	health.CodeTenantNotFound: {
		"Tenant {tenant} does not exist.",
		`To add it, send: POST /v1/tenants {"id":"{tenant}"}`,
		"authd tenant add {tenant}",
	},
	health.CodeDomainNotFound: {
		"Tenant {tenant} has no domain for {name}.",
		`If the customer controls it, send: POST /v1/domains {"tenant":"{tenant}","from":"{name}"}`,
		"authd domain add {name} --tenant {tenant}",
	},
	health.CodeDomainDeleting: {
		"{domain} is scheduled for deletion.",
		"To restore it, send: POST /v1/domains/{id}/restore",
		"authd domain restore {id}",
	},
	health.CodeNameTaken: {
		"The records of {domain} exist, but another tenant's domain overlaps it.",
		"Ask the customer which account should have the name, and delete the other's domain. " +
			"Then send: POST /v1/domains/{id}/verify",
		"authd domain verify {id}",
	},
	health.CodeFromNotListed: {
		"{name} is not one of the From domains of {domain}.",
		`To list it, send: PUT /v1/domains/{id}/from-domains {"from_domains":["{listed}","{name}"]}`,
		"authd domain set {id} --from-domains {listed_csv},{name}",
	},
	health.CodeFromOfAnotherTenant: {
		"Mail from {name} belongs to another tenant.",
		"If the customer has left that tenant, purge its domain. To use only the other names, " +
			`send: PUT /v1/domains/{id}/from-domains {"from_domains":["{listed}"]}`,
		"authd domain set {id} --from-domains {listed_csv}",
	},
	health.CodeFromOutsideScope: {
		"{name} is not among the names that {domain} can sign for.",
		"If {domain} has a DMARC record and {name} has none, have the customer publish one. " +
			`Otherwise, add it as a separate domain, and send: PUT /v1/domains/{id}/from-domains {"from_domains":["{listed}"]}`,
		"authd domain set {id} --from-domains {listed_csv}",
	},
	health.CodePlatformZoneDown: {
		"The key of {domain} is in a platform zone that receivers cannot resolve.",
		"The operator must repair the zone's delegation. For details, see the cluster's status.",
		"authd status",
	},
	health.CodeImportUnfinished: {
		"A key record of {domain} does not lead to authd yet, so the imported key cannot be replaced.",
		"If it is a CNAME to a name of the platform that no other customer uses, the operator must point that name " +
			"to the record's value. Otherwise, to get a link for the customer, send: POST /v1/domains/{id}/setup-links {}",
		"authd domain add-link {id}",
	},
	health.CodeKeyDelayed: {
		"{domain} should have an active key by now.",
		"The operator must see the cluster's status, which says whether it waits for key generation or for a server.",
		"authd status",
	},
	health.CodeKeyCompromised: {
		"A stolen key of {domain} should have been revoked by now. Forged mail passes DKIM.",
		"Solve the domain's other problems. If there are none, the operator must see the cluster's status.",
		"authd status",
	},
	health.CodeCheckDelayed: {
		"The DNS check of {domain} is overdue.",
		"To check now, send: POST /v1/domains/{id}/verify",
		"authd domain verify {id}",
	},
	health.CodeOutboundDNSBlocked: {
		"authd cannot check {domain}: its resolvers fail, a router answers for other servers, " +
			"or a firewall or the domain's DNS provider blocks its queries.",
		"The operator must repair the resolvers, let all nodes reach any address on UDP and TCP port 53, or ask " +
			"the provider to unblock them. Then send: POST /v1/domains/{id}/verify",
		"authd domain verify {id}",
	},
	health.CodeDKIMFailing: {
		"According to DMARC reports, mail from {domain} fails DKIM at receivers where it used to pass.",
		"The operator must check a recent message.",
		"authd mail check - <message.eml",
	},
	health.CodeKeyShort: {
		"The RSA key of {domain} has fewer than 2,048 bits.",
		"To replace it, send: POST /v1/domains/{id}/rotate",
		"authd domain rotate {id}",
	},
	health.CodeRepliesUnrouted: {
		"No mail host was chosen for replies to {name}, so they are probably refused.",
		"Put another address in Reply-To. Otherwise, the operator must give that name an MX record. " +
			"For {domain} itself, a reply_host in pool {pool} is enough.",
		"",
	},
	health.CodeVerificationDisabled: {
		"DNS checks are disabled, so it is unknown whether receivers can verify the mail.",
		"The operator must use this cluster only for tests.",
		"",
	},
}

// isProblemCode reports whether there is a message for code.
func isProblemCode(code string) bool {
	_, ok := operatorTemplates[code]
	return ok || i18n.English().Template(code) != ""
}

// viewProblem puts a problem of d into words.
func viewProblem(st state.State, d *state.Domain, p health.Problem, l *i18n.Language) api.DomainProblem {
	name := d.Name
	if i, ok := p.Subject.FromIndex(); ok {
		name = d.FromNames[i]
	}
	values := domainValues(d, name)
	recordName := p.Args.Values()["record"] // set for the offered DMARC record
	for _, r := range st.CheckedRecords(d) {
		if r.Subject == p.Subject && p.Code != codeNotInDNS {
			recordName = r.Owner.Host()
			values["type"] = r.Type
			values["name"] = r.Owner.RelativeHost(d.CustomerZoneApex())
			values["value"] = strings.TrimSuffix(r.Value, ".")
			values["host"] = recordName
		}
	}
	code := i18n.ProblemCode(p.Code)
	isFixedDelegation := d.Mode == zone.ModeDelegated && d.VerifiedAt != 0 && p.Subject.IsKeyOrNSRecord()
	isFixed := isFixedDelegation || st.IsFixedHost(d, p.Subject)
	if variant := "fixed-" + p.Code; isFixed && isProblemCode(variant) {
		p.Code = variant // which offers neither another name nor another mode
	}
	if namesOffer(p) && mustRestorePolicy(d) {
		if !asksForPolicy(p) {
			code, recordName = api.ProblemDMARCMissing, ""
		}
		p.Code = "dmarc-lost"
	}
	out := describeProblem(p, values, l)
	out.Code, out.Record = code, recordName
	// The answer to an application that asks before a message names only one record. The note goes
	// first, so that the value stays last.
	_, fix := recordStatus(p)
	if fix == api.FixAdd && p.Subject.IsKeyOrNSRecord() && p.Severity == health.Blocking && st.NeedsTwoKeyRecords(d) {
		out.Remedy = l.Text("two-key-records") + " " + out.Remedy
	}
	return out
}

// domainValues returns the values of the placeholders for a problem of d that concerns name.
func domainValues(d *state.Domain, name dnsdata.Name) map[string]string {
	listed := slices.DeleteFunc(hostNames(d.FromNames), func(host string) bool { return host == name.Host() })
	if len(listed) == 0 {
		listed = []string{d.Name.Host()}
	}
	return map[string]string{
		"id":         d.ID.String(),
		"domain":     d.Name.Host(),
		"tenant":     d.Tenant,
		"pool":       d.Pool,
		"zone":       d.CustomerZoneApex().Host(),
		"name":       name.Host(),
		"listed":     strings.Join(listed, `","`),
		"listed_csv": strings.Join(listed, ","),

		// The state drops a check's arguments if they are too large.
		"wrong": "…", "others": "…", "provider": "…", "count": "…", "value": "…",
	}
}

// describeProblem converts p to its API form. It adds p's arguments to values, which holds the
// defaults for the placeholders.
func describeProblem(p health.Problem, values map[string]string, l *i18n.Language) api.DomainProblem {
	maps.Copy(values, p.Args.Values())
	out := api.DomainProblem{
		Code:        i18n.ProblemCode(p.Code),
		Severity:    api.Severity(p.Severity.String()),
		Responsible: api.ResponsibleParty(p.Responsible.String()),
		Until:       request.UnixTimeOrNil(p.Until),
	}
	message := i18n.Message{Code: p.Code, Values: values, Text: out.Code}
	switch template, ok := operatorTemplates[p.Code]; {
	case ok && (p.Responsible == health.Operator || i18n.English().Template(p.Code) == ""):
		out.Message = i18n.Expand(template.message, values)
		out.Remedy = i18n.Expand(template.remedy, values)
		out.Command = i18n.Expand(template.command, values)
	case p.Code == health.CodeRecordMissing:
		out.Message = l.Text("record-not-found")
		out.Remedy = l.Format(message)
	default:
		out.Message, out.Remedy = l.FormatProblemAndRemedy(message)
	}
	namesServers := p.Code == codeServersSilent || p.Code == codeServersDiffer
	if namesServers && p.Observed != "" {
		out.Message += " (" + p.Observed + ")"
	}
	return out
}

const (
	codeOtherZone     = "record-at-wrong-provider" // the record's name is delegated to another provider
	codeNotInDNS      = "domain-not-in-dns"        // each record has it, but the API lists it once
	codeServersSilent = "nameservers-unreachable"
	codeServersDiffer = "record-not-on-all-nameservers"
)

// recordStatus returns the status and the fix of a record that has the problem p.
func recordStatus(p health.Problem) (api.RecordStatus, api.RecordFix) {
	switch p.Code {
	case health.CodeNameTaken, health.CodeOldAnswerCached:
		return api.RecordFound, ""
	case health.CodeNotCheckedYet, health.CodeCheckDelayed, health.CodeOutboundDNSBlocked,
		codeServersSilent, codeNotInDNS:
		return api.RecordUnknown, ""
	case health.CodeRecordMissing, "record-answered-by-wildcard":
		return api.RecordMissing, api.FixAdd
	case codeServersDiffer:
		return api.RecordMissing, api.FixWait
	case codeOtherZone:
		return api.RecordMissing, api.FixOther
	case "name-has-zone-twice", "name-without-underscore", "name-too-short", "name-with-www", "name-and-value-swapped":
		return api.RecordMissing, api.FixName
	case "value-without-trailing-dot", "value-unresolvable", "value-of-another-record", "value-outdated",
		"value-of-another-account", "value-wrong", "value-cname-loop", "ns-wrong-value",
		"key-has-extra-characters", "key-malformed", "key-truncated":
		return api.RecordIncorrect, api.FixValue
	case "wrong-type-txt", "wrong-type-cname", health.CodeKeyCopied, health.CodeStolenKeyPublished:
		return api.RecordIncorrect, api.FixType
	}
	return api.RecordIncorrect, api.FixOther
}
