package agent

import (
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	"authd/internal/agent/signer"
)

const postconfTimeout = 30 * time.Second

// postfixSettings holds the values that postconf prints, by name. The fields and options of a service
// in master.cf begin with its name, as in "smtp/inet/mynetworks".
type postfixSettings map[string]string

// readPostfixSettings returns the settings of this machine's Postfix, or nil if there is none.
func readPostfixSettings(ctx context.Context) (postfixSettings, error) {
	postconf, err := exec.LookPath("postconf")
	if err != nil {
		postconf, err = exec.LookPath("/usr/sbin/postconf") // often not in the PATH of cron and su
	}
	if err != nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, postconfTimeout)
	defer cancel()
	settings := postfixSettings{}
	for _, flags := range []string{"-x", "-Px", "-F"} { // parameters, and the options and fields of services
		out, err := exec.CommandContext(ctx, postconf, flags).Output()
		if err != nil {
			return nil, fmt.Errorf("%s %s: %w", postconf, flags, err)
		}
		for line := range strings.Lines(string(out)) {
			name, value, _ := strings.Cut(line, " =")
			settings[name] = strings.TrimSpace(value)
		}
	}
	return settings, nil
}

// smtpServices returns the names of the services that receive mail by SMTP, in order.
func (p postfixSettings) smtpServices() (services []string) {
	for name, value := range p {
		program, _, _ := strings.Cut(value, " ")
		if service, ok := strings.CutSuffix(name, "/command"); ok && program == "smtpd" {
			services = append(services, service)
		}
	}
	slices.Sort(services)
	return services
}

// A postfixMilter is the milter that Postfix should call.
type postfixMilter signer.Settings

// checkPostfix returns warnings if this machine's Postfix calls the milter for mail that may be
// incoming, or lets an application's mail leave without it. An operator who has set a service's
// milters or networks, or has listed the users of sendmail, has decided who may do that.
func (c *postfixMilter) checkPostfix(ctx context.Context) (warnings []string) {
	if len(c.Listen) == 0 {
		return nil
	}
	p, err := readPostfixSettings(ctx)
	if err != nil {
		return []string{"cannot tell how Postfix is set up: " + err.Error()}
	}
	warn := func(text string) { warnings = append(warnings, text+". Follow docs/how-to/mail-servers.md#postfix") }
	callsAgent := func(service string) bool { return c.isNamedIn(p[service+"/smtpd_milters"]) }
	// A table or another instance may name a milter that postconf does not show.
	mayHideMilter := p["smtpd_milter_maps"] != "" || p["multi_instance_directories"] != ""
	switch {
	case c.isNamedIn(p["smtpd_milters"]), c.isNamedIn(p["non_smtpd_milters"]):
		warn("Postfix's main.cf names the agent, so the agent defers incoming mail, bounces and the mail of cron")
	case slices.ContainsFunc(p.smtpServices(), callsAgent):
		for _, service := range p.smtpServices() {
			if senders := p.uncheckedSenders(service); senders != "" {
				warn(fmt.Sprintf("Postfix's service %s does not call the agent, so %s can send unsigned mail there",
					service, senders))
			}
		}
		if strings.Contains(p["authorized_submit_users"], "static:") { // the default is static:anyone
			warn("every user can send unsigned mail with the command sendmail")
		}
	case p != nil && !mayHideMilter:
		warn("Postfix never calls the agent, so the agent signs none of its mail")
	}
	return warnings
}

// uncheckedSenders describes who can relay through a service that the operator seems to have
// overlooked. It returns "" if the service has its own milters, or relays only for its own networks.
func (p postfixSettings) uncheckedSenders(service string) string {
	_, hasMilters := p[service+"/smtpd_milters"]
	_, hasNetworks := p[service+"/mynetworks"]
	takesLogins := cmp.Or(p[service+"/smtpd_sasl_auth_enable"], p["smtpd_sasl_auth_enable"])
	switch {
	case hasMilters:
		return ""
	case strings.EqualFold(takesLogins, "yes"):
		return "clients that log in"
	case !hasNetworks:
		return "the clients in mynetworks"
	}
	return ""
}

// milterAddressPattern matches a milter in one of Postfix's lists. It is written as inet:HOST:PORT or
// unix:PATH, and may stand in braces with its options.
var milterAddressPattern = regexp.MustCompile(`\b(inet|unix|local):[^\s,{}]+`)

// isNamedIn reports whether a list of milters has one of c's addresses. It compares only ports and
// file names, because Postfix may call the host localhost, and its paths may be relative to its queue.
func (c *postfixMilter) isNamedIn(milters string) bool {
	portOrFile := func(address string) string { return address[strings.LastIndexAny(address, ":/")+1:] }
	return slices.ContainsFunc(milterAddressPattern.FindAllString(milters, -1), func(named string) bool {
		return slices.ContainsFunc(c.Listen, func(own string) bool { return portOrFile(own) == portOrFile(named) })
	})
}
