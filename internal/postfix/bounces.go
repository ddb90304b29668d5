package postfix

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"strings"
)

// A bounce goes to an address such as mailer-b+4711@bounce.shop.example, whose domain differs for
// each customer. So Postfix recognizes it by its local part, with a table of one regular expression.
// That table is used in three places:
//
//   - The restrictions of port 25 pass such a recipient to the class bounceClass, which accepts it.
//   - transport_maps sends it to bounceService, which stores it. That includes the bounces that
//     Postfix writes itself, which pass no restriction.
//   - relay_recipient_maps lists it, in case its domain is below one of relay_domains.
const (
	bounceClass           = "take_bounce"
	bounceService service = "store-bounce/unix"

	// BounceDir is the maildir in which Postfix stores bounces.
	BounceDir = "/var/mail/bounces"
)

// bounceNamePattern matches a valid local part for bounce addresses, such as mailer-b. Postfix will
// store all mail to that local part, in any domain, so a common word such as "bounces" would catch
// mail for other people. The pattern therefore demands a hyphen.
var bounceNamePattern = regexp.MustCompile(`^[a-z0-9]+(-[a-z0-9]+)+$`)

// maxUserNameLength is the length of the longest user name that the command useradd accepts.
const maxUserNameLength = 32

// receiveBounces plans the changes that make Postfix store bounces in a mailbox. It only adds items
// to Postfix's lists, and uses a delivery service of its own, so the operator's transports and
// virtual mailboxes keep working.
func (p *planner) receiveBounces() error {
	name := p.opts.Bounces
	if !bounceNamePattern.MatchString(name) || len(name) > maxUserNameLength {
		return fmt.Errorf("--bounces: %q is not a short name with a hyphen, such as mailer-b. "+
			"Postfix will keep all mail to it, in any domain, so begin it with your brand", name)
	}
	if err := p.checkPort25TakesBounces(); err != nil {
		return fmt.Errorf("--bounces: %w", err)
	}
	const accept = "Accept bounces for any domain, keep one copy of each, and never pass them on."
	table := p.bounceTable()
	if table == "" {
		table = p.addBounceMailbox(name)
		// A stranger could fill the disk with one message to a thousand bounce addresses. REDIRECT
		// replaces them all by one. It would also divert a tenant's other recipients, so logins are refused.
		p.set(bounceClass, "permit_mynetworks, check_sasl_access static:REJECT, "+
			"check_recipient_access static:{REDIRECT "+name+"@localhost}, permit", accept)
	} else if !strings.Contains(p.Expanded[bounceClass], " "+name+"@") {
		return fmt.Errorf("--bounces: Postfix already receives bounces under another name, which %s in "+
			"main.cf has", bounceClass)
	}

	p.prepend("smtpd_restriction_classes", []string{bounceClass}, accept)
	for _, s := range p.smtpServices() {
		// The port on which amavis hands mail back has its own classes, but inherits the restrictions
		// that lead to ours. It gets its own definition too, because it would not start without one,
		// and main.cf changes last.
		if classes := s.setting("smtpd_restriction_classes"); !listHas(p.effective(s, path.Base(classes)), bounceClass) {
			const reason = "Let a service with its own classes pass bounces on from your filter."
			p.prepend(classes, []string{bounceClass}, reason)
			p.set(s.setting(bounceClass), "permit_mynetworks,reject", reason)
		}
	}
	check := []string{"check_recipient_access", table}
	for _, s := range p.port25Services() {
		p.prepend(p.source(s, "smtpd_relay_restrictions"), check, accept)
		if p.effective(s, "smtpd_recipient_restrictions") != "" {
			p.prepend(p.source(s, "smtpd_recipient_restrictions"), check, accept)
		}
		if p.effective(s, "relay_recipient_maps") != "" {
			p.prepend(p.source(s, "relay_recipient_maps"), []string{table}, accept)
		}
		if keywords := p.source(s, "smtpd_discard_ehlo_keywords"); !listHas(strings.ToLower(p.Expanded[keywords]), "dsn") {
			p.prepend(keywords, []string{"dsn", "silent-discard"}, "Let nobody order a delivery receipt for a forged sender.")
		}
	}
	return nil
}

// checkPort25TakesBounces returns an error if a setting of the operator's keeps bounces out, or would
// make it unsafe to accept them.
func (p *planner) checkPort25TakesBounces() error {
	services := p.port25Services()
	if len(services) == 0 {
		return errors.New("master.cf has no service on port 25")
	}
	if interfaces := p.Expanded["inet_interfaces"]; interfaces == "loopback-only" || interfaces == "localhost" {
		return fmt.Errorf("inet_interfaces is %s, so no bounce can arrive", interfaces)
	}
	for _, s := range services {
		classes := s.setting("smtpd_restriction_classes")
		switch {
		case p.effective(s, "smtpd_proxy_filter") != "":
			// Postfix ignores REDIRECT before such a filter.
			return fmt.Errorf("with %s, one message could fill the disk with its copies. Let another Postfix receive bounces",
				p.source(s, "smtpd_proxy_filter"))
		case p.isWritten(classes) && !listHas(p.Expanded[classes], bounceClass):
			return fmt.Errorf("%s overrides main.cf. Move those classes to main.cf", classes)
		case p.callsSigner(s):
			return fmt.Errorf("%s gives the mail of port 25 to the signing milter, which would defer each bounce. "+
				"Take the milter out of that list, as --close does for main.cf", p.source(s, "smtpd_milters"))
		}
	}
	return nil
}

// bounceTransportPattern matches the item of transport_maps that stores bounces.
var bounceTransportPattern = regexp.MustCompile(`pipemap:\{\s*(regexp:[^\s,]*bounces),`)

// bounceTable returns the table that recognizes bounces, or "" if Postfix does not receive them.
func (p *planner) bounceTable() string {
	match := bounceTransportPattern.FindStringSubmatch(p.Expanded["transport_maps"])
	if match == nil || !p.isWritten(bounceClass) {
		return ""
	}
	return match[1]
}

// addBounceMailbox makes Postfix store all mail to name in [BounceDir], and returns the table that
// recognizes that mail.
func (p *planner) addBounceMailbox(name string) (table string) {
	const reason = "Store bounces in " + BounceDir + ", which belongs to a user of its own."
	p.announce("Postfix will keep all mail to %s@ and %[1]s+ID@, in any domain.", name)
	p.plan.BounceUser = name
	p.add(Change{AddUser, name, BounceDir, reason})
	pattern := "/^" + name + `(\+[a-z0-9.+=_-]+)?@[a-z0-9.-]+$/`
	table = "regexp:" + p.writeTable("authd-bounces", []string{pattern + " " + bounceClass}, reason)

	const s = bounceService
	p.addService(s, "n", "n", "virtual", reason)
	p.set(s.setting("virtual_mailbox_base"), path.Dir(BounceDir), reason)
	p.set(s.setting("virtual_mailbox_maps"), "static:"+path.Base(BounceDir)+"/", reason)
	p.set(s.setting("virtual_uid_maps"), "static:"+bounceUID, reason)
	p.set(s.setting("virtual_gid_maps"), "static:"+bounceGID, reason)
	// The limits in main.cf are meant for the operator's mailboxes, and could exclude this one.
	p.set(s.setting("virtual_minimum_uid"), "1", reason)
	p.set(s.setting("virtual_mailbox_limit"), "0", reason)
	p.prepend("transport_maps", []string{"pipemap:{" + table + ",static:" + path.Dir(string(s)) + ":}"}, reason)
	return table
}

// keepLoginsFromBounces makes the SMTP services on which tenants log in reject mail to bounce
// addresses. A tenant could otherwise fill the disk, because Postfix stores a copy of a message for
// each such recipient.
//
// The restrictions in main.cf already refuse that mail, but a service with its own restrictions
// skips them. The operator may enable such a service at any time, so every plan includes this step.
func (p *planner) keepLoginsFromBounces() error {
	table := p.bounceTable()
	if table == "" {
		return nil
	}
	for _, s := range p.smtpServices() {
		reachesClass := listHas(p.effective(s, "smtpd_relay_restrictions"), "check_recipient_access", table)
		if p.takesLogins(s) && !s.isPort25() && !reachesClass {
			p.prepend(s.setting("smtpd_relay_restrictions"),
				[]string{"check_recipient_access", "pipemap:{" + table + ",static:REJECT}"},
				"Let no login fill the mailbox for bounces.")
		}
	}
	return nil
}
