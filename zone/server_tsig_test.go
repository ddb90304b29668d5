package zone

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// A fakeTSIGHandler has a single key and echoes each message. It answers an AXFR over TCP with an
// endless transfer.
type fakeTSIGHandler struct {
	mu           sync.Mutex
	refusals     []string
	transferErrs chan error
}

func (h *fakeTSIGHandler) HasKey(key []byte) bool {
	return strings.EqualFold(string(key), "\x05known\x00")
}

func (h *fakeTSIGHandler) ReportRejection(_ netip.Addr, reason string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refusals = append(h.refusals, reason)
}

func (h *fakeTSIGHandler) Reply(dst, message []byte, _ netip.Addr, tcp bool) ([]byte, TransferFunc) {
	reply := append([]byte(nil), message...)
	reply[2] |= 0x80
	if m := new(dns.Msg); !tcp || m.Unpack(message) != nil || m.Question[0].Qtype != dns.TypeAXFR {
		return append(dst, reply...), nil
	}
	return dst, func(write func([]byte) error) error {
		for {
			if err := write(reply); err != nil {
				h.transferErrs <- err
				return err
			}
		}
	}
}

// startTSIGServer starts a server with a fakeTSIGHandler.
func startTSIGServer(t *testing.T, l serverLimits) (*Server, *fakeTSIGHandler) {
	t.Helper()
	h := &fakeTSIGHandler{transferErrs: make(chan error, 100)}
	l.udpDrainDuration = 0
	s, err := listen(ServerConfig{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:0")}, Workers: 1, Index: newPacketTestIndex(t),
		RateLimit: RateLimit{Exempt: []netip.Prefix{}}, TSIGHandler: h, Logger: slog.New(slog.DiscardHandler),
	}, l)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		if err := s.Close(ctx); err != nil {
			t.Errorf("closing: %v", err)
		}
	})
	return s, h
}

// packSignedQuery returns a query in wire format that is signed with the named key.
func packSignedQuery(t *testing.T, key string, qtype uint16) []byte {
	t.Helper()
	m := new(dns.Msg).SetQuestion("p-dns.test.", qtype)
	m.SetTsig(key, dns.HmacSHA256, 300, time.Now().Unix())
	wire, _, err := dns.TsigGenerate(m, "c2VjcmV0", "", false)
	if err != nil {
		t.Fatal(err)
	}
	return wire
}

func TestSignedMessagesGoToTSIGHandler(t *testing.T) {
	s, h := startTSIGServer(t, testLimits())
	for _, network := range []string{"udp", "tcp"} {
		send := func(message []byte) *dns.Msg {
			conn := mustDial(t, network, s.Addresses()[0])
			if network == "udp" {
				return mustUnpack(t, exchangeUDP(t, conn, message))
			}
			conn.Write(frameMessages(message))
			return mustReadMessage(t, conn)
		}
		if m := send(packSignedQuery(t, "Known.", dns.TypeSOA)); m.IsTsig() == nil || m.IsTsig().MACSize != 32 {
			t.Errorf("%s: reply for a known key = %v, want the handler's echo", network, m)
		}
		m := send(packSignedQuery(t, "stranger.", dns.TypeSOA))
		if m.Rcode != dns.RcodeNotAuth || m.IsTsig().Error != dns.RcodeBadKey {
			t.Errorf("%s: reply for an unknown key = %v, want NOTAUTH with BADKEY", network, m)
		}
		unsigned, err := new(dns.Msg).SetAxfr("p-dns.test.").Pack()
		if err != nil {
			t.Fatal(err)
		}
		if m := send(unsigned); m.Rcode != dns.RcodeRefused {
			t.Errorf("%s: reply to an unsigned AXFR = %v, want REFUSED", network, m)
		}
		if m := send(queryWithID(t, "short.p-dns.test.", 1)); len(m.Answer) != 1 {
			t.Errorf("%s: reply to a plain query = %v, want 1 answer", network, m)
		}
	}
	if len(h.refusals) != 4 {
		t.Errorf("reported refusals = %q, want 4", h.refusals)
	}
	waitFor(t, func() bool { // replies are counted after they are sent
		got := s.Stats().Responses
		return got["udp/NOERROR"] == 2 && got["tcp/NOERROR"] == 2 && got["tcp/REFUSED"] == 1
	})
}

// A transfer must end if the client stops reading, and also if it takes too long overall.
func TestSlowTransferTimesOut(t *testing.T) {
	l := testLimits()
	l.transferWriteTimeout = 200 * time.Millisecond
	s, h := startTSIGServer(t, l)
	conn := mustDial(t, "tcp", s.Addresses()[0])
	conn.Write(frameMessages(packSignedQuery(t, "known.", dns.TypeAXFR)))
	conn.Read(make([]byte, 1))
	if err := <-h.transferErrs; !isTimeout(err) {
		t.Errorf("transfer to a stalled client ended with %v, want a timeout", err)
	}
	// A client that keeps reading hits the overall timeout.
	l = testLimits()
	l.transferTimeout = 300 * time.Millisecond
	s, h = startTSIGServer(t, l)
	conn = mustDial(t, "tcp", s.Addresses()[0])
	conn.Write(frameMessages(packSignedQuery(t, "known.", dns.TypeAXFR)))
	go discardInput(conn)
	if err := <-h.transferErrs; !isTimeout(err) {
		t.Errorf("endless transfer ended with %v, want a timeout", err)
	}
}

func isTimeout(err error) bool {
	var timeout net.Error
	return errors.As(err, &timeout) && timeout.Timeout()
}

func discardInput(conn net.Conn) {
	for b := make([]byte, 64<<10); ; {
		if _, err := conn.Read(b); err != nil {
			return
		}
	}
}

// The test runs more transfers than maxActiveConns allows, and then exceeds the connection limit.
// Queries must still be answered, and no transfer may be evicted.
func TestTransfersDoNotBlockQueries(t *testing.T) {
	const transfers = 4
	l := testLimits()
	l.maxActiveConns = 1
	l.maxConnsPerPrefix = transfers + 2
	l.evictionGracePeriod = 0
	s, h := startTSIGServer(t, l)
	for range transfers {
		conn := mustDial(t, "tcp", s.Addresses()[0])
		conn.Write(frameMessages(packSignedQuery(t, "known.", dns.TypeAXFR)))
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 20 {
		conn := mustDial(t, "tcp", s.Addresses()[0])
		conn.Write(frameMessages(queryWithID(t, "short.p-dns.test.", i)))
		mustReadMessage(t, conn)
	}
	if got := s.countConns(); got.Evicted == 0 || len(h.transferErrs) != 0 {
		t.Errorf("connection stats = %+v and %d transfers ended; want evictions, but no ended transfer",
			got, len(h.transferErrs))
	}
	// The cleanup checks that Close does not wait for the transfers.
}
