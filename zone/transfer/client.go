package transfer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
	"authd/zone/dnsdata"
)

// exchangeTimeout limits each exchange with another server.
const exchangeTimeout = 5 * time.Second

// Notify sends a NOTIFY for the zone of soa to server (RFC 1996). A nil error means only that the
// server acknowledged it: the transfer may still be in progress or fail. Use [QuerySerial] to find
// out.
//
// primaries lists the addresses from which the server transfers the zone. If one of them is local,
// it is used as the source address, because PowerDNS refuses notifications from other addresses
// even if they are signed.
func Notify(ctx context.Context, server netip.AddrPort, k Key, soa dnsdata.RRset, primaries []netip.Addr) error {
	m := new(dns.Msg).SetNotify(soa.Owner.String())
	m.Answer = []dns.RR{newRR(soa, soa.Data[0])}
	m.Compress = true
	_, err := exchange(ctx, "udp", server, primaries, k, m)
	if err != nil {
		return fmt.Errorf("notifying %s of a change in %s: %w", server, soa.Owner.Host(), err)
	}
	return nil
}

// QuerySerial returns the SOA serial of server's copy of the zone at apex. It queries the catalog
// zone over TCP, because Knot does not answer for it otherwise.
func QuerySerial(ctx context.Context, server netip.AddrPort, k Key, apex dnsdata.Name) (uint32, error) {
	network := "udp"
	if apex == zone.CatalogName {
		network = "tcp"
	}
	m, err := exchange(ctx, network, server, nil, k, newQuery(apex, dns.TypeSOA))
	if err != nil {
		return 0, fmt.Errorf("querying %s for the serial of %s: %w", server, apex.Host(), err)
	}
	// A server that has only a parent zone replies with the parent's SOA record.
	records := slices.DeleteFunc(slices.Concat(m.Answer, m.Ns), func(rr dns.RR) bool {
		owner, _ := dnsdata.ParseName(rr.Header().Name)
		return owner != apex
	})
	serial, ok := firstSerial(records)
	if !ok {
		return 0, fmt.Errorf("querying %s for the serial of %s: the server does not have the zone", server, apex.Host())
	}
	return serial, nil
}

// QuerySourceSerial returns the serial that a platform zone had at authd when server transferred
// it. It reads that from the TXT record at [zone.SerialName]. The SOA serial would not do, because
// a secondary that signs the zone with DNSSEC assigns its own.
func QuerySourceSerial(
	ctx context.Context, server netip.AddrPort, k Key, apex dnsdata.Name,
) (serial uint32, err error) {
	name, err := zone.SerialName(apex)
	if err != nil {
		return 0, err
	}
	m, err := exchange(ctx, "udp", server, nil, k, newQuery(name, dns.TypeTXT))
	if err == nil {
		serial, err = zone.ParseSerial(firstTXTText(m.Answer))
	}
	if err != nil {
		return 0, fmt.Errorf("query %s for %s TXT, which holds the serial of its copy of %s: %w",
			server, name.Host(), apex.Host(), err)
	}
	return serial, nil
}

// UnreachableReason reports whether err means that the server did not reply at all, and if so
// returns a short reason. A server that sends an unusable reply is not unreachable.
func UnreachableReason(err error) (reason string, unreachable bool) {
	switch opErr, isOp := errors.AsType[*net.OpError](err); {
	case errors.Is(err, context.DeadlineExceeded), isOp && opErr.Timeout():
		return "no reply", true
	case isOp:
		return opErr.Err.Error(), true
	}
	return "", false
}

// newQuery returns a query that does not ask for recursion.
func newQuery(name dnsdata.Name, qtype uint16) *dns.Msg {
	m := new(dns.Msg).SetQuestion(name.String(), qtype)
	m.RecursionDesired = false
	return m
}

// firstTXTText returns the text of the first TXT record in a section, or "" if there is none.
func firstTXTText(section []dns.RR) string {
	for _, rr := range section {
		if txt, ok := rr.(*dns.TXT); ok {
			return strings.Join(txt.Txt, "")
		}
	}
	return ""
}

// exchange sends one signed message and verifies the reply. It does not use [dns.Client], which
// accepts unsigned replies and gives up at the first stray datagram that it cannot parse.
func exchange(
	ctx context.Context, network string, server netip.AddrPort, from []netip.Addr, k Key, query *dns.Msg,
) (*dns.Msg, error) {
	ctx, cancel := context.WithTimeout(ctx, exchangeTimeout)
	defer cancel()
	conn, err := dial(ctx, network, server, from)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })()
	s := tsigSigner{key: k}
	wire, err := s.sign(query)
	if err != nil {
		return nil, err
	}
	framed := dns.Conn{Conn: conn, UDPSize: zone.MaxUDPSize}
	if _, err := framed.Write(wire); err != nil {
		return nil, err
	}
	for {
		wire, err := framed.ReadMsgHeader(nil)
		if err != nil && !errors.Is(err, dns.ErrShortRead) {
			if ctx.Err() != nil {
				err = fmt.Errorf("no reply: %w", ctx.Err())
			}
			return nil, err
		}
		m := new(dns.Msg)
		if m.Unpack(wire) != nil || !isReplyTo(m, query) {
			continue // ignore stray or forged datagrams
		}
		return m, s.checkReply(wire, m)
	}
}

// isReplyTo reports whether m has the ID and the name of query.
func isReplyTo(m, query *dns.Msg) bool {
	if m.Id != query.Id || len(m.Question) != 1 {
		return false
	}
	got, _ := dnsdata.ParseName(m.Question[0].Name)
	want, _ := dnsdata.ParseName(query.Question[0].Name)
	return got == want
}

// dial connects to server from the first address in from that is local and has a route to it, which
// is only supported for UDP. If there is no such address, the system chooses one.
func dial(ctx context.Context, network string, server netip.AddrPort, from []netip.Addr) (net.Conn, error) {
	for _, a := range from {
		if a.Is4() != server.Addr().Is4() {
			continue
		}
		dialer := net.Dialer{LocalAddr: net.UDPAddrFromAddrPort(netip.AddrPortFrom(a, 0))}
		if conn, err := dialer.DialContext(ctx, "udp", server.String()); err == nil {
			return conn, nil
		}
	}
	return new(net.Dialer).DialContext(ctx, network, server.String())
}

// checkReply returns an error unless m, unpacked from wire, is a success with a valid signature.
func (s *tsigSigner) checkReply(wire []byte, m *dns.Msg) error {
	t := m.IsTsig()
	switch {
	case t == nil:
		return fmt.Errorf("unsigned reply with response code %d: the server does not have this TSIG key", m.Rcode)
	case t.Error != 0:
		return fmt.Errorf("the server rejected the TSIG signature: %s", describeTSIGError(t.Error))
	case m.Rcode != dns.RcodeSuccess: // The library cannot verify a NOTAUTH reply.
		return fmt.Errorf("the server replied with response code %d", m.Rcode)
	}
	code, err := s.verify(wire, t)
	if code != 0 {
		return fmt.Errorf("the reply has %s", describeTSIGError(code))
	}
	return err
}

// QuerySourceSerialUnsigned is like [QuerySourceSerial] for a DNS provider's name servers, which
// share no TSIG key with authd. It uses TCP, so that an off-path attacker cannot forge the reply.
func QuerySourceSerialUnsigned(ctx context.Context, server netip.AddrPort, apex dnsdata.Name) (uint32, error) {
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
