package transfer

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/miekg/dns"

	"authd/zone"
)

// QuerySourceSerialUnsigned is like [QuerySourceSerial] for a DNS provider's name servers, which
// share no TSIG key with authd. It uses TCP, so that an off-path attacker cannot forge the reply.
func QuerySourceSerialUnsigned(ctx context.Context, server netip.AddrPort, apex zone.Name) (uint32, error) {
	name, err := zone.SerialName(apex)
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	client := dns.Client{Net: "tcp"}
	reply, _, err := client.ExchangeContext(ctx, new(dns.Msg).SetQuestion(name.String(), dns.TypeTXT), server.String())
	if err != nil {
		return 0, fmt.Errorf("querying %s for %s TXT: %w", server, name.Host(), err)
	}
	if text := firstTXTText(reply.Answer); text != "" {
		return zone.ParseSerial(text)
	}
	return 0, fmt.Errorf("%s does not have %s TXT, which holds the serial of its copy of %s",
		server, name.Host(), apex.Host())
}
