package postfix

import (
	"net/netip"
	"slices"
	"strings"
)

// Settings holds Postfix's configuration under the names that postconf uses. A parameter of main.cf
// has its plain name, such as "mynetworks". A service's option or field begins with the service, as
// in "smtp/inet/mynetworks" and "smtp/inet/command".
type Settings struct {
	// Written has the parameters and options that stand in the two files, as they stand there.
	Written map[string]string
	// Expanded has the same names, with each $name in a value replaced. It also has the defaults of
	// all other parameters, and the fields of the services.
	Expanded map[string]string
}

// A service is an entry of master.cf, identified by its name and type, as in "submission/inet".
type service string

// setting returns the name under which [Settings] has one of the service's options or fields.
func (s service) setting(name string) string { return string(s) + "/" + name }

// hostAndPort splits the name of a service of type inet, such as "127.0.0.1:10025/inet". The host
// is empty if the name has none. Both results are empty for the other types.
func (s service) hostAndPort() (host, port string) {
	name, isInet := strings.CutSuffix(string(s), "/inet")
	if !isInet {
		return "", ""
	}
	i := strings.LastIndex(name, ":")
	return strings.Trim(name[:max(i, 0)], "[]"), name[i+1:]
}

// isPort25 reports whether the service receives mail from the Internet. Behind postscreen, that is
// a service of type pass.
func (s service) isPort25() bool {
	_, port := s.hostAndPort()
	return port == "25" || port == "smtp" || strings.HasSuffix(string(s), "/pass")
}

// isLoopback reports whether only this machine can connect to the service.
func (s service) isLoopback() bool {
	host, _ := s.hostAndPort()
	ip, _ := netip.ParseAddr(host) // the zero address is no loopback address
	return host == "localhost" || ip.IsLoopback()
}

// isWritten reports whether main.cf or master.cf has the named setting.
func (c Settings) isWritten(name string) bool {
	_, ok := c.Written[name]
	return ok
}

// text returns a setting as the operator wrote it, or else its default.
func (c Settings) text(name string) string {
	if c.isWritten(name) {
		return c.Written[name]
	}
	return c.Expanded[name]
}

// source returns the name of the setting from which s gets a parameter: its own option if it has
// one, and otherwise the parameter of main.cf.
func (c Settings) source(s service, parameter string) string {
	if option := s.setting(parameter); c.isWritten(option) {
		return option
	}
	return parameter
}

// effective returns the value that a parameter has for s.
func (c Settings) effective(s service, parameter string) string {
	return c.Expanded[c.source(s, parameter)]
}

// isEnabled reports whether a boolean parameter is true for s.
func (c Settings) isEnabled(s service, parameter string) bool {
	return strings.EqualFold(c.effective(s, parameter), "yes")
}

// services returns the services that run the given program, such as "smtpd", sorted by name.
func (c Settings) services(program string) (services []service) {
	for name, command := range c.Expanded {
		s, isCommand := strings.CutSuffix(name, "/command")
		if first, _, _ := strings.Cut(command, " "); isCommand && first == program {
			services = append(services, service(s))
		}
	}
	slices.Sort(services)
	return services
}

// smtpServices returns the services that receive mail by SMTP.
func (c Settings) smtpServices() []service { return c.services("smtpd") }

// port25Services returns the SMTP services that receive mail from the Internet.
func (c Settings) port25Services() []service {
	return slices.DeleteFunc(c.smtpServices(), func(s service) bool { return !s.isPort25() })
}

// takesLogins reports whether s is meant for clients that log in.
//
// It is not enough that logins are enabled. Many operators enable them in main.cf, and so also on
// the port on which a filter such as amavis hands incoming mail back. If the plan put the signing
// milter on that port, the milter would get strangers' mail. Such a port differs from a real
// service for logins in that it admits only mynetworks, or listens only on a loopback address.
func (c Settings) takesLogins(s service) bool {
	const parameter = "smtpd_sasl_auth_enable"
	if !c.isEnabled(s, parameter) || c.admitsOnlyMynetworks(s) {
		return false
	}
	return c.isWritten(s.setting(parameter)) || !s.isLoopback()
}

// admitsOnlyMynetworks reports whether s rejects each client outside mynetworks, even after a login.
func (c Settings) admitsOnlyMynetworks(s service) bool {
	lists := []string{"smtpd_client_restrictions", "smtpd_relay_restrictions", "smtpd_recipient_restrictions"}
	return slices.ContainsFunc(lists, func(parameter string) bool {
		return slices.Equal(splitList(c.effective(s, parameter)), []string{"permit_mynetworks", "reject"})
	})
}
