package zone

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// FuzzTCPStream writes arbitrary bytes to a connection in two parts and then half-closes it. The
// server must send the length-prefixed replies in order, up to the first message that gets none.
func FuzzTCPStream(f *testing.F) {
	framed := func(messages ...[]byte) (stream []byte) {
		for _, m := range messages {
			stream = append(binary.BigEndian.AppendUint16(stream, uint16(len(m))), m...)
		}
		return stream
	}
	seeds := seedQueries(f)
	for _, q := range seeds {
		f.Add(framed(q, seeds[0]), uint16(1))
	}
	f.Add(framed(seeds...), uint16(100))
	f.Add(framed(append(bytes.Clone(seeds[0]), make([]byte, maxTCPQuerySize)...), seeds[0]), uint16(maxTCPQuerySize+1))
	f.Add(framed(nil, seeds[0]), uint16(0))
	f.Add([]byte{0xff, 0xff, 0}, uint16(2))
	s := startTestServer(f, defaultLimits(), "127.0.0.1")
	address := s.Addresses()[0]
	oracle := newResponder(s.config.Index, s.config.NSID, s.shared)
	f.Fuzz(func(t *testing.T, stream []byte, cut uint16) {
		if len(stream) > 4*maxTCPQuerySize {
			return // larger streams and their replies could fill the socket buffers
		}
		conn, err := net.Dial("tcp", address.String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(testTimeout))
		split := min(int(cut), len(stream))
		for _, part := range [][]byte{stream[:split], stream[split:]} {
			if _, err := conn.Write(part); err != nil && len(part) > 0 {
				break // the server has closed the connection
			}
		}
		_ = conn.(*net.TCPConn).CloseWrite() // fails if the server has already closed
		got, _ := io.ReadAll(conn)           // the server may reset the connection
		want, endedEarly := expectedReplies(oracle, stream)
		compareReplies(t, got, want, endedEarly)
	})
}

// expectedReplies returns the replies to the complete messages in stream, and reports whether a
// message without a reply ends the connection.
func expectedReplies(r *Responder, stream []byte) (replies [][]byte, endedEarly bool) {
	r.beginBatch(time.Now())
	for len(stream) >= lengthPrefixSize {
		length := int(binary.BigEndian.Uint16(stream))
		stream = stream[lengthPrefixSize:]
		size := min(length, maxTCPQuerySize)
		if len(stream) < size {
			break
		}
		reply := r.reply(nil, stream[:size], &querySource{tcp: true})
		if len(reply) == 0 {
			return replies, true
		}
		replies = append(replies, reply)
		stream = stream[min(length, len(stream)):]
	}
	return replies, false
}

// compareReplies compares only the lengths, headers and questions of the replies, because cookies
// contain a timestamp. If mayBeIncomplete is set, the last replies may be missing.
func compareReplies(t *testing.T, got []byte, want [][]byte, mayBeIncomplete bool) {
	t.Helper()
	for i, w := range want {
		if len(got) < lengthPrefixSize || len(got) < lengthPrefixSize+int(binary.BigEndian.Uint16(got)) {
			if !mayBeIncomplete {
				t.Fatalf("reply %d of %d is missing; remaining data: %x", i, len(want), got)
			}
			return
		}
		length := int(binary.BigEndian.Uint16(got))
		reply := got[lengthPrefixSize : lengthPrefixSize+length]
		end := headerSize
		if _, nameEnd, err := dns.UnpackDomainName(w, headerSize); err == nil && binary.BigEndian.Uint16(w[4:]) > 0 {
			end = nameEnd + 4 // QTYPE and QCLASS
		}
		if length != len(w) || !bytes.Equal(reply[:end], w[:end]) {
			t.Fatalf("reply %d is\n%x, want\n%x", i, reply, w)
		}
		got = got[lengthPrefixSize+length:]
	}
	if len(got) > 0 {
		t.Fatalf("got %d bytes after the last reply, want none: %x", len(got), got)
	}
}
