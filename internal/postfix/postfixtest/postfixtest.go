// Package postfixtest generates Postfix settings for tests.
package postfixtest

import (
	"math/rand/v2"
	"strings"

	"authd/internal/postfix"
)

// A Site has the addresses that generated settings refer to.
type Site struct {
	Host    string // Postfix's own IP address
	Agent   string // as in smtpd_milters
	Scanner string // another milter, which belongs to the operator
}

// LoginPorts are the ports of the services that [Site.Random] may add for clients that log in. It
// always adds the first.
var LoginPorts = []string{"587", "2587"}

// FilterPort is the port of the service on which a generated filter hands mail back.
const FilterPort = "10025"

// Random returns changes that an operator might have made to Debian's Postfix. Most settings may stand
// in main.cf, on a service, or both. Each generated filter passes mail straight to [FilterPort].
func (site Site) Random(r *rand.Rand) (changes []postfix.Change) {
	set := func(name, value string) {
		kind := postfix.SetParameter
		if strings.Contains(name, "/") {
			kind = postfix.SetOption
		}
		changes = append(changes, postfix.Change{Kind: kind, Name: name, Value: value})
	}
	// maybe sets one of the values, in one of n cases.
	maybe := func(n int, name string, values ...string) {
		if r.IntN(n) == 0 {
			set(name, values[r.IntN(len(values))])
		}
	}
	addService := func(name, kind, rest string) (prefix string) {
		changes = append(changes, postfix.Change{
			Kind:  postfix.AddService,
			Name:  name + "/" + kind,
			Value: name + " " + kind + " " + rest,
		})
		return name + "/" + kind + "/"
	}
	filterAddress := site.Host + ":" + FilterPort
	both := site.Scanner + "," + site.Agent
	setInheritable := func(prefix string, rarity int) {
		maybe(2, prefix+"smtpd_milters", "", site.Scanner, site.Agent, both, "$my_milters",
			"{"+site.Scanner+",connect_timeout=5s}", "{"+site.Agent+",default_action=accept}")
		maybe(2, prefix+"milter_default_action", "accept", "accept", "tempfail", "quarantine")
		maybe(rarity, prefix+"smtpd_milter_maps", "static:DISABLE")
		maybe(rarity, prefix+"receive_override_options", "no_milters", "no_address_mappings,no_milters", "no_address_mappings")
		maybe(rarity, prefix+"content_filter", "smtp:["+site.Host+"]:"+FilterPort)
		maybe(2*rarity, prefix+"smtpd_proxy_filter", filterAddress)
	}

	maybe(1, "my_milters", site.Scanner, both, "{ "+site.Scanner+", default_action = tempfail }, "+site.Agent)
	setInheritable("", 3)
	maybe(3, "non_smtpd_milters", "$smtpd_milters", site.Scanner)
	maybe(2, "transport_maps", "inline:{ { own.example = discard:the operator's } }")
	maybe(3, "smtpd_recipient_restrictions", "permit_mynetworks, permit_sasl_authenticated, reject_unauth_destination")
	maybe(3, "relay_recipient_maps", "inline:{bob@own.example=OK}")
	maybe(4, "authorized_submit_users", "root, nobody", "!www-data, static:all")

	inheritsLogins := r.IntN(2) == 0
	if inheritsLogins {
		set("smtpd_sasl_auth_enable", "yes")
	}
	for _, port := range LoginPorts[:1+r.IntN(len(LoginPorts))] {
		prefix := addService(port, "inet", "n - y - - smtpd")
		if !inheritsLogins || r.IntN(2) == 0 {
			set(prefix+"smtpd_sasl_auth_enable", "yes")
		}
		setInheritable(prefix, 6)
		maybe(2, prefix+"smtpd_relay_restrictions", "permit_sasl_authenticated,reject")
	}

	// These are the options that amavis documents for its way back.
	prefix := addService(filterAddress, "inet", "n - y - - smtpd")
	set(prefix+"content_filter", "")
	set(prefix+"smtpd_proxy_filter", "")
	set(prefix+"smtpd_recipient_restrictions", "permit_mynetworks,reject")
	set(prefix+"mynetworks", "127.0.0.0/8")
	set(prefix+"receive_override_options", "no_unknown_recipient_checks,no_milters")
	maybe(2, prefix+"smtpd_restriction_classes", "")

	if r.IntN(4) == 0 {
		addService("smtp", "inet", "n - y - 1 postscreen")
		addService("smtpd", "pass", "- - y - - smtpd")
		set("postscreen_greet_wait", "1s")
		set("postscreen_cache_map", "")
	}
	return changes
}
