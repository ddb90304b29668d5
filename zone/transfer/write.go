package transfer

import (
	"sync"
	"time"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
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

func (w *transferWriter) writeRRsets(sets ...dnsdata.RRset) error {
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
	for _, sets := range [][]dnsdata.RRset{{z.SOA, c.SOA}, c.Removed, {z.SOA}, c.Added, {z.SOA}} {
		if err := w.writeRRsets(sets...); err != nil {
			return err
		}
	}
	return w.flush()
}

const (
	// throttleTimePerRecord is the time allotted to each record, over all transfers together. It
	// limits transfers to a fraction of one CPU and leaves the rest for queries. A zone of 700,000
	// records takes half a minute.
	throttleTimePerRecord = 40 * time.Microsecond
	// throttleBurst is how far transfers may run ahead of that rate, so that incremental transfers
	// are not delayed.
	throttleBurst = 100 * time.Millisecond
)

// A throttle limits the combined rate of all zone transfers.
type throttle struct {
	timePerRecord time.Duration // per record; throttleTimePerRecord, or 0 in benchmarks

	mu         sync.Mutex // guards nextSendAt
	nextSendAt time.Time  // when the records sent so far would be complete at the allowed rate
}

// wait accounts for the given number of records, and sleeps if they exceed the allowed rate.
func (t *throttle) wait(records int) {
	t.mu.Lock()
	now := time.Now()
	if t.nextSendAt.Before(now) {
		t.nextSendAt = now
	}
	t.nextSendAt = t.nextSendAt.Add(time.Duration(records) * t.timePerRecord)
	ahead := t.nextSendAt.Sub(now) - throttleBurst
	t.mu.Unlock()
	time.Sleep(ahead)
}
