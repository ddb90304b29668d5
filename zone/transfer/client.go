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
)

// exchangeTime bounds an exchange whose caller set no limit.
const exchangeTimeout = 5 * time.Second

// Notify tells a server that a zone has a new SOA record (RFC 1996). Without an error, the server has confirmed
// that. It may still be busy with the transfer, or fail to do it: see AskSerial.
//
// primaries are the addresses from which the server copies the zone. The message comes from one of them if this
// machine has one: PowerDNS refuses others, whatever their signature.
func Notify(ctx context.Context, server netip.AddrPort, k Key, soa zone.RRset, primaries []netip.Addr) error {
	m := new(dns.Msg).SetNotify(soa.Owner.String())
	m.Answer = []dns.RR{newRR(soa, soa.Data[0])}
	m.Compress = true
	_, err := exchange(ctx, "udp", server, primaries, k, m)
	if err != nil {
		return fmt.Errorf("notifying %s of a change in %s: %w", server, soa.Owner.Host(), err)
	}
	return nil
}

// AskSerial asks a server for the serial of its copy of a zone. For that of a catalog, it asks over TCP: Knot tells
// nobody else that it has one.
func QuerySerial(ctx context.Context, server netip.AddrPort, k Key, apex zone.Name) (uint32, error) {
	network := "udp"
	if apex == zone.CatalogName {
		network = "tcp"
	}
	m, err := exchange(ctx, network, server, nil, k, newQuery(apex, dns.TypeSOA))
	if err != nil {
		return 0, fmt.Errorf("asking %s for the serial of %s: %w", server, apex.Host(), err)
	}
	serial, ok := firstSerial(slices.Concat(m.Answer, m.Ns))
	if !ok {
		return 0, fmt.Errorf("asking %s for the serial of %s: it has no such zone", server, apex.Host())
	}
	return serial, nil
}

// AskOurSerial asks a server which of authd's serials its copy of a platform zone is made from. If the server signs the
// zone, the SOA record has a serial of its own.
func QuerySourceSerial(ctx context.Context, server netip.AddrPort, k Key, apex zone.Name) (serial uint32, err error) {
	name, err := zone.SerialName(apex)
	if err != nil {
		return 0, err
	}
	m, err := exchange(ctx, "udp", server, nil, k, newQuery(name, dns.TypeTXT))
	if err == nil {
		serial, err = zone.ParseSerial(firstText(m.Answer))
	}
	if err != nil {
		return 0, fmt.Errorf("asking %s for %s TXT, which says how old its copy of %s is: %w", server, name.Host(), apex.Host(), err)
	}
	return serial, nil
}

// Silent says whether an error means that nothing answered at the address, and why. An answer that is useless is an answer.
func UnreachableReason(err error) (reason string, unreachable bool) {
	var opErr *net.OpError
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return "no reply", true
	case errors.As(err, &opErr) && opErr.Timeout():
		return "no reply", true
	case errors.As(err, &opErr):
		return opErr.Err.Error(), true
	}
	return "", false
}

// newQuery returns a query that does not ask for recursion.
func newQuery(name zone.Name, qtype uint16) *dns.Msg {
	m := new(dns.Msg).SetQuestion(name.String(), qtype)
	m.RecursionDesired = false
	return m
}

// firstText returns the text of the first TXT record in a section, or "" if there is none.
func firstText(section []dns.RR) string {
	for _, rr := range section {
		if txt, ok := rr.(*dns.TXT); ok {
			return strings.Join(txt.Txt, "")
		}
	}
	return ""
}

// exchange sends one signed message and verifies the reply. It does not use [dns.Client], which
// accepts unsigned replies and gives up at the first stray datagram that it cannot parse.
func exchange(ctx context.Context, network string, server netip.AddrPort, from []netip.Addr, k Key, query *dns.Msg) (*dns.Msg, error) {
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
			continue // not the reply: anybody can send to us
		}
		return m, s.checkReply(wire, m)
	}
}

// isReplyTo reports whether m has the ID and the name of query.
func isReplyTo(m, query *dns.Msg) bool {
	if m.Id != query.Id || len(m.Question) != 1 {
		return false
	}
	got, _ := zone.ParseName(m.Question[0].Name)
	want, _ := zone.ParseName(query.Question[0].Name)
	return got == want
}

// dial opens a socket at the first of the addresses that this machine has and that reaches the server; with none,
// the system chooses.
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
		return fmt.Errorf("it replies without a signature, with response code %d: it does not have this key", m.Rcode)
	case t.Error != 0:
		return fmt.Errorf("it refuses the signature: %s", describeTSIGError(t.Error))
	case m.Rcode != dns.RcodeSuccess: // The library cannot verify a NOTAUTH reply.
		return fmt.Errorf("it replies with response code %d", m.Rcode)
	}
	code, err := s.verify(wire, t)
	if code != 0 {
		return fmt.Errorf("its reply has %s", describeTSIGError(code))
	}
	return err
}
