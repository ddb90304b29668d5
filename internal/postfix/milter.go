package postfix

import (
	"fmt"
	"net"
	"path"
	"regexp"
	"slices"
	"strings"
)

// A Milter is the address of a milter as Postfix writes it: "inet:HOST:PORT", or "unix:PATH", for
// which "local:PATH" is a synonym. A relative path begins in Postfix's queue directory.
type Milter string

// milterPattern admits no character that has a meaning in Postfix's lists, or in a shell script.
var milterPattern = regexp.MustCompile(`^(inet:[\w.:\[\]-]+:\d+|(unix|local):[\w./@+-]+)$`)

// validate returns an error if the plan could not write m into Postfix's files.
func (m Milter) validate() error {
	if !milterPattern.MatchString(string(m)) {
		return fmt.Errorf("%q is not a milter's address, such as inet:127.0.0.1:11332 or unix:rspamd/milter.sock", m)
	}
	return nil
}

// Split returns the network and the address of m, as [net.Dial] takes them.
func (m Milter) Split() (network, address string) {
	kind, address, _ := strings.Cut(string(m), ":")
	if kind == "inet" {
		return "tcp", address
	}
	return "unix", address
}

// isSame reports whether m and other are two spellings of one milter's address.
func (m Milter) isSame(other Milter) bool {
	network, a := m.Split()
	otherNetwork, b := other.Split()
	if network != otherNetwork {
		return false
	}
	if network == "tcp" {
		return withLocalhost(a) == withLocalhost(b)
	}
	// A service in a chroot knows /var/spool/postfix/authd/milter.sock as /authd/milter.sock.
	a, b = path.Join("/", a), path.Join("/", b)
	return strings.HasSuffix(a, b) || strings.HasSuffix(b, a)
}

// withLocalhost returns a TCP address with "localhost" in place of the IP addresses of that name.
func withLocalhost(address string) string {
	host, port, _ := net.SplitHostPort(address) // the host of a malformed address is empty
	if host == "127.0.0.1" || host == "::1" {
		return "localhost:" + port
	}
	return address
}

// A milterEntry is an item of smtpd_milters. It is a bare address, or an address with attributes
// that override main.cf for this milter alone: "{inet:127.0.0.1:8891, default_action=tempfail}".
type milterEntry struct {
	address    Milter
	attributes []string // each as name=value
}

// parseMilters returns the entries of a list of milters. A $name counts as an address.
func parseMilters(list string) (entries []milterEntry) {
	for _, item := range splitList(list) {
		if inner, ok := strings.CutPrefix(item, "{"); ok {
			item = strings.TrimSuffix(inner, "}")
		}
		if words := splitList(joinList([]string{item})); len(words) > 0 {
			entries = append(entries, milterEntry{Milter(words[0]), words[1:]})
		}
	}
	return entries
}

// formatMilters is the inverse of [parseMilters].
func formatMilters(entries []milterEntry) string {
	var items []string
	for _, e := range entries {
		item := string(e.address)
		if len(e.attributes) > 0 {
			item = "{" + item + "," + joinList(e.attributes) + "}"
		}
		items = append(items, item)
	}
	return joinList(items)
}

// defaultAction returns what the entry tells Postfix to do with mail while its milter is down, or ""
// if it leaves that to milter_default_action.
func (e milterEntry) defaultAction() (action string) {
	for _, attribute := range e.attributes {
		if value, ok := cutDefaultAction(attribute); ok {
			action = value
		}
	}
	return action
}

// deferring returns a copy of e that makes Postfix defer mail while the milter is down.
func (e milterEntry) deferring() milterEntry {
	others := slices.DeleteFunc(slices.Clone(e.attributes), func(attribute string) bool {
		_, ok := cutDefaultAction(attribute)
		return ok
	})
	return milterEntry{e.address, append(others, "default_action=tempfail")}
}

// cutDefaultAction returns the value of an attribute if its name is default_action. An attribute
// may have braces of its own.
func cutDefaultAction(attribute string) (action string, ok bool) {
	return strings.CutPrefix(strings.Trim(attribute, "{}"), "default_action=")
}
