package transfer

import (
	"github.com/miekg/dns"

	"authd/zone"
)

// flushThreshold is the uncompressed size at which a message is sent. Compression pointers can only
// reach the first 16 KiB of a message (RFC 1035, section 4.1.4).
const flushThreshold = 16 << 10

// A transferWriter writes the records of a zone transfer as a sequence of signed messages.
type transferWriter struct {
	request  *request
	signer   tsigSigner
	write    func(message []byte) error
	throttle *throttle

	pendingRecords []dns.RR
	pendingBytes   int // uncompressed size of pendingRecords, in bytes
}

func (w *transferWriter) writeRRsets(sets ...zone.RRset) error {
	for _, set := range sets {
		for _, data := range set.Data {
			size := len(set.Owner) + recordFixedSize + len(data)
			if w.pendingBytes > 0 && w.pendingBytes+size > flushThreshold {
				if err := w.flush(); err != nil {
					return err
				}
			}
			w.pendingRecords = append(w.pendingRecords, newRR(set, data))
			w.pendingBytes += size
		}
	}
	return nil
}

// flush sends the pending records.
func (w *transferWriter) flush() error {
	w.throttle.wait(len(w.pendingRecords))
	m := w.request.newReply(dns.RcodeSuccess)
	m.Answer = w.pendingRecords
	w.pendingRecords, w.pendingBytes = w.pendingRecords[:0], 0
	return w.send(m)
}

// send signs and writes one message.
func (w *transferWriter) send(m *dns.Msg) error {
	wire, err := w.signer.sign(m)
	if err != nil {
		return err
	}
	return w.write(wire)
}

// writeFullZone writes z as an AXFR response (RFC 5936, section 2.2).
func (w *transferWriter) writeFullZone(z Zone) error {
	if err := w.writeRRsets(z.SOA); err != nil {
		return err
	}
	for set := range z.Records {
		if err := w.writeRRsets(set); err != nil {
			return err
		}
	}
	if err := w.writeRRsets(z.SOA); err != nil {
		return err
	}
	return w.flush()
}

// writeChanges writes c as an IXFR response with a single difference sequence (RFC 1995, section
// 4).
func (w *transferWriter) writeChanges(z Zone, c Changes) error {
	for _, sets := range [][]zone.RRset{{z.SOA, c.SOA}, c.Removed, {z.SOA}, c.Added, {z.SOA}} {
		if err := w.writeRRsets(sets...); err != nil {
			return err
		}
	}
	return w.flush()
}
