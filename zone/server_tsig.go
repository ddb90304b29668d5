package zone

import (
	"errors"
	"net"
	"net/netip"
	"time"
)

// A TSIGHandler answers messages that are signed with a shared key (TSIG, RFC 8945), which
// secondaries use for zone transfers. The [Server] only detects such messages and does not verify
// them. The methods are called on the threads that answer queries, so they must not block.
type TSIGHandler interface {
	// HasKey reports whether a key with the given name exists. The name is in wire format and may
	// be in mixed case.
	HasKey(key []byte) bool
	// Reply appends the reply to message to dst, or appends nothing to drop it. Over TCP it may
	// return a [TransferFunc] instead. Neither may retain message.
	Reply(dst, message []byte, from netip.Addr, tcp bool) ([]byte, TransferFunc)
	// ReportRejection is called when the server refuses a zone transfer request, or a message
	// signed with an unknown key.
	ReportRejection(from netip.Addr, reason string)
}

// A TransferFunc sends a reply that consists of several messages by calling write for each. write
// blocks until the message is written, and fails if the client is too slow or the server closes. It
// does not retain the message.
type TransferFunc func(write func(message []byte) error) error

// dispatchTSIG passes a message that is signed with a known key to the [TSIGHandler], and reports
// whether it did. Otherwise it reports any unknown key or refused zone transfer, and the caller
// must reply.
func (r *Responder) dispatchTSIG(v queryVerdict, dst, message []byte, from *querySource) ([]byte, bool) {
	q := &r.query
	isTransfer := q.questionEnd > headerSize && (q.qtype == typeAXFR || q.qtype == typeIXFR)
	switch {
	case v == verdictUnknownTSIGKey && q.tsig.keyName != nil && r.tsigHandler.HasKey(q.tsig.keyName):
	case v == verdictUnknownTSIGKey:
		r.tsigHandler.ReportRejection(from.addr(), "a request signed with an unknown TSIG key")
		return dst, false
	case isTransfer && v == verdictMalformed:
		r.tsigHandler.ReportRejection(from.addr(), "a malformed or truncated zone transfer request")
		return dst, false
	case isTransfer:
		r.tsigHandler.ReportRejection(from.addr(), "a zone transfer request without a TSIG signature")
		return dst, false
	default:
		return dst, false
	}
	start := len(dst)
	dst, r.pendingZoneTransfer = r.tsigHandler.Reply(dst, message, from.addr(), from.tcp)
	r.batchStats[firstTypeCounter+queryTypeGroup(q.qtype)]++
	switch {
	case r.pendingZoneTransfer != nil:
		r.batchStats[firstRcodeCounter+rcodeSuccess]++
	case len(dst) >= start+headerSize:
		r.batchStats[firstRcodeCounter+int(dst[start+3]&0x0f)]++
	default:
		r.batchStats[droppedCounterIndex]++
	}
	q.clearPrefetched()
	return dst, true
}

var errServerClosing = errors.New("server is closing")

// sendTransfer writes the pending zone transfer of c and reports whether the connection may
// continue. Meanwhile the connection does not count toward activeConnSem and cannot be evicted.
func (s *Server) sendTransfer(c *tcpConn) bool {
	transfer := c.pendingZoneTransfer
	c.pendingZoneTransfer = nil
	transferDeadline := time.Now().Add(s.limits.transferTimeout)
	c.state.Store(connInZoneTransfer)
	err := transfer(func(message []byte) error {
		if s.closing.Load() {
			return errServerClosing
		}
		deadline := time.Now().Add(s.limits.transferWriteTimeout)
		if deadline.After(transferDeadline) {
			deadline = transferDeadline
		}
		c.conn.SetWriteDeadline(deadline)
		framed := net.Buffers{{byte(len(message) >> 8), byte(len(message))}, message}
		_, err := framed.WriteTo(c.conn)
		return err
	})
	c.state.Store(connBusy)
	return err == nil
}
