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

// sharer is a handler that knows one key, and repeats messages: over TCP to a question for AXFR without end.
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

// share starts a server with such a handler.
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
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		if err := s.Close(ctx); err != nil {
			t.Errorf("closing: %v", err)
		}
	})
	return s, h
}

// withKey is a question signed with a key.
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
	s, h := startTSIGServer(t, defaultLimits())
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
			t.Errorf("%s: a known key got %v", network, m)
		}
		if m := send(packSignedQuery(t, "stranger.", dns.TypeSOA)); m.Rcode != dns.RcodeNotAuth || m.IsTsig().Error != dns.RcodeBadKey {
			t.Errorf("%s: an unknown key got %v", network, m)
		}
		unsigned, err := new(dns.Msg).SetAxfr("p-dns.test.").Pack()
		if err != nil {
			t.Fatal(err)
		}
		if m := send(unsigned); m.Rcode != dns.RcodeRefused {
			t.Errorf("%s: no key got %v", network, m)
		}
		if m := send(queryWithID(t, "short.p-dns.test.", 1)); len(m.Answer) != 1 {
			t.Errorf("%s: a query got %v", network, m)
		}
	}
	if len(h.refusals) != 4 {
		t.Errorf("refused: %q", h.refusals)
	}
	waitFor(t, func() bool { // a reply is counted after it was sent
		got := s.Stats().Responses
		return got["udp/NOERROR"] == 2 && got["tcp/NOERROR"] == 2 && got["tcp/REFUSED"] == 1
	})
}

// TestSlowReadersOfATransferAreEnded reads one octet a second, as far as the server can tell.
func TestSlowTransferTimesOut(t *testing.T) {
	l := defaultLimits()
	l.transferWriteTimeout = 200 * time.Millisecond
	s, h := startTSIGServer(t, l)
	conn := mustDial(t, "tcp", s.Addresses()[0])
	conn.Write(frameMessages(packSignedQuery(t, "known.", dns.TypeAXFR)))
	conn.Read(make([]byte, 1))
	if err := <-h.transferErrs; !isTimeout(err) {
		t.Errorf("it ended with %v", err)
	}
	// One that reads all the time has a limit, too.
	l.transferTimeout = 300 * time.Millisecond
	s, h = startTSIGServer(t, l)
	conn = mustDial(t, "tcp", s.Addresses()[0])
	conn.Write(frameMessages(packSignedQuery(t, "known.", dns.TypeAXFR)))
	go discardInput(conn)
	if err := <-h.transferErrs; !isTimeout(err) {
		t.Errorf("it ended with %v", err)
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

// TestTransfersHoldUpNobody runs more transfers than there are turns, and then has more connections than there
// is room for.
func TestTransfersDoNotBlockQueries(t *testing.T) {
	const transfers = 4
	l := defaultLimits()
	l.maxActiveConns, l.maxConnsPerPrefix, l.stallTimeout = 1, transfers+2, 0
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
	if got := s.Stats().Connections; got.Evicted == 0 || len(h.transferErrs) != 0 {
		t.Errorf("%+v, and %d transfers ended", got, len(h.transferErrs))
	}
	// The cleanup closes the server, which does not wait for the transfers.
}
