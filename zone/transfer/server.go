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
	return binary.BigEndian.Uint32(data[len(data)-soaFixed:])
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
	OnReject func(from netip.Addr, why string)
}

const (
	// transfersEach is how many transfers one secondary gets at the same time, and transfersAll is for all
	// together: each keeps a state of the zones in memory, and works as fast as the secondary reads.
	transfersEach, transfersAll = 2, 8
	// patience is how long a request waits for its turn, since most transfers take milliseconds. Then it is
	// refused, and the secondary asks another node. Knot would give up after five seconds.
	patience = 3 * time.Second
	// verifiedMost is how many signatures over UDP are checked each second, and refusedMost how many refusals are
	// reported. The names of keys are no secret, and a check costs as much as ten queries. Secondaries that get no
	// reply ask over TCP, where connections are bounded.
	verifiedMost, refusedMost = 1000, 100
)

// Server answers signed messages. It is a zone.SignedHandler.
type Server struct {
	config            Config
	verified, refused perSecond
	places            chan struct{}
	patience          time.Duration
	pace              pace

	mu   sync.Mutex // guards each
	each map[zone.Name]chan struct{}
}

// New makes a Server.
func New(c Config) (*Server, error) {
	if c.Source == nil || c.OnReject == nil {
		return nil, errors.New("making a server of zone transfers: Source and Refused are required")
	}
	return &Server{config: c, places: make(chan struct{}, transfersAll), patience: patience, pace: pace{record: recordTime}, each: make(map[zone.Name]chan struct{})}, nil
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
func (s *Server) ReportRejection(from netip.Addr, why string) { s.refuse(from, "%s", why) }

func (s *Server) refuse(from netip.Addr, format string, args ...any) {
	if s.refused.below(refusedMost) {
		s.config.OnReject(from, fmt.Sprintf(format, args...))
	}
}

// Reply answers a message. What is not a request for a zone or its SOA record is refused.
func (s *Server) Reply(dst, wire []byte, from netip.Addr, tcp bool) ([]byte, zone.TransferFunc) {
	if !tcp && !s.verified.below(verifiedMost) {
		return dst, nil
	}
	r, err := parseRequest(wire)
	if err != nil {
		s.ReportRejection(from, err.Error())
		return appendMalformed(dst, wire), nil
	}
	var signer signer // Without a key, verify reports BADKEY.
	if key, ok := s.config.Source.Key(r.key); ok {
		signer.key = key
	}
	code, err := signer.verify(wire, r.IsTsig())
	if err != nil {
		s.ReportRejection(from, err.Error())
		return appendMalformed(dst, wire), nil
	}
	var reply []byte
	if code != 0 {
		s.refuse(from, "%s (key %s)", problem(code), r.key)
		reply, err = signer.reject(r, code)
	} else {
		z, rcode := s.zone(r, tcp)
		m := r.newReply(rcode)
		serial, _ := r.serial()
		switch {
		case rcode != dns.RcodeSuccess:
			s.refuse(from, "a signed request for %s of %s, which this server does not answer", zone.Type(r.qtype), r.name)
		case r.qtype == dns.TypeAXFR, r.qtype == dns.TypeIXFR && tcp && newer(z.serial(), serial):
			return dst, func(write func([]byte) error) error { return s.transfer(r, signer, z, from, write) }
		default:
			// To a request for changes over UDP, this says that there are some (RFC 1995 section 4).
			m.Answer = []dns.RR{newRR(z.SOA, z.SOA.Data[0])}
		}
		reply, err = signer.sign(m)
	}
	if err != nil {
		s.refuse(from, "pack reply: %v", err)
		return dst, nil
	}
	return append(dst, reply...), nil
}

// zone finds the zone that a request is for; rcode says why there is none.
func (s *Server) zone(r *request, tcp bool) (z Zone, rcode int) {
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
func (s *Server) transfer(r *request, k signer, z Zone, from netip.Addr, write func([]byte) error) error {
	w := stream{request: r, signer: k, write: write, pace: &s.pace}
	leave, ok := s.enter(k.key.Name)
	if !ok {
		s.refuse(from, "too many transfers at once: one secondary gets %d, all together get %d", transfersEach, transfersAll)
		return w.send(r.newReply(dns.RcodeRefused))
	}
	defer leave()
	var err error
	if c, ok := z.since(r); ok {
		err = w.changes(z, c)
	} else {
		err = w.whole(z)
	}
	if err != nil {
		s.refuse(from, "the transfer of %s ended early: %v", r.name, err)
	}
	return err
}

// since gives what a request for changes asks for.
func (z Zone) since(r *request) (c Changes, ok bool) {
	if r.qtype != dns.TypeIXFR || z.ChangesSince == nil {
		return c, false
	}
	serial, _ := r.serial()
	return z.ChangesSince(serial)
}

// enter waits for a place; false: none got free.
func (s *Server) enter(key zone.Name) (leave func(), ok bool) {
	s.mu.Lock()
	own := s.each[key]
	if own == nil {
		own = make(chan struct{}, transfersEach)
		s.each[key] = own
	}
	s.mu.Unlock()
	late := time.NewTimer(s.patience)
	defer late.Stop()
	select {
	case own <- struct{}{}:
	case <-late.C:
		return nil, false
	}
	select {
	case s.places <- struct{}{}:
	case <-late.C:
		<-own
		return nil, false
	}
	return func() { <-s.places; <-own }, true
}

// appendMalformed appends the reply to a message that cannot be read: a header alone.
func appendMalformed(dst, wire []byte) []byte {
	const qr, opcodeAndRD = 0x80, 0x79 // bits of the third octet
	return append(dst, wire[0], wire[1], wire[2]&opcodeAndRD|qr, dns.RcodeFormatError, 0, 0, 0, 0, 0, 0, 0, 0)
}

// perSecond counts what happens in one second.
type perSecond struct {
	second atomic.Int64
	count  atomic.Int64
}

// below counts, and says whether it was not too often. Where two goroutines meet a new second, some are
// counted twice.
func (p *perSecond) below(most int64) bool {
	now := time.Now().Unix()
	if p.second.Swap(now) != now {
		p.count.Store(0)
	}
	return p.count.Add(1) <= most
}
