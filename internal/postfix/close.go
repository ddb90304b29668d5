package postfix

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// closeOtherWays closes the two ways on which outgoing mail can bypass the signing port: it makes
// port 25 only receive, and limits who may use the command sendmail. It also takes the signing
// milter out of main.cf. That last change needs the other two, or mail that the milter signed so
// far would leave unsigned on both ways.
func (p *planner) closeOtherWays() error {
	networks, users, err := parseKept(p.opts.Keep)
	if err != nil {
		return err
	}
	p.plan.KeptUsers = users
	for _, s := range p.smtpServices() {
		skipsMilters := slices.ContainsFunc(splitList(p.effective(s, "receive_override_options")), isNoMilters)
		switch {
		case p.ownsSigner(s):
		case s.isPort25():
			p.closePort25(s, networks)
		case p.callsSigner(s) && !skipsMilters:
			// Applications may use this service, or a filter that hands strangers' mail back.
			option := s.setting("smtpd_milters")
			milters := parseMilters(p.effective(s, "smtpd_milters"))
			return fmt.Errorf("the service %s inherits the signing milter from smtpd_milters in main.cf, and would lose it.\n"+
				"If only your applications use that service, run: postconf -P %s\n"+
				"If a filter hands mail back there, run: postconf -P %s",
				s, Quote(option+"="+formatMilters(milters)), Quote(option+"="+p.withoutSigner(milters)))
		}
	}
	p.limitSendmail(slices.Concat([]string{"root"}, p.filterUsers(), users))
	p.removeSigner("smtpd_milters")
	if p.Written["non_smtpd_milters"] == "$smtpd_milters" { // the usual value, which can stay
		p.Expanded["non_smtpd_milters"] = p.Expanded["smtpd_milters"]
	}
	p.removeSigner("non_smtpd_milters")
	return nil
}

// removeSigner takes the signing milter out of the given parameter of main.cf, which is a list of
// milters.
func (p *planner) removeSigner(parameter string) {
	if milters := p.Expanded[parameter]; p.hasSigner(milters) {
		p.announce("The milter %s will no longer see the mail that %s in main.cf gives it.", p.opts.Signer[0], parameter)
		p.set(parameter, p.withoutSigner(parseMilters(milters)),
			"Keep the signing milter away from incoming mail, bounces and the mail of cron.")
	}
}

// withoutSigner returns milters without the signing milter, formatted as one of Postfix's lists.
func (p *planner) withoutSigner(milters []milterEntry) string {
	return formatMilters(slices.DeleteFunc(slices.Clone(milters), p.isSigner))
}

// closePort25 turns off logins on s, a service on port 25, and lets it relay outgoing mail only for
// the given networks. If s already has its own option mynetworks, the networks in that option may
// go on relaying too.
func (p *planner) closePort25(s service, networks []string) {
	const reason = "Let port 25 only receive, because nothing signs there."
	option := s.setting("mynetworks")
	if !p.isWritten(option) {
		p.announce("Port 25 will refuse outgoing mail from mynetworks (%s), except from the addresses in --keep.",
			p.Expanded["mynetworks"])
		p.set(option, joinList(networks), reason)
	}
	for _, network := range networks {
		p.prepend(option, []string{network}, reason)
	}
	if p.isEnabled(s, "smtpd_sasl_auth_enable") {
		p.announce("Clients will no longer be able to log in on port 25.")
	}
	p.set(s.setting("smtpd_sasl_auth_enable"), "no", reason)
}

// limitSendmail lets only the given users call sendmail, besides those that the operator has listed.
func (p *planner) limitSendmail(users []string) {
	const parameter = "authorized_submit_users"
	const reason = "Let only these users call sendmail, because their mail leaves unsigned."
	if strings.Contains(p.Expanded[parameter], "static:") { // the default is static:anyone
		users = slices.Compact(slices.Sorted(slices.Values(users)))
		p.announce("The command sendmail will refuse the mail of all users but %s, also that of their cron jobs.",
			strings.Join(users, ", "))
		p.set(parameter, joinList(users), reason)
	}
	for _, user := range users {
		p.prepend(parameter, []string{user}, reason)
	}
}

// pipeUserPattern matches the argument that names the user of a service of the program pipe.
var pipeUserPattern = regexp.MustCompile(`\suser=([^\s:]+)`)

// filterUsers returns the Unix users that run the content filters to which Postfix pipes mail. Such
// a filter hands each message back with the command sendmail, so incoming mail would stop if its
// user could no longer call that command. Debian's master.cf also has pipe services that nothing
// uses, and filterUsers omits their users.
func (p *planner) filterUsers() (users []string) {
	var filters []service
	for name, value := range p.Expanded {
		if name == "content_filter" || strings.HasSuffix(name, "/content_filter") {
			transport, _, _ := strings.Cut(value, ":")
			filters = append(filters, service(transport+"/unix"))
		}
	}
	for _, s := range p.services("pipe") {
		command := p.Expanded[s.setting("command")]
		// A table can also select a filter, with the action FILTER. The settings do not show that.
		isFilter := slices.Contains(filters, s) || strings.Contains(command, "sendmail")
		if user := pipeUserPattern.FindStringSubmatch(command); user != nil && isFilter {
			users = append(users, user[1])
		}
	}
	return users
}

var userNamePattern = regexp.MustCompile(`^[A-Za-z_][\w.-]*$`)

// parseKept divides the items of --keep, whose mail may still leave unsigned, into networks and
// names of Unix users. It returns the networks in the syntax of Postfix's mynetworks.
func parseKept(kept []string) (networks, users []string, err error) {
	for _, item := range kept {
		item = strings.TrimSpace(item)
		if userNamePattern.MatchString(item) {
			users = append(users, item)
			continue
		}
		text := strings.NewReplacer("[", "", "]", "").Replace(item) // mynetworks has IPv6 addresses in brackets
		prefix, err := netip.ParsePrefix(text)
		if ip, ipErr := netip.ParseAddr(text); ipErr == nil {
			prefix, err = ip.Prefix(ip.BitLen())
		}
		switch {
		case err != nil:
			return nil, nil, fmt.Errorf("--keep: %q is neither a user's name nor a network such as 192.0.2.0/24", item)
		case prefix.Bits() == 0:
			return nil, nil, fmt.Errorf("--keep: %s would let everyone relay through port 25", item)
		case prefix != prefix.Masked():
			return nil, nil, fmt.Errorf("--keep: %s is ambiguous. Write %s for the network, or %s for the one address",
				item, prefix.Masked(), prefix.Addr())
		}
		network := prefix.Addr().String()
		if prefix.Addr().Is6() {
			network = "[" + network + "]"
		}
		if !prefix.IsSingleIP() {
			network += fmt.Sprint("/", prefix.Bits())
		}
		networks = append(networks, network)
	}
	return networks, users, nil
}
