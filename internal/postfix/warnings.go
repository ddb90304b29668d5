package postfix

import (
	"fmt"
	"slices"
	"strings"
)

// warnOfOpenWays adds a warning for each way on which outgoing mail can still bypass the signing
// milter, such as port 25 or the command sendmail. If the operator has explicitly configured a way,
// as with a service's own mynetworks, that counts as a decision, and gets no warning. Each warning
// names a command that ends it.
func (p *planner) warnOfOpenWays() {
	remedy := fmt.Sprintf("Once your applications use port %s, run: %s --close", signingPort, p.opts.Command)
	if p.hasSigner(p.Expanded["smtpd_milters"]) || p.hasSigner(p.Expanded["non_smtpd_milters"]) {
		p.warn("Postfix's main.cf names the signing milter, which defers incoming mail, bounces and the "+
			"mail of cron. %s", remedy)
		return
	}
	for _, s := range p.smtpServices() {
		milters, networks := s.setting("smtpd_milters"), s.setting("mynetworks")
		switch {
		case p.isWritten(milters):
			// The service calls the signer, or the operator has decided that it should not.
		case p.isWritten(networks) && !p.takesLogins(s):
			// The operator has listed the clients whose mail may leave unsigned.
		case s.isPort25():
			p.warn("Postfix's service %s passes outgoing mail on unsigned. %s", s, remedy)
		case p.takesLogins(s):
			forTenants := "run: " + p.opts.Command + " --logins"
			if !p.opts.IsAgent {
				forTenants = "you need the agent's milter, which checks their logins"
			}
			p.warn("clients that log in to Postfix's service %s send unsigned mail, in any name. If they are tenants, %s. "+
				"If they are your staff, run: postconf -P %s", s, forTenants,
				Quote(milters+"="+formatMilters(parseMilters(p.Expanded["smtpd_milters"]))))
		default:
			p.warn("the clients in mynetworks can send unsigned mail through Postfix's service %s. List those that may, as in: "+
				"postconf -P %s && postfix reload", s, Quote(networks+"=127.0.0.1"))
		}
	}
	if !p.isWritten("authorized_submit_users") {
		p.warn("every user can send unsigned mail with the command sendmail. %s", remedy)
	}
}

// warnOfSTARTTLS warns if the operator has added the port for signed mail by hand, and that port
// offers STARTTLS to all clients. Most mail libraries then start TLS, and refuse the certificate.
// The plan does not turn STARTTLS off, because an application may depend on it by now.
func (p *planner) warnOfSTARTTLS() {
	const s = signingService
	level := s.setting("smtpd_tls_security_level")
	isDecided := p.isWritten(level) || p.isWritten(s.setting("smtpd_discard_ehlo_keyword_address_maps"))
	inherited := strings.ToLower(p.Expanded["smtpd_tls_security_level"])
	usesObsoleteSwitch := inherited == "" && p.isEnabled(s, "smtpd_use_tls")
	isOffered := inherited == "may" || usesObsoleteSwitch
	if p.ownsSigner(s) && isOffered && !isDecided {
		p.warn("port %s offers STARTTLS, and most mail libraries refuse its certificate. If no "+
			"application insists on TLS, run: "+
			"postconf -P %s=none && postfix reload. Otherwise, run that with may in place of none", signingPort, level)
	}
}

// A MilterCopy is a milter, other than the one that signs, that a service in master.cf calls
// although main.cf does not name it.
//
// A service cannot refer to the list of milters in main.cf and add to it, so the plan copies that
// list to the service. If the operator later retires one of those milters, and removes it only from
// main.cf, the service still calls it, and may defer all mail.
type MilterCopy struct {
	Address Milter
	Warning string // for the case that nothing listens at Address
}

// listExtraMilters fills [Plan.ExtraMilters].
func (p *planner) listExtraMilters() {
	inMainCf := parseMilters(p.Expanded["smtpd_milters"])
	for _, s := range p.smtpServices() {
		option := s.setting("smtpd_milters")
		milters := parseMilters(p.Expanded[option])
		for _, e := range milters {
			isThis := func(other milterEntry) bool { return other.address.isSame(e.address) }
			if p.isSigner(e) || slices.ContainsFunc(inMainCf, isThis) {
				continue
			}
			rest := formatMilters(slices.DeleteFunc(slices.Clone(milters), isThis))
			p.plan.ExtraMilters = append(p.plan.ExtraMilters, MilterCopy{
				Address: e.address,
				Warning: fmt.Sprintf("Postfix's service %s calls the milter %s, which is down, and is not in main.cf. "+
					"If you have retired it, run: postconf -P %s && postfix reload", s, e.address, Quote(option+"="+rest)),
			})
		}
	}
}
