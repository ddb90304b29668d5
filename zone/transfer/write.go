package transfer

import (
	"github.com/miekg/dns"

	"authd/zone"
)

// fullAt is the uncompressed size at which a message is sent. Compression can only point into the
// first 16 KiB of a message (RFC 1035, section 4.1.4).
const fullAt = 16 << 10

// A stream writes records as a sequence of signed messages.
type stream struct {
	request *request
	signer  signer
	write   func(message []byte) error
	pace    *pace

	pending []dns.RR
	size    int // of pending, in octets
}

func (s *stream) sets(sets ...zone.RRset) error {
	for _, set := range sets {
		for _, data := range set.Data {
			size := len(set.Owner) + recordFixed + len(data)
			if s.size > 0 && s.size+size > fullAt {
				if err := s.flush(); err != nil {
					return err
				}
			}
			s.pending = append(s.pending, newRR(set, data))
			s.size += size
		}
	}
	return nil
}

// flush sends the pending records.
func (s *stream) flush() error {
	s.pace.wait(len(s.pending))
	m := s.request.newReply(dns.RcodeSuccess)
	m.Answer = s.pending
	s.pending, s.size = s.pending[:0], 0
	return s.send(m)
}

// send signs and writes one message.
func (s *stream) send(m *dns.Msg) error {
	wire, err := s.signer.sign(m)
	if err != nil {
		return err
	}
	return s.write(wire)
}

// whole writes a zone (RFC 5936 section 2.2).
func (s *stream) whole(z Zone) error {
	if err := s.sets(z.SOA); err != nil {
		return err
	}
	for set := range z.Records {
		if err := s.sets(set); err != nil {
			return err
		}
	}
	if err := s.sets(z.SOA); err != nil {
		return err
	}
	return s.flush()
}

// changes writes what changed as one difference (RFC 1995 section 4).
func (s *stream) changes(z Zone, c Changes) error {
	for _, sets := range [][]zone.RRset{{z.SOA, c.SOA}, c.Removed, {z.SOA}, c.Added, {z.SOA}} {
		if err := s.sets(sets...); err != nil {
			return err
		}
	}
	return s.flush()
}
