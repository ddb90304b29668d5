package transfer

import (
	"encoding/binary"
	"fmt"
	"iter"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
	"authd/zone/dnsdata"
)

// A Source provides the zones and TSIG keys for a [Server]. Both may change at any time.
type Source interface {
	// Key returns the TSIG key with the given name, and reports whether it exists.
	Key(name dnsdata.Name) (Key, bool)
	// Zone returns the current version of the zone at apex. It returns false if there is no such
	// zone, or if the holder of the named key may not transfer it.
	Zone(apex, key dnsdata.Name) (Zone, bool)
}

// A Zone is a snapshot of one version of a zone.
type Zone struct {
	SOA dnsdata.RRset
	// Records yields every RRset except the SOA record, once each.
	Records iter.Seq[dnsdata.RRset]
	// ChangesSince returns the changes since the version with the given serial. If it is nil or
	// returns false, the whole zone is sent.
	ChangesSince func(serial uint32) (Changes, bool)
}

func (z Zone) serial() uint32 {
	data := z.SOA.Data[0]
	return binary.BigEndian.Uint32(data[len(data)-soaFixedSize:])
}

// Changes holds the difference between an older version of a zone and the current one.
type Changes struct {
	SOA            dnsdata.RRset // of the older version
	Removed, Added []dnsdata.RRset
}

// A Config holds the configuration for [New].
type Config struct {
	// Source provides the zones and keys. It is required.
	Source Source
	// OnReject is called for refused requests. Calls are rate limited, so that a flood stays cheap.
	// It is required.
	OnReject func(from netip.Addr, reason string)
}

const (
	// maxTransfersPerKey limits the concurrent transfers to one secondary, and
	// maxConcurrentTransfers those to all of them. Each transfer pins a version of the zones in
	// memory for as long as its secondary takes to read it.
	maxTransfersPerKey, maxConcurrentTransfers = 2, 8
	// transferSlotTimeout is how long a request waits for a free transfer slot; most transfers take
	// only milliseconds. After that it is refused, and the secondary tries another node. Knot would
	// time out after five seconds.
	transferSlotTimeout = 3 * time.Second
	// maxUDPVerifyRate limits the signatures verified over UDP, and maxRefusalReportRate the
	// refusals reported, per second. Key names are not secret, and one verification costs as much
	// as ten queries. A secondary that gets no reply retries over TCP, where connections are
	// limited.
	maxUDPVerifyRate, maxRefusalReportRate = 1000, 100
)

// A Server answers signed SOA queries and zone transfer requests. It implements [zone.TSIGHandler].
type Server struct {
	config                           Config
	udpVerifyRate, refusalReportRate rateCounter
	transferSem                      chan struct{}
	transferSlotTimeout              time.Duration
	throttle                         throttle

	mu               sync.Mutex // guards transferSemByKey
	transferSemByKey map[dnsdata.Name]chan struct{}
}

// New returns a server with the given configuration.
func New(c Config) *Server {
	return &Server{
		config:              c,
		transferSem:         make(chan struct{}, maxConcurrentTransfers),
		transferSlotTimeout: transferSlotTimeout,
		throttle:            throttle{timePerRecord: throttleTimePerRecord},
		transferSemByKey:    make(map[dnsdata.Name]chan struct{}),
	}
}

// HasKey reports whether the source has a key with the given wire-format name.
func (s *Server) HasKey(key []byte) bool {
	name, err := dnsdata.ParseName(dnsdata.Name(key).String()) // converts to lower case
	if err != nil {
		return false
	}
	_, ok := s.config.Source.Key(name)
	return ok
}

// ReportRejection passes a refused request to [Config.OnReject], subject to the rate limit.
func (s *Server) ReportRejection(from netip.Addr, reason string) {
	s.reportRejectionf(from, "%s", reason)
}

func (s *Server) reportRejectionf(from netip.Addr, format string, args ...any) {
	if s.refusalReportRate.allow(maxRefusalReportRate) {
		s.config.OnReject(from, fmt.Sprintf(format, args...))
	}
}

// Reply implements [zone.TSIGHandler]. It refuses everything except SOA, AXFR and IXFR requests.
func (s *Server) Reply(dst, wire []byte, from netip.Addr, tcp bool) ([]byte, zone.TransferFunc) {
	if !tcp && !s.udpVerifyRate.allow(maxUDPVerifyRate) {
		return dst, nil
	}
	r, err := parseRequest(wire)
	if err != nil {
		s.ReportRejection(from, err.Error())
		return appendFormErr(dst, wire), nil
	}
	var signer tsigSigner // Without a key, verify reports BADKEY.
	if key, ok := s.config.Source.Key(r.tsigKeyName); ok {
		signer.key = key
	}
	code, err := signer.verify(wire, r.IsTsig())
	if err != nil {
		s.ReportRejection(from, err.Error())
		return appendFormErr(dst, wire), nil
	}
	var reply []byte
	if code != 0 {
		s.reportRejectionf(from, "%s (key %s)", describeTSIGError(code), r.tsigKeyName)
		reply, err = signer.packTSIGErrorReply(r, code)
	} else {
		z, rcode := s.findZone(r, tcp)
		m := r.newReply(rcode)
		serial, _ := r.ixfrSerial()
		switch {
		case rcode != dns.RcodeSuccess:
			s.reportRejectionf(from, "a signed request for %s of %s, which this server does not answer",
				dnsdata.Type(r.qtype), r.questionName)
		case r.qtype == dns.TypeAXFR, r.qtype == dns.TypeIXFR && tcp && isNewerSerial(z.serial(), serial):
			return dst, func(write func([]byte) error) error { return s.sendTransfer(r, signer, z, from, write) }
		default:
			// In reply to an IXFR over UDP, a newer SOA record tells the client to retry over TCP
			// (RFC 1995, section 4).
			m.Answer = []dns.RR{newRR(z.SOA, z.SOA.Data[0])}
		}
		reply, err = signer.sign(m)
	}
	if err != nil {
		s.reportRejectionf(from, "pack reply: %v", err)
		return dst, nil
	}
	return append(dst, reply...), nil
}

// findZone returns the zone that r requests, or else the RCODE with which to reject r.
func (s *Server) findZone(r *request, tcp bool) (z Zone, rcode int) {
	_, hasSerial := r.ixfrSerial()
	switch {
	case r.IsEdns0() != nil && r.IsEdns0().Version() != 0:
		return z, dns.RcodeBadVers
	case r.qtype == dns.TypeAXFR && !tcp, r.qtype == dns.TypeIXFR && !hasSerial:
		return z, dns.RcodeFormatError
	case r.Question[0].Qclass != dns.ClassINET,
		r.qtype != dns.TypeSOA && r.qtype != dns.TypeAXFR && r.qtype != dns.TypeIXFR:
		return z, dns.RcodeRefused
	}
	z, ok := s.config.Source.Zone(r.questionName, r.tsigKeyName)
	if !ok {
		return z, dns.RcodeNotAuth // RFC 5936, section 2.2.1
	}
	return z, dns.RcodeSuccess
}

// sendTransfer sends the changes that r requests, or the whole zone if they are not available.
func (s *Server) sendTransfer(r *request, k tsigSigner, z Zone, from netip.Addr, write func([]byte) error) error {
	w := transferWriter{request: r, signer: k, write: write, throttle: &s.throttle}
	release, ok := s.acquireTransferSlot(k.key.Name)
	if !ok {
		s.reportRejectionf(from, "too many concurrent zone transfers: the limit is %d per secondary and %d in total",
			maxTransfersPerKey, maxConcurrentTransfers)
		return w.send(r.newReply(dns.RcodeRefused))
	}
	defer release()
	var err error
	if c, ok := z.requestedChanges(r); ok {
		err = w.writeChanges(z, c)
	} else {
		err = w.writeFullZone(z)
	}
	if err != nil {
		s.reportRejectionf(from, "the transfer of %s ended early: %v", r.questionName, err)
	}
	return err
}

// requestedChanges returns the changes since the serial in an IXFR request. It returns false if the
// whole zone must be sent.
func (z Zone) requestedChanges(r *request) (c Changes, ok bool) {
	if r.qtype != dns.TypeIXFR || z.ChangesSince == nil {
		return c, false
	}
	serial, _ := r.ixfrSerial()
	return z.ChangesSince(serial)
}

// acquireTransferSlot waits until the limits allow another transfer for key, and returns a function
// that releases the slot. It returns false after the queue timeout.
func (s *Server) acquireTransferSlot(key dnsdata.Name) (release func(), ok bool) {
	s.mu.Lock()
	keySlots := s.transferSemByKey[key]
	if keySlots == nil {
		keySlots = make(chan struct{}, maxTransfersPerKey)
		s.transferSemByKey[key] = keySlots
	}
	s.mu.Unlock()
	timer := time.NewTimer(s.transferSlotTimeout)
	defer timer.Stop()
	select {
	case keySlots <- struct{}{}:
	case <-timer.C:
		return nil, false
	}
	select {
	case s.transferSem <- struct{}{}:
	case <-timer.C:
		<-keySlots
		return nil, false
	}
	return func() { <-s.transferSem; <-keySlots }, true
}

// appendFormErr appends a header-only FORMERR reply to the unparsable message wire.
func appendFormErr(dst, wire []byte) []byte {
	const qr, opcodeAndRD = 0x80, 0x79 // bits of the third header byte
	return append(dst, wire[0], wire[1], wire[2]&opcodeAndRD|qr, dns.RcodeFormatError, 0, 0, 0, 0, 0, 0, 0, 0)
}

// A rateCounter counts the events in the current second.
type rateCounter struct {
	second atomic.Int64
	count  atomic.Int64
}

// allow counts an event and reports whether the current second has had at most limit of them. The
// count is approximate if goroutines race at the start of a second.
func (c *rateCounter) allow(limit int64) bool {
	now := time.Now().Unix()
	if c.second.Swap(now) != now {
		c.count.Store(0)
	}
	return c.count.Add(1) <= limit
}
