package agent

import (
	"net/netip"
	"slices"
	"strings"
)

// ExplainUnsigned says why the milter may not have signed a delivered message, as far as the values of
// its Received fields show. It returns "" if they show none of the platform's mail servers, which are
// those named in hosts, and those whose addresses isPlatform accepts.
func ExplainUnsigned(received, hosts []string, isPlatform func(netip.Addr) bool) string {
	for i, value := range received {
		words := strings.Fields(strings.ToLower(value))
		if by := slices.Index(words, "by"); by >= 0 && by+1 < len(words) && slices.Contains(hosts, words[by+1]) {
			return explainHop(words, received[i+1:], isPlatform)
		}
		if slices.ContainsFunc(hopClientAddresses(words), isPlatform) && i+1 < len(received) {
			return explainHop(strings.Fields(strings.ToLower(received[i+1])), received[i+2:], isPlatform)
		}
	}
	return ""
}

// explainHop is like [ExplainUnsigned] for the lower-case words of the field that the platform's mail
// server wrote, and the values of the earlier fields.
func explainHop(words, earlier []string, isPlatform func(netip.Addr) bool) string {
	const notCalled = "so the mail server probably did not call the agent, or the domain was not yet verified."
	clients := hopClientAddresses(words)
	if len(clients) > 0 && hopProtocol(words) == protocolLogin {
		return "By its Received fields, the client logged in, " + notCalled
	}
	if origin := outsideOrigin(earlier, isPlatform); origin != "" {
		return "Before it reached your mail server, it came from " + origin + ". The milter does not sign mail " +
			"from outside its trusted_networks: see docs/how-to/mail-servers.md#if-good-mail-comes-from-outside"
	}
	if len(clients) == 0 || clients[len(clients)-1].IsLoopback() {
		return "By its Received fields, it was written on your mail server, " + notCalled
	}
	return "Your mail server took it from " + clients[len(clients)-1].String() + " without a login. " +
		"The milter signs such mail only if trusted_networks has that address."
}
