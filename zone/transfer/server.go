package transfer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/miekg/dns"

	"authd/zone"
)

// Source is where zones and keys come from. Each may change at any time.
type Source interface {
	// Key gives the key of a name.
	Key(name zone.Name) (Key, bool)
	// Zone gives a zone as it is now, if whoever has a key may copy it.
	Zone(apex, key zone.Name) (Zone, bool)
}

// Zone is a zone at one moment.
type Zone struct {
	SOA zone.RRset
	// Records are all others, each set once.
	Records iter.Seq[zone.RRset]
	// Since gives what changed since a serial; false: send the whole zone. nil: always the whole zone.
	ChangesSince func(serial uint32) (Changes, bool)
}

func (z Zone) serial() uint32 {
	data := z.SOA.Data[0]
	return binary.BigEndian.Uint32(data[len(data)-soaFixedSize:])
}

// Changes turn an older zone into the present one.
type Changes struct {
	SOA            zone.RRset // the older one
	Removed, Added []zone.RRset
}

// Config is what a Server needs.
type Config struct {
	// Source has the zones and keys. Required.
	Source Source
	// Refused is told of each request that was refused, at most so many times a second that a flood costs
	// nothing. Required.
	OnReject func(from netip.Addr, reason string)
}

const (
	// transfersEach is how many transfers one secondary gets at the same time, and transfersAll is for all
	// together: each keeps a state of the zones in memory, and works as fast as the secondary reads.
	maxTransfersPerKey, maxTransfers = 2, 8
	// patience is how long a request waits for its turn, since most transfers take milliseconds. Then it is
	// refused, and the secondary asks another node. Knot would give up after five seconds.
	queueTimeout = 3 * time.Second
	// verifiedMost is how many signatures over UDP are checked each second, and refusedMost how many refusals are
	// reported. The names of keys are no secret, and a check costs as much as ten queries. Secondaries that get no
	// reply ask over TCP, where connections are bounded.
	maxUDPVerifyRate, maxRefusalReportRate = 1000, 100
)

// Server answers signed messages. It is a zone.SignedHandler.
type Server struct {
	config                  Config
	verifyRate, refusalRate rateCounter
	slots                   chan struct{}
	queueTimeout            time.Duration
	throttle                throttle

	mu         sync.Mutex // guards each
	slotsByKey map[zone.Name]chan struct{}
}

// New makes a Server.
func New(c Config) (*Server, error) {
	if c.Source == nil || c.OnReject == nil {
		return nil, errors.New("making a server of zone transfers: Source and Refused are required")
	}
	return &Server{config: c, slots: make(chan struct{}, maxTransfers), queueTimeout: queueTimeout, throttle: throttle{interval: recordInterval}, slotsByKey: make(map[zone.Name]chan struct{})}, nil
}

// Knows says whether there is a key of a name.
func (s *Server) HasKey(key []byte) bool {
	name, err := zone.ParseName(zone.Name(key).String()) // folds the case
	if err != nil {
		return false
	}
	_, ok := s.config.Source.Key(name)
	return ok
}

// Refused reports a request that was refused.
func (s *Server) ReportRejection(from netip.Addr, reason string) {
	s.reportRejectionf(from, "%s", reason)
}

func (s *Server) reportRejectionf(from netip.Addr, format string, args ...any) {
	if s.refusalRate.allow(maxRefusalReportRate) {
		s.config.OnReject(from, fmt.Sprintf(format, args...))
	}
}

// Reply answers a message. What is not a request for a zone or its SOA record is refused.
func (s *Server) Reply(dst, wire []byte, from netip.Addr, tcp bool) ([]byte, zone.TransferFunc) {
	if !tcp && !s.verifyRate.allow(maxUDPVerifyRate) {
		return dst, nil
	}
	r, err := parseRequest(wire)
	if err != nil {
		s.ReportRejection(from, err.Error())
		return appendFormErr(dst, wire), nil
	}
	var signer tsigSigner // Without a key, verify reports BADKEY.
	if key, ok := s.config.Source.Key(r.key); ok {
		signer.key = key
	}
	code, err := signer.verify(wire, r.IsTsig())
	if err != nil {
		s.ReportRejection(from, err.Error())
		return appendFormErr(dst, wire), nil
	}
	var reply []byte
	if code != 0 {
		s.reportRejectionf(from, "%s (key %s)", describeTSIGError(code), r.key)
		reply, err = signer.reject(r, code)
	} else {
		z, rcode := s.findZone(r, tcp)
		m := r.newReply(rcode)
		serial, _ := r.serial()
		switch {
		case rcode != dns.RcodeSuccess:
			s.reportRejectionf(from, "a signed request for %s of %s, which this server does not answer", zone.Type(r.qtype), r.name)
		case r.qtype == dns.TypeAXFR, r.qtype == dns.TypeIXFR && tcp && isNewerSerial(z.serial(), serial):
			return dst, func(write func([]byte) error) error { return s.sendTransfer(r, signer, z, from, write) }
		default:
			// To a request for changes over UDP, this says that there are some (RFC 1995 section 4).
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

// zone finds the zone that a request is for; rcode says why there is none.
func (s *Server) findZone(r *request, tcp bool) (z Zone, rcode int) {
	_, hasSerial := r.serial()
	switch {
	case r.IsEdns0() != nil && r.IsEdns0().Version() != 0:
		return z, dns.RcodeBadVers
	case r.qtype == dns.TypeAXFR && !tcp, r.qtype == dns.TypeIXFR && !hasSerial:
		return z, dns.RcodeFormatError
	case r.Question[0].Qclass != dns.ClassINET, r.qtype != dns.TypeSOA && r.qtype != dns.TypeAXFR && r.qtype != dns.TypeIXFR:
		return z, dns.RcodeRefused
	}
	z, ok := s.config.Source.Zone(r.name, r.key)
	if !ok {
		return z, dns.RcodeNotAuth // RFC 5936 section 2.2.1
	}
	return z, dns.RcodeSuccess
}

// transfer writes a zone, or what changed in it.
func (s *Server) sendTransfer(r *request, k tsigSigner, z Zone, from netip.Addr, write func([]byte) error) error {
	w := transferWriter{request: r, signer: k, write: write, throttle: &s.throttle}
	release, ok := s.acquireSlot(k.key.Name)
	if !ok {
		s.reportRejectionf(from, "too many transfers at once: one secondary gets %d, all together get %d", maxTransfersPerKey, maxTransfers)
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
		s.reportRejectionf(from, "the transfer of %s ended early: %v", r.name, err)
	}
	return err
}

// since gives what a request for changes asks for.
func (z Zone) requestedChanges(r *request) (c Changes, ok bool) {
	if r.qtype != dns.TypeIXFR || z.ChangesSince == nil {
		return c, false
	}
	serial, _ := r.serial()
	return z.ChangesSince(serial)
}

// enter waits for a place; false: none got free.
func (s *Server) acquireSlot(key zone.Name) (release func(), ok bool) {
	s.mu.Lock()
	keySlots := s.slotsByKey[key]
	if keySlots == nil {
		keySlots = make(chan struct{}, maxTransfersPerKey)
		s.slotsByKey[key] = keySlots
	}
	s.mu.Unlock()
	timer := time.NewTimer(s.queueTimeout)
	defer timer.Stop()
	select {
	case keySlots <- struct{}{}:
	case <-timer.C:
		return nil, false
	}
	select {
	case s.slots <- struct{}{}:
	case <-timer.C:
		<-keySlots
		return nil, false
	}
	return func() { <-s.slots; <-keySlots }, true
}

// appendMalformed appends the reply to a message that cannot be read: a header alone.
func appendFormErr(dst, wire []byte) []byte {
	const qr, opcodeAndRD = 0x80, 0x79 // bits of the third octet
	return append(dst, wire[0], wire[1], wire[2]&opcodeAndRD|qr, dns.RcodeFormatError, 0, 0, 0, 0, 0, 0, 0, 0)
}

// perSecond counts what happens in one second.
type rateCounter struct {
	second atomic.Int64
	count  atomic.Int64
}

// below counts, and says whether it was not too often. Where two goroutines meet a new second, some are
// counted twice.
func (c *rateCounter) allow(limit int64) bool {
	now := time.Now().Unix()
	if c.second.Swap(now) != now {
		c.count.Store(0)
	}
	return c.count.Add(1) <= limit
}
