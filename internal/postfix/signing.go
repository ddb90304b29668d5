package postfix

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
)

// These constants describe the signing port: the SMTP service of Postfix to which applications
// submit the mail that is to be signed.
const (
	signingPort            = "10587"
	signingService service = signingPort + "/inet"
)

// privateNetworks are the clients to which the signing port offers no STARTTLS.
//
// Most mail libraries start TLS whenever it is offered, and then refuse Debian's self-signed
// certificate. A real certificate would not help these clients, because it does not name the private
// address to which they connect.
var privateNetworks = []string{
	"127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "::1", "fc00::/7",
}

// connectSigner plans the changes that pass outgoing mail to the signing milter. It adds a port on
// which applications submit mail, unless there is one. On each service that needs the milter, it
// corrects the settings that would let mail bypass it.
func (p *planner) connectSigner() error {
	for _, m := range p.opts.Signer {
		if err := m.validate(); err != nil {
			return err
		}
	}
	if p.opts.Logins && !p.opts.IsAgent {
		return errors.New("--logins needs the agent. Another milter checks no login, so tenants could send as each other")
	}
	var services []service
	for _, s := range p.smtpServices() {
		if !p.needsSigner(s) {
			continue
		}
		services = append(services, s)
		if !p.callsSigner(s) {
			p.announce("The service %s will refuse the mail of each login that is neither a tenant's ID nor "+
				"in trusted_logins.", s)
		}
	}
	// An operator who has given the signer to another service without logins has chosen that port.
	isForApplications := func(s service) bool { return s == signingService || !p.takesLogins(s) }
	if !slices.ContainsFunc(services, isForApplications) {
		if err := p.addSigningPort(); err != nil {
			return err
		}
		services = slices.Insert(services, 0, signingService)
	}
	for _, s := range services {
		if err := p.enforceSigner(s); err != nil {
			return err
		}
	}
	if !strings.EqualFold(p.Expanded["disable_mime_output_conversion"], "yes") {
		p.set("disable_mime_output_conversion", "yes", "Never re-encode a message, which would break its signature.")
	}
	return nil
}

// needsSigner reports whether all mail of the service s must pass the signing milter.
//
// That includes a service for logins which only inherits the milter from main.cf. The plan gives
// that service the milter as an option of its own. Otherwise tenants could send as each other once
// main.cf no longer names the milter.
func (p *planner) needsSigner(s service) bool {
	switch {
	case p.ownsSigner(s):
		return true
	case s == signingService:
		return p.callsSigner(s)
	case s.isPort25(), !p.takesLogins(s):
		return false
	}
	return p.opts.Logins || p.callsSigner(s)
}

func (p *planner) isSigner(e milterEntry) bool {
	return slices.ContainsFunc(p.opts.Signer, e.address.isSame)
}

// hasSigner reports whether a list of milters names the milter that signs.
func (p *planner) hasSigner(list string) bool {
	return slices.ContainsFunc(parseMilters(list), p.isSigner)
}

// callsSigner reports whether the service s calls the signing milter, either by its own option or
// because it inherits the list in main.cf.
func (p *planner) callsSigner(s service) bool { return p.hasSigner(p.effective(s, "smtpd_milters")) }

// ownsSigner reports whether the service s names the signing milter in its own option in master.cf,
// and so would still call that milter if main.cf no longer named it.
func (p *planner) ownsSigner(s service) bool {
	option := s.setting("smtpd_milters")
	followsMainCf := !p.isWritten(option) || strings.Contains(p.Written[option], "non_smtpd_milters")
	return !followsMainCf && p.callsSigner(s)
}

// addSigningPort plans to add the SMTP service on which applications submit mail to be signed.
// [planner.enforceSigner] adds its milters afterward. The service's other options are written only
// when it is created, so later plans leave the operator's changes to them alone.
func (p *planner) addSigningPort() error {
	for name := range p.Expanded {
		s, isCommand := strings.CutSuffix(name, "/command")
		if _, port := service(s).hostAndPort(); isCommand && port == signingPort {
			return fmt.Errorf("master.cf already has a service on port %s, which does not call the milter %s. "+
				"Add that address to the option smtpd_milters of the service to which applications should submit mail",
				signingPort, p.opts.Signer[0])
		}
	}
	for _, host := range splitList(p.Expanded["inet_interfaces"]) {
		switch host {
		case "all":
			host = ""
		case "loopback-only":
			host = "localhost"
		}
		p.plan.NewListeners = append(p.plan.NewListeners, net.JoinHostPort(strings.Trim(host, "[]"), signingPort))
	}

	// The port gets a copy of the milters in main.cf, whose sockets may have paths within port 25's chroot.
	chroot := "n"
	if others := p.port25Services(); len(others) > 0 {
		chroot = p.Expanded[others[0].setting("chroot")]
	}
	const s = signingService
	const addPort = "Add port " + signingPort + " for your applications, and admit only the clients in mynetworks."
	p.addService(s, "-", chroot, "smtpd", addPort)
	p.set(s.setting("smtpd_client_restrictions"), "permit_mynetworks,reject", addPort)

	const skipFilter = "Skip any content filter of main.cf there, because it may change a message after it is signed."
	if filter := p.Expanded["content_filter"]; filter != "" {
		p.announce("The content filter %s will not see the mail of port %s.", filter, signingPort)
	}
	p.set(s.setting("content_filter"), "", skipFilter)
	p.set(s.setting("receive_override_options"), "", skipFilter)

	const hideTLS = "Offer no STARTTLS to private addresses, because mail libraries would refuse the certificate."
	var lines []string
	for _, network := range privateNetworks {
		lines = append(lines, network+" starttls,silent-discard")
	}
	table := "cidr:" + p.writeTable("authd-no-starttls", lines, hideTLS)
	p.prepend(s.setting("smtpd_discard_ehlo_keyword_address_maps"), []string{table}, hideTLS)
	if p.Expanded["smtpd_tls_security_level"] == "encrypt" {
		p.announce("Port %s will take mail without TLS, although main.cf demands it.", signingPort)
		p.set(s.setting("smtpd_tls_security_level"), "may", hideTLS)
	}
	return nil
}

// enforceSigner makes the service s pass each message to the signing milter, and defer mail while
// that milter is down.
//
// It leaves content_filter alone. That filter gets a message after the milter, so it cannot hide
// mail from the milter, and it may be the virus scanner for the tenants' mail.
func (p *planner) enforceSigner(s service) error {
	if filter := s.setting("smtpd_proxy_filter"); p.Expanded[filter] != "" && !p.callsSigner(s) {
		return fmt.Errorf("%s would hide mail from the milter, because Postfix cannot use both. "+
			"Make that filter a content_filter, or remove it", filter)
	}
	isNew := !p.ownsSigner(s)
	if isNew || !p.defersWithoutSigner(s) {
		if err := p.writeMilters(s); err != nil {
			return err
		}
	}

	const reason = "Turn off what would hide mail from the signing milter."
	for _, parameter := range []string{"smtpd_milter_maps", "smtpd_proxy_filter"} {
		value := p.effective(s, parameter)
		if value != "" {
			p.announce("The mail of %s will no longer pass %s = %s.", s, parameter, value)
		}
		// An empty option also protects the service from later changes to main.cf.
		if value != "" || isNew {
			p.set(s.setting(parameter), "", reason)
		}
	}
	options := splitList(p.effective(s, "receive_override_options"))
	if slices.ContainsFunc(options, isNoMilters) {
		p.set(s.setting("receive_override_options"), joinList(slices.DeleteFunc(options, isNoMilters)), reason)
	}
	return nil
}

// isNoMilters reports whether an item of receive_override_options turns all milters off.
func isNoMilters(option string) bool { return strings.EqualFold(option, "no_milters") }

// defersWithoutSigner reports whether the service s defers mail while the signing milter is down.
// The service must be one that calls that milter.
func (p *planner) defersWithoutSigner(s service) bool {
	milters := parseMilters(p.effective(s, "smtpd_milters"))
	signer := milters[slices.IndexFunc(milters, p.isSigner)]
	action := strings.ToLower(cmp.Or(signer.defaultAction(), p.effective(s, "milter_default_action")))
	return action == "tempfail" || action == "shutdown"
}

// writeMilters gives the service s its own option smtpd_milters. The option lists the milters that
// s calls so far, followed by the signing milter if that is not among them. The signing milter's
// entry tells Postfix to defer mail while it is down. What Postfix does while another milter is
// down stays as it was.
func (p *planner) writeMilters(s service) error {
	source := p.source(s, "smtpd_milters")
	expanded := parseMilters(p.Expanded[source])
	// The operator's text keeps each $name. But if the signer hides behind one, only the expanded list
	// has its entry. And main.cf's text may name the very parameter that the service now overrides.
	milters := expanded
	isHidden := p.callsSigner(s) && !p.hasSigner(p.Written[source])
	if source != "smtpd_milters" && !isHidden && !strings.Contains(p.Written[source], "non_smtpd_milters") {
		milters = parseMilters(p.Written[source])
	}
	var added []milterEntry
	if !p.callsSigner(s) {
		address, err := p.signerAddress(s)
		if err != nil {
			return err
		}
		added = []milterEntry{{address: address}}
	}
	format := func(milters []milterEntry) string {
		milters = slices.Concat(milters, added)
		for i, e := range milters {
			if p.isSigner(e) {
				milters[i] = e.deferring()
			}
		}
		return formatMilters(milters)
	}
	option := s.setting("smtpd_milters")
	delete(p.Written, option) // the text must change even if its expansion does not
	p.set(option, format(milters), "Call the signing milter after your other milters, and defer mail while it is down.")
	p.Expanded[option] = format(expanded)
	return nil
}

// signerAddress returns an address at which the service s can reach the signing milter, even if s
// runs in a chroot.
func (p *planner) signerAddress(s service) (Milter, error) {
	queue := p.Expanded["queue_directory"]
	for _, m := range p.opts.Signer {
		network, address := m.Split()
		if relative, ok := strings.CutPrefix(address, queue+"/"); ok {
			return Milter("unix:" + relative), nil // this works with and without a chroot
		}
		isOutsideChroot := network == "unix" && strings.HasPrefix(address, "/") && p.Expanded[s.setting("chroot")] == "y"
		if !isOutsideChroot {
			return m, nil
		}
	}
	return "", fmt.Errorf("%s is y, so that service cannot reach the socket %s. Give the milter a TCP address, "+
		"or a socket below %s", s.setting("chroot"), p.opts.Signer[0], queue)
}
