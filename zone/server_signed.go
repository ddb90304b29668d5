package zone

import (
	"errors"
	"net"
	"net/netip"
	"time"
)

// SignedHandler answers messages that are signed with a shared key (TSIG, RFC 8945): those of name servers
// that copy zones. The server only recognises them. Reply and Refused are called by the threads that answer
// queries, so they must not wait.
type TSIGHandler interface {
	// Knows says whether there is a key of this name, which is in wire form, in the case of the message.
	HasKey(key []byte) bool
	// Reply appends the reply to a message, or nothing to leave it unanswered. Over TCP it may give a
	// transfer in its place. Neither may keep the message.
	Reply(dst, message []byte, from netip.Addr, tcp bool) ([]byte, TransferFunc)
	// Refused is told of a request for a zone that the server refused, and of a signature with an unknown key.
	ReportRejection(from netip.Addr, reason string)
}

// Transfer writes a reply that has several messages. write waits for the reader, and fails if the reader is
// too slow or the server closes. The message may be changed after it.
type TransferFunc func(write func(message []byte) error) error

// hand gives a signed message to the handler, and says whether there is nothing more to do.
func (r *Responder) dispatchTSIG(v queryVerdict, dst, message []byte, from *querySource) ([]byte, bool) {
	q := &r.query
	isTransfer := q.questionEnd > headerSize && (q.qtype == typeAXFR || q.qtype == typeIXFR)
	switch {
	case v == verdictUnknownTSIGKey && q.tsig.keyName != nil && r.tsigHandler.HasKey(q.tsig.keyName):
	case v == verdictUnknownTSIGKey:
		r.tsigHandler.ReportRejection(from.addr(), "a signature with a key that is not known here")
		return dst, false
	case isTransfer && v == verdictMalformed:
		r.tsigHandler.ReportRejection(from.addr(), "a request for a zone that is malformed or cut off")
		return dst, false
	case isTransfer:
		r.tsigHandler.ReportRejection(from.addr(), "a request for a zone without a signature")
		return dst, false
	default:
		return dst, false
	}
	start := len(dst)
	dst, r.transfer = r.tsigHandler.Reply(dst, message, from.addr(), from.tcp)
	r.counts[counterTypes+typeGroup(q.qtype)]++
	switch {
	case r.transfer != nil:
		r.counts[counterRcodes+rcodeSuccess]++
	case len(dst) >= start+headerSize:
		r.counts[counterRcodes+int(dst[start+3]&0x0f)]++
	default:
		r.counts[counterDropped]++
	}
	q.clearPrefetched()
	return dst, true
}

var errServerClosing = errors.New("the server is closing")

// send writes the transfer of a connection, and says whether the connection may go on. It holds no turn,
// and no other connection takes its place.
func (s *Server) sendTransfer(c *tcpConn) bool {
	transfer := c.transfer
	c.transfer = nil
	transferDeadline := time.Now().Add(s.limits.transferTimeout)
	c.state.Store(connTransferring)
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
